# shellcheck shell=bash
# Sourced by scripts: prepares a scenario that uses tests/e2e/support/testbed.py.

source scripts/lib/isolated.sh

require_testbed() {
  require install_missing python3:python3 ip:iproute2 nft:nftables unshare:util-linux curl:curl
  require isolated ip tuntap add mode tun
}

# find_benchmarks PACKAGE: builds that package of benches/compare-etcd and sets TESTBED_BINARIES, unless it is set.
find_benchmarks() {
  local target="${CARGO_TARGET_DIR:-$PWD/target}"
  mkdir -p "$target"
  [[ -z ${TESTBED_BINARIES:-} ]] || return 0
  # The client of etcd is built from its protocol's description, by protoc.
  install_missing protoc:protobuf-compiler
  CARGO_TARGET_DIR="$target/compare" \
    cargo build --quiet --locked --release --manifest-path benches/compare-etcd/Cargo.toml --package "$1"
  TESTBED_BINARIES="$target/compare/release"
}

# prepare_testbed: puts site-links and site-load on the PATH, and sets ASPEN_BINARIES. It builds what no variable names.
prepare_testbed() {
  require_testbed
  find_benchmarks site-programs
  PATH="$(realpath "$TESTBED_BINARIES"):$PATH"
  find_release_binaries
}
