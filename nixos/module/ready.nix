# services.aspen.ready: a unit that is active once the node serves, and fails a switch otherwise.
{ config, lib, ... }:
let
  inherit (import ./option.nix { inherit lib; }) flag;

  cfg = config.services.aspen;
in
{
  options.services.aspen.ready = {
    enable = flag ''
      Whether to run `aspen-ready.service`, which is active once this node serves and votes. It runs again whenever
      the node restarts or a switch changes it, and its failure fails the switch. A new cluster is ready only once all
      its machines are up, so deploy those together, or enable this afterwards.
    '';

    timeout = lib.mkOption {
      type = lib.types.ints.positive;
      default = 120;
      example = 600;
      description = "Seconds that `aspen-ready.service`, or a switch that has restarted the node, waits for the node to serve.";
    };
  };

  config = lib.mkIf (cfg.enable && cfg.ready.enable) {
    systemd.services.aspen-ready = {
      wantedBy = [
        "aspen.service"
        "multi-user.target"
      ];
      wants = [ "aspen-switch.service" ];
      after = [ "aspen-switch.service" ];
      # The content of a secret restarts the node without changing a unit. The switch then waits only for the target.
      before = [ "aspen-switch.target" ];
      # A switch waits only for the units that it starts itself.
      restartTriggers = [ config.systemd.units."aspen.service".text ];
      environment.READY_TIMEOUT = toString cfg.ready.timeout;
    };
  };
}
