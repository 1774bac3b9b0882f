#!/usr/bin/env bash
# Moves a running Kubernetes control plane from etcd to Aspen by import, back to etcd, and to Aspen again by snapshot.
# Its controllers and one `kubectl get --watch` must carry on without missing an object.
#
#   tests/e2e/kubernetes-moving/run.sh
#
# Needs root or user namespaces. Kubernetes is taken from the PATH, or is installed by micromamba in the target directory.
# etcd and its tools are taken from the PATH; on Debian, as root, they are installed if they are missing.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../.."

source scripts/lib/isolated.sh

[[ $* =~ ^(|--check|--prepare)$ ]] || { echo "usage: tests/e2e/kubernetes-moving/run.sh [--check | --prepare]" >&2; exit 2; }
require install_missing python3:python3 ip:iproute2 unshare:util-linux openssl:openssl etcd:etcd-server \
  etcdctl:etcd-client
require isolated true
find_kubernetes || cannot "it needs kube-apiserver, kube-controller-manager and kubectl, or micromamba to install them"
exit_if_setup_only "$@"
run_scenario tests/e2e/kubernetes-moving/run.py
