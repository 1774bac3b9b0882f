#!/usr/bin/env bash
# Runs the test suites of four etcd clients against Aspen, each against three nodes of its own.
#
#   tests/e2e/etcd-clients/run.sh             all suites at once, in about two minutes
#   tests/e2e/etcd-clients/run.sh SUITE...    only these: etcd-client (Rust, gRPC), aetcd (Python, gRPC), etcd3gw and tooz
#                                             (Python, JSON)
#   tests/e2e/etcd-clients/run.sh --prepare   only installs and builds the suites
#
# The authors of the clients wrote the suites. They come from crates.io and PyPI, in fixed versions, and the first run
# takes some minutes longer to download and build them. tests/e2e/etcd-clients/run.py lists the cases that fail on Aspen, with
# the reasons. This script fails when another case fails, when a listed case passes, and when cases are missing.
#
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev. On Debian, as
# root, the script installs etcdctl, protoc and Python where they are missing.
set -euo pipefail
cd "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../.."

ETCD_CLIENT_VERSION=0.21.1
# Versions of the Python suites, and of all that they need.
REQUIREMENTS=tests/e2e/etcd-clients/requirements.txt

source scripts/lib/suite.sh
source scripts/lib/tested-build.sh
# protoc reads the messages of libprotobuf-dev when etcd-client is built.
install_missing cc:gcc patch:patch python3:python3 etcdctl:etcd-client protoc:protobuf-compiler \
  /usr/include/google/protobuf/struct.proto:libprotobuf-dev
# Python makes environments with this module, which Debian has in a package of its own.
python3 -c 'import ensurepip' 2>/dev/null || install_missing ensurepip:python3-venv
[[ $* != --check ]] || exit 0
is_setup_only "$@" || find_binaries

mkdir -p "${CARGO_TARGET_DIR:-target}/etcd-clients"
suites="$(cd "${CARGO_TARGET_DIR:-target}/etcd-clients" && pwd)"
python="$suites/python/bin/python"

install_python_suites() {
  python3 -m venv --clear "$suites/python"
  "$python" -m pip install --quiet --requirement "$REQUIREMENTS"
  # Only the source package of aetcd has its tests.
  "$python" -m pip download --quiet --no-deps --no-binary aetcd --dest "$suites/download" \
    --constraint "$REQUIREMENTS" aetcd
  mkdir "$suites/aetcd"
  tar --extract --file "$suites"/download/aetcd-*.tar.gz --directory "$suites/aetcd" --strip-components 1
}

# Cargo downloads the dependencies of a package, so this makes a package that depends on the crate.
download_etcd_client() {
  local sources
  mkdir -p "$suites/download/src"
  touch "$suites/download/src/lib.rs"
  printf '%s\n' '[package]' 'name = "download"' 'edition = "2024"' '[workspace]' \
    '[dependencies]' "etcd-client = \"=$ETCD_CLIENT_VERSION\"" >"$suites/download/Cargo.toml"
  cargo fetch --quiet --manifest-path "$suites/download/Cargo.toml"
  sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"etcd-client-$ETCD_CLIENT_VERSION")
  cp -r "${sources[0]}" "$suites/etcd-client"
}

# What is to be installed. The suites are installed again when it has changed.
wanted() {
  python3 --version
  echo "$ETCD_CLIENT_VERSION"
  cat "$REQUIREMENTS" tests/e2e/etcd-clients/*.patch
}
if ! wanted | cmp -s - "$suites/installed"; then
  rm -rf "$suites"/{installed,download,aetcd,etcd-client}
  install_python_suites
  download_etcd_client
  cat tests/e2e/etcd-clients/*.patch | patch --quiet --strip 1 --directory "$suites"
  wanted >"$suites/installed"
fi

export CARGO_TARGET_DIR="$suites/target" CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
cargo test --quiet --locked --no-run --manifest-path "$suites/etcd-client/Cargo.toml" --test client --test namespace
exit_if_setup_only "$@"

PATH="$(realpath "$ASPEN_BINARIES"):$PATH" PYTHONPATH="$PWD/tests/e2e/support" \
  exec "$python" -B tests/e2e/etcd-clients/run.py --suites "$suites" "$@"
