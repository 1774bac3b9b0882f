# shellcheck shell=bash
# Sourced by scripts: the build that is tested. All of them make the same one: for another set of features
# the crates below are built once more, which takes minutes and gigabytes.

# All crates, and the features that are for use. build_next_version makes one without them.
TESTED_BUILD=(--workspace --features hiqlite)

# build_tested: builds both programs as `cargo test` does. An example takes what tests take: without one, some of the
# crates below had fewer features.
build_tested() { cargo build --locked "${TESTED_BUILD[@]}" --bins --example handshake-flood; }

# build_next_version: builds the program of the next version, which the tests of an upgrade upgrade to, and sets
# ASPEN_NEXT_VERSION to it. It has no backend hiqlite, so that one build shows both. With the whole workspace and an
# example it shares all dependencies with the tested build, whose programs take their place back with the next one.
build_next_version() {
  local target="${CARGO_TARGET_DIR:-$PWD/target}"
  cargo build --locked --workspace --bin aspen-node --example handshake-flood --features next-version &&
    mkdir -p "$target/next-version" &&
    cp "$target/debug/aspen-node" "$target/next-version/" &&
    export ASPEN_NEXT_VERSION="$target/next-version/aspen-node"
}

# install_test_programs: installs the programs without which some tests skip themselves. It needs root and debian.sh.
install_test_programs() {
  # ip makes hosts, etcdctl runs the commands of hints, etcd exchanges data with Aspen, and libfaketime moves clocks.
  install_missing ip:iproute2 etcdctl:etcd-client etcd:etcd-server \
    "/usr/lib/$(uname -m)-linux-gnu/faketime/libfaketimeMT.so.1:libfaketime"
}

# find_binaries: sets ASPEN_BINARIES to the directory of aspen-node and aspen, and builds them unless it is set.
find_binaries() {
  [[ -z ${ASPEN_BINARIES:-} ]] || return 0
  build_tested || return
  ASPEN_BINARIES="${CARGO_TARGET_DIR:-target}/debug"
}

# find_release_binaries: the same with the profile release, for scripts that measure or put the nodes under heavy load.
find_release_binaries() {
  [[ -z ${ASPEN_BINARIES:-} ]] || return 0
  cargo build --locked --release --bins
  ASPEN_BINARIES="${CARGO_TARGET_DIR:-target}/release"
}
