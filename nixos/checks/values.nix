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
    "test: defaults can be read" = expect (options { }).settings.network_profile "lan";
    "test: defaults do not override the environment" = expect (written { } ? network_profile) false;
    "test: other values are written" =
      expect (written { settings.network_profile = "wan"; }).network_profile
        "wan";
    "test: undeclared keys join declared ones" =
      expect (written { settings.raft.heartbeat_interval_ms = 50; }).raft
        { heartbeat_interval_ms = 50; };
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
