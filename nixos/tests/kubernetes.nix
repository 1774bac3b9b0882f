# The API server of services.kubernetes on a single node of Aspen, as nixpkgs tests it on etcd.
{ mkNode }:
{
  node =
    { config, pkgs, ... }:
    let
      address = config.networking.primaryIPAddress;
    in
    {
      imports = [
        (mkNode { nodeId = 1; })
        ../examples/kubernetes.nix
      ];
      virtualisation = {
        memorySize = 2048;
        diskSize = 4096;
      };
      environment = {
        systemPackages = [ pkgs.kubectl ];
        variables = {
          ASPEN_CERT = config.services.aspen.tls.certFile;
          ASPEN_CERT_KEY = config.services.aspen.tls.keyFile;
          KUBECONFIG = "/etc/kubernetes/cluster-admin.kubeconfig";
        };
      };
      networking.extraHosts = "${address} api.test";
      services.kubernetes = {
        roles = [
          "master"
          "node"
        ];
        masterAddress = "api.test";
        apiserverAddress = "https://api.test:6443";
        apiserver.advertiseAddress = address;
      };
      # The default route leads to the test driver.
      services.flannel.iface = "eth1";
    };
}
