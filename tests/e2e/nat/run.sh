#!/usr/bin/env bash
# Uses a cluster behind one NAT from a client behind another, through `aspen connect`: etcdctl and a Kubernetes API server
# write and watch while the leader is killed, and then the client is revoked. tests/e2e/nat/network.py draws the network.
#
#   tests/e2e/nat/run.sh            runs the test
#   tests/e2e/nat/run.sh --check    only finds out whether it can run here
#
# Needs root or user namespaces; on Debian, as root, it installs what is missing. kube-apiserver is taken from
# the PATH, or is installed by micromamba in the target directory; without it that part is skipped.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh

[[ $* =~ ^(|--check|--prepare)$ ]] || { echo "usage: tests/e2e/nat/run.sh [--check | --prepare]" >&2; exit 2; }
prepare_routers
find_kubernetes || true
exit_if_setup_only "$@"
run_scenario tests/e2e/nat/run.py
