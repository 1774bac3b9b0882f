#!/usr/bin/env bash
# Upgrades three members under load, one after the other, from a real build of an earlier release to this one. It checks
# that no acknowledged write is lost, that watches see each write once, that the members agree, and that the cluster's
# version rises only when all of them are upgraded.
#
#   scripts/rolling-upgrade.sh              from 7a7473f, which it builds from git's history in the target directory
#   scripts/rolling-upgrade.sh COMMIT       from another commit or tag
#   scripts/rolling-upgrade.sh DIRECTORY    from the aspen-node in this directory
#
# Needs root or user namespaces. ASPEN_BINARIES is a directory with the aspen-node and aspen to upgrade to; without it
# they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
from="${1:-7a7473f}"
[[ ! -d $from ]] || from="$(realpath "$from")"
cd "$(dirname "${BASH_SOURCE[0]}")/.."

source scripts/isolated.sh

if (($# > 1)) || [[ $from == -* ]]; then
  echo "usage: scripts/rolling-upgrade.sh [COMMIT | DIRECTORY]" >&2
  exit 2
fi
if [[ -d $from ]]; then
  old="$from"
  [[ -x $old/aspen-node ]] || { echo "$old has no program aspen-node" >&2; exit 2; }
elif commit="$(git rev-parse --quiet --verify "$from^{commit}")"; then
  old="$(realpath -m "${CARGO_TARGET_DIR:-target}/releases/$commit")"
else
  echo "$from is neither a directory nor a commit. A shallow clone needs: git fetch --unshallow" >&2
  exit 2
fi

prepare_grpc_scenario
if [[ ! -x $old/aspen-node ]]; then
  # The source is unpacked outside this workspace, which cargo would otherwise take for its own.
  source="$(mktemp -d)"
  trap 'rm -rf "$source"' EXIT
  git archive "$commit" | tar --extract --directory "$source"
  (cd "$source" && CARGO_TARGET_DIR="$old/build" cargo build --locked --release --bin aspen-node)
  mv "$old/build/release/aspen-node" "$old/"
  rm -rf "$old/build"
fi
find_release_binaries
run_scenario tests/upgrade/run.py "$old/aspen-node"
