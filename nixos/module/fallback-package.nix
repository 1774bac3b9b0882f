# The package of a machine that names none: `package`, but without Hiqlite unless the node may use that backend.
{
  lib,
  config,
  extendModules,
  pkgs,
  package,
}:
let
  cfg = config.services.aspen;

  # The unit refers to the package, so the package cannot depend on it. This is the same system with a fixed package.
  fixed =
    (extendModules {
      modules = [
        {
          services.aspen.package = lib.mkOverride 0 package;
          # This saves a second evaluation of nixpkgs.
          _module.args.pkgs = lib.mkOverride 0 pkgs;
        }
      ];
    }).config;

  isInSettings =
    cfg.settings.control_backend == "hiqlite"
    || lib.any (value: value != null) (lib.attrValues (cfg.hiqlite // cfg.settings.hiqlite));

  # Another command or a file of variables may select Hiqlite in a way that Nix cannot see. So may a unit without a text.
  unit = fixed.systemd.units."aspen.service" or null;
  mayBeInUnit =
    unit.text == null
    || lib.any (line: lib.match " *(execstart|environmentfile) *=.*|.*hiqlite.*" line != null) (
      lib.splitString "\n" (lib.toLower unit.text)
    );

  # The module's own file is the one whose change reloads the node.
  file = fixed.environment.etc."aspen/aspen.toml" or { enable = false; };
  hasOwnFile = file.enable && lib.elem file.source fixed.systemd.services.aspen.reloadTriggers or [ ];

  chosen =
    if isInSettings || unit != null && (mayBeInUnit || !hasOwnFile) then
      package
    else
      package.override { features = [ ]; };
in
# Both builds have these attributes in common. The settings depend on the version, so reading it must not make the choice.
lib.mapAttrs (name: _: chosen.${name}) package
// {
  inherit (package)
    meta
    name
    pname
    type
    version
    ;
}
