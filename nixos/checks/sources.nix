# The builds get the files that they need, and no guide or test that would only repeat them. A machine gets the guides
# from the manual's derivation, on which no unit depends. A failure ends the evaluation.
{
  lib,
  nixos,
  pkgs,
  runCommand,
  module,
  package,
  manual,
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

  # A path literal such as ../../docs/tls.md would add that page to a derivation, whatever its `src` has.
  namesPage = file: lib.length (lib.split ''\.\./(docs|[A-Za-z]+\.md)'' (lib.readFile file)) > 1;
  packageAndModule = lib.fileset.toList (lib.fileset.union ../packages/aspen-node.nix ../module);
  namingPages = map relative (lib.filter namesPage packageAndModule);

  evaluate =
    aspen: configuration:
    (nixos {
      imports = [
        module
        configuration
      ];
      system.stateVersion = lib.trivial.release;
      services = { inherit aspen; };
    }).config;
  client.connect = {
    enable = true;
    ticketFile = "/etc/aspen-ticket";
    listen = "127.0.0.1:2379";
  };
  node = {
    enable = true;
    backup.enable = true;
    ready.enable = true;
  };
  withoutAspen = evaluate { } { };
  withoutDocumentation = evaluate node { documentation.enable = false; };
  withoutShareDoc = evaluate node { documentation.doc.enable = false; };
  named = infix: packages: lib.filter (lib.hasInfix infix) (map toString packages);
  manualsOf = config: named "-aspen-manual-" config.environment.systemPackages;

  editedManual = manual.overrideAttrs { src = ../../docs/operating; };
  editedPkgs = pkgs // {
    aspen-manual = editedManual;
  };
  beforeEdit = evaluate (node // client) { };
  afterEdit = evaluate (node // client) { _module.args.pkgs = lib.mkForce editedPkgs; };
  # If one of these changes, a switch compiles Aspen, or restarts or reloads a unit.
  running = config: {
    package = config.services.aspen.package.drvPath;
    packagedUnits = named "-aspen-" config.systemd.packages;
    units = lib.mapAttrs (_: unit: unit.text) (
      lib.filterAttrs (name: _: lib.hasPrefix "aspen" name) config.systemd.units
    );
  };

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
    "test: the package and the module name no page" = expect namingPages [ ];
    "test: a node gets the manual" = expect (manualsOf (evaluate node { })) [ "${manual}" ];
    "test: a client gets the manual" = expect (manualsOf (evaluate client { })) [ "${manual}" ];
    "test: other machines get no manual" = expect (manualsOf withoutAspen) [ ];
    "test: the manual needs documentation.enable" = expect (manualsOf withoutDocumentation) [ ];
    "test: the manual needs documentation.doc.enable" = expect (manualsOf withoutShareDoc) [ ];
    "test: the machines of the scenarios get no manual" =
      expect (manualsOf package.tests.single.nodes.node)
        [ ];
    "test: an edit reaches the machine" = expect (manualsOf afterEdit) [ "${editedManual}" ];
    "test: an edit changes no package or unit" = expect (running afterEdit) (running beforeEdit);
  };
in
assert lib.debug.throwTestFailures { inherit failures; } == null;
runCommand "aspen-sources" { } "touch $out"
