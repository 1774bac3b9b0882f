# shellcheck shell=bash
# Sourced by scripts: prepares a scenario that uses tests/e2e/support/testbed.py.

source scripts/lib/isolated.sh

require_testbed() {
  require install_missing python3:python3 ip:iproute2 nft:nftables unshare:util-linux curl:curl
  require isolated ip tuntap add mode tun
}

# prepare_testbed: puts site-links and site-load on the PATH, and sets ASPEN_BINARIES. It builds what no variable names.
prepare_testbed() {
  local target="${CARGO_TARGET_DIR:-$PWD/target}"
  require_testbed
  mkdir -p "$target"
  if [[ -z ${TESTBED_BINARIES:-} ]]; then
    install_missing protoc:protobuf-compiler
    CARGO_TARGET_DIR="$target/compare" \
      cargo build --quiet --locked --release --manifest-path benches/compare-etcd/sites/Cargo.toml
    TESTBED_BINARIES="$target/compare/release"
  fi
  PATH="$(realpath "$TESTBED_BINARIES"):$PATH"
  find_release_binaries
}
