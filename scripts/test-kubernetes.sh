#!/usr/bin/env bash
# Runs a Kubernetes API server and a controller manager on three nodes of Aspen, and uses them with kubectl while nodes
# are killed.
#
#   scripts/test-kubernetes.sh            runs the test
#   scripts/test-kubernetes.sh --check    only finds out whether it can run here
#
# Needs root or user namespaces. Kubernetes is taken from the PATH, or is installed by micromamba in the target directory.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

source scripts/isolated.sh

[[ $* == "" || $* == --check ]] || { echo "usage: scripts/test-kubernetes.sh [--check]" >&2; exit 2; }
said="$(install_missing python3:python3 ip:iproute2 unshare:util-linux openssl:openssl 2>&1)" || cannot "$said"
said="$(isolated true 2>&1)" || cannot "$said"
find_kubernetes || cannot "it needs kube-apiserver, kube-controller-manager and kubectl, or micromamba to install them"
[[ $* == --check ]] || run_scenario tests/kubernetes/run.py
