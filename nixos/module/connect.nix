# services.aspen.connect: the client port of a cluster on a machine that need not run a node.
{ config, lib, ... }:
let
  inherit (import ./option.nix { inherit lib; }) flag secretFile;

  inherit (config.services) aspen;
  cfg = aspen.connect;
  address = import ./address.nix { inherit lib; };
  inherit (import ./specifiers.nix { inherit lib; }) loadCredential;
in
{
  options.services.aspen.connect = {
    enable = lib.mkEnableOption "`aspen connect`, which opens a cluster's client port on this machine and needs no node here";

    ticketFile = secretFile "/run/secrets/aspen-client-ticket" ''
      File with the ticket of `aspen client add`. With an admitted {option}`keyFile` it may hold the ticket of
      any node (`aspen ticket`) instead. The file is needed on every start, and only root has to read it.
    '';

    keyFile = secretFile "/run/secrets/aspen-client-key" ''
      File with the client's secret key, as `aspen-node keygen` writes it. Only root has to read it. Without
      one the client makes a key in {file}`/var/lib/aspen-connect`.
    '';

    listen = lib.mkOption {
      inherit (address) type;
      default = "127.0.0.1:4600";
      example = "127.0.0.1:2379";
      description = "Loopback address to open.";
    };

    openToLocalUsers = flag ''
      Whether every user of the machine may use the port, with the client's permissions. Otherwise only root may, and the
      connections of other users are closed.
    '';
  };

  config = lib.mkIf cfg.enable {
    assertions = [
      {
        assertion = cfg.ticketFile != null;
        message = ''
          services.aspen.connect.ticketFile is not set: the client finds its cluster by a ticket. Set it to a
          file with the output of `aspen client add NAME`.
        '';
      }
      {
        assertion = address.isLoopback cfg.listen;
        message = ''
          services.aspen.connect.listen = "${cfg.listen}" would give other machines the client's permissions. Set it
          to a loopback address.
        '';
      }
      {
        assertion =
          aspen.enable
          ->
            address.fromSameMachine cfg.listen != address.fromSameMachine aspen.settings.http_addr
            && aspen.settings.http_addr != "[::]:${toString (address.port cfg.listen)}";
        message = ''
          services.aspen.connect.listen = "${cfg.listen}" is taken by this machine's node. Choose another port.
        '';
      }
    ];

    systemd.services.aspen-connect = {
      wantedBy = [ "multi-user.target" ];
      stopIfChanged = lib.mkDefault false;
      environment.CONNECT_LISTEN = cfg.listen;
      environment.CONNECT_FLAGS = lib.mkIf cfg.openToLocalUsers "--open-to-local-users";
      serviceConfig.LoadCredential =
        lib.optional (cfg.ticketFile != null) (loadCredential "ticket" cfg.ticketFile)
        ++ lib.optional (cfg.keyFile != null) (loadCredential "client-key" cfg.keyFile);
    };
  };
}
