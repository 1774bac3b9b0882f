#!/usr/bin/env bash
# Times each feature through each interface, at a small size and at ten and a hundred times that, on one node.
#
#   scripts/bench/features.sh                    all cases, in under four minutes
#   scripts/bench/features.sh --only undo        cases whose "data: interface: name" contains this; can be repeated
#   scripts/bench/features.sh --scale 5          five times the sizes
#
# It exits with 1 if a case fails, and with 3 if a CPU time grows faster than n log n. It needs root, or user namespaces.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile release.
# If ETCD names the program etcd, the cases of etcd's API run on it too.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

source scripts/lib/isolated.sh
prepare_grpc_scenario
find_release_binaries
etcd=()
if [[ -n ${ETCD:-} ]]; then
  program="$(command -v "$ETCD")" || { echo "ETCD names $ETCD, which is no program." >&2 && exit 2; }
  etcd=(--etcd "$(realpath "$program")")
fi
# The data belongs on a disk, and /tmp may be in memory.
TMPDIR="$(realpath "${CARGO_TARGET_DIR:-target}")" run_scenario scripts/bench/features/main.py "${etcd[@]}" "$@"
