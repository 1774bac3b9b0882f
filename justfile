# `just verify` only reads, `just fix` writes.

default:
    @just --list

# Everything that must hold, quickest first; changes nothing.
verify:
    cargo fmt --check
    cargo clippy --workspace --features hiqlite --all-targets --locked -- -D warnings
    cargo deny check licenses bans sources
    ./scripts/test.sh test
    cargo fmt --check --manifest-path tests/sim/Cargo.toml

# Formats, and takes clippy's suggestions.
fix:
    cargo clippy --workspace --fix --allow-dirty --all-targets
    cargo fmt
    cargo fmt --manifest-path tests/sim/Cargo.toml

# All that a machine can check, the smoke scripts included.
test:
    ./scripts/test.sh --all
