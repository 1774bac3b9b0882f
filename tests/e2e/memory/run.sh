#!/usr/bin/env bash
# Runs random mixes of misbehaving clients against three members with default settings, each under a memory limit and
# without swap. Meanwhile one follower has a slow disk, catches up on a slow disk, or is killed.
# A seed fails if a member exits, if a well-behaved client gets an error or loses an event, if a refusal is no clear
# error, or if the data differs from a model, before or after a restart. A seed fixes the mix, but not the timing.
#
#   tests/e2e/memory/run.sh        3 seeds in 96 MiB with --keys 5000, which a debug build deletes in time
#   tests/e2e/memory/run.sh [OPTION...] [MIB [SEEDS [FIRST_SEED]]]
#
#   --only NAME,...    runs these behaviours instead of a random mix; --help lists their names
#   --singly           runs each behaviour by itself: all of them, or those of --only
#   --fault NAME       gives each seed this fault: none, slow_disk, catching_up or kill
#   --members 1        runs a single node, without faults
#   --seconds N        how long the clients misbehave (5)
#   --keys N           how many keys a list, a prefix delete or a revocation covers (100000)
#
# Needs root or user namespaces, and the permission to create a control group (v1 or v2) with a memory limit. On Debian,
# as root, it installs what is missing.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh
source scripts/lib/control-group.sh

require install_missing python3:python3 cc:gcc ip:iproute2 unshare:util-linux
require isolated true
use_python_env memory tests/e2e/memory/requirements.txt
make_control_group
exit_if_setup_only "$@"
(($# > 0)) || set -- --keys 5000
ulimit -n hard
run_scenario tests/e2e/memory/run.py --group "$CONTROL_GROUP" "$@"
