# services.aspen.backup: its units, schedule, chains, TLS, encryption, and a store away from this machine.
{
  config,
  lib,
  options,
  pkgs,
  ...
}:
let
  inherit (lib) types;
  inherit (import ./option.nix { inherit lib; }) flag optional secretFile;

  cfg = config.services.aspen;
  inherit (cfg.backup) follow recipients s3;
  address = import ./address.nix { inherit lib; };

  hasToken = cfg.tls.auto || cfg.httpTokenFile != null;
  # A certificate alone makes no administrator. The token does, as do a user's roles, and being root on loopback.
  mayBackUp =
    hasToken || cfg.settings.auth_enabled == true || address.isLoopback cfg.settings.http_addr;

  inherit (import ./specifiers.nix { inherit lib; }) escape loadCredential;
  ifSet = text: lib.mkIf (text != null) (escape text);
  directory = escape cfg.backup.directory;
  credential = name: file: lib.optional (file != null) (loadCredential name file);

  # Otherwise the default of the package's unit applies, which may also keep backups by their age.
  isKeepSet = options.services.aspen.backup.keep.highestPrio < (lib.mkOptionDefault null).priority;

  # With tls.auto, `aspen` finds the node in the settings, and derives the CA and the token from the secret.
  ownUrl = if cfg.tls.auto then null else "http://${address.fromSameMachine cfg.settings.http_addr}";

  service = {
    path = [ cfg.package ];
    environment = {
      ASPEN_ADDR = lib.mapNullable escape (lib.defaultTo ownUrl cfg.backup.url);
      BACKUP_DIRECTORY = directory;
      BACKUP_KEEP = lib.mkIf isKeepSet (toString cfg.backup.keep);
      BACKUP_RECIPIENTS = lib.mkIf (recipients != [ ]) (lib.concatStringsSep "," recipients);
      BACKUP_S3_URL = ifSet s3.url;
      AWS_ENDPOINT_URL = ifSet s3.endpoint;
      AWS_REGION = ifSet s3.region;
      ASPEN_S3_VIRTUAL_HOST = lib.mkIf s3.virtualHost "true";
    };
    unitConfig.RequiresMountsFor = ''"${directory}"'';
    serviceConfig = {
      LoadCredential =
        credential "http-token" cfg.httpTokenFile
        ++ lib.optionals cfg.tls.auto (credential "cluster-secret" cfg.clusterSecretFile)
        ++ credential "ca-cert" cfg.backup.caFile
        ++ credential "client-cert" cfg.backup.clientCertFile
        ++ credential "client-key" cfg.backup.clientKeyFile
        ++ credential "s3-credentials" s3.credentialsFile
        ++ credential "s3-ca-cert" s3.caFile;
      ReadWritePaths = ''"${directory}"'';
    };
  };
in
{
  options.services.aspen.backup = {
    enable = lib.mkEnableOption "backups of the cluster by this node's machine";

    directory = lib.mkOption {
      type = types.coercedTo types.path toString types.externalPath // {
        inherit (types.externalPath) description;
      };
      default = "/var/lib/aspen-backup";
      example = "/mnt/backup/aspen";
      description = "Where backups go. It is created if it is missing, and only root can read it.";
    };

    schedule = lib.mkOption {
      type = types.str;
      default = "daily";
      example = "*-*-* 03:00:00";
      description = "When backups are made, as a calendar event of {manpage}`systemd.time(7)`.";
    };

    keep = lib.mkOption {
      type = types.ints.positive;
      default = 7;
      example = 30;
      description = ''
        How many backups are kept, or how many chains with {option}`backup.follow`. Unless you set it, the last backup
        of each of seven days is kept too, so that members that share a directory keep a week.
      '';
    };

    url = optional (types.strMatching "https://.+") "https://berlin.example.com:4600" ''
      The node's address, by a name that is in its certificate. Needed with {option}`tls.certFile`.
    '';
    caFile = optional types.path "/etc/aspen/ca.pem" ''
      PEM file with the CA of the node's certificate, if the system does not trust it.
    '';
    clientCertFile = secretFile "/run/secrets/aspen-backup.pem" ''
      PEM file with a client certificate and its private key. Needed with {option}`tls.clientCaFile`.
    '';
    clientKeyFile = secretFile "/run/secrets/aspen-backup-key.pem" ''
      PEM file with the private key, if {option}`backup.clientCertFile` has only the certificate.
    '';

    follow = flag "Whether backups are continuous, in chains, instead of following {option}`backup.schedule`.";

    fullEveryHours = lib.mkOption {
      type = types.ints.between 1 168;
      default = 24;
      description = "With {option}`backup.follow`, the hours after which a full backup starts a new chain.";
    };

    recipients = lib.mkOption {
      # The type keeps a secret key out of the Nix store, and refuses the keys of age's plugins.
      type = types.listOf (types.strMatching "age1(pq1)?[a-z02-9]+");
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
      credentialsFile = secretFile "/run/secrets/aspen-s3" ''
        File that sets `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, each on a line as `NAME=VALUE`.
      '';
      caFile = optional types.path "/etc/aspen/s3-ca.pem" ''
        PEM file with the CA of the store's certificate, if the system does not trust it.
      '';
      virtualHost = flag "Whether the bucket goes into the endpoint's host name instead of its path.";
    };
  };

  config = lib.mkIf (cfg.enable && cfg.backup.enable) {
    assertions = [
      {
        assertion = cfg.tls.certFile != null -> cfg.backup.url != null;
        message = ''
          services.aspen.backup.url is not set, and the node takes TLS only. Set it to
          https://NAME:PORT, with a name that is in the node's certificate.
        '';
      }
      {
        assertion = cfg.tls.clientCaFile != null -> cfg.backup.clientCertFile != null && mayBackUp;
        message = ''
          services.aspen.tls.clientCaFile is set, so a backup needs services.aspen.backup.clientCertFile. Unless the node
          listens on loopback or has settings.auth_enabled, also set services.aspen.httpTokenFile.
        '';
      }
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
      {
        assertion =
          follow && cfg.settings.auth_enabled == true -> hasToken || cfg.backup.clientCertFile != null;
        message = ''
          services.aspen.backup.follow watches the keys, and with settings.auth_enabled even root needs credentials for
          that. Set services.aspen.httpTokenFile, or set backup.clientCertFile to the certificate of a user with the
          role root.
        '';
      }
    ];

    system.checks =
      lib.optional (!follow) (
        pkgs.buildPackages.callPackage ./schedule.nix { inherit (cfg.backup) schedule; }
      )
      ++ map (
        recipient: pkgs.buildPackages.callPackage ./recipient.nix { inherit recipient; }
      ) recipients;

    systemd.services.aspen-backup = service;

    systemd.services.aspen-backup-follow = lib.mkIf follow (
      lib.recursiveUpdate service {
        wantedBy = [ "multi-user.target" ];
        environment.BACKUP_FULL_EVERY = "${toString cfg.backup.fullEveryHours}h";
      }
    );

    systemd.timers.aspen-backup = lib.mkIf (!follow) {
      wantedBy = [ "timers.target" ];
      # The empty one takes the unit's own schedule back.
      timerConfig.OnCalendar = [
        ""
        cfg.backup.schedule
      ];
    };

    systemd.tmpfiles.settings.aspen-backup.${directory}.d = {
      mode = "0700";
      user = "root";
      group = "root";
    };
  };
}
