# /etc/aspen/aspen.toml, and which of its changes need a restart.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.aspen;
  ownSecrets = lib.filter (secret: !secret.isPassword) (import ./secrets.nix { inherit lib cfg; });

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

  # Refused here rather than at the next start. Each credential that systemd will hand over has a stand-in, of
  # the 32 characters that a cluster secret needs. --check-config would need the real secrets and certificates.
  unchecked = (pkgs.formats.toml { }).generate "aspen.toml" settings;
  checked =
    pkgs.runCommand "aspen.toml" { passthru = { inherit settings; }; }
      # bash
      ''
        umask 077
        mkdir credentials
        for name in ${toString (lib.catAttrs "credential" ownSecrets)}; do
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
    environment.etc."aspen/aspen.toml".source = configFile;

    systemd.services.aspen = {
      restartTriggers = [
        (builtins.toJSON (removeAttrs settings reloadedSettings))
        # A secret that is added or removed may change what the node's ports allow.
        (toString (lib.catAttrs "credential" ownSecrets))
      ];
      reloadTriggers = [ configFile ];
    };
  };
}
