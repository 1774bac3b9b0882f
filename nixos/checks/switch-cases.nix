# Whether a change of the configuration restarts the node, reloads it or leaves it alone. refusals.nix runs these cases.
# The content of secrets counts too, which only the scenarios can show.
{
  lib,
  evaluateWith,
  expect,
  good,
  hiqlite,
  unlisted,
  withClient,
  withS3,
  withTls,
}:
let
  withSettings = settings: lib.recursiveUpdate good { inherit settings; };
  withUser = good // {
    users."system:ann".passwordFile = "/run/secrets/ann";
  };

  # What a switch from `good` does to the node.
  switchWith =
    other:
    let
      unit = aspen: (evaluateWith other aspen).systemd.units."aspen.service".text;
      before = lib.splitString "\n" (unit good);
    in
    aspen:
    let
      after = lib.splitString "\n" (unit aspen);
      changed = lib.subtractLists before after ++ lib.subtractLists after before;
    in
    if changed == [ ] then
      "nothing"
    else if lib.all (lib.hasPrefix "X-Reload-Triggers=") changed then
      "reload"
    else
      "restart";
  switch = switchWith { };
in
{
  "test: a new list" = expect (switch unlisted) "reload";
  "test: a new client" = expect (switch withClient) "reload";
  "test: a new priority" = expect (switch (withSettings {
    leader_priority = 2;
  })) "reload";
  "test: a new log filter" = expect (switch (withSettings {
    log_filter = "debug";
  })) "reload";
  "test: a new user" = expect (switch withUser) "reload";
  "test: another token file" = expect (switch (good // { httpTokenFile = "/etc/token"; })) "nothing";
  "test: a removed token" = expect (switch (good // { httpTokenFile = null; })) "restart";
  "test: other settings" = expect (switch (withTls { })) "restart";
  "test: new backups" = expect (switch (withS3 { })) "nothing";
  "test: a new log filter on Hiqlite" = expect (switchWith { services.aspen = hiqlite; }
    (withSettings {
      log_filter = "debug";
    })
  ) "restart";
}
