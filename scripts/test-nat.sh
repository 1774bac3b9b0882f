#!/usr/bin/env bash
# Uses a cluster behind one NAT from a client behind another, through `aspen connect`: etcdctl and a Kubernetes API server
# write and watch while the leader is killed, and then the client is revoked. tests/nat/network.py draws the network.
#
#   scripts/test-nat.sh            runs the test
#   scripts/test-nat.sh --check    only finds out whether it can run here
#
# Needs root or user namespaces; on Debian, as root, it installs what is missing. kube-apiserver is taken from
# KUBE_APISERVER or the PATH, or is installed by micromamba in the target directory; without it that part is skipped.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

KUBERNETES_VERSION=1.34
# A slow registry must not take the time of the tests.
INSTALL_TIMEOUT_S=120

cannot() {
  printf 'the NAT test cannot run here: %s\n' "${1//$'\n'/ }" >&2
  exit 77
}

# Runs a command in new namespaces. Its networks and processes end with it, however it ends.
isolated() {
  local user=()
  ((EUID == 0)) || user=(--map-root-user)
  unshare "${user[@]}" --net --pid --mount-proc --kill-child "$@"
}

find_kube_apiserver() {
  local prefix
  command -v kube-apiserver && return
  prefix="$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/kubernetes-$KUBERNETES_VERSION")"
  if [[ ! -x $prefix/bin/kube-apiserver ]] && command -v micromamba >/dev/null; then
    timeout "$INSTALL_TIMEOUT_S" micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge \
      "kubernetes-server=$KUBERNETES_VERSION" >&2 || rm -rf "$prefix"
  fi
  command -v "$prefix/bin/kube-apiserver" || true
}

[[ $* == "" || $* == --check ]] || { echo "usage: scripts/test-nat.sh [--check]" >&2; exit 2; }
PATH+=:/usr/sbin:/sbin
source scripts/debian.sh
said="$(install_missing python3:python3 ip:iproute2 nft:nftables unshare:util-linux etcdctl:etcd-client \
  curl:curl openssl:openssl 2>&1)" || cannot "$said"
said="$(isolated sh -ec 'ip link add type veth; ip link add type bridge; echo 1 >/proc/sys/net/ipv4/ip_forward
  nft "table ip t { chain c { type nat hook postrouting priority srcnat; ct state new masquerade; }; }"' 2>&1)" ||
  cannot "$said"
[[ $* != --check ]] || exit 0

source scripts/tested-build.sh
find_binaries
KUBE_APISERVER="${KUBE_APISERVER:-$(find_kube_apiserver)}"
scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT
# An empty environment keeps the user's proxies and settings away from the programs.
isolated env -i "PATH=$(realpath "$ASPEN_BINARIES"):$PATH" "HOME=$scratch" \
  python3 -Bu tests/nat/run.py ${KUBE_APISERVER:+"$(realpath "$KUBE_APISERVER")"}
