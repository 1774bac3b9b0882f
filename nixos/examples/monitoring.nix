{ config, lib, ... }:
{
  services.aspen.settings.metrics_addr = "0.0.0.0:2381";

  services.prometheus.enable = lib.mkIf (config.networking.hostName == "berlin") true;
  services.aspen.monitoring.prometheus.enable = config.services.prometheus.enable;
}
