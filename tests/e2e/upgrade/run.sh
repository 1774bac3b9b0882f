#!/usr/bin/env bash
# Upgrades three members under load from a real build of an earlier release to this one. It checks that no acknowledged
# write is lost, that watches see each write once, and that the members agree.
#
# From 0.2.0 or later, the members are upgraded one by one, downgraded, and upgraded again. While both releases run, a
# member of each is wiped, and must heal. The releases must also connect through each other's relays. The earlier
# release must take over a new cluster whose version is pinned. If this build adds a cluster version, that release must
# refuse the data once the upgrade is finalized.
#
# From 0.1.9, all members are killed and started on this build, also with one that stays dead, and the upgrade is
# finalized. In a rolling upgrade by mistake, the releases must refuse each other, say what to do, and harm no member.
#
#   tests/e2e/upgrade/run.sh              from 0.2.0, which it builds from git's history in the target directory
#   tests/e2e/upgrade/run.sh COMMIT       from another commit or tag, such as 7c21ffa0 (release 0.1.9)
#   tests/e2e/upgrade/run.sh DIRECTORY    from the aspen-node in this directory
#
# Needs root or user namespaces. ASPEN_BINARIES is a directory with the aspen-node and aspen to upgrade to; without it
# they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
from="${1:-54f2821c}"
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
