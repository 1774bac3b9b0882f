# Connects services.patroni to the cluster of secured.nix, on one of its members. It needs Patroni 4.1.1 or later.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  # The path has the client's name, so a switch to another client restarts Patroni with that client's token.
  tokenFile = "/etc/aspen-clients/${config.services.patroni.settings.etcd3.username}/token";

  patronictl = pkgs.writeShellScriptBin "patronictl" ''
    PATRONI_ETCD3_PASSWORD=$(<${tokenFile}) || exit
    export PATRONI_ETCD3_PASSWORD PATRONI_ETCD3_PROTOCOL=https
    exec ${pkgs.patroni}/bin/patronictl "$@"
  '';
in
{
  services.patroni = {
    settings.etcd3 = {
      # Patroni starts from any of these members. With use_proxies, it could not start while the first one is down.
      hosts = [
        "berlin.example.com:4600"
        "paris.example.com:4600"
        "rome.example.com:4600"
      ];
      cacert = "/var/lib/aspen-ca/ca.pem";
      username = lib.mkDefault "patroni";
    };
    environmentFiles.PATRONI_ETCD3_PASSWORD = "/run/credentials/patroni.service/aspen-token";
  };

  systemd.services.patroni = {
    after = [ "aspen.service" ];
    # Patroni reads PATRONI_ETCD3_PASSWORD only beside another variable of that section.
    environment.PATRONI_ETCD3_PROTOCOL = "https";
    serviceConfig.LoadCredential = [ "aspen-token:${tokenFile}" ];
  };

  environment.systemPackages = [ (lib.hiPrio patronictl) ];
}
