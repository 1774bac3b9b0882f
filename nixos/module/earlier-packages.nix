# Lets services.aspen.package be a release before 0.1.3. No other file asks for the package's version.
{ config, lib, ... }:
let
  cfg = config.services.aspen;
  isEarlier = lib.versionOlder (cfg.package.version or "0") "0.1.3";
in
{
  options.services.aspen.namesPeers = lib.mkOption {
    internal = true;
    type = lib.types.bool;
    default = !isEarlier;
    description = "Whether the package accepts a name for a peer.";
  };

  config = lib.mkIf (cfg.enable && isEarlier) {
    assertions = [
      {
        assertion = !cfg.ready.enable;
        message = ''
          services.aspen.ready.enable is set, and services.aspen.package has no aspen-ready.service. Disable it, or use
          Aspen 0.1.3 or later.
        '';
      }
      {
        assertion = !(cfg.backup.enable && cfg.backup.follow);
        message = ''
          services.aspen.backup.follow is set, and services.aspen.package has no aspen-backup-follow.service. Disable it,
          or use Aspen 0.1.3 or later.
        '';
      }
    ];

    # These packages read their members and secrets only at the start.
    systemd.services.aspen.restartTriggers = [
      (builtins.toJSON {
        inherit (cfg)
          initialCluster
          clusterSecretFile
          httpTokenFile
          joinTicketFile
          ;
        inherit (cfg.settings) bootstrap peers;
      })
    ];
  };
}
