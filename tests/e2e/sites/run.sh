#!/usr/bin/env bash
# Runs clusters whose members are at different sites: behind ordinary routers, behind symmetric ones, and with host names.
#
#   tests/e2e/sites/run.sh             all scenarios
#   tests/e2e/sites/run.sh SCENARIO    ordinary_routers, symmetric_routers or host_names
#
# Needs root or user namespaces; on Debian, as root, it installs what is missing.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

if [[ ! $* =~ ^(|--check|--prepare|ordinary_routers|symmetric_routers|host_names)$ ]]; then
  echo "usage: tests/e2e/sites/run.sh [--check | --prepare | ordinary_routers | symmetric_routers | host_names]" >&2
  exit 2
fi
prepare_routers
exit_if_setup_only "$@"
run_scenario tests/e2e/sites/run.py "$@"
