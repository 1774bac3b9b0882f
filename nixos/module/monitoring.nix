# services.aspen.monitoring: the scrape job, the alerts and the dashboard, on a machine that need not run a node.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) mkOption types;

  inherit (config.services) aspen;
  inherit (aspen.monitoring) prometheus grafana;
  address = import ./address.nix { inherit lib; };

  optional =
    type: example: description:
    mkOption {
      type = types.nullOr type;
      default = null;
      inherit example description;
    };

  targetAt = listensAt: lib.removePrefix "http://" (address.ownUrl listensAt);
  # A node with TLS must be addressed by a name in its certificate, which is not known here.
  ownClientPort = lib.optional (aspen.enable && !aspen.tls.auto && aspen.tls.certFile == null) (
    targetAt aspen.settings.http_addr
  );
  ownMetricsPort = lib.optional (aspen.enable && aspen.settings.metrics_addr != null) (
    targetAt aspen.settings.metrics_addr
  );
  scrapes = own: lib.intersectLists own prometheus.targets != [ ];

  inherit (import ./specifiers.nix { inherit lib; }) loadCredential;
  secrets = lib.filterAttrs (_: file: file != null) {
    aspen-token = prometheus.tokenFile;
    aspen-client-cert = prometheus.tls.clientCertFile;
  };
  credential = name: lib.mkIf (secrets ? ${name}) "/run/credentials/prometheus.service/${name}";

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
  options.services.aspen.monitoring = {
    prometheus = {
      enable = lib.mkEnableOption "a scrape job for an Aspen cluster in this machine's Prometheus, which needs no node here";

      targets = mkOption {
        type = types.listOf (types.strMatching "[^/]+:[0-9]+");
        default = lib.take 1 (ownMetricsPort ++ ownClientPort);
        defaultText = lib.literalMD "this machine's node: its `metrics_addr`, or else its client port if that has no TLS";
        example = [
          "berlin.example.com:4600"
          "paris.example.com:4600"
        ];
        description = "Host and port of each node of the cluster: its client port, or that of its `metrics_addr`.";
      };

      jobName = mkOption {
        type = types.strMatching ".*aspen.*";
        default = "aspen";
        example = "aspen-staging";
        description = "Name of the scrape job. The alerts find nodes that are down by the word `aspen` in it.";
      };

      alerts = mkOption {
        type = types.bool;
        default = true;
        description = "Whether to add Aspen's alerts to {option}`services.prometheus.ruleFiles`.";
      };

      tokenFile = optional types.externalPath "/run/secrets/aspen-prometheus-token" ''
        File with the output of `aspen client add prometheus --read-only --prefix prometheus/ --token`. Only root
        has to read it. Restart Prometheus after changing it.
      '';

      tls = {
        enable = lib.mkEnableOption "scraping over HTTPS";
        caFile = optional types.path "/etc/aspen/ca.pem" ''
          PEM file with the CA of the nodes' certificates, if the system does not trust it.
        '';
        clientCertFile = optional types.externalPath "/run/secrets/aspen-prometheus.pem" ''
          PEM file with a client certificate and its private key, for nodes that ask for one. Only root has to read
          it. Restart Prometheus after changing it.
        '';
      };
    };

    grafana = {
      enable = lib.mkEnableOption "Aspen's dashboard in this machine's Grafana, which needs no node here";
      prometheusUrl = optional (types.strMatching "https?://.+") "http://127.0.0.1:9090" ''
        A Prometheus to add to Grafana as the data source `Aspen`. Leave it unset if Grafana has one already: the
        dashboard offers every Prometheus data source.
      '';
    };
  };

  config = lib.mkMerge [
    (lib.mkIf prometheus.enable {
      assertions = [
        {
          assertion = config.services.prometheus.enable;
          message = "services.aspen.monitoring.prometheus needs a Prometheus. Set services.prometheus.enable = true.";
        }
        {
          assertion = prometheus.targets != [ ];
          message = "services.aspen.monitoring.prometheus.targets is empty. Set it to the host and port of each node.";
        }
        {
          assertion = scrapes ownClientPort && aspen.httpTokenFile != null -> prometheus.tokenFile != null;
          message = "services.aspen.monitoring.prometheus.tokenFile is not set, but the node asks for a token. Set it.";
        }
        {
          assertion = scrapes ownMetricsPort -> !prometheus.tls.enable;
          message = "services.aspen.monitoring.prometheus.tls is on, but settings.metrics_addr serves plain HTTP. Switch it off.";
        }
        {
          assertion = prometheus.tls.caFile != null || secrets ? aspen-client-cert -> prometheus.tls.enable;
          message = "services.aspen.monitoring.prometheus.tls has files but is off. Set its enable = true.";
        }
      ];

      services.prometheus = {
        scrapeConfigs = [
          {
            job_name = prometheus.jobName;
            # Grafana assumes this interval for its rates. With Prometheus' default of a minute they would be empty.
            scrape_interval = "15s";
            scheme = if prometheus.tls.enable then "https" else "http";
            static_configs = [ { inherit (prometheus) targets; } ];
            bearer_token_file = credential "aspen-token";
            tls_config = lib.mkIf prometheus.tls.enable {
              ca_file = lib.mapNullable (file: "${file}") prometheus.tls.caFile;
              cert_file = credential "aspen-client-cert";
              key_file = credential "aspen-client-cert";
            };
          }
        ];
        ruleFiles = lib.optional prometheus.alerts ../monitoring/alerts.yml;
        # The full check opens the secrets, which do not exist while the system is built.
        checkConfig = lib.mkIf (secrets != { }) (lib.mkDefault "syntax-only");
      };
      systemd.services.prometheus.serviceConfig.LoadCredential =
        lib.mapAttrsToList loadCredential secrets;
    })

    (lib.mkIf grafana.enable {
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
    })
  ];
}
