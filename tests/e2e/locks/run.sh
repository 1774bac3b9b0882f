#!/usr/bin/env bash
# Runs Aspen's own commands while one member after the other is killed, paused, cut off, wiped or rolled back. It checks
# that no two jobs overlap, that a free lock is taken, that no job is killed, and that each watch has every event once.
#
#   tests/e2e/locks/run.sh                  10 faults, which take about two minutes
#   tests/e2e/locks/run.sh FAULTS [SEED]    so many faults, in the order that the seed chooses
#
# Needs root or user namespaces; on Debian, as root, it installs what is missing.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

if [[ ! $* =~ ^(|--check|--prepare|[1-9][0-9]*( [0-9]+)?)$ ]]; then
  echo "usage: tests/e2e/locks/run.sh [--check | --prepare | FAULTS [SEED]]" >&2
  exit 2
fi
require install_missing python3:python3 ip:iproute2 nft:nftables unshare:util-linux
require isolated nft add table inet cut
exit_if_setup_only "$@"
run_scenario tests/e2e/locks/run.py "${1:-10}" "${2:-1}"
