#!/usr/bin/env bash
# Deletes a Kubernetes namespace, and brings it back from a backup chain with one command while the controllers run.
#
#   tests/e2e/kubernetes-undo/run.sh
#
# Needs root or user namespaces. Kubernetes is taken from the PATH, or is installed by micromamba in the target directory.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../.."

source scripts/lib/isolated.sh

[[ $* =~ ^(|--check|--prepare)$ ]] || { echo "usage: tests/e2e/kubernetes-undo/run.sh [--check | --prepare]" >&2; exit 2; }
require install_missing python3:python3 ip:iproute2 unshare:util-linux openssl:openssl
require isolated true
find_kubernetes || cannot "it needs kube-apiserver, kube-controller-manager and kubectl, or micromamba to install them"
exit_if_setup_only "$@"
run_scenario tests/e2e/kubernetes-undo/run.py
