# services.aspen.monitoring.grafana: the dashboard, on a machine that need not run a node.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (import ./option.nix { inherit lib; }) optional;

  inherit (config.services.aspen.monitoring) grafana;

  # From 13.2 on, this data source is a plugin, which Grafana does not download if its plugins are declared. The module
  # cannot add it: declaring one plugin would take away all that were installed by hand.
  lacksPrometheusPlugin =
    let
      inherit (config.services.grafana) declarativePlugins package;
    in
    declarativePlugins != null
    && lib.versionAtLeast (lib.getVersion package) "13.2"
    && !lib.any (plugin: plugin.pname or null == "prometheus") declarativePlugins;
in
{
  options.services.aspen.monitoring.grafana = {
    enable = lib.mkEnableOption "Aspen's dashboard in this machine's Grafana, which needs no node here";
    prometheusUrl = optional (lib.types.strMatching "https?://.+") "http://127.0.0.1:9090" ''
      A Prometheus to add to Grafana as the data source `Aspen`. Leave it unset if Grafana has one already: the
      dashboard offers every Prometheus data source.
    '';
  };

  config = lib.mkIf grafana.enable {
    assertions = [
      {
        assertion = config.services.grafana.enable;
        message = "services.aspen.monitoring.grafana needs a Grafana. Set services.grafana.enable = true.";
      }
    ];

    warnings = lib.optional lacksPrometheusPlugin ''
      services.aspen.monitoring.grafana needs the Prometheus data source, which Grafana 13.2 and later have only as a
      plugin. Add pkgs.grafanaPlugins.prometheus to services.grafana.declarativePlugins.
    '';

    services.grafana.provision = {
      enable = true;
      dashboards.settings.providers = [
        {
          name = "aspen";
          options.path = pkgs.writeTextDir "aspen.json" (builtins.readFile ../monitoring/dashboard.json);
        }
      ];
      datasources.settings = lib.mkIf (grafana.prometheusUrl != null) {
        datasources = [
          {
            name = "Aspen";
            type = "prometheus";
            url = grafana.prometheusUrl;
          }
        ];
      };
    };
  };
}
