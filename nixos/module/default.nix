# services.aspen: what only NixOS knows about a node. The rest is in the units that the package brings.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) mkOption types;
  inherit (import ./option.nix { inherit lib; })
    flag
    list
    optional
    publicKey
    secretFile
    ;

  cfg = config.services.aspen;
  address = import ./address.nix { inherit lib; };

  isHiqlite = cfg.settings.control_backend == "hiqlite";
  isHiqliteNode = isHiqlite && cfg.settings.hiqlite.mode != "remote";
  # The daemon's own defaults are absent, or on loopback.
  publicAddresses =
    address.publicClientAddresses cfg.settings
    ++ lib.filter (listensAt: listensAt != null && !address.isLoopback listensAt) (
      [
        cfg.settings.metrics_addr
        cfg.settings.serve_relay
      ]
      ++ lib.optionals isHiqliteNode [
        cfg.settings.hiqlite.raft_addr
        cfg.settings.hiqlite.api_addr
      ]
    );

  # Any attribute name is allowed in `peers`, but the daemon refuses some.
  isMemberName =
    name: builtins.match "[A-Za-z0-9_.:@-]{1,253}" name != null && builtins.match "[0-9]+" name == null;
  isUnlisted =
    cfg.peers != { }
    && cfg.nodeId != null
    && cfg.joinTicketFile == null
    && !lib.any (peer: peer.nodeId == cfg.nodeId) (lib.attrValues cfg.peers);

  relay = cfg.settings.iroh_relay or cfg.relay;

  # If no entry has this machine's host name, any of them may be its own.
  namedEntries = lib.filter (
    entry: lib.head (lib.split "[.:]" entry) == config.networking.hostName or null
  ) cfg.initialCluster;
  ownEntries = if namedEntries == [ ] then cfg.initialCluster else namedEntries;
  peerPort = address.port cfg.settings.iroh_addr;
  hasOtherPort =
    entry: builtins.match "([^:]+|\\[.*]):[0-9]+" entry != null && address.port entry != peerPort;

  # What iroh asks for as the size of each UDP buffer. The kernel silently grants no more than its limit.
  udpBufferBytes = 7 * 1024 * 1024;
in
{
  imports = [
    ./assertions.nix
    ./backup.nix
    ./clients.nix
    ./connect.nix
    ./grafana.nix
    ./manual.nix
    ./prometheus.nix
    ./ready.nix
    ./settings-file.nix
    ./settings.nix
    ./socket.nix
    ./switch.nix
    ./tls.nix
    ./units.nix
    ./users.nix
  ];

  options.services.aspen = {
    enable = lib.mkEnableOption "a node of Aspen, a replicated key-value store";

    package = mkOption {
      type = types.package;
      default = if isHiqlite then pkgs.aspen-node-hiqlite else pkgs.aspen-node;
      defaultText = lib.literalMD "`pkgs.aspen-node`, or `pkgs.aspen-node-hiqlite` if `settings.control_backend` is `hiqlite`";
      description = ''
        The package to use. Without the overlay, the flake's module takes the flake's package of that name. If you select
        Hiqlite in another way, such as by a flag, set this option to `aspen-node-hiqlite`.
      '';
    };

    nodeId = optional types.ints.positive 1 ''
      The ID with which the node first joins its cluster. A node that lost its data returns under a new ID, and this
      option need not change then. Leave it out with {option}`joinTicketFile`: the cluster then assigns it. A node
      with a {option}`secretKeyFile` finds it in {option}`peers` by its key.
    '';

    initialCluster = list types.nonEmptyStr [ "berlin.example.com" ] ''
      Host names or IP addresses of one or more nodes, this one included, each with an optional UDP port. With
      {option}`clusterSecretFile`, the same configuration on all machines forms one cluster, whose membership follows
      later edits without a restart. It takes the place of {option}`nodeId` and {option}`peers`. A new node needs
      no {option}`secretKeyFile`, and an existing member keeps its own.
    '';

    clusterSecretFile = secretFile "/run/secrets/aspen-cluster-secret" ''
      File with the secret that all nodes share: 32 or more random ASCII characters. Anyone who has it can become a
      member of {option}`initialCluster`, and with {option}`tls.auto` can administer the cluster. While you change the
      secret, the file has two lines. If its content changes outside a switch, reload the node.
    '';

    openFirewall = flag ''
      Whether to open the node's ports in the firewall, to everyone: the UDP port of `settings.iroh_addr`, and each of these
      TCP ports that is set and not on loopback: `settings.http_addr`, `extra_http_addrs`, `metrics_addr`, which has no
      login, `serve_relay`, and on an embedded Hiqlite node `hiqlite.raft_addr` and `api_addr`.
    '';

    openToLocalUsers = flag ''
      Whether every user of the machine may use the keys without a credential, while the node has no token and
      authentication is off. Otherwise only root and the members of {option}`socket.group` may. It never lets them
      administer the node.
    '';

    secretKeyFile = secretFile "/run/secrets/aspen-key" ''
      File with the node's secret key, as `aspen-node keygen` writes it. systemd passes it to the node, so
      only root needs to read it. Without it, the node generates a key in its state directory.
    '';

    httpTokenFile = secretFile "/run/secrets/aspen-http-token" ''
      File with the bearer token that requests to the HTTP API must carry. Needed if
      `settings.http_addr` is not a loopback address, unless {option}`tls.auto` or {option}`tls.clientCaFile` is set.
      It replaces the token that {option}`tls.auto` derives.
    '';

    joinTicketFile = secretFile "/run/secrets/aspen-join-ticket" ''
      File with a ticket from `aspen ticket new`, with which a new node joins a running cluster. The node
      needs it only until it has joined. After that, the file may be empty or missing. To drop this option
      later, set `settings.iroh_addr`, because a node that looks alone listens only on loopback.
    '';

    peers = mkOption {
      default = { };
      description = ''
        All nodes of the cluster, this one included: define them once, and import that file on each host.
        Unless `settings.bootstrap` says otherwise, new nodes with the same peers bootstrap one cluster, whose
        membership follows later edits without a restart. An attribute name becomes the member's name if it is not a
        number, and has only ASCII letters, digits and `_.:@-`.
      '';
      type = types.attrsOf (
        types.submodule {
          options = {
            nodeId = mkOption {
              type = types.ints.positive;
              example = 1;
              description = "The ID with which the node first joins.";
            };
            publicKey = publicKey "8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c" ''
              The node's public key, as `aspen-node keygen` prints it.
            '';
            addresses = list address.hostAndPort [ "192.0.2.1:4601" "[2001:db8::1]:4601" ] ''
              IP addresses or host names, with UDP ports, at which the node can be reached. A node
              without addresses is reached through its relay, or connects to the others itself.
            '';
            relayUrl = mkOption {
              type = types.nullOr types.str;
              default = if lib.hasPrefix "http" relay then relay else null;
              defaultText = lib.literalMD "{option}`services.aspen.relay`, if that is a URL";
              example = "https://relay.example.com";
              description = "The relay over which the node can be reached.";
            };
          };
        }
      );
    };

    relay = mkOption {
      type = types.either (types.enum [
        "disabled"
        "n0"
      ]) (types.strMatching "https?://.+");
      default = "disabled";
      example = "https://relay.example.com";
      description = ''
        Relay for nodes that find no direct path to each other: `disabled`, so that the node contacts no outside service; `n0`,
        the public relays; or the URL of your own relay.
      '';
    };

    hiqlite.secretRaftFile = secretFile "/run/secrets/aspen-hiqlite-raft" ''
      File with the secret with which the nodes of a Hiqlite cluster authenticate each other: 16 or more visible ASCII
      characters, the same on all of them. Needed if `settings.control_backend` is `hiqlite`, unless
      `settings.hiqlite.mode` is `remote`.
    '';

    hiqlite.secretApiFile = secretFile "/run/secrets/aspen-hiqlite-api" ''
      File with the secret with which clients authenticate to a Hiqlite cluster, in the same format. Needed if
      `settings.control_backend` is `hiqlite`.
    '';
  };

  config = lib.mkIf cfg.enable {
    warnings =
      # This is no assertion, because a machine that is to leave gets the list without its entry too.
      lib.optional isUnlisted ''
        services.aspen.peers has no entry with nodeId = ${toString cfg.nodeId}, this node's own. Unless the node is to leave
        the cluster, add it, with the public key that `aspen-node keygen` printed.
      ''
      ++ lib.optional (ownEntries != [ ] && lib.all hasOtherPort ownEntries) ''
        services.aspen.initialCluster has ${toString ownEntries}, but this node listens on UDP port ${toString peerPort}.
        Unless a router forwards the port, correct the list or set services.aspen.settings.iroh_addr.
      '';

    services.aspen.settings = {
      node_id = lib.mkIf (cfg.nodeId != null) cfg.nodeId;
      initial_cluster = lib.mkIf (cfg.initialCluster != [ ]) cfg.initialCluster;
      open_to_local_users = lib.mkIf cfg.openToLocalUsers true;
      iroh_relay = if cfg.relay == "disabled" then lib.mkDefault cfg.relay else cfg.relay;
      peers = lib.mapAttrsToList (
        name: peer:
        {
          node_id = peer.nodeId;
          public_key = peer.publicKey;
          inherit (peer) addresses;
        }
        // lib.optionalAttrs (isMemberName name) { inherit name; }
        // lib.optionalAttrs (peer.relayUrl != null) { relay_url = peer.relayUrl; }
      ) cfg.peers;
    };

    networking.firewall = lib.mkIf cfg.openFirewall {
      allowedUDPPorts = [ peerPort ];
      allowedTCPPorts = map address.port publicAddresses;
    };

    # Of several modules' defaults, NixOS takes the highest. A container has the limits of its host, and cannot change them.
    boot.kernel.sysctl = lib.mkIf (!config.boot.isContainer) {
      "net.core.rmem_max" = lib.mkDefault udpBufferBytes;
      "net.core.wmem_max" = lib.mkDefault udpBufferBytes;
    };

    systemd.services.aspen.wantedBy = [ "multi-user.target" ];
  };

  meta.maintainers = [ ];
}
