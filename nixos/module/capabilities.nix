# What the configured package can do. It may be an earlier release than this module.
{ lib, package }:
let
  since = lib.versionAtLeast (package.version or "0");
in
{
  # Earlier packages refuse a peer's name, and read their list of members only at the start.
  followsLists = since "0.1.3";
  refreshesSecrets = since "0.1.3";
  hasBackupChains = since "0.1.3";
  hasReadyUnit = since "0.1.3";
}
