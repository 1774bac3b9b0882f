# The builds get the files that they need, and no guide or test that would only repeat them. A failure ends the evaluation.
{
  lib,
  runCommand,
  package,
}:
let
  root = ../..;
  sources = import ../packages/source.nix { inherit lib; };
  paths = lib.mapAttrs (_: lib.fileset.toList) sources.files;
  relative = path: lib.removePrefix "./" (lib.path.removePrefix root path);
  matching = pattern: build: lib.filter (name: lib.match pattern name != null) (map relative build);

  # The files that a Rust file names with include_str!, include_bytes! or #[path].
  includedBy =
    read: file:
    map (groups: dirOf file + "/${lib.last groups}") (
      lib.filter lib.isList (lib.split ''(include_(str|bytes)!\(|#\[path = )"([^"]+)"'' (read file))
    );
  withoutUnitTests = file: lib.head (lib.split "\nmod tests [{]" (lib.readFile file));
  manifests = map (member: root + "/${member}/Cargo.toml") (
    (lib.importTOML ../../Cargo.toml).workspace.members
  );
  missing =
    read: build:
    let
      code = lib.filter (file: lib.hasSuffix ".rs" (baseNameOf file)) build;
    in
    map relative (lib.subtractLists build (manifests ++ lib.concatMap (includedBy read) code));

  expect = expr: expected: { inherit expr expected; };
  failures = lib.runTests {
    "test: the package has the programs' files" = expect "${package.src}" "${sources.programs}";
    "test: the programs have no Markdown" = expect (matching ".*\\.md" paths.programs) [ ];
    "test: the programs have no simulation" = expect (matching "tests/sim/.*" paths.programs) [ ];
    "test: the programs have no code of tests" =
      expect (matching "tests/(it|messages|router)/.*\\.rs|src/.*/tests(\\.rs|/.*)" paths.programs)
        [ ];
    "test: the programs lack no file" = expect (missing withoutUnitTests paths.programs) [ ];
    "test: the simulation lacks no file" = expect (missing withoutUnitTests paths.simulation) [ ];
    "test: the lints lack no file" = expect (missing lib.readFile paths.lints) [ ];
    "test: the lints have no guide" = expect (matching "README.md|docs/operating/.*" paths.lints) [ ];
  };
in
assert lib.debug.throwTestFailures { inherit failures; } == null;
runCommand "aspen-sources" { } "touch $out"
