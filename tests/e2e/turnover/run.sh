#!/usr/bin/env bash
# Programs on etcd's Go clients 3.4 and 3.5 write, read, hold locks, renew leases and watch, on a secured cluster whose
# addresses they all hold. Each member in turn meets each of these events, and one of them does so as the leader:
#
#   restart   It is stopped, and started again.
#   wipe      It is killed, and started without its data.
#   boot      It is killed, and started while it cannot reach its peers.
#   replace   The list names another machine in its place, and its process runs on. Patroni 3.0 and 4.1 must leave it.
#
# No call may fail, except those in flight at a kill, a stop or a removal. That includes the writes that a follower
# forwards to a leader whose kill it has not noticed. No watch may end, stall, or miss, repeat or invent a change. No
# member may begin a watch or answer a stale read from before its start. No lock may have two holders.
#
#   tests/e2e/turnover/run.sh [EVENT...]    [default: all four, which take about four minutes]
#
# Needs root or user namespaces, PyPI, and Debian's apt: Go and its clients are unpacked in the target directory.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh
source scripts/lib/go-clients.sh

usage='^( --check| --prepare|( restart| wipe| boot| replace)*)$'
if [[ ! ${*:+ $*} =~ $usage ]]; then
  echo "usage: tests/e2e/turnover/run.sh [restart | wipe | boot | replace]... | --check | --prepare" >&2
  exit 2
fi
require install_missing python3:python3 ip:iproute2 nft:nftables unshare:util-linux
require isolated nft add table inet cut
prepare_go
prepare_older_go_client
older_python="$(use_python_env patroni-3.0 tests/e2e/turnover/requirements.txt && command -v python3)"
use_python_env patroni tests/e2e/across-sites/requirements.txt
exit_if_setup_only "$@"
for version in 3.4 3.5; do
  build_go_program "turnover-$version" "$version" tests/e2e/turnover/programs/*.go
done
run_scenario tests/e2e/turnover/run.py "$GO_TOOLS" "$older_python" "$@"
