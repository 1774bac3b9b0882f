# services.aspen.backup: encryption, and a store away from this machine.
{ config, lib, ... }:
let
  inherit (lib) types;

  cfg = config.services.aspen;
  inherit (cfg.backup) recipients s3;

  optional =
    type: example: description:
    lib.mkOption {
      type = types.nullOr type;
      default = null;
      inherit example description;
    };

  # systemd takes a single percent sign for the beginning of a specifier.
  ifSet = text: lib.mkIf (text != null) (lib.replaceStrings [ "%" ] [ "%%" ] text);
in
{
  options.services.aspen.backup = {
    recipients = lib.mkOption {
      type = types.listOf (types.strMatching "age1[a-z0-9]+");
      default = [ ];
      description = "The age public keys that backups are encrypted to. Without any, they are not encrypted.";
    };

    s3 = {
      url = optional (types.strMatching "s3://.+") "s3://backups/aspen" ''
        The bucket and directory that backups go to, instead of {option}`backup.directory`.
      '';
      endpoint = optional (types.strMatching "https?://[^@]+") "https://s3.example.com" ''
        The store's URL. Without it, the store is Amazon S3 in {option}`backup.s3.region`.
      '';
      region = optional types.str "eu-central-1" ''
        The bucket's region, if the store has regions.
      '';
      credentialsFile = optional types.externalPath "/run/secrets/aspen-s3" ''
        File that sets `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, each on a line as `NAME=VALUE`.
      '';
      caFile = optional types.path "/etc/aspen/s3-ca.pem" ''
        PEM file with the CA of the store's certificate, if the system does not trust it.
      '';
      virtualHost = lib.mkOption {
        type = types.bool;
        default = false;
        description = "Whether the bucket goes into the endpoint's host name instead of its path.";
      };
    };
  };

  config = lib.mkIf (cfg.enable && cfg.backup.enable) {
    assertions = [
      {
        assertion = s3.url != null -> s3.credentialsFile != null;
        message = ''
          services.aspen.backup.s3.credentialsFile is not set, and backups go to S3. Set it to a file that sets
          AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
        '';
      }
      {
        assertion = s3.url != null -> s3.endpoint != null || s3.region != null;
        message = ''
          services.aspen.backup.s3 names no store. Set its endpoint, or only its region for Amazon S3.
        '';
      }
      {
        assertion = s3.url == null -> s3.endpoint == null && s3.credentialsFile == null;
        message = ''
          services.aspen.backup.s3.url is not set, so backups would stay on this machine. Set it to
          s3://BUCKET/DIRECTORY.
        '';
      }
    ];

    systemd.services.aspen-backup = {
      environment = {
        BACKUP_RECIPIENTS = lib.mkIf (recipients != [ ]) (lib.concatStringsSep "," recipients);
        BACKUP_S3_URL = ifSet s3.url;
        AWS_ENDPOINT_URL = ifSet s3.endpoint;
        AWS_REGION = ifSet s3.region;
        ASPEN_S3_VIRTUAL_HOST = lib.mkIf s3.virtualHost "true";
      };
      serviceConfig.LoadCredential =
        lib.optional (s3.credentialsFile != null) "s3-credentials:${s3.credentialsFile}"
        ++ lib.optional (s3.caFile != null) "s3-ca-cert:${s3.caFile}";
    };
  };
}
