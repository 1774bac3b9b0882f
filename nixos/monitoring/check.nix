# Evaluates services.aspen.monitoring with the real modules of Prometheus and Grafana, on a machine without a node.
# Building it has promtool check the configuration.
{
  lib,
  nixos,
  linkFarm,
  module,
}:
let
  inherit
    (nixos {
      imports = [ module ];
      system.stateVersion = lib.trivial.release;
      services.prometheus.enable = true;
      services.grafana.enable = true;
      services.grafana.settings.security.secret_key = "$__file{/run/secrets/grafana}";
      services.aspen.monitoring = {
        prometheus = {
          enable = true;
          targets = [ "berlin.example.com:4600" ];
          tokenFile = "/run/secrets/token";
          tls.enable = true;
        };
        grafana.enable = true;
        grafana.prometheusUrl = "http://127.0.0.1:9090";
      };
    })
    config
    ;
  job = lib.head config.services.prometheus.scrapeConfigs;
  inherit (config.systemd) services units;
in
assert !(services ? aspen);
assert services.prometheus.serviceConfig.LoadCredential == [ "aspen-token:/run/secrets/token" ];
assert job.bearer_token_file == "/run/credentials/prometheus.service/aspen-token";
assert job.scheme == "https";
assert config.services.prometheus.ruleFiles == [ ./alerts.yml ];
linkFarm "aspen-monitoring" {
  prometheus = units."prometheus.service".unit;
  grafana = config.services.grafana.settings.paths.provisioning;
}
