#!/usr/bin/env bash
# Fills three members of a real build of release 0.1.0, kills them under load so that their logs differ, and starts this
# build on their data directories. It checks every acknowledged write on every member, and that the members agree, and
# prints the time and the peak memory of the migration.
#
#   tests/e2e/migration/run.sh                 with a million keys; it builds 0.1.0 from git's history
#   tests/e2e/migration/run.sh --keys COUNT    with another number of keys
#   tests/e2e/migration/run.sh DIRECTORY       from the aspen-node in this directory
#
# Needs root or user namespaces. ASPEN_BINARIES is a directory with the aspen-node and aspen to upgrade to; without it
# they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
keys=1000000
if [[ ${1:-} == --keys && $# -gt 1 ]]; then
  keys="$2"
  shift 2
fi
from="${1:-9a7cb37}"
if (($# > 1)) || [[ ($from == -* && ! $from =~ ^--(check|prepare)$) || ! $keys =~ ^[1-9][0-9]*$ ]]; then
  echo "usage: tests/e2e/migration/run.sh [--keys COUNT] [DIRECTORY]" >&2
  exit 2
fi
[[ ! -d $from ]] || from="$(realpath "$from")"
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh
source scripts/lib/earlier-release.sh

prepare_grpc_scenario
exit_if_setup_only "$@"
old="$(find_earlier_release "$from")"
find_release_binaries
run_scenario tests/e2e/migration/run.py "$old" "$keys"
