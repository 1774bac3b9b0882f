#!/usr/bin/env bash
# Takes encrypted backups of three nodes into SeaweedFS and restores them, in a network that has only loopback.
#
#   tests/e2e/s3/run.sh               runs the test
#   tests/e2e/s3/run.sh --large MIB   backs up that much data through a store that stalls, and checks the command's memory
#   tests/e2e/s3/run.sh --follow      destroys a cluster under load, and restores it from its chains as of 20 times
#   tests/e2e/s3/run.sh --check       only finds out whether it can run here
#   tests/e2e/s3/run.sh --prepare     only installs what it needs
#
# Needs root or user namespaces. SeaweedFS is taken from the PATH, or is installed by micromamba in the target directory.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

SEAWEEDFS_VERSION=4.18
# A slow registry must not take the time of the tests.
SEAWEEDFS_INSTALL_TIMEOUT_S=180

find_seaweedfs() {
  local prefix
  prefix="$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/seaweedfs-$SEAWEEDFS_VERSION")"
  PATH+=":$prefix/bin"
  if ! command -v weed >/dev/null && command -v micromamba >/dev/null; then
    timeout "$SEAWEEDFS_INSTALL_TIMEOUT_S" micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge \
      "seaweedfs=$SEAWEEDFS_VERSION" >&2 || rm -rf "$prefix"
  fi
  command -v weed >/dev/null
}

if [[ ! $* =~ ^(|--check|--prepare|--follow|--large\ [0-9]+)$ ]]; then
  echo "usage: tests/e2e/s3/run.sh [--large MIB | --follow | --check | --prepare]" >&2
  exit 2
fi
needed=(python3:python3 ip:iproute2 unshare:util-linux openssl:openssl age:age)
[[ $* != --follow ]] || needed+=(faketime:faketime)
require install_missing "${needed[@]}"
require isolated true
find_seaweedfs || cannot "it needs weed, or micromamba to install SeaweedFS"
exit_if_setup_only "$@"

if [[ $* == --follow ]]; then
  run_scenario tests/e2e/s3/follow.py
else
  run_scenario tests/e2e/s3/run.py "$@"
fi
