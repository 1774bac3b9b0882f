#!/usr/bin/env bash
# Measures a lone node inside a Rust program: the time to its first write, its idle memory, and its rates of puts and gets
# beside those of a separate aspen-node. After a release build, it takes under a minute, and prints Markdown tables.
#
#   scripts/bench/embedded.sh
#
# The nodes' directories are in TMPDIR, so that should be on the disk that you want to measure.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

cargo build --locked --release --bin aspen-node --example embedded-bench
programs="${CARGO_TARGET_DIR:-target}/release"
"$programs/examples/embedded-bench" "$programs/aspen-node"
