# A directory with the package's units, whose optional credentials suit this system's systemd.
#
# LoadCredential= logs each absent credential, and the units' LogFilterPatterns= misses a process that exits before
# journald has looked it up. ImportCredential= logs nothing, but can rename a credential only from systemd 257 on.
{
  config,
  lib,
  pkgs,
}:
let
  cfg = config.services.aspen;
  configured = lib.catAttrs "credential" (
    lib.filter (secret: !secret.isPassword) (import ./secrets.nix { inherit lib cfg; })
  );
  units = "${cfg.package}/lib/systemd/system";
in
if lib.versionOlder config.systemd.package.version "257" then
  units
else
  pkgs.runCommand "aspen-packaged-units" { } ''
    install -D --mode=644 --target-directory=$out ${units}/*
    # An import would take the place of an option's file that is missing.
    for name in ${toString configured}; do
      sed --in-place "/^LoadCredential=$name:/d" $out/aspen.service
    done
    sed --in-place --regexp-extended 's#^LoadCredential=([^:]+):([^/]+)$#ImportCredential=\2:\1#' $out/*
  ''
