#!/usr/bin/env bash
# Three nodes of one cluster on this machine, until it is interrupted.
#
#   scripts/local-cluster.sh [DIR]
#
# Needs aspen-node on the PATH. Data goes to DIR, which is kept, or to a temporary directory, which is not.
# HTTP is on 127.0.0.1, ports 4600, 4610 and 4620; the nodes meet on UDP ports 4601, 4611 and 4621.
set -euo pipefail

# shellcheck source=scripts/lib/cluster.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/cluster.sh"
bin=
node_dir() { echo "$dir/node-$1"; }
http_addr() { echo "127.0.0.1:46$(($1 - 1))0"; }
iroh_addr() { echo "127.0.0.1:46$(($1 - 1))1"; }

if (($# > 0)); then
  dir=$1
  mkdir -p "$dir"
else
  dir=$(mktemp -d "${TMPDIR:-/tmp}/aspen-cluster.XXXXXX")
  # `aspen` remembers the cluster at these addresses, which goes with its data.
  known=${XDG_STATE_HOME:-${HOME:-}/.local/state}/aspen/clusters
  trap 'rm -rf "$dir" "$known"/127.0.0.1:46{00,10,20}' EXIT
fi

# Each node knows the keys of all, and they found the cluster by themselves.
if [[ ! -e $dir/peers.toml ]]; then
  for node in 1 2 3; do
    rm -f "$dir/key-$node"
    key=$(aspen-node keygen --out "$dir/key-$node")
    printf '[[peers]]\nnode_id = %d\npublic_key = "%s"\naddresses = ["%s"]\n' "$node" "$key" "$(iroh_addr "$node")"
  done >"$dir/peers.new"
  mv "$dir/peers.new" "$dir/peers.toml"
fi

for node in 1 2 3; do
  : >"$(node_dir "$node").log"
  start_node "$node" --config "$dir/peers.toml" --bootstrap static --secret-key-file "$dir/key-$node"
done
trap 'kill -TERM "${pid[@]}" 2>/dev/null || true' INT TERM

printf 'Three nodes start; logs and data are in %s. Try, in another terminal:\n' "$dir"
printf '  export ASPEN_ADDR=http://127.0.0.1:4600,http://127.0.0.1:4610,http://127.0.0.1:4620\n'
printf '  aspen status\n  aspen put greeting hello\n  aspen get greeting\nInterrupt this to stop them.\n'

# The first that ends by itself, as its port is taken, takes the others with it.
code=0
wait -n "${pid[@]}" || code=$?
stop_nodes TERM
if ((code != 0 && code < 128)); then
  tail -n 5 "$dir"/node-*.log >&2
  exit "$code"
fi
