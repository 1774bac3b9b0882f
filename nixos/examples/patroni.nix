{ config, lib, ... }:
let
  inherit (config.services.patroni) namespace scope;
  passwordFile = "/run/secrets/aspen-patroni-password"; # owned by the user patroni
in
{
  services.aspen = {
    settings.auth_enabled = true;
    users.root.passwordFile = "/run/secrets/aspen-root-password";
    users.patroni = {
      inherit passwordFile;
      roles = [ "patroni" ];
    };
    roles.patroni.readWrite = [ "${lib.removeSuffix "/" namespace}/${scope}/" ];
    ready.enable = true;
    backup.enable = true;
  };

  services.patroni = {
    settings.etcd3 = {
      host = config.services.aspen.settings.http_addr;
      # Patroni would otherwise ask for the member list before it logs in, which is refused.
      use_proxies = true;
      username = "patroni";
    };
    environmentFiles.PATRONI_ETCD3_PASSWORD = passwordFile;
  };
  systemd.services.patroni = {
    wants = [ "aspen-ready.service" ];
    after = [ "aspen-ready.service" ];
  };
}
