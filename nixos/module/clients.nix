# services.aspen.clients: the keys that may use `aspen connect`, and their rights.
{ config, lib, ... }:
let
  inherit (lib) mkOption types;
  inherit (import ./option.nix { inherit lib; }) flag list publicKey;

  cfg = config.services.aspen;

  client.options = {
    publicKey = publicKey "ca93ac1705187071d67b83c7ff0efe8108e8ec4530575d7726879333dbdabe7c" ''
      The client's public key, as `aspen-node keygen` prints it.
    '';
    roles = list types.str [ "metrics" ] ''
      Roles of `aspen role` that the client has. `root` may also administer the cluster.
    '';
    prefixes = list types.str [ "builds/" ] ''
      Prefixes of the keys that the client may use. The empty one grants all keys.
    '';
    readPrefixes = list types.str [ "services/" ] ''
      Prefixes of the keys that the client may only read and watch.
    '';
    ranges =
      list (types.listOf types.str)
        [
          [
            "a"
            "m"
          ]
        ]
        ''
          Key ranges that the client may use, as pairs. Each includes its first key and ends before its second.
        '';
    readOnly = flag "Whether the client may only read and watch.";
  };

  nodeKeys = lib.catAttrs "publicKey" (lib.attrValues cfg.peers);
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
    assertions = lib.mapAttrsToList (name: client: {
      assertion = !lib.elem client.publicKey nodeKeys;
      message = "services.aspen.clients.${name} has the key of a node. Make one for it with `aspen-node keygen`.";
    }) cfg.clients;

    services.aspen.settings.client_keys = lib.mapAttrsToList (name: client: {
      inherit name;
      inherit (client) roles prefixes ranges;
      public_key = client.publicKey;
      read_prefixes = client.readPrefixes;
      read_only = client.readOnly;
    }) cfg.clients;
  };
}
