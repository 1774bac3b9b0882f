# How settings and secrets reach the node, and whether a switch reloads or restarts it.
#
# A switch restarts a service if any line of its unit changes, other than the reload triggers. So the unit must name
# nothing that the node can reload.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.aspen;

  # These stay out of the file, where they would override the unit's environment variables.
  daemonDefaults = {
    bootstrap = "auto";
    client_keys = [ ];
    iroh_mdns = false;
    learner = false;
    network_profile = "lan";
  };
  settings = lib.filterAttrs (name: value: value != daemonDefaults.${name} or { }) (
    lib.filterAttrsRecursive (_: value: value != null) cfg.settings
  );

  # A unit test of the node compares the list with its own.
  reloadedSettings =
    if cfg.settings.control_backend == "hiqlite" then
      # That backend reloads only who may connect.
      [ "client_keys" ]
    else
      lib.subtractLists restartingSettings (lib.importJSON ./reloadable.json);
  # Other peers are only contacts, which stay admitted until a restart.
  restartingSettings = lib.optional (
    cfg.settings.bootstrap != "static" && settings.peers != [ ]
  ) "peers";

  given = lib.filterAttrs (_: path: path != null);
  startSecrets = given {
    iroh-secret-key = cfg.secretKeyFile;
    hiqlite-secret-raft = cfg.hiqlite.secretRaftFile;
    hiqlite-secret-api = cfg.hiqlite.secretApiFile;
  };
  reloadedSecrets = given {
    http-token = cfg.httpTokenFile;
    join-ticket = cfg.joinTicketFile;
    cluster-secret = cfg.clusterSecretFile;
  };
  # The unit names these by links, which stay when a file moves. Only systemd can expand a specifier such as %H.
  linkedSecrets = lib.filterAttrs (
    name: path: path != "/etc/${link name}" && !lib.hasInfix "%" path
  ) reloadedSecrets;
  link = name: "aspen/credentials/${name}";
  credentials =
    startSecrets // reloadedSecrets // lib.mapAttrs (name: _: "/etc/${link name}") linkedSecrets;

  secretPaths = builtins.toJSON {
    inherit reloadedSecrets;
    passwords = given (lib.mapAttrs (_: user: user.passwordFile) cfg.users);
  };
  # Before RefreshOnReload=, systemd copies credentials only at a start.
  refreshesSecrets = lib.versionAtLeast config.systemd.package.version "260";

  # Refused here rather than at the next start. Each credential that systemd will hand over has a stand-in, of
  # the 32 characters that a cluster secret needs. --check-config would need the real secrets and certificates.
  unchecked = (pkgs.formats.toml { }).generate "aspen.toml" settings;
  checked =
    pkgs.runCommand "aspen.toml" { passthru = { inherit settings; }; }
      # bash
      ''
        umask 077
        mkdir credentials
        for name in ${toString (lib.attrNames credentials)}; do
          echo stand-in-of-a-secret-of-the-machine > credentials/$name
        done
        CREDENTIALS_DIRECTORY=$PWD/credentials \
          ${lib.getExe' cfg.package "aspen-node"} --config ${unchecked} --print-config >/dev/null
        cp ${unchecked} $out
      '';
  configFile =
    if pkgs.stdenv.buildPlatform.canExecute pkgs.stdenv.hostPlatform then checked else unchecked;
in
{
  config = lib.mkIf cfg.enable {
    environment.etc = {
      "aspen/aspen.toml".source = configFile;
    }
    // lib.mapAttrs' (name: source: lib.nameValuePair (link name) { inherit source; }) linkedSecrets;

    systemd.services.aspen = {
      # The node serves throughout the activation, and restarts after it.
      stopIfChanged = lib.mkDefault false;
      restartTriggers = [
        (builtins.toJSON (removeAttrs settings reloadedSettings))
      ]
      ++ lib.optional (!refreshesSecrets) secretPaths;
      reloadTriggers = [
        configFile
        secretPaths
      ];
      # With an absolute path, a missing token fails the start instead of leaving the port open.
      serviceConfig.LoadCredential = lib.mapAttrsToList (name: path: "${name}:${path}") credentials;
    };
  };
}
