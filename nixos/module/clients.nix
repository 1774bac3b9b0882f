# services.aspen.clients: the keys that may use `aspen connect`, and their rights.
{ config, lib, ... }:
let
  inherit (lib) mkOption types;

  cfg = config.services.aspen;

  range = types.addCheck (types.listOf types.str) (keys: lib.length keys == 2) // {
    description = "list of two strings";
  };

  grants =
    type: example: description:
    mkOption {
      type = types.listOf type;
      default = [ ];
      inherit example description;
    };

  client.options = {
    publicKey = mkOption {
      type = types.strMatching "[0-9a-fA-F]{64}" // {
        description = "64 hexadecimal digits";
      };
      apply = lib.toLower;
      example = "ca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c";
      description = "The client's public key, as `aspen-node keygen` prints it.";
    };
    roles = grants types.str [ "metrics" ] ''
      Roles of `aspen role` that the client has. `root` may also administer the cluster.
    '';
    prefixes = grants types.str [ "builds/" ] ''
      Prefixes of the keys that the client may use. The empty one grants all keys.
    '';
    readPrefixes = grants types.str [ "services/" ] ''
      Prefixes of the keys that the client may only read and watch.
    '';
    ranges =
      grants range
        [
          [
            "a"
            "m"
          ]
        ]
        ''
          Key ranges that the client may use. Each includes its first key and ends before its second.
        '';
    readOnly = mkOption {
      type = types.bool;
      default = false;
      example = true;
      description = "Whether the client may only read and watch.";
    };
  };

  allKeys = lib.catAttrs "publicKey" (lib.attrValues cfg.clients ++ lib.attrValues cfg.peers);
in
{
  options.services.aspen.clients = mkOption {
    type = types.attrsOf (types.submodule client);
    default = { };
    description = ''
      Clients that may use `aspen connect`, by name. Give all nodes the same ones. Roles, prefixes and ranges add
      up, and a client needs at least one. A change reloads the node and does not restart it.
    '';
  };

  config = lib.mkIf (cfg.enable && cfg.clients != { }) {
    assertions = lib.concatLists (
      lib.mapAttrsToList (name: client: [
        {
          assertion = lib.count (key: key == client.publicKey) allKeys == 1;
          message = ''
            services.aspen.clients.${name} has the key of a node or of another client. Make one for it with
            `aspen-node keygen`.
          '';
        }
        {
          assertion = client.roles ++ client.prefixes ++ client.readPrefixes ++ client.ranges != [ ];
          message = ''
            services.aspen.clients.${name} has no roles, prefixes or ranges. `prefixes = [ "" ]` grants all keys.
          '';
        }
      ]) cfg.clients
    );

    services.aspen.settings.client_keys = lib.mapAttrsToList (
      name: client:
      {
        inherit name;
        inherit (client) roles prefixes ranges;
        public_key = client.publicKey;
        read_only = client.readOnly;
      }
      # The previous release refuses this key, and may run from the same settings after a downgrade.
      // lib.optionalAttrs (client.readPrefixes != [ ]) { read_prefixes = client.readPrefixes; }
    ) cfg.clients;
  };
}
