{ config, ... }:
{
  systemd.services.app = {
    wantedBy = [ "multi-user.target" ];
    after = [ "aspen.service" ];
    path = [ config.services.aspen.package ];
    script = "aspen put /app/greeting hello";
    environment = {
      ASPEN_ADDR = "https://aspen.example.com:4600";
      ASPEN_CA_CERT = "/var/lib/aspen-ca/ca.pem";
      ASPEN_USER = "app";
      ASPEN_PASSWORD_FILE = "%d/password";
    };
    serviceConfig = {
      DynamicUser = true;
      LoadCredential = "password:${config.age.secrets.app-password.path}";
      # The cluster serves only once all its machines have been deployed.
      Restart = "on-failure";
      RestartSec = 5;
    };
  };
}
