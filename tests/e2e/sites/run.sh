#!/usr/bin/env bash
# Runs clusters whose members are at different sites: behind ordinary routers, behind symmetric ones, and with host names.
# The scenario homes follows docs/operating/three-sites.md on the systemd hosts of tests/e2e/hosts. Its routers reconnect,
# also with each site down in turn, and it prints the seconds without writes for each event.
#
#   tests/e2e/sites/run.sh             all scenarios
#   tests/e2e/sites/run.sh SCENARIO    ordinary_routers, symmetric_routers, host_names or homes
#
# Needs root, or user namespaces for all but homes; on Debian, as root, it installs what is missing.
# ASPEN_RECONNECTS is the number of reconnects while all sites are up, by default 100.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

HOSTS=tests/e2e/hosts/run.sh

if [[ ! $* =~ ^(|--check|--prepare|ordinary_routers|symmetric_routers|host_names|homes)$ ]]; then
  echo "usage: tests/e2e/sites/run.sh [--check | --prepare | ordinary_routers | symmetric_routers | host_names | homes]" >&2
  exit 2
fi
[[ $* != homes ]] || exec "$HOSTS" homes
prepare_routers
[[ $* != --prepare ]] || "$HOSTS" --prepare || (($? == 77))
exit_if_setup_only "$@"
run_scenario tests/e2e/sites/run.py "$@"
(($# == 0)) || exit 0

code=0
reason="$("$HOSTS" --check 2>&1)" || code=$?
((code == 77)) || exec "$HOSTS" homes
echo "skip  homes: ${reason##*$'\n'}"
