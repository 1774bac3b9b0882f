#!/usr/bin/env bash
# A fleet of etcd's Go clients connects to three nodes, all at once. Each client then puts and gets a key.
#
#   crowd     The clients connect to the leader over TLS, with RSA certificates. The term must stay, and a connected
#             client must keep a lease of 5 s.
#   logins    The clients share one address, log in with a password, and keep a connection to every node. Meanwhile
#             another address floods the nodes with connections on which it sends nothing.
#
#   tests/e2e/fleet/run.sh [crowd | logins] [--clients N]    [default: both, with 2000 clients]
#   tests/e2e/fleet/run.sh crowd --store etcd [--clients N]  runs the etcd on the PATH, for comparison
#
# Needs root or user namespaces, and Debian's apt: Go and the client 3.5 of Debian 13 are unpacked in the target directory.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh
source scripts/lib/go-clients.sh

usage='^( --check| --prepare|( crowd| crowd --store (aspen|etcd)| logins)?( --clients ([1-9][0-9]*))?)$'
if [[ ! ${*:+ $*} =~ $usage ]]; then
  echo "usage: tests/e2e/fleet/run.sh [crowd [--store aspen|etcd] | logins] [--clients N] | --check | --prepare" >&2
  exit 2
fi
store="${BASH_REMATCH[3]:-aspen}"
clients="${BASH_REMATCH[5]:-2000}"
require install_missing python3:python3 ip:iproute2 unshare:util-linux openssl:openssl
[[ $store != etcd ]] || require install_missing etcd:etcd-server
require isolated true
# A node leaves a quarter of its connections to the spare ones of one address, after those that it reserves.
open_files=$((4 * clients + 4000))
(($(ulimit -Hn) >= open_files)) || cannot "$clients clients need a hard limit of $open_files open files"
ulimit -Sn hard

prepare_go
exit_if_setup_only "$@"
build_go_program fleet 3.5 tests/e2e/fleet/fleet.go
find_release_binaries
[[ ${1:-} == logins ]] || run_scenario tests/e2e/fleet/crowd.py "$GO_TOOLS/fleet" "$clients" "$store"
[[ ${1:-} == crowd ]] || run_scenario tests/e2e/fleet/logins.py "$GO_TOOLS/fleet" "$clients"
