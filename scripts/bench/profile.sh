#!/usr/bin/env bash
# Where the CPU time of an operation goes: three nodes on loopback, fsync on, under the loads of
# scripts/bench/compare-etcd.sh, sampled by perf and sorted by component.
#
#   scripts/bench/profile.sh                             all loads, in about five minutes after the build
#   scripts/bench/profile.sh --only create --only 'put, 256' --seconds 10
#   scripts/bench/profile.sh --only update --keep DIR    keeps perf's data in DIR, for `perf report -i`
#
# Needs perf, which it installs on Debian, as root, where it is missing, and the right to sample processes.
# It takes ASPEN_BINARIES and TESTBED_BINARIES as that script does.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target="${CARGO_TARGET_DIR:-$PWD/target}"
source scripts/lib/testbed.sh
install_missing perf:linux-perf
find_release_binaries
find_benchmarks compare-etcd
exec "$TESTBED_BINARIES/profile" --aspen "$ASPEN_BINARIES" --data-dir "$target" "$@"
