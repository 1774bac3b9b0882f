# services.aspen.users and roles: the part of etcd's authentication that the cluster ensures.
{ config, lib, ... }:
let
  inherit (lib) mkOption types;
  inherit (import ./option.nix { inherit lib; }) list secretFile;

  cfg = config.services.aspen;

  strings = list types.str;

  user.options = {
    passwordFile = secretFile "/run/secrets/aspen-patroni-password" ''
      File with the user's password, which only root has to read. If its content changes outside a switch, reload the
      node. While it is missing or empty, the node skips this user. The user of a client certificate needs none.
    '';
    roles = strings [ "patroni" ] "The user's roles. `root` may do everything.";
  };

  role.options = {
    read = strings [
      "/config/"
    ] "Prefixes of the keys that the role may read. The empty one grants all keys.";
    write = strings [ "/reports/" ] "Prefixes of the keys that the role may write.";
    readWrite = strings [ "/service/" ] "Prefixes of the keys that the role may read and write.";
  };

  # systemd allows fewer characters in a credential's name than etcd does in a user's.
  credential =
    name:
    "aspen.password."
    + (
      if builtins.match "[A-Za-z0-9_.-]{1,63}" name != null then
        name
      else
        builtins.hashString "sha256" name
    );
in
{
  options.services.aspen = {
    users = mkOption {
      type = types.attrsOf (types.submodule user);
      default = { };
      description = ''
        Users that the cluster ensures, by name. Give all nodes the same ones. One that you remove on all nodes is deleted, except `root`.
        Permissions apply only while authentication is on: see `settings.auth_enabled`.
      '';
    };

    roles = mkOption {
      type = types.attrsOf (types.submodule role);
      default = { };
      description = ''
        Roles that the cluster ensures, by name, for {option}`users` and {option}`clients`. Give all nodes the same ones.
        A role or a prefix that you remove on all nodes is revoked.
      '';
    };
  };

  config = lib.mkIf cfg.enable {
    services.aspen.settings = {
      users = lib.mapAttrs (name: user: {
        inherit (user) roles;
        password_file = lib.mkIf (user.passwordFile != null) (credential name);
      }) cfg.users;
      roles = lib.mapAttrs (_: role: {
        inherit (role) read write;
        read_write = role.readWrite;
      }) cfg.roles;
    };
  };
}
