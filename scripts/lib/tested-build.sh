# shellcheck shell=bash
# Sourced by scripts: the build that is tested. All of them make the same one, because other features or settings
# would build the crates once more, which takes minutes and gigabytes.

# tested_cargo ARGUMENT...: cargo with the settings of the tested build. They apply only to Aspen's own crates, so the
# dependencies are those of a plain `cargo run`.
#
# Clippy is the compiler, which saves a second pass for the lints. If `compiler_wrapper` is set and empty, rustc is, and
# Aspen's crates are those of `cargo run` too. rustc's allocator is faster with huge pages.
tested_cargo() {
  local wrapper="${compiler_wrapper-clippy-driver}"
  # Even an empty RUSTC_WORKSPACE_WRAPPER makes cargo build the workspace's crates again.
  env ${wrapper:+"RUSTC_WORKSPACE_WRAPPER=$wrapper"} \
    MALLOC_CONF="${MALLOC_CONF:-thp:always,metadata_thp:always}" cargo "$@"
}

# in_variant NAME COMMAND...: runs the command so that cargo puts its programs into NAME/debug in the target directory.
# They do not replace the tested programs, and all crates that are the same in both builds are shared.
in_variant() {
  local target="${CARGO_TARGET_DIR:-$PWD/target}"
  CARGO_BUILD_BUILD_DIR="$target" CARGO_TARGET_DIR="$target/$1" "${@:2}"
}

# build_tested: builds both programs as `cargo test` does.
build_tested() { tested_cargo build --locked --bins; }

# build_next_version CARGO_COMMAND [FLAG...]: builds the node of the next cluster version, to which the tests of an
# upgrade upgrade, and sets ASPEN_NEXT_VERSION to it.
build_next_version() {
  in_variant next-version "$1" build --locked --bin aspen-node --features next-version "${@:2}" &&
    export ASPEN_NEXT_VERSION="${CARGO_TARGET_DIR:-$PWD/target}/next-version/debug/aspen-node"
}

# install_test_programs: installs the programs without which some tests skip themselves. It needs root and debian.sh.
install_test_programs() {
  # ip makes hosts, etcdctl runs the commands of hints, etcd exchanges data with Aspen, and libfaketime moves clocks.
  # jq, zsh and fish run suggested commands too.
  install_missing ip:iproute2 etcdctl:etcd-client etcd:etcd-server jq:jq zsh:zsh fish:fish \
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
