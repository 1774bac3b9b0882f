#!/usr/bin/env bash
# Where the CPU time of an operation goes: three nodes on loopback, fsync on, under the loads of
# scripts/bench/compare-etcd.sh, sampled by perf and sorted by component.
#
#   scripts/bench/profile.sh                             all loads, in about five minutes after the build
#   scripts/bench/profile.sh --only create --only 'put, 256' --seconds 10
#   scripts/bench/profile.sh --only update --keep DIR    keeps perf's data in DIR, for `perf report -i`
#
# Needs perf, which it installs on Debian, as root, where it is missing, and the right to sample processes.
# docs/performance.md keeps its table.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target="${CARGO_TARGET_DIR:-$PWD/target}"
source scripts/lib/debian.sh
# The workspace of the benchmarks has a client of etcd, built from its protocol's description by protoc.
install_missing perf:linux-perf protoc:protobuf-compiler

cargo build --quiet --locked --release --bins
CARGO_TARGET_DIR="$target/compare" \
  cargo build --quiet --locked --release --manifest-path benches/compare-etcd/Cargo.toml --bin profile
exec "$target/compare/release/profile" --aspen "$target/release" --data-dir "$target" "$@"
