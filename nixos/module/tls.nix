# services.aspen.tls: TLS on the client port.
#
# The node reads its files in place. systemd copies a credential only at a start or a reload, so a renewal would go unseen.
{ config, lib, ... }:
let
  inherit (lib) types;
  inherit (import ./option.nix { inherit lib; }) flag optional secretFile;

  cfg = config.services.aspen;
  inherit (cfg) tls;

  ifSet = file: lib.mkIf (file != null) "${file}";

  files = {
    tls_cert = tls.certFile;
    tls_key = tls.keyFile;
    client_ca = tls.clientCaFile;
  };
  setDirectly =
    lib.filter (name: files.${name} == null && cfg.settings.${name} or null != null) (
      lib.attrNames files
    )
    ++ lib.optional (!tls.auto && cfg.settings.auto_tls or null == true) "auto_tls";
in
{
  options.services.aspen = {
    tls = {
      auto = flag ''
        Whether the node derives a CA and its token from {option}`clusterSecretFile`, and issues and renews its own
        certificate. The client port then takes TLS only, and listens on all IPv4 addresses unless you set
        `settings.http_addr`. Programs on this machine find the CA's certificate in {file}`/var/lib/aspen-ca/ca.pem`,
        which follows a changed secret. Start them after `aspen.service`.
      '';
      certFile = optional types.path "/var/lib/acme/berlin.example.com/fullchain.pem" ''
        PEM file with the node's certificate and any intermediate ones. With it the client port takes TLS only.
        The node sees renewed files within a second.
      '';
      keyFile = secretFile "/var/lib/acme/berlin.example.com/key.pem" ''
        PEM file with the certificate's private key. {option}`tls.group` must be able to read it.
      '';
      clientCaFile = optional types.path "/etc/aspen/clients.pem" ''
        PEM file with CA certificates. With it every client must show a certificate that one of them has signed.
      '';
      group = optional types.str "acme" ''
        Group that may read the TLS files. The node runs as a member of it. The node cannot see files in home
        directories or in {file}`/tmp`.
      '';
    };
  };

  config = lib.mkIf cfg.enable {
    assertions = [
      {
        assertion = tls.auto -> cfg.clusterSecretFile != null;
        message = ''
          services.aspen.tls.auto derives the certificates from the cluster secret. Set services.aspen.clusterSecretFile
          to a file with the same secret on all nodes.
        '';
      }
      {
        assertion =
          !tls.auto && lib.any (file: file != null) (lib.attrValues files)
          -> tls.certFile != null && tls.keyFile != null;
        message = "services.aspen.tls is incomplete: set both certFile and keyFile.";
      }
      {
        assertion = tls.keyFile != null -> tls.group != null;
        message = ''
          services.aspen.tls.group is not set: the node runs as a user of its own, which cannot read
          tls.keyFile. Name a group that can, such as "acme".
        '';
      }
      {
        assertion = setDirectly == [ ];
        message = ''
          services.aspen.settings has ${lib.concatStringsSep ", " setDirectly}. Use services.aspen.tls, which also
          lets the node read the files.
        '';
      }
    ];

    services.aspen.settings = lib.mapAttrs (_: ifSet) files // {
      auto_tls = lib.mkIf tls.auto true;
    };

    systemd.services.aspen =
      let
        # The node does not start without its files. This unit of security.acme makes preliminary ones.
        acmeUnits = lib.mapAttrsToList (name: _: "acme-${name}.service") (
          lib.filterAttrs (_: cert: tls.keyFile != null && cert.directory == dirOf tls.keyFile) (
            config.security.acme.certs or { }
          )
        );
      in
      lib.mkIf (tls.keyFile != null || tls.clientCaFile != null) {
        wants = acmeUnits;
        after = acmeUnits;
        serviceConfig.SupplementaryGroups = lib.optional (tls.group != null) tls.group;
      };
  };
}
