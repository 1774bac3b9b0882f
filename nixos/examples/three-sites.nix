{ config, lib, ... }:
{
  services.aspen = {
    relay = "http://192.0.2.1:4602";
    settings.serve_relay = lib.mkIf (config.networking.hostName == "berlin") "[::]:4602";
  };
}
