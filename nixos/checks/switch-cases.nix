# Whether a change of the configuration restarts the node, reloads it or leaves it alone. refusals.nix runs these cases.
# The content of secrets counts too, which only the scenarios can show.
{
  lib,
  evaluateWith,
  expect,
  good,
  hiqlite,
  olderPackage,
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
    other: aspen:
    let
      unit = given: (evaluateWith other given).systemd.services.aspen;
      changes = part: builtins.toJSON (part (unit aspen)) != builtins.toJSON (part (unit good));
    in
    if changes (service: removeAttrs service [ "reloadTriggers" ]) then
      "restart"
    else if changes (service: service.reloadTriggers) then
      "reload"
    else
      "nothing";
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
  "test: a new list with an earlier package" = expect (switchWith {
    services.aspen = olderPackage;
  } unlisted) "restart";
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
