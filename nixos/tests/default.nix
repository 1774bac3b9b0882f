# Clusters of virtual machines, each of which is a few lines of services.aspen. A scenario is the Python file
# of its name, behind common.py; it uses no more of the test driver than hosts without NixOS can offer too.
{
  lib,
  testers,
  module,
}:
let
  # For tests alone, as everyone can read them.
  keys = lib.importJSON ./keys.json;
  fleet = [
    "node1"
    "node2"
    "node3"
  ];

  mkNode = aspen: {
    imports = [ module ];
    services.aspen = lib.mkMerge [
      {
        enable = true;
        openFirewall = true;
      }
      aspen
    ];
  };

  # A node whose key is known before it runs.
  mkKnown =
    name: aspen:
    { ... }:
    {
      imports = [ (mkNode aspen) ];
      environment.etc."aspen-secret-key".text = keys.${name}.secret;
      services.aspen.secretKeyFile = "/etc/aspen-secret-key";
    };

  # The three that found a cluster together, described once.
  peersOf =
    nodes:
    lib.genAttrs fleet (name: {
      nodeId = idOf name;
      publicKey = keys.${name}.public;
      addresses = lib.mkDefault [ "${nodes.${name}.networking.primaryIPAddress}:4601" ];
    });
  idOf = name: lib.toInt (lib.removePrefix "node" name);

  mkMember =
    aspen: name:
    { nodes, ... }:
    {
      imports = [ (mkKnown name aspen) ];
      services.aspen = {
        nodeId = idOf name;
        peers = peersOf nodes;
      };
    };

  members = lib.genAttrs fleet (mkMember { });

  named = {
    imports = [
      (mkNode {
        initialCluster = fleet;
        clusterSecretFile = "/etc/aspen-cluster-secret";
      })
    ];
    environment.etc."aspen-cluster-secret".text = "for-tests-alone-as-everyone-can-read-it";
  };

  # A scenario may replace the secret, so it is a file that the activation does not write.
  secret.systemd.tmpfiles.rules = [
    "f /etc/aspen-cluster-secret 0600 - - - for-tests-alone-as-everyone-can-read-it"
  ];

  autoTls = {
    imports = [ secret ];
    services.aspen.tls.auto = true;
    services.aspen.clusterSecretFile = "/etc/aspen-cluster-secret";
  };

  # The machines that examples/secured.nix lists.
  cities =
    modules:
    lib.genAttrs [ "berlin" "paris" "rome" ] (_: {
      imports = [ module ] ++ modules;
      networking.domain = "example.com";
    });

  # Emulated machines boot minutes apart.
  ready.services.aspen.ready = {
    enable = true;
    timeout = 900;
  };

  # A machine whose node is started by the scenario.
  later =
    { lib, ... }:
    {
      systemd.services.aspen.wantedBy = lib.mkForce [ ];
    };

  # Kubernetes is too slow under emulation for its own timeouts.
  needKvm = [
    "k3s"
    "kubernetes"
  ];

  scenario =
    name: nodes:
    testers.runNixOSTest (
      { prelude, ... }:
      {
        imports = lib.optional (!lib.elem name needKvm) ./emulation.nix;
        _module.args.prelude = lib.mkDefault "";
        name = "aspen-${name}";
        inherit nodes;
        # With the manual on the machines, an edit of any page would repeat every scenario.
        defaults.documentation.doc.enable = false;
        testScript = builtins.readFile ./common.py + prelude + builtins.readFile (./. + "/${name}.py");
      }
    );
in
lib.mapAttrs scenario {
  partition = members;
  crash = members;
  upgrade = members;

  names = lib.genAttrs fleet (_: named);

  secured = cities [
    ../examples/secured.nix
    secret
    ready
  ];

  deployment = cities [
    ../examples/secured.nix
    ../examples/programs.nix
    ../examples/app.nix
    ./deployment.nix
  ];

  monitoring = cities [
    ../examples/secured.nix
    ../examples/monitoring.nix
    secret
  ];

  rotation = cities [
    secret
    {
      specialisation.secured.configuration = ../examples/secured.nix;
      specialisation.running.configuration = {
        imports = [
          ../examples/secured.nix
          ready
        ];
        services.aspen.backup.follow = true;
      };
    }
  ];

  patroni = cities [
    ../examples/secured.nix
    secret
    ready
    ./patroni.nix
  ];

  single = import ./single.nix { inherit module; };

  # Each specialisation is one more system to evaluate, so a machine has only those that it switches to.
  switch = lib.genAttrs fleet (name: {
    imports = [
      named
      ready
    ];
    specialisation = {
      tuned.configuration.services.aspen.settings.storage_options.cache_bytes = 64 * 1024 * 1024;
    }
    // lib.optionalAttrs (name == "node3") {
      broken.configuration.services.aspen = {
        settings.iroh_addr = "127.0.0.1:4601";
        ready.timeout = lib.mkForce 5;
      };
    };
  });

  # The scenario replaces the secret, so it is a file that the activation does not write.
  refused = lib.genAttrs fleet (name: {
    imports = [ named ];
    # By default, a test's machine can switch only if it has a specialisation.
    system.switch.enable = true;
    services.aspen.clusterSecretFile = lib.mkForce "/var/lib/cluster-secret";
    systemd.tmpfiles.rules = [
      "f /var/lib/cluster-secret 0600 - - - for-tests-alone-as-everyone-can-read-it"
    ];
    specialisation = lib.optionalAttrs (name == "node1") {
      tuned.configuration.services.aspen.settings.storage_options.cache_bytes = 64 * 1024 * 1024;
    };
  });

  secrets.node = {
    imports = [ (mkNode { secretKeyFile = "/var/lib/secrets/key"; }) ];
    specialisation.token.configuration.services.aspen.httpTokenFile = "/var/lib/secrets/token";
    specialisation.chains.configuration.services.aspen = {
      httpTokenFile = "/var/lib/secrets/token";
      backup.enable = true;
      backup.follow = true;
    };
    specialisation.users.configuration.services.aspen = {
      settings.auth_enabled = true;
      users.root = { };
      users.app.passwordFile = "/var/lib/secrets/app";
    };
    specialisation.ready.configuration = ready;
    specialisation.ticket.configuration.services.aspen = {
      joinTicketFile = "/var/lib/secrets/ticket";
      hiqlite.secretApiFile = "/var/lib/secrets/unused";
      hiqlite.secretRaftFile = "/var/lib/secrets/unused";
    };
  };
  secrets.joiner = {
    imports = [
      (mkNode {
        joinTicketFile = "/var/lib/secrets/ticket";
        settings.storage = "memory";
      })
    ];
    system.switch.enable = true;
  };

  replace =
    let
      swapped = nodes: {
        services.aspen.peers = lib.mkForce (
          removeAttrs (peersOf nodes) [ "node3" ]
          // {
            replacement = {
              nodeId = 9;
              publicKey = keys.replacement.public;
              addresses = [ "${nodes.replacement.networking.primaryIPAddress}:4601" ];
            };
          }
        );
      };
    in
    lib.genAttrs fleet (
      name:
      { nodes, ... }:
      {
        imports = [
          members.${name}
          autoTls
          ready
        ];
        specialisation = lib.optionalAttrs (name != "node3") { swapped.configuration = swapped nodes; };
      }
    )
    // {
      replacement =
        { nodes, ... }:
        {
          imports = [
            (mkKnown "replacement" { })
            (swapped nodes)
            autoTls
            ready
            later
          ];
          systemd.services.aspen-ready.wantedBy = lib.mkForce [ "aspen.service" ];
        };
    };

  cluster =
    lib.genAttrs fleet (mkMember {
      clients.monitor = {
        publicKey = keys.monitor.public;
        prefixes = [ "" ];
        readOnly = true;
      };
    })
    // {
      laptop = {
        imports = [ module ];
        environment.etc."monitor.key".text = keys.monitor.secret;
        services.aspen.connect = {
          enable = true;
          ticketFile = "/run/credstore/aspen-connect.ticket";
        };
        # The scenario starts it once there is a ticket.
        systemd.services.aspen-connect.wantedBy = lib.mkForce [ ];
      };
    };

  lifecycle = members // {
    joiner.imports = [
      later
      (mkNode { joinTicketFile = "/run/credstore/aspen.join-ticket"; })
    ];
    replacement =
      { nodes, ... }:
      {
        imports = [
          later
          (mkKnown "replacement" {
            nodeId = 9;
            settings.bootstrap = "manual";
          })
        ];
        services.aspen.peers = peersOf nodes // {
          replacement = {
            nodeId = 9;
            publicKey = keys.replacement.public;
          };
        };
      };
  };

  # Two of them have no network in common.
  relay = import ./relay.nix { inherit lib fleet mkMember; };

  sites = import ./sites.nix {
    inherit
      lib
      keys
      module
      secret
      ;
  };

  k3s = import ./k3s.nix {
    inherit
      lib
      fleet
      mkMember
      autoTls
      ;
  };
  kubernetes = import ./kubernetes.nix { inherit mkNode; };

  trouble = {
    node =
      { pkgs, ... }:
      {
        imports = [ (mkNode { nodeId = 1; }) ];
        environment.etc."faketime-library".text = "${pkgs.libfaketime}/lib/libfaketime.so.1";
      };
  };

  backup = {
    source =
      { lib, ... }:
      {
        imports = [
          (mkNode {
            nodeId = 1;
            backup = {
              enable = true;
              schedule = "*:*:0/5";
              keep = 2;
            };
          })
        ];
        systemd.timers.aspen-backup.timerConfig.RandomizedDelaySec = lib.mkForce 0;
      };
    fresh = mkNode { nodeId = 1; };
    node = mkNode {
      nodeId = 1;
      backup = {
        enable = true;
        follow = true;
      };
    };
  };
}
