{ config, ... }:
let
  secrets = "/etc/credstore";
  certs = "/etc/aspen-tls";
in
{
  services.aspen = {
    enable = true;
    openFirewall = true;
    initialCluster = [
      "berlin"
      "paris"
      "rome"
    ];
    clusterSecretFile = "${secrets}/aspen.cluster-secret";
    httpTokenFile = "${secrets}/aspen.http-token";
    settings = {
      http_addr = "0.0.0.0:4600";
      advertise_client_urls = [ "https://${config.networking.hostName}:4600" ];
      metrics_addr = "0.0.0.0:2381";
      auth_enabled = true;
    };
    tls = {
      certFile = "${certs}/node.pem";
      keyFile = "${certs}/node-key.pem";
      group = "aspen-tls";
    };
    users.root.passwordFile = "${secrets}/aspen.password.root";
    users.app = {
      passwordFile = "${secrets}/aspen.password.app";
      roles = [ "app" ];
    };
    roles.app.readWrite = [ "/app/" ];
    ready.enable = true;
    backup = {
      enable = true;
      url = "https://127.0.0.1:4600";
      caFile = "${certs}/ca.pem";
    };
  };
  users.groups.aspen-tls = { };
  systemd.tmpfiles.rules = [ "z ${certs}/node-key.pem 0640 root aspen-tls" ];
  systemd.services.aspen.serviceConfig.MemoryMax = "512M";
}
