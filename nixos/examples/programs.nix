{ config, ... }:
{
  age.secrets.aspen-cluster-secret = {
    file = ./aspen-cluster-secret.age;
    path = config.services.aspen.clusterSecretFile;
  };
  age.secrets.app-password.file = ./app-password.age;

  services.aspen = {
    settings.auth_enabled = true;
    users.root = { };
    users.app = {
      passwordFile = config.age.secrets.app-password.path;
      roles = [ "app" ];
    };
    roles.app.readWrite = [ "/app/" ];
  };
}
