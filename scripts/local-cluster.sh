#!/usr/bin/env bash
# Three nodes of one cluster on this machine, until it is interrupted.
#
#   scripts/local-cluster.sh [DIR]
#
# Needs aspen-node on the PATH. Data goes to DIR, which is kept, or to a temporary directory, which is not.
# HTTP is on 127.0.0.1, ports 4600, 4610 and 4620; the nodes meet on UDP ports 4601, 4611 and 4621.
# It must run on macOS, with bash 3.2 and BSD's tools, so it does not use lib/cluster.sh.
set -euo pipefail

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
[[ $dir == /* ]] || dir=$PWD/$dir

# Each node knows the keys of all, and they bootstrap the cluster by themselves.
if [[ ! -e $dir/peers.toml ]]; then
  for node in 1 2 3; do
    rm -f "$dir/key-$node"
    key=$(aspen-node keygen --out "$dir/key-$node")
    printf '[[peers]]\nnode_id = %d\npublic_key = "%s"\naddresses = ["%s"]\n' "$node" "$key" "$(iroh_addr "$node")"
  done >"$dir/peers.new"
  mv "$dir/peers.new" "$dir/peers.toml"
fi

pid=()
is_stopping=no
trap 'is_stopping=yes' INT TERM
for node in 1 2 3; do
  # A member records its membership beside its data, and not in the user's home.
  # The node would take the tests' ASPEN_BINARIES for a misspelled setting.
  env -u ASPEN_BINARIES "XDG_STATE_HOME=$(node_dir "$node").state" aspen-node --node-id "$node" \
    --data-dir "$(node_dir "$node")" --http-addr "$(http_addr "$node")" --iroh-addr "$(iroh_addr "$node")" \
    --config "$dir/peers.toml" --bootstrap static --secret-key-file "$dir/key-$node" \
    >"$(node_dir "$node").log" 2>&1 </dev/null &
  pid[node]=$!
done

printf 'Three nodes start; logs and data are in %s. Try, in another terminal:\n' "$dir"
printf '  export ASPEN_ADDR=http://127.0.0.1:4600,http://127.0.0.1:4610,http://127.0.0.1:4620\n'
printf '  aspen status\n  aspen put greeting hello\n  aspen get greeting\nInterrupt this to stop them.\n'

# If a node exits by itself, as when its port is taken, the others are stopped too.
code=0
while [[ $is_stopping == no ]]; do
  for node in 1 2 3; do
    if ! kill -0 "${pid[node]}" 2>/dev/null; then
      wait "${pid[node]}" || code=$?
      break 2
    fi
  done
  sleep 0.2 || true
done
kill -TERM "${pid[@]}" 2>/dev/null || true
wait || true
if ((code != 0 && code < 128)); then
  tail -n 5 "$dir"/node-*.log >&2
  exit "$code"
fi
