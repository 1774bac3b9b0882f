#!/usr/bin/env bash
# Takes three members under load from a real build of an earlier release to this one, back, and forward again, first with
# declared keys and then with host names. While both releases run, a member of each is wiped, and must heal. It checks
# that no acknowledged write is lost, that watches see each write once, that the members agree, and that the cluster's
# version rises only when the upgrade is finalized. Authors and the rotation of tokens must begin with that rise. From a
# build that already has the newest cluster version, the downgrade window and the rise are not tested. From a release
# before 0.1.3, no member is wiped.
#
#   tests/e2e/upgrade/run.sh              from 0.1.8, which it builds from git's history in the target directory
#   tests/e2e/upgrade/run.sh COMMIT       from another commit or tag, such as d3cc058 (release 0.1.3)
#   tests/e2e/upgrade/run.sh DIRECTORY    from the aspen-node in this directory
#
# Needs root or user namespaces. ASPEN_BINARIES is a directory with the aspen-node and aspen to upgrade to; without it
# they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
from="${1:-e13a636f}"
[[ ! -d $from ]] || from="$(realpath "$from")"
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh
source scripts/lib/earlier-release.sh

if (($# > 1)) || { [[ $from == -* ]] && ! is_setup_only "$@"; }; then
  echo "usage: tests/e2e/upgrade/run.sh [COMMIT | DIRECTORY]" >&2
  exit 2
fi
prepare_grpc_scenario
exit_if_setup_only "$@"
old="$(find_earlier_release "$from")"
find_release_binaries
run_scenario tests/e2e/upgrade/run.py "$old"
