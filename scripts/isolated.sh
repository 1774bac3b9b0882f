# shellcheck shell=bash
# Sourced by the scripts beside it: runs a scenario with real programs in namespaces of its own.

source scripts/debian.sh
source scripts/tested-build.sh
PATH+=:/usr/sbin:/sbin

KUBERNETES_VERSION=1.34
# A slow registry must not take the time of the tests.
KUBERNETES_INSTALL_TIMEOUT_S=180

cannot() {
  printf 'the test cannot run here: %s\n' "${1//$'\n'/ }" >&2
  exit 77
}

# isolated COMMAND...: runs a command in new namespaces. Its networks and processes end with it, however it ends.
isolated() {
  local user=()
  ((EUID == 0)) || user=(--map-root-user)
  unshare "${user[@]}" --net --pid --mount-proc --kill-child "$@"
}

has_kubernetes() { hash kube-apiserver kube-controller-manager kubectl 2>/dev/null; }

# find_kubernetes: puts the programs of Kubernetes on the PATH. micromamba installs missing ones in the target directory.
find_kubernetes() {
  local prefix
  has_kubernetes && return
  prefix="$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/kubernetes-$KUBERNETES_VERSION")"
  PATH="$prefix/bin:$PATH"
  if ! has_kubernetes && command -v micromamba >/dev/null; then
    timeout "$KUBERNETES_INSTALL_TIMEOUT_S" micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge \
      kubernetes-{server,client}="$KUBERNETES_VERSION" >&2 || rm -rf "$prefix"
  fi
  has_kubernetes
}

# run_scenario FILE: runs a Python scenario in a temporary home directory, with Aspen's programs on the PATH.
run_scenario() {
  find_binaries
  scratch="$(mktemp -d)"
  trap 'rm -rf "$scratch"' EXIT
  # An empty environment keeps the user's proxies and settings away from the programs.
  isolated env -i "PATH=$(realpath "$ASPEN_BINARIES"):$PATH" "HOME=$scratch" "PYTHONPATH=$PWD/tests/support/python" \
    python3 -Bu "$1"
}
