# Installs the package with its units, and masks those that nothing starts. A switch stops a masked unit, whereas it
# would restart one that has only lost its settings.
{ config, lib, ... }:
let
  cfg = config.services.aspen;
  inherit (config) systemd;

  # A configuration may also start a unit without its option.
  isWanted = unit: unit.wantedBy or [ ] ++ unit.requiredBy or [ ] != [ ];
  hasBackups = cfg.enable && cfg.backup.enable;
  hasTimer = hasBackups && !cfg.backup.follow || isWanted systemd.timers.aspen-backup or { };

  isUsed = {
    "aspen.service" = cfg.enable || isWanted systemd.services.aspen or { };
    "aspen-ready.service" =
      cfg.enable && cfg.ready.enable || isWanted systemd.services.aspen-ready or { };
    "aspen-connect.service" = cfg.connect.enable || isWanted systemd.services.aspen-connect or { };
    "aspen-backup.service" = hasBackups || hasTimer || isWanted systemd.services.aspen-backup or { };
    "aspen-backup.timer" = hasTimer;
    "aspen-backup-follow.service" = isWanted systemd.services.aspen-backup-follow or { };
  };
in
{
  config = lib.mkIf (cfg.enable || cfg.connect.enable) {
    environment.systemPackages = [ cfg.package ];
    systemd.packages = [ cfg.package ];
    systemd.units = lib.mapAttrs (_: used: { enable = lib.mkIf (!used) (lib.mkForce false); }) isUsed;
  };
}
