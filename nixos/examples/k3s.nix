let
  url = "https://127.0.0.1:2379";
  certs = "/etc/aspen-tls";
in
{
  users.groups.aspen-tls = { };
  services.aspen = {
    settings.http_addr = "127.0.0.1:2379";
    tls = {
      certFile = "${certs}/node.pem";
      keyFile = "${certs}/node-key.pem";
      clientCaFile = "${certs}/ca.pem";
      group = "aspen-tls";
    };
    ready.enable = true;
    backup = {
      enable = true;
      inherit url;
      caFile = "${certs}/ca.pem";
      clientCertFile = "${certs}/client.pem";
      clientKeyFile = "${certs}/client-key.pem";
    };
  };
  systemd.tmpfiles.rules = [ "z ${certs}/node-key.pem 0640 root aspen-tls" ];

  services.k3s = {
    enable = true;
    tokenFile = "/etc/k3s-token"; # the same on all machines
    extraFlags = [
      "--datastore-endpoint=${url}"
      "--datastore-cafile=${certs}/ca.pem"
      "--datastore-certfile=${certs}/client.pem"
      "--datastore-keyfile=${certs}/client-key.pem"
    ];
  };
  systemd.services.k3s = {
    wants = [ "aspen-ready.service" ];
    after = [ "aspen-ready.service" ];
  };

  networking.firewall = {
    allowedTCPPorts = [
      6443 # API server
      10250 # kubelet
    ];
    allowedUDPPorts = [ 8472 ]; # the pods' network
  };
}
