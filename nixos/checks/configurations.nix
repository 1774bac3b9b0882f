# Evaluates the module in complete NixOS systems, and compares what reaches the daemon, the units and the firewall.
# Building it has the daemon check each system's settings, and looks into a file that the module has written.
{
  lib,
  nixos,
  nixpkgs,
  runCommand,
  module,
}:
let
  keys = lib.importJSON ../tests/keys.json;

  evaluate =
    hostName: configuration:
    (nixos {
      imports = [
        module
        configuration
      ];
      boot.loader.grub.enable = false;
      fileSystems."/" = {
        device = "/dev/vda";
        fsType = "ext4";
      };
      networking = { inherit hostName; };
      system.stateVersion = lib.trivial.release;
      services.aspen.enable = true;
      services.aspen.openFirewall = true;
    }).config;

  names = [
    "berlin.example.com"
    "paris.example.com"
    "rome.example.com:4611"
  ];
  recipient = "age1y7qmav4e6vjltlpx7a3zaknddf24fd2ugt8tkqra6e38d25329uqsr8ynz";

  siteKeys = {
    berlin = keys.node1.public;
    paris = keys.node2.public;
    home = keys.node3.public;
  };
  threeSites = {
    imports = [
      ../examples/three-sites.nix
      ../examples/three-sites-tunnel.nix
    ];
    services.aspen.peers = lib.mapAttrs (_: key: { publicKey = lib.mkForce key; }) siteKeys;
  };

  systems = {
    berlin = evaluate "berlin" threeSites;
    home = evaluate "home" threeSites;
    secured = evaluate "paris" {
      imports = [
        ../examples/secured.nix
        ../examples/patroni.nix
      ];
    };
    ownCa = evaluate "paris" {
      services.aspen = {
        tls = {
          certFile = "/etc/aspen-tls/node.pem";
          keyFile = "/etc/aspen-tls/node-key.pem";
          group = "aspen-tls";
        };
        backup = {
          enable = true;
          url = "https://paris.example.com:4600";
          caFile = "/etc/aspen-tls/ca.pem";
        };
      };
    };
    # This follows the advice of both refusals in examples/patroni.nix.
    shared = patroniBesideK3s {
      services.aspen.settings.http_addr = lib.mkForce "0.0.0.0:4600";
      services.aspen.settings.extra_http_addrs = [ "127.0.0.1:2379" ];
      services.patroni.settings.etcd3.cert = "/etc/aspen-tls/patroni.pem";
    };
    open = evaluate "paris" { services.aspen.openToLocalUsers = true; };
    percent = evaluate "paris" {
      services.aspen = {
        httpTokenFile = "/run/secrets/100%h";
        backup.enable = true;
        connect = {
          enable = true;
          ticketFile = "/run/secrets/100%t";
          listen = "127.0.0.1:2379";
        };
      };
    };
    named = evaluate "paris" {
      services.aspen = {
        initialCluster = names;
        clusterSecretFile = "/run/secrets/cluster";
        httpTokenFile = "/run/secrets/token";
        users.app.passwordFile = "/run/secrets/app";
        roles.app.readWrite = [ "/app/" ];
        ready.enable = true;
        settings = {
          http_addr = "0.0.0.0:4600";
          advertise_client_urls = [ "http://paris.example.com:4600" ];
          leader_priority = 2;
          rollback_window_s = "7d";
        };
        backup = {
          enable = true;
          recipients = [ recipient ];
          s3 = {
            url = "s3://backups/aspen";
            endpoint = "https://s3.example.com";
            credentialsFile = "/run/secrets/s3";
          };
        };
      };
    };
  };
  inherit (systems)
    berlin
    home
    named
    open
    ownCa
    percent
    secured
    ;

  template = (import ../template/flake.nix).outputs {
    inherit nixpkgs;
    aspen.nixosModules.default = module;
  };
  rome = template.nixosConfigurations.rome.config;

  # The settings that a page of the manual writes under systemd, where tests/e2e/hosts runs them.
  settingsIn =
    start: end: page: variables:
    lib.pipe page [
      builtins.readFile
      (lib.splitString start)
      (parts: lib.elemAt parts 1)
      (lib.splitString end)
      lib.head
      (lib.replaceStrings (lib.attrNames variables) (lib.attrValues variables))
      fromTOML
    ];
  recipeSettings = settingsIn "```toml\n" "```" ../../docs/operating/secured-cluster.md { };
  sitesSettings = settingsIn "aspen.toml <<END\n" "END\n" ../../docs/operating/three-sites.md (
    lib.mapAttrs' (name: lib.nameValuePair "$(cat ${name}.pub)") siteKeys
  );
  # The module lists the peers by name, and spells out their relay.
  sitesPeers = map (peer: peer // { relay_url = sitesSettings.iroh_relay; }) sitesSettings.peers;
  withSitesSettings =
    settings home // sitesSettings // { peers = lib.sortOn (peer: peer.name) sitesPeers; };
  # The example has other host names, and opens no port without TLS.
  withRecipeSettings =
    settings secured
    // removeAttrs recipeSettings [
      "initial_cluster"
      "metrics_addr"
    ];

  settings = system: system.services.aspen.settings;
  file = system: system.environment.etc."aspen/aspen.toml".source;
  udpLimits =
    system: lib.attrVals [ "net.core.rmem_max" "net.core.wmem_max" ] system.boot.kernel.sysctl;
  # Caddy's module has a lower default for both limits.
  besideCaddy = evaluate "paris" {
    services.caddy.enable = true;
    boot.kernel.sysctl."net.core.wmem_max" = 1000000;
  };
  patroniBesideK3s =
    more:
    evaluate "paris" {
      imports = [
        ../examples/secured.nix
        ../examples/k3s.nix
        ../examples/patroni.nix
        more
      ];
    };
  refusalsOf =
    system: lib.catAttrs "message" (lib.filter (stated: !stated.assertion) system.assertions);
  container = evaluate "paris" { boot.isContainer = true; };
  warnsOfPlugin =
    version: declarativePlugins:
    lib.any (lib.hasInfix "grafanaPlugins.prometheus")
      (evaluate "paris" {
        services.aspen.monitoring.grafana.enable = true;
        services.grafana = {
          enable = true;
          package = runCommand "grafana" {
            inherit version;
            meta.mainProgram = "grafana";
          } "mkdir $out";
          inherit declarativePlugins;
        };
      }).warnings;
  expect = expr: expected: { inherit expr expected; };
  expectLines =
    system: unit: lines:
    expect (lib.subtractLists (lib.splitString "\n" system.systemd.units.${unit}.text) lines) [ ];

  failures = lib.runTests {
    "test: NixOS accepts each system" = expect (lib.concatMap refusalsOf (
      lib.attrValues systems ++ [ rome ]
    )) [ ];
    "test: Patroni beside k3s is refused for its port and its certificate" =
      expect (map (message: lib.head (lib.splitString " " message)) (refusalsOf (patroniBesideK3s { })))
        [
          "Patroni"
          "services.aspen.tls.clientCaFile"
        ];

    "test: berlin serves the relay" = expect (settings berlin).serve_relay "[::]:4602";
    "test: berlin leads" = expect (settings berlin).leader_priority 2;
    "test: berlin opens the relay's port" = expect berlin.networking.firewall.allowedTCPPorts [
      4600
      4602
    ];
    "test: home serves no relay" = expect home.networking.firewall.allowedTCPPorts [ 4600 ];
    "test: home has the settings of the recipe" = expect withSitesSettings (settings home);
    "test: the sites have no warnings" = expect (berlin.warnings ++ home.warnings) [ ];
    "test: home is backed up" = expectLines home "aspen-backup.service" [
      "LoadCredential=cluster-secret:/etc/aspen-cluster-secret"
    ];
    "test: home has a tunnel" = expectLines home "aspen-connect.service" [
      ''Environment="CONNECT_LISTEN=127.0.0.1:2379"''
      ''Environment="CONNECT_FLAGS=--open-to-local-users"''
      "LoadCredential=ticket:/etc/aspen-app-ticket"
    ];
    "test: a node and a tunnel are closed to local users by default" = expect [
      ((file percent).settings ? open_to_local_users)
      (percent.systemd.services.aspen-connect.environment ? CONNECT_FLAGS)
    ] (lib.replicate 2 false);
    "test: an option opens the node" = expect (settings open).open_to_local_users true;
    "test: the kernel can report users" = expect (lib.elem "tcp_diag" open.boot.kernelModules) true;

    "test: a Grafana without its Prometheus plugin gets a warning" = expect [
      (warnsOfPlugin "13.2.0" [ ])
      (warnsOfPlugin "13.2.0" [ (runCommand "prometheus" { pname = "prometheus"; } "mkdir $out") ])
      (warnsOfPlugin "13.2.0" null)
      (warnsOfPlugin "13.1.0" [ ])
    ] ([ true ] ++ lib.replicate 3 false);

    "test: the limits on UDP buffers are raised" = expect (udpLimits home) [
      7340032
      7340032
    ];
    "test: they merge with another module's, and yield to the user's" = expect (udpLimits besideCaddy) [
      7340032
      1000000
    ];
    "test: a container leaves them to its host" = expect (udpLimits container) [
      null
      null
    ];

    "test: the template lists each of its machines" = expect (settings rome).initial_cluster (
      map (name: "${name}.example.com") (lib.attrNames template.nixosConfigurations)
    );

    "test: the initial cluster" = expect (settings named).initial_cluster names;
    "test: the peer port is open" = expect named.networking.firewall.allowedUDPPorts [ 4601 ];
    "test: the client port is open" = expect named.networking.firewall.allowedTCPPorts [ 4600 ];
    "test: the unit of readiness" = expectLines named "aspen-ready.service" [
      ''Environment="READY_TIMEOUT=120"''
    ];
    "test: the backup's unit" = expectLines named "aspen-backup.service" [
      ''Environment="ASPEN_ADDR=http://127.0.0.1:4600"''
      ''Environment="AWS_ENDPOINT_URL=https://s3.example.com"''
      ''Environment="BACKUP_RECIPIENTS=${recipient}"''
      ''Environment="BACKUP_S3_URL=s3://backups/aspen"''
      "LoadCredential=http-token:/run/secrets/token"
      "LoadCredential=s3-credentials:/run/secrets/s3"
    ];

    "test: the secured cluster has no warnings" = expect secured.warnings [ ];
    "test: its ports" = expect secured.networking.firewall.allowedTCPPorts [
      4600
    ];
    "test: it has the settings of the recipe" = expect withRecipeSettings (settings secured);
    "test: its first switch does not wait for other machines" =
      expect secured.services.aspen.ready.enable false;
    "test: its backup's unit" = expectLines secured "aspen-backup.service" [
      "LoadCredential=cluster-secret:/etc/aspen-cluster-secret"
    ];
    "test: the template has its settings" = expect (settings rome) (settings secured);

    "test: a percent sign in a backup's secret is no specifier" =
      expectLines percent "aspen-backup.service"
        [ "LoadCredential=http-token:/run/secrets/100%%h" ];
    "test: nor is one in a tunnel's" = expectLines percent "aspen-connect.service" [
      "LoadCredential=ticket:/run/secrets/100%%t"
    ];

    "test: the node's unit with your own CA" = expectLines ownCa "aspen.service" [
      "SupplementaryGroups=aspen-tls"
    ];
    "test: the backup's unit with your own CA" = expectLines ownCa "aspen-backup.service" [
      ''Environment="ASPEN_ADDR=https://paris.example.com:4600"''
      "LoadCredential=ca-cert:/etc/aspen-tls/ca.pem"
    ];
  };
in
assert lib.debug.throwTestFailures { inherit failures; } == null;
runCommand "aspen-configurations" { } ''
  mkdir $out
  ${lib.concatLines (lib.mapAttrsToList (name: system: "cp ${file system} $out/${name}") systems)}
  units=${named.environment.etc."systemd/system".source}
  for unit in aspen.service.d/10-switch.conf aspen-switch.service; do
    grep -Fx LoadCredential=cluster-secret:/run/secrets/cluster $units/$unit
    grep -Fx LoadCredential=http-token:/run/secrets/token $units/$unit
    grep -Fx LoadCredential=aspen.password.app:/run/secrets/app $units/$unit
  done
  for unit in aspen.service aspen-switch.service; do
    grep -Fx ImportCredential=aspen.join-ticket:join-ticket $units/$unit
    if grep -E '^(Load|Import)Credential=.*aspen.http-token' $units/$unit; then false; fi
  done
  grep -Fx ProtectSystem=strict $units/aspen-switch.service
  test ! -e $units/aspen-connect.service
  units=${percent.environment.etc."systemd/system".source}
  grep -Fx LoadCredential=http-token:/run/secrets/100%%h $units/aspen.service.d/10-switch.conf
  # Generators of TOML differ in their spaces and line breaks.
  has() { tr -d ' \n' < $out/$1 | grep --fixed-strings --quiet "$2" || { echo "$1 lacks $2" && false; }; }
  has named 'advertise_client_urls=["http://paris.example.com:4600"'
  has named 'initial_cluster=["berlin.example.com","paris.example.com","rome.example.com:4611"'
  has named 'leader_priority=2'
  has named 'rollback_window_s="7d"'
  has named 'read_write=["/app/"'
  has berlin 'serve_relay="[::]:4602"'
  has home 'iroh_relay="http://berlin.example.com:4602"'
''
