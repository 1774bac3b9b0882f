# Connects services.patroni to the cluster of secured.nix, on one of its members. It needs Patroni 4.1.1 or later.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (config.services) aspen;
  inherit (config.services.patroni.settings) etcd3;
  isLoopback = address: lib.match "(localhost|127\\.|\\[::1]).*" address != null;

  # The path has the client's name, so a switch to another client restarts Patroni with that client's token.
  tokenFile = "/etc/aspen-clients/${etcd3.username}/token";

  patronictl = pkgs.writeShellScriptBin "patronictl" ''
    PATRONI_ETCD3_PASSWORD=$(<${tokenFile}) || exit
    export PATRONI_ETCD3_PASSWORD PATRONI_ETCD3_PROTOCOL=https
    exec ${pkgs.patroni}/bin/patronictl "$@"
  '';
in
{
  # The examples for k3s and Kubernetes make both of these changes to the client port.
  assertions = [
    {
      assertion =
        isLoopback aspen.settings.http_addr
        -> lib.all isLoopback etcd3.hosts || aspen.settings.advertise_client_urls or null != null;
      message = ''
        Patroni calls ${toString etcd3.hosts}, but services.aspen.settings.http_addr is ${aspen.settings.http_addr}, which
        other machines cannot reach. On each member, set http_addr = lib.mkForce "0.0.0.0:4600", and keep the present
        address with extra_http_addrs = [ "${aspen.settings.http_addr}" ].
      '';
    }
    {
      assertion = aspen.tls.clientCaFile != null -> etcd3 ? cert;
      message = ''
        services.aspen.tls.clientCaFile makes every client show a certificate, and Patroni has none. Make one for the name
        patroni, as docs/tls.md#require-client-certificates shows. Set services.patroni.settings.etcd3.cert to a file with
        that certificate and its key, which the user patroni can read.
      '';
    }
  ];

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
