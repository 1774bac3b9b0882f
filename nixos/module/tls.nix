# services.aspen.tls: TLS on the client port, and what backups need then.
#
# The node reads its files in place. systemd copies a credential only at a start or a reload, so a renewal would go unseen.
{ config, lib, ... }:
let
  inherit (lib) types;

  cfg = config.services.aspen;
  inherit (cfg) tls backup;
  address = import ./address.nix { inherit lib; };

  optional =
    type: example: description:
    lib.mkOption {
      type = types.nullOr type;
      default = null;
      inherit example description;
    };
  ifSet = file: lib.mkIf (file != null) "${file}";

  files = {
    tls_cert = tls.certFile;
    tls_key = tls.keyFile;
    client_ca = tls.clientCaFile;
  };
  # A certificate alone makes no administrator. The token does, as do a user's roles, and being root on loopback.
  mayBackUp =
    cfg.httpTokenFile != null
    || cfg.settings.auth_enabled == true
    || address.isLoopback cfg.settings.http_addr;
  setDirectly = lib.filter (name: files.${name} == null && cfg.settings.${name} or null != null) (
    lib.attrNames files
  );
in
{
  options.services.aspen = {
    tls = {
      certFile = optional types.path "/var/lib/acme/berlin.example.com/fullchain.pem" ''
        PEM file with the node's certificate and any intermediate ones. With it the client port takes TLS only.
        The node sees renewed files within a second.
      '';
      keyFile = optional types.externalPath "/var/lib/acme/berlin.example.com/key.pem" ''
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

    backup = {
      url = optional (types.strMatching "https://.+") "https://berlin.example.com:4600" ''
        The node's address, by a name that is in its certificate. Needed with {option}`tls.certFile`.
      '';
      caFile = optional types.path "/etc/aspen/ca.pem" ''
        PEM file with the CA of the node's certificate, if the system does not trust it.
      '';
      clientCertFile = optional types.externalPath "/run/secrets/aspen-backup.pem" ''
        PEM file with a client certificate and its private key. Needed with {option}`tls.clientCaFile`.
      '';
      clientKeyFile = optional types.externalPath "/run/secrets/aspen-backup-key.pem" ''
        PEM file with the private key, if {option}`backup.clientCertFile` has only the certificate.
      '';
    };
  };

  config = lib.mkIf cfg.enable {
    assertions = [
      {
        assertion =
          lib.any (file: file != null) (lib.attrValues files) -> tls.certFile != null && tls.keyFile != null;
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
      {
        assertion = backup.enable && tls.certFile != null -> backup.url != null;
        message = ''
          services.aspen.backup.url is not set, and the node takes TLS only. Set it to
          https://NAME:PORT, with a name that is in the node's certificate.
        '';
      }
      {
        assertion = backup.enable && tls.clientCaFile != null -> backup.clientCertFile != null && mayBackUp;
        message = ''
          services.aspen.tls.clientCaFile is set, so a backup needs services.aspen.backup.clientCertFile. Unless the node
          listens on loopback or has settings.auth_enabled, also set services.aspen.httpTokenFile.
        '';
      }
    ];

    services.aspen.settings = lib.mapAttrs (_: ifSet) files;

    systemd.services.aspen =
      let
        # The node does not start without its files. This unit of security.acme makes preliminary ones.
        acmeUnits = lib.mapAttrsToList (name: _: "acme-${name}.service") (
          lib.filterAttrs (_: cert: cert.directory == dirOf tls.keyFile) (config.security.acme.certs or { })
        );
      in
      lib.mkIf (tls.keyFile != null) {
        wants = acmeUnits;
        after = acmeUnits;
        serviceConfig.SupplementaryGroups = lib.optional (tls.group != null) tls.group;
      };
  };
}
