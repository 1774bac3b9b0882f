# Which package a machine gets from the flake's module. A failure ends the evaluation, and nothing is compiled.
{
  lib,
  nixos,
  pkgs,
  runCommand,
  module,
  overlay,
  own,
}:
let
  other = own.aspen-node.overrideAttrs { pname = "aspen-other"; };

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

  tunnel.services.aspen = {
    enable = false;
    connect.enable = true;
    connect.ticketFile = "/run/secrets/ticket";
  };
  hiqlite.services.aspen.settings.control_backend = "hiqlite";
  withPkgs = more: { _module.args.pkgs = lib.mkForce (pkgs // more); };
  overlaid = lib.fix (final: pkgs // overlay final pkgs);

  everything = evaluate {
    services.aspen = {
      inherit (tunnel.services.aspen) connect;
      backup.enable = true;
      ready.enable = true;
    };
  };
  buildsIn = inputs: lib.filter (lib.hasInfix "-aspen-node-") (map toString inputs);

  expect = expr: expected: { inherit expr expected; };
  expectPackage =
    configuration: package: expect "${(evaluate configuration).services.aspen.package}" "${package}";
  failures = lib.runTests {
    "test: a plain node" = expectPackage { } own.default;
    "test: a second import" = expectPackage module own.aspen-node;
    "test: a tunnel without a node" = expectPackage tunnel own.aspen-node;
    "test: a unit that uses the package" = expectPackage (
      { config, ... }:
      {
        systemd.services.aspen.postStart = "${config.services.aspen.package}/bin/aspen status";
      }
    ) own.aspen-node;
    "test: the backend Hiqlite" = expectPackage hiqlite own.aspen-node-hiqlite;
    "test: an explicit package" = expectPackage { services.aspen.package = other; } other;
    "test: an overlay's package" = expectPackage (withPkgs { aspen-node = other; }) other;
    "test: an overlay's package with Hiqlite" = expectPackage {
      imports = [
        hiqlite
        (withPkgs { aspen-node-hiqlite = other; })
      ];
    } other;
    "test: only one package has Hiqlite" =
      expect
        [ own.aspen-node.cargoBuildFeatures own.aspen-node-hiqlite.cargoBuildFeatures ]
        [
          [ ]
          [ "hiqlite" ]
        ];
    "test: the overlay has the flake's packages" =
      expect
        [ "${overlaid.aspen-node}" "${overlaid.aspen-node-hiqlite}" ]
        [ "${own.aspen-node}" "${own.aspen-node-hiqlite}" ];
    "test: the commands and the backups have the node's build" = expect (buildsIn (
      everything.environment.systemPackages ++ everything.systemd.services.aspen-backup.path
    )) (lib.replicate 2 "${own.aspen-node}");
  };
in
assert lib.debug.throwTestFailures { inherit failures; } == null;
runCommand "aspen-packages" { } "touch $out"
