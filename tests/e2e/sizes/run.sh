#!/usr/bin/env bash
# Measures real nodes at the largest sizes that Aspen is meant to serve. Each phase has a new cluster. It fails on a
# wrong result, and in the first four phases if a node's peak memory (VmHWM) exceeds 700 MB.
#
#   tests/e2e/sizes/run.sh [--scale FACTOR] [--store aspen|etcd] [PHASE...]
#
#   updates    4,096 Kubernetes-style updates in flight while commits are held up for 2 s
#   lists      32 lists of 100 MB at once, and the latency of small requests beside them
#   reply      one reply of just under 2 GiB: as gRPC, as JSON, and by RangeStream
#   pages      pages of a range of 5 million keys at an older revision, beside a writer
#   delete     a delete of a million keys, its events, and the longest wait of other writes
#   revoke     the same for the revocation of a lease
#
# Without a PHASE all of them run. --scale 0.01 runs them with a hundredth of the keys. --store etcd runs the etcd on
# the PATH for comparison, without the memory limit and RangeStream.
#
# Needs root or user namespaces, and plan for 12 GB of memory and 15 GB of disk space in TMPDIR. ASPEN_BINARIES is a
# directory with aspen-node and aspen; without it they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

prepare_grpc_scenario
[[ $* != *etcd* ]] || install_missing etcd:etcd-server
exit_if_setup_only "$@"
find_release_binaries
run_scenario tests/e2e/sizes/run.py "$@"
