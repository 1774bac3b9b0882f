#!/usr/bin/env bash
# Tests an edit: builds incrementally, and only what the chosen tests need.
#
#   scripts/quick.sh CRATE [FILTER...]     the unit tests of a crate in src, such as `store wal`
#   scripts/quick.sh router [FILTER...]    the scenarios in tests/router
#   scripts/quick.sh it [FILTER...]        the process tests in tests/it, such as `it backup::follow`
#   scripts/quick.sh bins                  no test, but aspen-node and aspen in target/debug
#
# A test runs if its name contains a FILTER. Options of Rust's test harness, such as --list, may follow too.
# The libraries are those of `cargo run`, and clippy prints its warnings. The first run builds each of Aspen's crates once.
# Exit code: 0 passed, 2 wrong arguments, otherwise that of cargo.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

source scripts/lib/tested-build.sh

export CARGO_INCREMENTAL=1
case "${1:-}" in
  -h | --help) sed -n '2,/^[^#]/s/^# \{0,1\}//p' scripts/quick.sh && exit ;;
  bins) build_tested; exit ;;
  it | router) targets=(--test "$1") ;;
  *)
    # tests/features/Cargo.toml explains the second package.
    targets=(--lib --package "aspen-${1:-}" --package aspen-features)
    if ! grep -qsx "name = \"aspen-${1:-}\"" src/*/Cargo.toml; then
      echo "usage: scripts/quick.sh WHAT [FILTER...], where WHAT is one of:" >&2
      echo "bins it router $(sed -n 's/^name = "aspen-\(.*\)"$/\1/p' src/*/Cargo.toml | xargs)" >&2
      exit 2
    fi
    ;;
esac
tested_cargo test --locked "${targets[@]}" -- "${@:2}"
