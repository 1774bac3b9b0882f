# Connects services.patroni to the cluster of secured.nix, on one of its members.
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
      # Patroni needs all members, to keep its primary while the local one is down.
      hosts = [
        "berlin.example.com:4600"
        "paris.example.com:4600"
        "rome.example.com:4600"
      ];
      # Patroni would otherwise ask for the member list before it logs in, which is refused.
      use_proxies = true;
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
