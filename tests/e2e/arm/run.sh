#!/usr/bin/env bash
# Cross-builds both programs for ARM64, and runs them under qemu-user. It checks that
# - a cluster of x86 and ARM members with auto_tls takes writes under each leader, heals in both directions by a
#   snapshot, and ends with equal hashes;
# - the data directories and backups of all releases open on ARM;
# - an emulated x86 CPU without AES instructions prefers ChaCha20. All of QEMU's ARM64 CPUs have those instructions.
# qemu-user has the host's page size and memory order, so it cannot show a fault that depends on either.
#
#   tests/e2e/arm/run.sh
#
# The build is kept in `arm` in the target directory. Its standard library comes from rustup. Where rustup cannot add the
# target, it is built from conda-forge's rust-src, which needs micromamba.
# Needs x86-64, and root or user namespaces. On Debian, as root, it installs what is missing.
# ASPEN_BINARIES is a directory with the aspen-node and aspen for x86-64; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

TRIPLE=aarch64-unknown-linux-gnu

# Builds the standard library into $sysroot, from the sources of this very compiler.
build_standard_library() (
  command -v micromamba >/dev/null || { echo "rustup cannot add $TRIPLE, and micromamba is missing" && exit 1; }
  scratch="$(mktemp -d)"
  trap 'rm -rf "$scratch"' EXIT
  micromamba create --quiet --yes --no-deps --prefix "$scratch/source" --channel conda-forge "rust-src==$version" || exit
  cargo new --quiet --lib --vcs none "$scratch/empty" || exit
  RUSTC_BOOTSTRAP=1 __CARGO_TESTS_ONLY_SRC_ROOT="$scratch/source/lib/rustlib/src/rust/library" \
    cargo build --quiet --release -Zbuild-std=std,panic_unwind --target "$TRIPLE" \
    --manifest-path "$scratch/empty/Cargo.toml" --target-dir "$scratch/target" || exit
  libraries="$sysroot.partial/lib/rustlib/$TRIPLE/lib"
  rm -rf "$sysroot.partial" && mkdir -p "$libraries" &&
    cp "$scratch/target/$TRIPLE"/release/deps/*.r{lib,meta} "$libraries" && mv "$sysroot.partial" "$sysroot"
)

find_standard_library() {
  [[ ! -d $(rustc --print target-libdir --target "$TRIPLE") ]] || return 0
  if [[ ! -d $sysroot ]]; then
    ! rustup target add "$TRIPLE" >/dev/null 2>&1 || return 0
    require build_standard_library
  fi
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUSTFLAGS="--sysroot $sysroot"
}

if (($# > 0)) && ! is_setup_only "$@"; then
  echo "usage: tests/e2e/arm/run.sh [--check | --prepare]" >&2
  exit 2
fi
[[ $(uname -m) == x86_64 ]] || cannot 'this machine is not x86-64'
require install_missing python3:python3 ip:iproute2 unshare:util-linux qemu-aarch64:qemu-user \
  aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu /usr/aarch64-linux-gnu/include/stdio.h:libc6-dev-arm64-cross
require isolated true
use_python_env arm tests/e2e/arm/requirements.txt

target="$(realpath -m "${CARGO_TARGET_DIR:-target}/arm")"
version="$(rustc -vV | sed -n 's/^release: //p')"
sysroot="$target/sysroot-$version"
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
find_standard_library
exit_if_setup_only "$@"

cargo build --locked --bins --target "$TRIPLE" --target-dir "$target"
run_scenario tests/e2e/arm/run.py "$target/$TRIPLE/debug"
