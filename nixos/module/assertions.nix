# The mistakes that the daemon's own check of the settings would miss, or would answer with a setting in place of an option.
{ config, lib, ... }:
let
  cfg = config.services.aspen;
  address = import ./address.nix { inherit lib; };

  peers = lib.attrValues cfg.peers;
  twice =
    values: lib.unique (lib.filter (value: lib.count (other: other == value) values > 1) values);
  named = attribute: twice (map (peer: toString peer.${attribute}) peers);

  publicAddresses = address.publicClientAddresses cfg.settings;
  asksForCredentials = cfg.tls.auto || cfg.httpTokenFile != null || cfg.tls.clientCaFile != null;

  setIn = settings: lib.filter (name: settings.${name} or null != null);
  secretSettings =
    setIn cfg.settings [
      "secret_key_file"
      "http_token_file"
      "join_ticket_file"
      "cluster_secret_file"
    ]
    ++ map (name: "hiqlite.${name}") (
      setIn cfg.settings.hiqlite [
        "secret_raft_file"
        "secret_api_file"
      ]
    );

  isHiqlite = cfg.settings.control_backend == "hiqlite";
  missingSecrets =
    lib.optional (
      isHiqlite && cfg.settings.hiqlite.mode != "remote" && cfg.hiqlite.secretRaftFile == null
    ) "hiqlite.secretRaftFile"
    ++ lib.optional (isHiqlite && cfg.hiqlite.secretApiFile == null) "hiqlite.secretApiFile";
in
{
  assertions = lib.optionals cfg.enable [
    {
      assertion =
        cfg.nodeId != null
        || cfg.initialCluster != [ ]
        || cfg.joinTicketFile != null
        || cfg.peers == { }
        || cfg.secretKeyFile != null;
      message = ''
        services.aspen.peers is set, and nothing says which of them this node is. Set services.aspen.secretKeyFile to
        the file with its key, or set nodeId.
      '';
    }
    {
      assertion = cfg.tls.auto || (cfg.initialCluster != [ ]) == (cfg.clusterSecretFile != null);
      message = ''
        services.aspen.initialCluster and clusterSecretFile are needed together: set both, with the same values
        on all nodes.
      '';
    }
    {
      assertion = named "nodeId" == [ ] && named "publicKey" == [ ];
      message = ''
        services.aspen.peers names ${
          lib.concatStringsSep ", " (named "nodeId" ++ named "publicKey")
        } more than
        once: each node has a number and a key of its own.
      '';
    }
    {
      assertion = publicAddresses == [ ] || asksForCredentials;
      message = ''
        services.aspen.settings has the client address ${toString publicAddresses}, where everyone on the network could
        read and write. Set services.aspen.tls.auto or httpTokenFile, or use loopback addresses.
      '';
    }
    {
      assertion = secretSettings == [ ];
      message = ''
        services.aspen.settings has ${lib.concatStringsSep ", " secretSettings}: the node runs as a user of its
        own, which cannot read root's files. Use services.aspen.secretKeyFile, httpTokenFile, joinTicketFile,
        clusterSecretFile, hiqlite.secretRaftFile and hiqlite.secretApiFile; systemd passes those to the node.
      '';
    }
    {
      assertion = cfg.settings.data_dir or null == null;
      message = ''
        services.aspen.settings.data_dir is set, and the node may write to its state directory alone,
        /var/lib/aspen. To keep data on another disk, mount that at /var/lib/private/aspen.
      '';
    }
    {
      assertion = !isHiqlite || lib.elem "hiqlite" (cfg.package.features or [ ]);
      message = ''
        services.aspen.settings.control_backend is "hiqlite", and services.aspen.package is built without it.
        Set it to "raft", or the package to aspen-node-hiqlite, which is then the default.
      '';
    }
    {
      assertion = missingSecrets == [ ];
      message = ''
        services.aspen.settings.control_backend is "hiqlite", and ${
          lib.concatMapStringsSep ", " (name: "services.aspen.${name}") missingSecrets
        } is not
        set: nodes and clients of a Hiqlite cluster prove that they know its secrets. Set it to the path of a
        file with 16 or more characters, the same on all nodes.
      '';
    }
  ];
}
