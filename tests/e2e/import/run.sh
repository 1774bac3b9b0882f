#!/usr/bin/env bash
# Imports a real etcd of a given size into one node, and prints the time and the peak memory of `aspen import`. etcd is
# killed once while its keys are read, and once while its changes are mirrored. The test fails if the command takes more
# than 300 MB, or if any key differs afterwards.
#
#   tests/e2e/import/run.sh [--mib N]    N MiB of values [default: 64]
#
# Needs root or user namespaces, and six times that much disk space in TMPDIR. etcd is taken from the PATH; on Debian, as
# root, it is installed if it is missing. ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are
# built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

if [[ ! $* =~ ^(|--check|--prepare|--mib\ [1-9][0-9]*)$ ]]; then
  echo "usage: tests/e2e/import/run.sh [--mib N | --check | --prepare]" >&2
  exit 2
fi
prepare_grpc_scenario
require install_missing etcd:etcd-server
exit_if_setup_only "$@"
find_release_binaries
run_scenario tests/e2e/import/run.py "${2:-64}"
