# Configurations that the module must refuse, each with the sentences that it says then. One that is refused in
# another way, or not at all, ends the evaluation.
{
  lib,
  nixos,
  runCommand,
  module,
  withoutHiqlite,
}:
let
  system =
    other: aspen:
    nixos {
      imports = [
        module
        other
      ];
      networking.hostName = "paris";
      system.stateVersion = lib.trivial.release;
      services.aspen = {
        enable = true;
      }
      // aspen;
    };
  evaluateWith = other: aspen: (system other aspen).config;
  evaluate = evaluateWith { };

  # The module's own entries of a list. The assertions and warnings of all NixOS take seconds for each case.
  own =
    option: aspen:
    let
      definitions = (system { } aspen).options.${option}.definitionsWithLocations;
      isOwn = definition: lib.hasPrefix (toString ../module) definition.file;
    in
    lib.concatLists (lib.catAttrs "value" (lib.filter isOwn definitions));

  # A sentence may be filled into lines in any way.
  inOneLine =
    text: lib.trim (lib.concatStringsSep " " (lib.filter lib.isString (lib.split "[ \n]+" text)));

  broken = aspen: lib.filter (stated: !stated.assertion) (own "assertions" aspen);
  sentences = aspen: map inOneLine (lib.catAttrs "message" (broken aspen));

  # Whether the options take these values, whatever they mean together.
  hasRightTypes =
    aspen:
    let
      given = (evaluate aspen).services.aspen;
    in
    (builtins.tryEval (builtins.deepSeq (lib.mapAttrs (name: _: given.${name}) aspen) true)).success;

  key = digits: lib.concatStrings (lib.replicate 32 digits);
  peers = {
    berlin = {
      nodeId = 1;
      publicKey = key "aa";
      addresses = [ "192.0.2.1:4601" ];
    };
    paris = {
      nodeId = 2;
      publicKey = key "bb";
    };
  };

  good = {
    nodeId = 1;
    secretKeyFile = "/run/secrets/key";
    httpTokenFile = "/run/secrets/token";
    settings.http_addr = "192.0.2.1:4600";
    inherit peers;
  };
  byName = {
    initialCluster = [
      "berlin"
      "paris"
      "rome"
    ];
    clusterSecretFile = "/run/secrets/cluster";
  };
  hiqlite = {
    nodeId = 1;
    hiqlite = {
      secretRaftFile = "/run/secrets/raft";
      secretApiFile = "/run/secrets/api";
    };
    settings.control_backend = "hiqlite";
  };
  hiqliteClient = {
    hiqlite.secretApiFile = "/run/secrets/api";
    nodeId = 1;
    settings = {
      control_backend = "hiqlite";
      hiqlite.mode = "remote";
      hiqlite.nodes = [ "192.0.2.1:4603" ];
    };
  };

  withClient = good // {
    clients.ci = {
      publicKey = key "CC";
      prefixes = [ "builds/" ];
      readPrefixes = [ "services/" ];
      readOnly = true;
    };
  };
  withS3 =
    s3:
    lib.recursiveUpdate good {
      backup.enable = true;
      backup.s3 = {
        url = "s3://backups/aspen";
        endpoint = "https://s3.example.com";
        credentialsFile = "/run/secrets/s3";
      }
      // s3;
    };
  withTls = lib.recursiveUpdate (
    good
    // {
      tls = {
        certFile = "/run/tls/cert.pem";
        keyFile = "/run/tls/key.pem";
        group = "acme";
      };
    }
  );
  autoTls = {
    tls.auto = true;
    clusterSecretFile = "/run/secrets/cluster";
  };
  chainsWithAuth = {
    settings.auth_enabled = true;
    users.root = { };
    backup.enable = true;
    backup.follow = true;
  };
  withConnect = lib.recursiveUpdate {
    enable = false;
    connect = {
      enable = true;
      ticketFile = "/run/secrets/ticket";
    };
  };

  rootsFile = setting: ''
    services.aspen.settings has ${setting}: the node runs as a user of its own, which cannot read root's files. Use
    services.aspen.secretKeyFile, httpTokenFile, joinTicketFile, clusterSecretFile, hiqlite.secretRaftFile and
    hiqlite.secretApiFile; systemd passes those to the node.
  '';
  withoutSecret = options: ''
    services.aspen.settings.control_backend is "hiqlite", and ${options} is not set: nodes and clients of a
    Hiqlite cluster prove that they know its secrets. Set it to the path of a file with 16 or more characters, the
    same on all nodes.
  '';
  recipient = "age1y7qmav4e6vjltlpx7a3zaknddf24fd2ugt8tkqra6e38d25329uqsr8ynz";
  stored = "${builtins.storeDir}/00000000000000000000000000000000-secret";

  # What is refused, by the sentence.
  refused = {
    "peers without this node's ID or key" = {
      given = { inherit peers; };
      says = ''
        services.aspen.peers is set, and nothing says which of them this node is. Set services.aspen.secretKeyFile to
        the file with its key, or set nodeId.
      '';
    };
    "names without a secret" = {
      given = removeAttrs byName [ "clusterSecretFile" ];
      says = ''
        services.aspen.initialCluster and clusterSecretFile are needed together: set both, with the same values on
        all nodes.
      '';
    };
    "a number that two nodes have" = {
      given = good // {
        peers = peers // {
          paris = peers.paris // {
            nodeId = 1;
          };
        };
      };
      says = ''
        services.aspen.peers names 1 more than once: each node has a number and a key of its own.
      '';
    };
    "a public address without a token" = {
      given = good // {
        httpTokenFile = null;
      };
      says = ''
        services.aspen.settings has the client address 192.0.2.1:4600, where everyone on the network could
        read and write. Set services.aspen.tls.auto or httpTokenFile, or use loopback addresses.
      '';
    };
    "a further public address without a token" = {
      given = lib.recursiveUpdate good {
        httpTokenFile = null;
        settings.http_addr = "127.0.0.1:4600";
        settings.extra_http_addrs = [ "192.0.2.1:4600" ];
      };
      says = ''
        services.aspen.settings has the client address 192.0.2.1:4600, where everyone on the network could
        read and write. Set services.aspen.tls.auto or httpTokenFile, or use loopback addresses.
      '';
    };
    "a key among the settings" = {
      given = lib.recursiveUpdate good { settings.secret_key_file = "/run/secrets/key"; };
      says = rootsFile "secret_key_file";
    };
    "a secret of Hiqlite among the settings" = {
      given = lib.recursiveUpdate hiqlite { settings.hiqlite.secret_api_file = stored; };
      says = rootsFile "hiqlite.secret_api_file";
    };
    "a client with a node's key" = {
      given = good // {
        clients.ci.publicKey = key "AA";
        clients.ci.prefixes = [ "" ];
      };
      says = ''
        services.aspen.clients.ci has the key of a node. Make one for it with `aspen-node keygen`.
      '';
    };
    "automatic TLS without a secret" = {
      given.tls.auto = true;
      says = ''
        services.aspen.tls.auto derives the certificates from the cluster secret. Set services.aspen.clusterSecretFile
        to a file with the same secret on all nodes.
      '';
    };
    "automatic TLS among the settings" = {
      given = byName // {
        settings.auto_tls = true;
      };
      says = ''
        services.aspen.settings has auto_tls. Use services.aspen.tls, which also lets the node read the files.
      '';
    };
    "a certificate without its key" = {
      given = withTls { tls.keyFile = null; };
      says = ''
        services.aspen.tls is incomplete: set both certFile and keyFile.
      '';
    };
    "a TLS key without a group" = {
      given = withTls { tls.group = null; };
      says = ''
        services.aspen.tls.group is not set: the node runs as a user of its own, which cannot read tls.keyFile. Name
        a group that can, such as "acme".
      '';
    };
    "a TLS key among the settings" = {
      given = lib.recursiveUpdate good { settings.tls_key = stored; };
      says = ''
        services.aspen.settings has tls_key. Use services.aspen.tls, which also lets the node read the files.
      '';
    };
    "backups over TLS without a name" = {
      given = withTls { backup.enable = true; };
      says = ''
        services.aspen.backup.url is not set, and the node takes TLS only. Set it to https://NAME:PORT, with a name
        that is in the node's certificate.
      '';
    };
    "backups without a client certificate" = {
      given = withTls {
        tls.clientCaFile = "/run/tls/ca.pem";
        backup = {
          enable = true;
          url = "https://berlin:4600";
        };
      };
      says = ''
        services.aspen.tls.clientCaFile is set, so a backup needs services.aspen.backup.clientCertFile. Unless the node
        listens on loopback or has settings.auth_enabled, also set services.aspen.httpTokenFile.
      '';
    };
    "chains with authentication and no credentials" = {
      given = chainsWithAuth;
      says = ''
        services.aspen.backup.follow watches the keys, and with settings.auth_enabled even root needs credentials for
        that. Set services.aspen.httpTokenFile, or set backup.clientCertFile to the certificate of a user with the
        role root.
      '';
    };
    "backups to S3 without credentials" = {
      given = withS3 { credentialsFile = null; };
      says = ''
        services.aspen.backup.s3.credentialsFile is not set, and backups go to S3. Set it to a file that sets
        AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
      '';
    };
    "backups to S3 without a store" = {
      given = withS3 { endpoint = null; };
      says = ''
        services.aspen.backup.s3 names no store. Set its endpoint, or only its region for Amazon S3.
      '';
    };
    "a store for backups without a bucket" = {
      given = withS3 { url = null; };
      says = ''
        services.aspen.backup.s3.url is not set, so backups would stay on this machine. Set it to
        s3://BUCKET/DIRECTORY.
      '';
    };
    "a tunnel without a ticket" = {
      given = withConnect { connect.ticketFile = null; };
      says = ''
        services.aspen.connect.ticketFile is not set: the client finds its cluster by a ticket. Set it to a file
        with the output of `aspen client add NAME`.
      '';
    };
    "a tunnel for other machines" = {
      given = withConnect { connect.listen = "0.0.0.0:2379"; };
      says = ''
        services.aspen.connect.listen = "0.0.0.0:2379" would give other machines the client's permissions. Set it to a
        loopback address.
      '';
    };
    "a tunnel on the node's port" = {
      given = withConnect {
        enable = true;
        nodeId = 1;
      };
      says = ''
        services.aspen.connect.listen = "127.0.0.1:4600" is taken by this machine's node. Choose another port.
      '';
    };
    "a data directory" = {
      given = lib.recursiveUpdate good { settings.data_dir = "/srv/aspen"; };
      says = ''
        services.aspen.settings.data_dir is set, and the node may write to its state directory alone,
        /var/lib/aspen. To keep data on another disk, mount that at /var/lib/private/aspen.
      '';
    };
    "Hiqlite that is not built in" = {
      given = hiqlite // {
        package = withoutHiqlite;
      };
      says = ''
        services.aspen.settings.control_backend is "hiqlite", and services.aspen.package is built without it. Set it
        to "raft", or the package to aspen-node-hiqlite, which is then the default.
      '';
    };
    "Hiqlite without its secrets" = {
      given = removeAttrs hiqlite [ "hiqlite" ];
      says = withoutSecret "services.aspen.hiqlite.secretRaftFile, services.aspen.hiqlite.secretApiFile";
    };
    "a node of Hiqlite with the clients' secret alone" = {
      given = hiqlite // {
        hiqlite.secretApiFile = "/run/secrets/api";
      };
      says = withoutSecret "services.aspen.hiqlite.secretRaftFile";
    };
    "a client of Hiqlite without its secret" = {
      given = removeAttrs hiqliteClient [ "hiqlite" ];
      says = withoutSecret "services.aspen.hiqlite.secretApiFile";
    };
  };

  # What is no value of its option.
  wrongTypes = {
    "a node id in quotes" = {
      nodeId = "1";
    };
    "a node id of nought" = {
      nodeId = 0;
    };
    "a path that is none" = {
      httpTokenFile = "token";
    };
    "a key in the store" = {
      secretKeyFile = stored;
    };
    "a TLS key in the store" = {
      tls.keyFile = stored;
    };
    "a backup's key in the store" = {
      backup.clientCertFile = stored;
    };
    "S3 credentials in the store" = {
      backup.s3.credentialsFile = stored;
    };
    "a secret key as a backup's recipient" = {
      backup.recipients = [ "AGE-SECRET-KEY-1QQQ" ];
    };
    "a plugin's key as a backup's recipient" = {
      backup.recipients = [ "age1yubikey1qqq" ];
    };
    "a client's key in the store" = {
      connect.keyFile = stored;
    };
    "a client's ticket in the store" = {
      connect.ticketFile = stored;
    };
    "a password in the store" = {
      users.ann.passwordFile = stored;
    };
    "a token in the store" = {
      httpTokenFile = stored;
    };
    "a cluster secret in the store" = {
      clusterSecretFile = stored;
    };
    "a ticket in the store" = {
      joinTicketFile = stored;
    };
    "the nodes' secret in the store" = {
      hiqlite.secretRaftFile = stored;
    };
    "the clients' secret in the store" = {
      hiqlite.secretApiFile = stored;
    };
    # It is copied there as soon as it is looked at.
    "a file of the configuration as a key" = {
      secretKeyFile = ../tests/keys.json;
    };
    "a public key that is too short" = {
      peers.berlin = peers.berlin // {
        publicKey = "aa";
      };
    };
    "a peer's address without a port" = {
      peers.berlin = peers.berlin // {
        addresses = [ "berlin.example.com" ];
      };
    };
    "a relay that is no URL" = {
      relay = "relay.example.com";
    };
    "another backend" = {
      settings.control_backend = "etcd";
    };
    "an address without a port" = {
      settings.http_addr = "192.0.2.1";
    };
    "a port that is too high" = {
      settings.http_addr = "192.0.2.1:65536";
    };
    "a port with a nought in front" = {
      settings.iroh_addr = "0.0.0.0:04601";
    };
    "a port of nought" = {
      settings.iroh_addr = "0.0.0.0:0";
    };
  };

  backupUnit =
    (evaluate (
      good
      // {
        backup = {
          enable = true;
          directory = "/mnt/my 100% backup";
        };
      }
    )).systemd.services.aspen-backup;

  withChains = evaluate {
    backup = {
      enable = true;
      follow = true;
      fullEveryHours = 6;
      recipients = [ recipient ];
    };
  };

  installed = config: lib.concatLists (lib.catAttrs "used" config.systemd.packages);

  unlisted = good // {
    peers = { inherit (peers) paris; };
  };
  warnings = aspen: lib.length (own "warnings" aspen);
  warningsOf = initialCluster: warnings (byName // { inherit initialCluster; });
  peerNames = aspen: lib.catAttrs "name" (evaluate aspen).services.aspen.settings.peers;

  expect = expr: expected: { inherit expr expected; };
  failures = lib.runTests (
    lib.mapAttrs' (
      name:
      { given, says }:
      lib.nameValuePair "test: ${name}" (expect (sentences given) [ (inOneLine says) ])
    ) refused
    // lib.mapAttrs' (
      name: given: lib.nameValuePair "test: ${name}" (expect (hasRightTypes given) false)
    ) wrongTypes
    // import ./switch-cases.nix {
      inherit
        lib
        evaluateWith
        expect
        good
        hiqlite
        unlisted
        withClient
        withS3
        withTls
        ;
    }
    // {
      "test: a good node" = expect (sentences good) [ ];
      "test: a good node's types" = expect (hasRightTypes good) true;
      "test: one configuration for all nodes" = expect (sentences byName) [ ];
      "test: a list of one host" = expect (sentences (byName // { initialCluster = [ "berlin" ]; })) [ ];
      "test: a node that leaves the list is accepted" = expect (sentences unlisted) [ ];
      "test: a node that leaves the list is warned" = expect (warnings unlisted) 1;
      "test: a listed port that the node does not bind" =
        expect
          (map warningsOf [
            [
              "berlin:4601"
              "paris.example.com:4611"
            ]
            [
              "192.0.2.1:4611"
              "[2001:db8::1]:4611"
            ]
            [
              "berlin:4611"
              "paris:4601"
            ]
            [
              "192.0.2.1:4611"
              "2001:db8::1"
            ]
          ])
          [
            1
            1
            0
            0
          ];
      "test: a relay among the settings" =
        expect
          (lib.catAttrs "relay_url"
            (evaluate (lib.recursiveUpdate good { settings.iroh_relay = "https://relay"; }))
            .services.aspen.settings.peers
          )
          [
            "https://relay"
            "https://relay"
          ];
      "test: peers have their names" = expect (peerNames good) (lib.attrNames peers);
      "test: invalid names are left out" = expect (peerNames {
        peers."1" = peers.berlin;
        peers."my laptop" = peers.paris;
      }) [ ];
      "test: the names reach the node" =
        expect (evaluate byName).services.aspen.settings.initial_cluster byName.initialCluster;
      "test: a good node of Hiqlite" = expect (sentences hiqlite) [ ];
      "test: a good node of Hiqlite's types" = expect (hasRightTypes hiqlite) true;
      "test: a good client of Hiqlite" = expect (sentences hiqliteClient) [ ];
      "test: a tunnel without a node" = expect (sentences (withConnect { })) [ ];
      "test: client certificates in place of a token" = expect (sentences (withTls {
        httpTokenFile = null;
        tls.clientCaFile = "/run/tls/ca.pem";
      })) [ ];
      "test: automatic TLS with declared keys and without a token" = expect (sentences (
        removeAttrs good [ "httpTokenFile" ] // autoTls
      )) [ ];
      "test: backups keep the unit's retention unless it is set" =
        expect
          (map
            (
              backup: (evaluate { inherit backup; }).systemd.services.aspen-backup.environment.BACKUP_KEEP or null
            )
            [
              { enable = true; }
              {
                enable = true;
                keep = 7;
              }
            ]
          )
          [
            null
            "7"
          ];
      "test: a client's settings" = expect (evaluate withClient).services.aspen.settings.client_keys [
        {
          name = "ci";
          public_key = key "cc";
          prefixes = [ "builds/" ];
          read_prefixes = [ "services/" ];
          ranges = [ ];
          roles = [ ];
          read_only = true;
        }
      ];
      "test: disabled parts are not installed" = expect (installed (evaluate (withConnect { }))) [
        "aspen-connect.service"
      ];
      "test: a timer that is started by hand is installed" =
        expect
          (installed (evaluateWith { systemd.timers.aspen-backup.wantedBy = [ "timers.target" ]; } good))
          [
            "aspen-backup.service"
            "aspen-backup.timer"
            "aspen.service"
          ];
      "test: authentication allows chains with credentials, and single backups without" = expect (
        lib.concatMap
        (more: sentences (lib.recursiveUpdate chainsWithAuth more))
        [
          { httpTokenFile = "/run/secrets/token"; }
          (withTls {
            httpTokenFile = null;
            tls.clientCaFile = "/run/tls/clients.pem";
            backup.url = "https://berlin.example.com:4600";
            backup.clientCertFile = "/run/secrets/backup.pem";
          })
          autoTls
          { backup.follow = false; }
        ]
      ) [ ];
      "test: chains replace the timer" = expect (installed withChains) [
        "aspen-backup-follow.service"
        "aspen-backup.service"
        "aspen.service"
      ];
      "test: chains have the settings of backups" =
        expect withChains.systemd.services.aspen-backup-follow.environment
          (withChains.systemd.services.aspen-backup.environment // { BACKUP_FULL_EVERY = "6h"; });
      "test: a single node needs no option" = expect (sentences { }) [ ];
      "test: a single node is on loopback" =
        expect (evaluate { }).services.aspen.settings.iroh_addr
          "127.0.0.1:4601";
      "test: a node that waits to be added is reachable" =
        expect (evaluate { settings.bootstrap = "manual"; }).services.aspen.settings.iroh_addr
          "0.0.0.0:4601";
      "test: the highest port" = expect (hasRightTypes { settings.http_addr = "[::1]:65535"; }) true;
      "test: a public key in capitals that another node has" =
        expect
          (sentences (
            lib.recursiveUpdate good {
              peers.paris.publicKey = lib.toUpper peers.berlin.publicKey;
            }
          ))
          [
            "services.aspen.peers names ${peers.berlin.publicKey} more than once: each node has a number and a key of its own."
          ];
      "test: a backup's directory with a space" =
        expect
          [
            backupUnit.unitConfig.RequiresMountsFor
            backupUnit.serviceConfig.ReadWritePaths
            backupUnit.environment.BACKUP_DIRECTORY
          ]
          [
            ''"/mnt/my 100%% backup"''
            ''"/mnt/my 100%% backup"''
            "/mnt/my 100%% backup"
          ];
    }
  );
in
assert lib.debug.throwTestFailures { inherit failures; } == null;
runCommand "aspen-refusals" { } "touch $out"
