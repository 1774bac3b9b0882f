# Which members Prometheus scrapes, and which set-ups are refused because they would miss a dead member.
# A failure ends the evaluation.
{
  lib,
  nixos,
  runCommand,
  module,
}:
let
  system =
    modules:
    nixos {
      imports = [ module ] ++ modules;
      system.stateVersion = lib.trivial.release;
      services.prometheus.enable = true;
      services.aspen.monitoring.prometheus.enable = true;
    };

  # The first line of each refusal. The assertions of all NixOS take seconds for each case.
  problems =
    modules:
    lib.pipe (system modules).options.assertions.definitionsWithLocations [
      (lib.filter (definition: definition.file == toString ../module/prometheus.nix))
      (lib.concatMap (definition: definition.value))
      (lib.filter (stated: !stated.assertion))
      (map (stated: lib.head (lib.splitString "\n" stated.message)))
      (map (lib.removePrefix "services.aspen.monitoring.prometheus "))
    ];

  aspen = aspen: { services = { inherit aspen; }; };
  prometheus = prometheus: aspen { monitoring = { inherit prometheus; }; };
  metricsAt = address: aspen { settings.metrics_addr = address; };
  single = aspen { enable = true; };
  secured = ../examples/secured.nix;
  public = metricsAt "0.0.0.0:2381";
  closed = aspen { openFirewall = lib.mkForce false; };
  withoutNode = aspen { enable = lib.mkForce false; };
  peersAt =
    addresses:
    aspen {
      enable = true;
      openFirewall = true;
      peers = lib.mapAttrs (_: addresses: { inherit addresses; }) addresses;
    };

  cities =
    port:
    map (city: "${city}.example.com:${port}") [
      "berlin"
      "paris"
      "rome"
    ];
  listed = port: prometheus { targets = cities port; };
  token = prometheus { tokenFile = "/run/secrets/token"; };
  tls = prometheus { tls.enable = true; };
  ca = prometheus { tls.caFile = "/var/lib/aspen-ca/ca.pem"; };
  clientPorts = [
    secured
    (listed "4600")
    token
    tls
    ca
  ];

  expect = expr: expected: { inherit expr expected; };
  scrapes =
    modules: targets:
    expect
      [ (problems modules) (system modules).config.services.aspen.monitoring.prometheus.targets ]
      [
        [ ]
        targets
      ];
  refuses = modules: problem: expect (problems modules) [ problem ];
  onlyOwn = "scrapes only 127.0.0.1:2381, so it would miss the death of another member.";
  unserved =
    port: "scrapes ${toString (cities port)}, but the node serves no such port to other machines.";

  failures = lib.runTests {
    "test: all listed hosts" = scrapes [ secured public ] (cities "2381");
    "test: from a machine without a node" = scrapes [ secured public withoutNode ] (cities "2381");
    "test: hosts with ports, and IPv6" =
      scrapes
        [
          single
          (metricsAt "[::]:2381")
          (aspen {
            openFirewall = true;
            initialCluster = [
              "rome:4611"
              "192.0.2.1"
              "2001:db8::1"
              "[2001:db8::2]:4611"
            ];
          })
        ]
        [ "rome:2381" "192.0.2.1:2381" "[2001:db8::1]:2381" "[2001:db8::2]:2381" ];
    "test: peers" =
      scrapes
        [
          (metricsAt "[::]:2381")
          (peersAt {
            berlin = [
              "berlin:4601"
              "192.0.2.1:4601"
            ];
            paris = [ "[2001:db8::2]:4601" ];
          })
        ]
        [ "berlin:2381" "[2001:db8::2]:2381" ];
    "test: a single node's client port" = scrapes [ single ] [ "127.0.0.1:4600" ];
    "test: a single node's metrics port" =
      scrapes
        [ single (metricsAt "[::]:2381") ]
        [ "127.0.0.1:2381" ];
    "test: client ports" = scrapes clientPorts (cities "4600");
    "test: a port that one interface opens" = scrapes [
      secured
      public
      closed
      { networking.firewall.interfaces.wg0.allowedTCPPorts = [ 2381 ]; }
    ] (cities "2381");
    "test: listed targets behind any firewall" = scrapes [ secured public closed (listed "2381") ] (
      cities "2381"
    );
    "test: a proxy" = scrapes [
      secured
      (listed "443")
      tls
      { networking.firewall.allowedTCPPorts = [ 443 ]; }
    ] (cities "443");

    "test: no metrics port" = refuses [ secured ] "has no targets.";
    "test: no node and no list" = refuses [ ] "has no targets.";
    "test: a metrics port on loopback" = refuses [ secured (metricsAt "127.0.0.1:2381") ] onlyOwn;
    "test: a peer without an address" = refuses [
      public
      (peersAt {
        berlin = [ "berlin:4601" ];
        home = [ ];
      })
    ] onlyOwn;
    "test: a member by a ticket" = refuses [
      single
      public
      (aspen { joinTicketFile = "/run/secrets/ticket"; })
    ] onlyOwn;
    "test: one listed target" = refuses [
      secured
      public
      (prometheus { targets = [ "127.0.0.1:2381" ]; })
    ] onlyOwn;
    "test: a port that is not served" = refuses [ secured (listed "2381") ] (unserved "2381");
    "test: a port that is served only on loopback" = refuses [
      secured
      (metricsAt "127.0.0.1:2381")
      (listed "2381")
    ] (unserved "2381");
    "test: a closed firewall" =
      refuses [ secured public closed ]
        "scrapes a port that the firewall closes. If the other members admit this machine in another way, list the targets.";
    "test: TLS on the metrics port" = refuses [
      secured
      public
      tls
    ] "has TLS on, but settings.metrics_addr serves plain HTTP.";
    "test: a token on the metrics port" = refuses [
      secured
      public
      token
    ] "would send its token in clear text to settings.metrics_addr, which needs none.";
    "test: plain HTTP on a port with TLS" = refuses [
      secured
      (listed "4600")
      token
    ] "and the client port differ in whether they use TLS.";
    "test: no token" = refuses [ secured (listed "4600") tls ca ] "has no token for the client port.";
    "test: no token on a machine without a node" = refuses [
      (listed "4600")
    ] "has no token for the client port.";
    "test: no CA" = refuses [ secured (listed "4600") token tls ] "lacks the CA of the client port.";
    "test: no certificate" = refuses (
      clientPorts ++ [ (aspen { tls.clientCaFile = "/etc/clients.pem"; }) ]
    ) "has no certificate for the client port.";

    "test: two members on one host" = refuses [
      secured
      public
      (aspen { initialCluster = [ "rome.example.com:4611" ]; })
    ] onlyOwn;
    "test: peers among the settings" = refuses [
      single
      public
      (aspen { settings.peers = [ "a ticket" ]; })
    ] onlyOwn;
    "test: a member that is added by hand" = refuses [
      single
      public
      (aspen { settings.bootstrap = "manual"; })
    ] onlyOwn;
    "test: a member of Hiqlite" = refuses [
      single
      public
      (aspen { settings.hiqlite.raft_addr = "192.0.2.1:4602"; })
    ] onlyOwn;
    "test: IPv6 on a port of IPv4" =
      refuses
        [
          secured
          public
          (aspen { initialCluster = [ "2001:db8::1" ]; })
        ]
        "scrapes IPv6 addresses, but settings.metrics_addr is one of IPv4. The wildcard [::] serves both.";
    "test: a member's CA on another machine" = refuses [
      (listed "4600")
      token
      tls
      ca
    ] "names /var/lib/aspen-ca/ca.pem, which only a member with tls.auto has.";
    "test: a token without TLS on another machine" = refuses [
      (listed "4600")
      token
    ] "would send its token in clear text. If the nodes have no TLS, set tls.enable = false.";
    "test: the same on purpose" = scrapes [
      (listed "4600")
      token
      (prometheus { tls.enable = false; })
    ] (cities "4600");

    "test: monitoring opens no port" =
      expect
        (system [
          secured
          public
          closed
        ]).config.networking.firewall.allowedTCPPorts
        [ ];
    "test: Prometheus gets no secret" =
      expect
        (system [
          secured
          public
        ]).config.systemd.services.prometheus.serviceConfig.LoadCredential
        [ ];
    "test: Prometheus starts once its CA exists" =
      expect (lib.elem "aspen.service" (system clientPorts).config.systemd.services.prometheus.after) true;
  };
in
assert lib.debug.throwTestFailures { inherit failures; } == null;
runCommand "aspen-scrapes" { } "touch $out"
