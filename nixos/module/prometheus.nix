# services.aspen.monitoring.prometheus: the scrape job and the alerts, on a machine that need not run a node.
{
  config,
  lib,
  options,
  ...
}:
let
  inherit (lib) mkOption types;
  inherit (import ./option.nix { inherit lib; }) optional secretFile;

  inherit (config.services.aspen.monitoring) prometheus;
  ownCa = "/var/lib/aspen-ca/ca.pem";

  inherit
    (import ./scrapes.nix {
      inherit
        config
        lib
        options
        ownCa
        ;
    })
    defaultTargets
    problem
    ;

  inherit (import ./specifiers.nix { inherit lib; }) loadCredential;
  secrets = lib.filterAttrs (_: file: file != null) {
    aspen-token = prometheus.tokenFile;
    aspen-client-cert = prometheus.tls.clientCertFile;
  };
  credential = name: lib.mkIf (secrets ? ${name}) "/run/credentials/prometheus.service/${name}";
in
{
  options.services.aspen.monitoring.prometheus = {
    enable = lib.mkEnableOption "a scrape job for an Aspen cluster in this machine's Prometheus, which needs no node here";

    targets = mkOption {
      type = types.listOf (types.strMatching "[^/]+:[0-9]+");
      default = defaultTargets;
      defaultText = lib.literalMD ''
        all hosts of {option}`initialCluster` or {option}`peers` at the port of `settings.metrics_addr`, if that is
        beyond loopback; for a single node, its `metrics_addr`, or else its client port if that has no TLS
      '';
      example = [
        "berlin.example.com:2381"
        "paris.example.com:2381"
      ];
      description = "Host and port of each node of the cluster: the port of its `metrics_addr`, or its client port.";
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

    tokenFile = secretFile "/run/secrets/aspen-prometheus-token" ''
      File with the output of `aspen client add prometheus --read-only --prefix prometheus/ --token`. Only root
      has to read it. Restart Prometheus after changing it. The build cannot open that file, so with it
      {option}`services.prometheus.checkConfig` checks only the syntax.
    '';

    tls = {
      enable = lib.mkEnableOption "scraping over HTTPS";
      caFile = optional types.path "/etc/aspen/ca.pem" ''
        PEM file with the CA of the nodes' certificates, if the system does not trust it.
      '';
      clientCertFile = secretFile "/run/secrets/aspen-prometheus.pem" ''
        PEM file with a client certificate and its private key, for nodes that ask for one. Without {option}`tokenFile`,
        its name must be that of a user, who needs no role. Only root has to read it. Restart Prometheus after changing it.
      '';
    };
  };

  config = lib.mkIf prometheus.enable {
    assertions = [
      {
        assertion = config.services.prometheus.enable;
        message = "services.aspen.monitoring.prometheus needs a Prometheus. Set services.prometheus.enable = true.";
      }
      {
        assertion = problem == null;
        message = ''
          services.aspen.monitoring.prometheus ${toString problem}.
          To scrape all members, do one of these:
          - Set services.aspen.settings.metrics_addr = "0.0.0.0:2381" on each, and open that port, which has no login. Leave
            tokenFile and tls unset. The default targets are then the hosts of initialCluster, or of peers if each has its own.
            On a machine without those options, list each member's own name with that port in targets.
          - List their client ports in targets, and set tokenFile. If they have TLS, set tls.enable, and tls.caFile: with tls.auto,
            ${ownCa} on a member, and elsewhere a copy. If they ask for a certificate, set tls.clientCertFile.
          For any other set-up, turn this option off, and write the job as in docs/operating/monitoring.md.
        '';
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
    systemd.services.prometheus = {
      # Prometheus drops a job whose CA is missing at its start, and no alert would report that.
      after = lib.optional (prometheus.tls.caFile == ownCa) "aspen.service";
      serviceConfig.LoadCredential = lib.mapAttrsToList loadCredential secrets;
    };
  };
}
