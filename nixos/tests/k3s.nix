# Kubernetes on three machines, each with an API server that keeps its state in the member of Aspen beside it.
{
  lib,
  fleet,
  mkMember,
}:
lib.genAttrs fleet (
  name:
  { config, pkgs, ... }:
  let
    # For tests alone, as everyone can read them in the store.
    certs = pkgs.runCommand "aspen-test-certificates" { nativeBuildInputs = [ pkgs.openssl ]; } ''
      mkdir $out && cd $out
      new() { openssl req -x509 -newkey rsa:2048 -noenc -days 3650 -subj "/CN=$1" -keyout "$1-key.pem" -out "$1.pem" "''${@:2}"; }
      signed() { new "$@" -CA ca.pem -CAkey ca-key.pem -addext basicConstraints=CA:FALSE; }
      new ca; signed node -addext subjectAltName=IP:127.0.0.1; signed client
    '';
    install = mode: file: {
      source = "${certs}/${file}";
      inherit mode;
    };
  in
  {
    imports = [
      (mkMember { } name)
      ../examples/k3s.nix
    ];
    virtualisation = {
      memorySize = 2048;
      diskSize = 4096;
    };
    environment = {
      etc = {
        k3s-token.text = "for tests alone";
        "aspen-tls/ca.pem" = install "0644" "ca.pem";
        "aspen-tls/node.pem" = install "0644" "node.pem";
        "aspen-tls/node-key.pem" = install "0600" "node-key.pem";
        "aspen-tls/client.pem" = install "0644" "client.pem";
        "aspen-tls/client-key.pem" = install "0600" "client-key.pem";
      };
      variables = {
        ASPEN_CERT = "/etc/aspen-tls/client.pem";
        ASPEN_CERT_KEY = "/etc/aspen-tls/client-key.pem";
      };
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
