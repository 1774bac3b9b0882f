# The files that the programs, the tools and the simulation are built from; a change of any other does not rebuild them.
# Cargo also needs every member of the workspace, and the targets whose paths it has to find.
{ lib }:
lib.fileset.toSource {
  root = ../..;
  fileset = lib.fileset.unions [
    ../../Cargo.lock
    ../../Cargo.toml
    ../../benches/storage
    ../../scripts/tools
    ../../src
    ../../tests/features
    ../../tests/messages
    ../../tests/router
    ../../tests/sim
  ];
}
