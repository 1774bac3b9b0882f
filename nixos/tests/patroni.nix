# Two of the members switch to Patroni once the scenario has made its token, and later to another token.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (config.networking) hostName primaryIPAddress;

  patroni = {
    imports = [ ../examples/patroni.nix ];
    networking.firewall.allowedTCPPorts = [
      5432
      8008
    ];
    services.patroni = {
      enable = true;
      postgresqlPackage = pkgs.postgresql;
      scope = "main";
      name = hostName;
      nodeIp = primaryIPAddress;
      settings.postgresql = {
        authentication.superuser.username = "postgres";
        authentication.replication.username = "replicator";
        parameters.unix_socket_directories = "/tmp";
        # For tests alone, as these admit everyone.
        pg_hba = [
          "local all all trust"
          "host all all all trust"
          "host replication all all trust"
        ];
      };
      settings.bootstrap.dcs.loop_wait = 5;
    };
  };
in
{
  specialisation = lib.mkIf (hostName != "rome") {
    patroni.configuration = patroni;
    renewed.configuration = {
      imports = [ patroni ];
      services.patroni.settings.etcd3.username = "patroni-2";
    };
  };
}
