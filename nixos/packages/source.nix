# The files that each build reads. A change of any other file does not repeat that build. The check `sources` guards them.
{ lib }:
let
  inherit (lib.fileset) difference fileFilter unions;

  # Unit tests that have left their module's file are in tests.rs, and in a directory `tests` beside it.
  unitTests = lib.filter (file: lib.match "(.*/)?tests(\\.rs|/.*)" (relative file) != null) (
    lib.fileset.toList ../../src
  );
  relative = lib.path.removePrefix ../..;

  files = rec {
    programs = unions [
      ../../Cargo.lock
      ../../Cargo.toml
      ../../scripts/tools/man-pages
      ../../scripts/tools/netwatch
      (difference ../../src (unions (unitTests ++ [ (fileFilter (file: file.hasExt "md") ../../src) ])))
      # To load the workspace, Cargo needs each member's manifest, and each target whose path it has to find.
      ../../benches/storage/main.rs
      ../../tests/features
      ../../tests/messages/Cargo.toml
      ../../tests/router/Cargo.toml
    ];

    simulation = unions [
      programs
      ../../tests/sim
    ];

    lints = unions [
      programs
      ../../benches
      ../../clippy.toml
      ../../examples
      ../../rustfmt.toml
      ../../scripts/tools
      (unions unitTests)
      (difference ../../tests ../../tests/e2e)
      # The code of the tests includes these.
      ../../CHANGELOG.md
      ../../docs/http-api.md
      ../../docs/reference/http-admin.md
      ../module/reloadable.json
      ../units/aspen.service
    ];
  };
in
lib.mapAttrs (
  _: fileset:
  lib.fileset.toSource {
    root = ../..;
    inherit fileset;
  }
) files
// {
  inherit files;
}
