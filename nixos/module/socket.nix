# services.aspen.socket: a Unix socket for the clients on this machine.
{ config, lib, ... }:
let
  inherit (lib) mkOption types;
  inherit (import ./option.nix { inherit lib; }) optional;

  cfg = config.services.aspen;
  inherit (cfg.socket) group;
in
{
  options.services.aspen.socket = {
    enable = lib.mkEnableOption "the Unix socket {file}`/run/aspen/client.sock`, whose users need no token or certificate to use keys";

    group = optional types.nonEmptyStr "aspen-clients" ''
      The group whose members may use the socket, in addition to root. It is created if it is missing, and the node runs
      with it.
    '';

    mode = mkOption {
      type = types.strMatching "0[67][0-7][0-7]";
      default = "0660";
      example = "0666";
      description = "The permissions of the socket.";
    };
  };

  config = lib.mkIf (cfg.enable && cfg.socket.enable) {
    assertions = [
      {
        assertion = group != "aspen" || config.users.users ? aspen;
        message = ''
          services.aspen.socket.group is "aspen", which systemd needs for the node's dynamic user. Choose another name,
          such as "aspen-clients".
        '';
      }
    ];

    services.aspen.settings = {
      unix_socket = "/run/aspen/client.sock";
      unix_socket_mode = cfg.socket.mode;
    };

    users.groups = lib.optionalAttrs (group != null) { ${group} = { }; };
    # The sandbox forbids chown and hides all other groups, so the socket gets its group from the process.
    systemd.services.aspen.serviceConfig.Group = lib.mkIf (group != null) group;
  };
}
