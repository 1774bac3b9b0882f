# The checks: the packages, clusters of virtual machines, the tests, lints, documents and simulated clusters.
# `ordered` is what `nix flake check` builds. `alone` has the same checks, but none of them waits for another.
{
  lib,
  pkgs,
  own,
  self,
}:
let
  module = self.nixosModules.aspen;
  everything = "--workspace --features=hiqlite";

  withRoot = pkgs.callPackage ./with-root.nix { };

  # A build of the package in which cargo does something else.
  cargo =
    name: inputs: command:
    own.aspen-node.overrideAttrs (old: {
      pname = "aspen-${name}";
      src = (import ../packages/source.nix { inherit lib; }).lints;
      nativeBuildInputs = old.nativeBuildInputs ++ inputs;
      buildPhase = command;
      installPhase = "touch $out";
      # Without optimization glibc warns about fortification, and aws-lc probes the compiler with -Werror.
      hardeningDisable = [ "fortify" ];
      doInstallCheck = false;
      dontFixup = true;
    });

  # Each machine and specialisation takes over 200 MiB to evaluate, and these fit in 4 GiB. The public CI builds every
  # scenario, as .#aspen-node.tests.NAME.
  scenarios = [
    "cluster"
    "secured"
    "deployment"
    "monitoring"
    "partition"
    "crash"
  ];

  # A test refers to the evaluated NixOS of each of its machines, and `nix flake check` holds all checks in memory. So
  # each scenario imports the tests again and keeps only what it takes to run them, which lets Nix free the machines.
  runs = lib.genAttrs scenarios (
    name:
    let
      test =
        (import ../tests {
          inherit lib module;
          inherit (pkgs) testers;
        }).${name};
      run = {
        driver = "${test.driver}";
        inherit (test.config.rawTestDerivation) buildCommand requiredSystemFeatures;
      };
    in
    builtins.deepSeq run run
  );

  machines = lib.mapAttrs' (
    name: run:
    lib.nameValuePair "vm-${name}" (
      pkgs.stdenvNoCC.mkDerivation {
        name = "aspen-vm-${name}";
        inherit (run) buildCommand requiredSystemFeatures;
      }
    )
  ) runs;

  # These are the very derivations that users get, so they cannot be made to wait.
  packages = {
    package = own.aspen-node;
    package-hiqlite = own.aspen-node-hiqlite;
    manual = own.aspen-manual;
  };

  # Nix builds in parallel whatever does not depend on each other, and stops at the first failure. The virtual machines and
  # the Rust tests depend on timing, so each needs the cores to itself. The machines come first, so that no test or lint
  # can keep them from running, or repeat them. The inputs of a check do not wait, but none of them compiles Aspen.
  after = earlier: check: check.overrideAttrs { builtAfter = earlier; };
  compiled = [
    own.aspen-node
    own.aspen-node-hiqlite
  ]
  ++ lib.catAttrs "driver" (lib.attrValues runs);
  machinesInTurn = lib.foldl' (
    earlier: name: earlier // { ${name} = after (compiled ++ lib.attrValues earlier) machines.${name}; }
  ) { } (map (name: "vm-${name}") scenarios);
  untimedAfterMachines = lib.mapAttrs (_: after (lib.attrValues machinesInTurn)) untimed;

  # All Rust tests. Those of the fuzz corpus need a feature, and so a build of their own.
  # Tests that need root, etcd or libfaketime skip themselves.
  # With a progress bar, Nix's log would show nothing of nextest's output.
  testsOfCode = cargo "tests" [ pkgs.cargo-nextest pkgs.curl pkgs.util-linux ] ''
    source scripts/lib/tested-build.sh
    # With these flags, it shares all dependencies with the build of the tests.
    build_next_version cargo --workspace --example handshake-flood
    ${withRoot} cargo nextest run --offline ${everything} --show-progress=counter
    cargo test --offline ${everything} --doc
    cargo test --offline --lib --package aspen-node --package aspen-features --features aspen-node/fuzzing fuzz::
  '';
  # The tests also read the documents, and check each file that those name.
  tests = testsOfCode.overrideAttrs { src = self; };

  untimed = {
    tools = own.aspen-tools;
    programs = pkgs.callPackage ./programs.nix { inherit (own) aspen-node aspen-node-hiqlite; };
    simulation = pkgs.callPackage ./simulation.nix {
      inherit (pkgs.callPackage ../packages/rust.nix { }) rustPlatform;
    };

    lints = cargo "lints" [ ] ''
      cargo clippy --offline ${everything} --all-targets -- --deny warnings
      RUSTDOCFLAGS='--deny warnings' cargo doc --offline ${everything} --no-deps
    '';
    fmt = cargo "fmt" [ ] ''
      cargo fmt --check
      cargo fmt --check --manifest-path src/netdev/Cargo.toml
      cargo fmt --check --manifest-path tests/sim/Cargo.toml
      cargo fmt --check --manifest-path benches/compare-etcd/Cargo.toml
    '';

    # The documents that are made out of the options.
    documents = pkgs.runCommand "aspen-documents-are-current" { } ''
      diff --unified ${../../docs/nixos-options.md} ${own.aspen-documents}/nixos-options.md
      diff --unified ${../../tests/fixtures/nixos-settings.toml} ${own.aspen-documents}/nixos-settings.toml
      touch $out
    '';

    # What the module refuses. That is known once this is evaluated.
    refusals = pkgs.callPackage ./refusals.nix {
      inherit module;
      withoutHiqlite = own.aspen-node;
    };

    # The values that the options take.
    values = pkgs.callPackage ./values.nix { inherit module; };

    packages = pkgs.callPackage ./packages.nix {
      inherit module own;
      overlay = self.overlays.default;
    };

    sources = pkgs.callPackage ./sources.nix {
      inherit module;
      package = own.aspen-node;
      manual = own.aspen-manual;
    };

    backups = pkgs.callPackage ./backups.nix { };

    configurations = pkgs.callPackage ./configurations.nix {
      inherit (self.inputs) nixpkgs;
      inherit module;
    };

    scrapes = pkgs.callPackage ./scrapes.nix { inherit module; };

    monitoring = pkgs.callPackage ../monitoring/check.nix { inherit module; };

    # The units, by the systemd of this nixpkgs.
    units =
      pkgs.runCommand "aspen-units" { nativeBuildInputs = [ pkgs.systemd ]; }
        # bash
        ''
          export SYSTEMD_UNIT_PATH=${own.aspen-node}/lib/systemd/system:${pkgs.systemd}/example/systemd/system
          analyze() { ${withRoot} systemd-analyze "$@"; }
          analyze verify --man=no --recursive-errors=no aspen{,-ready,-connect,-backup,-backup-follow}.service aspen-backup.timer
          analyze security --offline=true --threshold=15 aspen.service
          analyze security --offline=true --threshold=15 aspen-connect.service
          touch $out
        '';
  };
in
{
  alone = packages // machines // untimed // { inherit tests; };
  ordered =
    packages
    // machinesInTurn
    // untimedAfterMachines
    // {
      tests = after (lib.attrValues untimedAfterMachines) tests;
    };
}
