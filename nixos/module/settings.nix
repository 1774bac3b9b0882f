# services.aspen.settings: the keys that the module reads or computes. All others are free-form, and the daemon checks them.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) mkOption types;
  inherit (import ./option.nix { inherit lib; }) flag list optional;

  cfg = config.services.aspen;
  address = import ./address.nix { inherit lib; };

  # Nothing says that another machine will call this one.
  isAlone =
    cfg.settings.node_id or null == null
    && cfg.initialCluster == [ ]
    && cfg.joinTicketFile == null
    && cfg.secretKeyFile == null
    && cfg.settings.iroh_relay or cfg.relay == "disabled"
    && !cfg.openFirewall
    && cfg.settings.peers or [ ] == [ ]
    && cfg.settings.client_keys == [ ]
    && cfg.settings.bootstrap == "auto"
    && cfg.settings.serve_relay == null
    && !cfg.settings.iroh_mdns;
in
{
  options.services.aspen.settings = mkOption {
    default = { };
    example.rollback_window_s = "7d";
    description = ''
      Content of {file}`/etc/aspen/aspen.toml`: any key of [aspen.example.toml](../aspen.example.toml), which the node
      checks when the system is built, or in a cross build at the switch. A key that is `null` keeps its default, and a
      duration or a size may have a unit. The options of {option}`services.aspen` set
      `node_id`, `initial_cluster`, `peers`, `client_keys`, `users`, `roles`, `open_to_local_users` and `iroh_relay`; secrets and TLS have options of their own.
    '';
    type = types.submodule {
      # Unlike TOML's type, this one allows null, and lets one key depend on another, or on the package.
      freeformType = types.lazyAttrsOf (types.nullOr (pkgs.formats.json { }).type);
      options = {
        http_addr = mkOption {
          inherit (address) type;
          default = if cfg.tls.auto then "0.0.0.0:4600" else "127.0.0.1:4600";
          defaultText = lib.literalMD "`0.0.0.0:4600` with {option}`tls.auto`, else `127.0.0.1:4600`";
          description = "IP address and port of the HTTP API.";
        };
        extra_http_addrs = optional (types.listOf address.hostAndPort) [ "[::1]:4600" ] ''
          Further addresses of the HTTP API, under the same rules as `http_addr`. On a node with TLS, a loopback address
          that begins with `http://` has no TLS and asks for no certificate.
        '';
        metrics_addr = optional address.type "0.0.0.0:2381" ''
          IP address and TCP port that serve only probes and metrics, over plain HTTP and without a token.
        '';
        iroh_addr = mkOption {
          inherit (address) type;
          default = if isAlone then "127.0.0.1:4601" else "0.0.0.0:4601";
          defaultText = lib.literalMD ''
            `0.0.0.0:4601`, but `127.0.0.1:4601` if no option or setting gives the node an ID, a key, members, a ticket,
            clients, a relay, mDNS, another `bootstrap` or an open firewall
          '';
          example = "[2001:db8::1]:4601";
          description = "IP address and UDP port for the other nodes. Either wildcard covers IPv4 and IPv6.";
        };
        iroh_mdns = flag ''
          Whether the node announces its key and addresses on the local network by multicast DNS, and
          finds known nodes there. It needs UDP port 5353 open.
        '';
        serve_relay = optional address.type "192.0.2.1:4602" ''
          IP address and TCP port of a relay that the node serves only to its own cluster.
        '';
        bootstrap = mkOption {
          type = types.enum [
            "auto"
            "manual"
            "static"
          ];
          default = if cfg.peers != { } && cfg.joinTicketFile == null then "static" else "auto";
          defaultText = lib.literalMD "`static` with peers and without a join ticket, else `auto`";
          example = "static";
          description = ''
            How a new node gets its cluster: `static` bootstraps one with its peers, `auto` creates one if it
            has no peers, and `manual` waits for `aspen init` or to be added.
          '';
        };
        client_keys =
          list (types.either types.str types.attrs)
            [ "ca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c" ]
            ''
              Public keys of clients that may read and write all keys over iroh. {option}`clients` adds to them,
              and can limit a client's permissions.
            '';
        auth_enabled = optional types.bool true ''
          With `true`, the cluster ensures that etcd's authentication is on, which needs `root` in {option}`users`.
        '';
        control_backend = mkOption {
          type = types.enum [
            "raft"
            "hiqlite"
          ];
          default = "raft";
          description = "What replicates the data. The default {option}`package` follows this setting.";
        };
        hiqlite.mode = optional types.str "remote" ''
          `embedded` if the process is a node of the Hiqlite cluster, or `remote` if it is a client of the `hiqlite.nodes`.
        '';
        hiqlite.raft_addr = optional address.type "192.0.2.1:4602" ''
          IP address and TCP port at which the other nodes of Hiqlite reach this node. It never changes.
        '';
        hiqlite.api_addr = optional address.type "192.0.2.1:4603" ''
          IP address and TCP port at which Hiqlite's clients and management reach this node. It never changes.
        '';
      };
    };
  };
}
