# Which build of Aspen a machine gets from the flake's module. A failure ends the evaluation, and nothing is compiled.
{
  lib,
  nixos,
  pkgs,
  runCommand,
  module,
  package,
}:
let
  lean = package.override { features = [ ]; };
  other = package.overrideAttrs { pname = "aspen-other"; };

  evaluate =
    configuration:
    (nixos {
      imports = [
        module
        configuration
      ];
      system.stateVersion = lib.trivial.release;
      services.aspen.enable = lib.mkDefault true;
    }).config;

  # A unit that refers to the package must not make the evaluation recurse.
  withUnit =
    unit:
    { config, ... }:
    {
      systemd.services.aspen = unit config.services.aspen.package;
    };
  tunnel.services.aspen = {
    enable = false;
    connect.enable = true;
    connect.ticketFile = "/run/secrets/ticket";
  };

  getLean = {
    "a plain node" = { };
    "a second import" = module;
    "a tunnel without a node" = tunnel;
    "a unit that uses the package" = withUnit (aspen: {
      path = [ aspen ];
      postStart = "${aspen}/bin/aspen status";
      environment.ASPEN_CONTROL_BACKEND = "raft";
      serviceConfig.Environment = [ "CLIENT=${aspen}/bin/aspen" ];
    });
  };

  getHiqlite = {
    "the backend".services.aspen.settings.control_backend = "hiqlite";
    "a setting of Hiqlite".services.aspen.settings.hiqlite.tls = "off";
    "a secret of Hiqlite".services.aspen.hiqlite.secretApiFile = "/run/secrets/api";
    "a variable" = withUnit (_: {
      environment.ASPEN_CONTROL_BACKEND = "hiqlite";
    });
    "a line of Environment=" = withUnit (_: {
      serviceConfig.Environment = [ "ASPEN_HIQLITE__MODE=remote" ];
    });
    "a file of variables" = withUnit (_: {
      serviceConfig.EnvironmentFile = "/etc/aspen.env";
    });
    "a flag" = withUnit (aspen: {
      serviceConfig.ExecStart = [
        ""
        "${lib.getExe aspen} --config /etc/aspen/aspen.toml --control-backend hiqlite"
      ];
    });
    "a script" = withUnit (aspen: {
      script = "exec ${lib.getExe aspen} --config /etc/other.toml";
    });
    "another file of settings".environment.etc."aspen/aspen.toml".source =
      lib.mkForce "/run/aspen.toml";
    "a node that runs without its option" = {
      imports = [ tunnel ];
      systemd.services.aspen.wantedBy = [ "multi-user.target" ];
    };
  };

  getOther = {
    "an explicit package".services.aspen.package = other;
    "the overlay's package"._module.args.pkgs = lib.mkForce (pkgs // { aspen-node = other; });
  };

  everything = evaluate {
    services.aspen = {
      inherit (tunnel.services.aspen) connect;
      backup.enable = true;
      ready.enable = true;
    };
  };
  buildsIn = inputs: lib.filter (lib.hasInfix "-aspen-node-") (map toString inputs);

  expect = expr: expected: { inherit expr expected; };
  expectBuild =
    expected:
    lib.mapAttrs' (
      name: configuration:
      lib.nameValuePair "test: ${name}" (
        expect "${(evaluate configuration).services.aspen.package}" "${expected}"
      )
    );
  failures = lib.runTests (
    expectBuild lean getLean
    // expectBuild package getHiqlite
    // expectBuild other getOther
    // {
      "test: the flake's package has Hiqlite" = expect package.features [ "hiqlite" ];
      "test: the commands and the backups have the node's build" = expect (buildsIn (
        everything.environment.systemPackages ++ everything.systemd.services.aspen-backup.path
      )) (lib.replicate 2 "${lean}");
    }
  );
in
assert lib.debug.throwTestFailures { inherit failures; } == null;
runCommand "aspen-fallback" { } "touch $out"
