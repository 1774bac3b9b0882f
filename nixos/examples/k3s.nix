let
  certs = "/etc/aspen-tls";
in
{
  services.aspen = {
    settings.http_addr = "127.0.0.1:2379";
    tls.clientCaFile = "${certs}/client-ca.pem";
    backup.clientCertFile = "${certs}/root.pem";
    socket.enable = true; # for `aspen` as root
    settings.auth_enabled = true;
    users.root = { };
    users.kubernetes.roles = [ "root" ];
  };

  services.k3s = {
    enable = true;
    tokenFile = "/etc/k3s-token"; # the same on all machines
    extraFlags = [
      "--datastore-endpoint=https://127.0.0.1:2379"
      "--datastore-cafile=/var/lib/aspen-ca/ca.pem"
      "--datastore-certfile=${certs}/kubernetes.pem"
      "--datastore-keyfile=${certs}/kubernetes.pem"
    ];
  };
  systemd.services.k3s = {
    wants = [ "aspen-ready.service" ];
    after = [
      "aspen.service"
      "aspen-ready.service"
    ];
  };

  networking.firewall = {
    allowedTCPPorts = [
      6443 # API server
      10250 # kubelet
    ];
    allowedUDPPorts = [ 8472 ]; # the pods' network
  };
}
