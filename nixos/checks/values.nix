# The values that the options take, and the settings that the module writes for them. A failure ends the evaluation.
{
  lib,
  nixos,
  runCommand,
  module,
}:
let
  evaluate =
    aspen:
    nixos {
      imports = [ module ];
      system.stateVersion = lib.trivial.release;
      services.aspen = {
        enable = true;
        nodeId = 1;
      }
      // aspen;
    };
  options = aspen: (evaluate aspen).config.services.aspen;
  written = aspen: (evaluate aspen).config.environment.etc."aspen/aspen.toml".source.settings;

  key = digits: lib.concatStrings (lib.replicate 32 digits);
  peers.berlin = {
    nodeId = 1;
    publicKey = key "aa";
  };

  freeForm = {
    advertise_client_urls = [ "https://berlin.example.com:4600" ];
    allowed_hosts = [ "aspen.internal" ];
    cluster_version_max = 3;
    kv.history_revisions = 100000;
    leader_priority = 2;
    learner = true;
    log_filter = "info,aspen_transport=debug";
    network_profile = "wan";
    raft.snapshot_every_entries = 10000;
    storage_options.cache_bytes = "64MiB";
    storage_options.disk_reserve_bytes = 1073741824;
  };

  expect = expr: expected: { inherit expr expected; };
  failures = lib.runTests {
    "test: a path literal as the backup directory" =
      expect
        (evaluate {
          backup.enable = true;
          backup.directory = /mnt/backup;
        }).config.systemd.services.aspen-backup.environment.BACKUP_DIRECTORY
        "/mnt/backup";
    "test: null leaves a setting to the daemon" = expect (written {
      settings.log_filter = null;
      settings.kv.history_revisions = null;
    }) (written { });
    "test: a node with an ID listens for peers" = expect (written { }).iroh_addr "0.0.0.0:4601";
    "test: no users are written" = expect (written { } ? users || written { } ? roles) false;
    "test: defaults can be read" = expect (options { }).settings.bootstrap "auto";
    "test: defaults do not override the environment" = expect (written { } ? bootstrap) false;
    "test: free-form settings are written as they are" = expect (written { settings = freeForm; }) (
      written { } // freeForm
    );
    "test: a free-form setting may depend on another setting, and on the package" = expect (
      lib.filterAttrs
      (name: _: name == "leader_priority" || name == "name")
      (nixos (
        { config, ... }:
        let
          inherit (config.services.aspen) package settings;
        in
        {
          imports = [ module ];
          system.stateVersion = lib.trivial.release;
          services.aspen.enable = true;
          services.aspen.settings.leader_priority = lib.mkIf (settings.serve_relay == null) 2;
          services.aspen.settings.name = lib.mkIf (package.version == "0.1.0") "old";
        }
      )).config.environment.etc."aspen/aspen.toml".source.settings
    ) { leader_priority = 2; };
    "test: undeclared keys join declared ones" =
      expect (written { settings.hiqlite.tls = "off"; }).hiqlite
        { tls = "off"; };
    "test: peers bootstrap together" = expect (written { inherit peers; }).bootstrap "static";
    "test: a module's default for bootstrap wins" =
      expect
        (written {
          inherit peers;
          settings.bootstrap = lib.mkDefault "manual";
        }).bootstrap
        "manual";
    "test: plain client keys join named clients" = expect (lib.length
      (options {
        settings.client_keys = [ (key "bb") ];
        clients.ci.publicKey = key "cc";
      }).settings.client_keys
    ) 2;
  };
in
assert lib.debug.throwTestFailures { inherit failures; } == null;
runCommand "aspen-values" { } "touch $out"
