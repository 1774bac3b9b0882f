{ config, lib, ... }:
let
  inherit (config.services) kubernetes;
  issued = kubernetes.lib.mkCert {
    name = "aspen";
    CN = "root"; # also identifies backups and administrators
    hosts = [ "etcd.local" ];
    privateKeyOwner = "root";
    privateKeyGroup = "aspen-tls";
    action = "systemctl start --no-block aspen.service";
  };
in
{
  users.groups.aspen-tls = { };
  services.kubernetes.pki.certs.aspen = lib.recursiveUpdate issued {
    privateKeyOptions.mode = "0640";
  };

  services.aspen = {
    settings.http_addr = "127.0.0.1:2379";
    # The CA also signs the certificates of kubelets, which must stay out.
    settings.auth_enabled = true;
    users.root = { };
    users.${kubernetes.pki.certs.apiserverEtcdClient.CN}.roles = [ "root" ];
    tls = {
      certFile = issued.cert;
      keyFile = issued.key;
      clientCaFile = issued.caCert;
      group = "aspen-tls";
    };
    ready.enable = true;
    backup = {
      enable = true;
      url = "https://etcd.local:2379";
      caFile = issued.caCert;
      clientCertFile = issued.cert;
      clientKeyFile = issued.key;
    };
  };

  systemd.services = {
    # The first time, the certificate's action starts the node.
    aspen.unitConfig.ConditionPathExists = issued.cert;
    kube-apiserver.wants = [ "aspen-ready.service" ];
    kube-apiserver.after = [ "aspen-ready.service" ];
    etcd.enable = false; # it would take the port
  };
}
