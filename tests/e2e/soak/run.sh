#!/usr/bin/env bash
# Runs three voters for two hours with clients, leases, watches and a fourth member that come and go, and prints their
# memory, descriptors and disk space for each tenth of the run. Elections and failed requests are only counted. It fails
# if a voter exits, misses an acknowledged write, or uses more in the last quarter than in the second.
#
#   tests/e2e/soak/run.sh [--minutes N] [--samples FILE] [--logs DIRECTORY] [--flood PROGRAM]    --help lists the rates too
#   python3 tests/e2e/soak/report.py FILE                                                        prints the tables of a run
#
# Ctrl-C, or SIGINT to the process group, ends the run early and prints the tables.
#
# Needs root or user namespaces, and 2 GB of disk space in TMPDIR. ASPEN_BINARIES is a directory with aspen-node and
# aspen; without it they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

prepare_grpc_scenario
exit_if_setup_only "$@"
find_release_binaries
run_scenario tests/e2e/soak/run.py "$@"
