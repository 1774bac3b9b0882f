#!/usr/bin/env bash
# Gives three sites, two of them behind NAT, random events under load: lost and corrupt disks, new keys, machines and
# addresses, and edits of `peers`. After each, the cluster must become healthy by itself, with exactly the declared
# voters and with every acknowledged write on every member. No `aspen` command changes anything.
#
#   tests/e2e/healing/run.sh [--events N] [--seed N] [--only KIND]... [--logs DIRECTORY]    --help lists all options
#   tests/e2e/healing/run.sh --data-mib 1024 --events 5                                     needs 20 GB in TMPDIR
#
# Needs root or user namespaces; on Debian, as root, it installs what is missing.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

prepare_routers
exit_if_setup_only "$@"
find_release_binaries
run_scenario tests/e2e/healing/run.py "$@"
