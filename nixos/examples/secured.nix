{
  services.aspen = {
    enable = true;
    openFirewall = true;
    initialCluster = [
      "berlin.example.com"
      "paris.example.com"
      "rome.example.com"
    ];
    clusterSecretFile = "/etc/aspen-cluster-secret";
    tls.auto = true;
    backup.enable = true;
    settings.allowed_hosts = [ "aspen.example.com" ];
  };
}
