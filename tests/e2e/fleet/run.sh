#!/usr/bin/env bash
# A fleet of etcd's Go clients behind one address connects to three nodes and logs in with a password, all at once. Each
# client then puts and gets a key, and keeps a connection to every node. Meanwhile another address floods the nodes with
# connections on which it sends nothing.
#
#   tests/e2e/fleet/run.sh [--clients N]    [default: 2000]
#
# Needs root or user namespaces, and Debian's apt: Go and the client 3.5 of Debian 13 are unpacked in the target directory.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

GO_VERSION=1.24
# The compiler, and the sources that the client imports.
GO_PACKAGES=(
  golang-"$GO_VERSION"-{go,src} golang-etcd-server-dev golang-google-{genproto,grpc,protobuf}-dev
  golang-golang-x-{net,sys,text}-dev golang-go.uber-{atomic,multierr,zap}-dev
  golang-github-{coreos-go-semver,coreos-go-systemd,gogo-protobuf,golang-protobuf-1-5}-dev
)

if [[ ! $* =~ ^(|--check|--prepare|--clients\ [1-9][0-9]*)$ ]]; then
  echo "usage: tests/e2e/fleet/run.sh [--clients N | --check | --prepare]" >&2
  exit 2
fi
clients="${2:-2000}"
require install_missing python3:python3 ip:iproute2 unshare:util-linux
require isolated true
# A node leaves a quarter of its connections to the spare ones of one address, after those that it reserves.
open_files=$((4 * clients + 4000))
(($(ulimit -Hn) >= open_files)) || cannot "$clients clients need a hard limit of $open_files open files"
ulimit -Sn hard

tools="$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/go-$GO_VERSION")"
if [[ ! -e $tools/unpacked ]]; then
  require unpack_debian trixie "$tools" "${GO_PACKAGES[@]}"
  touch "$tools/unpacked"
fi
exit_if_setup_only "$@"
# Without modules, Go resolves an import with /v3 only for a package in the GOPATH that has a go.mod.
install -D -m 644 -t "$tools/usr/share/gocode/src/fleet" tests/e2e/fleet/fleet.go
echo 'module fleet' >"$tools/usr/share/gocode/src/fleet/go.mod"
env -i "GOROOT=$tools/usr/lib/go-$GO_VERSION" "GOPATH=$tools/usr/share/gocode" "GOCACHE=$tools/cache" GO111MODULE=off \
  CGO_ENABLED=0 "$tools/usr/lib/go-$GO_VERSION/bin/go" build -o "$tools/fleet" fleet
find_release_binaries
run_scenario tests/e2e/fleet/run.py "$tools/fleet" "$clients"
