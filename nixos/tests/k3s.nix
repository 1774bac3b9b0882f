# Kubernetes on three machines, each with an API server that keeps its state in the member of Aspen beside it.
{
  lib,
  fleet,
  mkMember,
  autoTls,
}:
lib.genAttrs fleet (
  name:
  { config, pkgs, ... }:
  let
    # For tests alone, as everyone can read them in the store.
    certs = pkgs.runCommand "aspen-test-certificates" { nativeBuildInputs = [ pkgs.openssl ]; } ''
      mkdir $out && cd $out
      new() { openssl req -x509 -newkey rsa:2048 -noenc -days 3650 "$@"; }
      new -subj /CN=ca -keyout client-ca-key.pem -out client-ca.pem
      for user in root kubernetes; do
        new -subj /CN=$user -CA client-ca.pem -CAkey client-ca-key.pem -addext basicConstraints=CA:FALSE \
          -keyout $user.pem -out $user.pem
      done
    '';
    install = mode: file: {
      source = "${certs}/${file}";
      inherit mode;
    };
  in
  {
    imports = [
      (mkMember {
        backup.enable = true;
        ready.enable = true;
      } name)
      autoTls
      ../examples/k3s.nix
    ];
    virtualisation = {
      memorySize = 2048;
      diskSize = 4096;
    };
    environment.etc = {
      k3s-token.text = "for tests alone";
      "aspen-tls/client-ca.pem" = install "0644" "client-ca.pem";
      "aspen-tls/root.pem" = install "0600" "root.pem";
      "aspen-tls/kubernetes.pem" = install "0600" "kubernetes.pem";
    };
    services.k3s = {
      # No registry can be reached. This image serves as the pods' own and as the one that is deployed.
      images = [
        (pkgs.dockerTools.buildLayeredImage {
          name = "test.local/pause";
          tag = "local";
          config.Entrypoint = [
            (lib.getExe' pkgs.coreutils "sleep")
            "infinity"
          ];
        })
      ];
      disable = [
        "coredns"
        "local-storage"
        "metrics-server"
        "servicelb"
        "traefik"
      ];
      # The default route leads to the test driver.
      nodeIP = config.networking.primaryIPAddress;
      extraFlags = [
        "--flannel-iface=eth1"
        "--pause-image=test.local/pause:local"
      ];
    };
  }
)
