# The cluster, which is the same on all machines.
{
  services.aspen = {
    enable = true;
    openFirewall = true;
    initialCluster = [
      "berlin.example.com"
      "paris.example.com"
      "rome.example.com"
    ];
    # Generate it once, and copy it to each machine: (set -C; umask 077; head -c 32 /dev/urandom | base64 >aspen-cluster-secret)
    clusterSecretFile = "/etc/aspen-cluster-secret";
    tls.auto = true;
    backup.enable = true;
    # The one name that programs use. Give it the addresses of all three machines.
    settings.allowed_hosts = [ "aspen.example.com" ];
  };
}
