# Recipes only name scripts and their steps. Each script lists its options at its top.

set positional-arguments

_default:
    @just --list --unsorted

# Before a merge: the lints, the short and the random tests. Changes nothing.
verify:
    @scripts/test.sh lints short random

# Test an edit: the tests of a crate in src, of `router` or of `it`, whose names contain FILTER.
quick WHAT *FILTER:
    @scripts/quick.sh "$@"

# Format, and apply clippy's suggestions.
fix:
    cargo clippy --workspace --fix --allow-dirty --all-targets
    cargo fmt
    cargo fmt --manifest-path src/netdev/Cargo.toml
    cargo fmt --manifest-path tests/sim/Cargo.toml
    scripts/check/comments.py --write

# Run groups or steps of scripts/test.sh, such as processes or clippy. --list names them.
check +NAMES:
    @scripts/test.sh "$@"

# Run the short tests, as the README does.
test:
    @scripts/test.sh

# Run the first tier: the steps of .ci/run, and the other cheap ones.
first-tier *NAMES:
    @scripts/test.sh --first-tier "$@"

# Before a release: run what is left of the second tier. With --minutes N, no step starts after that time.
second-tier *ARGS:
    @scripts/test.sh --second-tier "$@"

# Run all groups of tests except long-suites.
test-all:
    @scripts/test.sh --all

# Run a suite of tests/e2e. Without a name, list them.
e2e NAME="" *ARGS:
    @just _run tests/e2e/ /run.sh "$@"

# Run a benchmark of scripts/bench. Without a name, list them.
bench NAME="" *ARGS:
    @just _run scripts/bench/ .sh "$@"

# Simulate clusters under seeds, with virtual time, network and disks.
simulate *ARGS:
    @scripts/simulate.sh "$@"

# Fuzz the decoders. Needs nightly Rust.
fuzz *ARGS:
    @scripts/fuzz.sh "$@"

# Test the storage with more power cuts.
power-cuts *CUTS:
    @scripts/check/power-cuts.sh "$@"

# Report the line coverage of each crate.
coverage:
    @scripts/check/coverage.sh

# Rewrite the reference and the snapshot of messages, as a new setting requires.
generate: reference messages

# Rewrite the snapshot of help, errors and log lines.
messages:
    @scripts/check/messages.py --write

# Rewrite the generated pages in docs/reference, and the snapshots of what `aspen` prints.
reference:
    ASPEN_WRITE_REFERENCE=1 cargo test --test it reference

# Run three nodes on this machine. Needs aspen-node on the PATH.
cluster *DIR:
    @scripts/local-cluster.sh "$@"

# Start, inspect or stop a Hiqlite cluster on this machine.
hiqlite-cluster *ARGS:
    @scripts/run-hiqlite-cluster.sh "$@"

# Build and sign the packages.
release *ARGS:
    @scripts/release.sh "$@"

# Make a release's interface the baseline of the compatibility tests.
freeze-interface CHECKOUT:
    @scripts/check/interface.py --freeze "$1"

# Runs the script whose path is PREFIX, NAME and SUFFIX, or lists the names.
[no-exit-message]
_run PREFIX SUFFIX NAME *ARGS:
    #!/usr/bin/env bash
    [[ ! -f $1$3$2 ]] || exec "$1$3$2" "${@:4}"
    [[ -z $3 ]] || echo "$1$3$2 does not exist. Use one of these names:" >&2
    for script in "$1"*"$2"; do basename "${script%"$2"}"; done
    [[ -z $3 ]] || exit 2
