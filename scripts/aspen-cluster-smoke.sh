#!/usr/bin/env bash
# Five nodes over iroh on loopback: form a cluster, write, lose the leader to kill -9, write on, catch up.
#
#   scripts/aspen-cluster-smoke.sh [--nodes N] [--keep] [-- FLAG…]
#   scripts/aspen-cluster-smoke.sh --control-backend hiqlite [--hiqlite-cluster DIR]
#
# With a DIR of run-hiqlite-cluster.sh the nodes are clients of that cluster, which loses its leader.
# Flags behind `--` go to every aspen-node (for example `-- --log-filter debug`). Each phase prints one
# line; the last one is PASS, or the failing phase with the ends of the logs. docs/cluster-smoke.md
# explains what it does and how to read it.
set -euo pipefail

cd "$(dirname "$0")/.."
source scripts/lib/cluster.sh
mix_threads=yes

nodes=
keep=no
backend=raft
# Where the nodes are clients of a Hiqlite cluster: its directory.
cluster=
node_flags=()
while [ $# -gt 0 ]; do
  case $1 in
    --nodes) nodes=$2; shift 2 ;;
    --keep) keep=yes; shift ;;
    --control-backend) backend=$2; shift 2 ;;
    --hiqlite-cluster) cluster=$2; shift 2 ;;
    --) shift; node_flags=("$@"); break ;;
    -h | --help) sed -n '2,12s/^# \{0,1\}//p' "$0"; exit 0 ;;
    *) node_flags=("$@"); break ;;
  esac
done
case $backend in raft | hiqlite) ;; *) echo "--control-backend is raft or hiqlite, not '$backend'" >&2; exit 2 ;; esac
: "${nodes:=$([ "$backend" = raft ] && echo 5 || echo 3)}"
case $nodes in '' | *[!0-9]*) echo "--nodes takes a number, not '$nodes'" >&2; exit 2 ;; esac
[ "$nodes" -ge 3 ] || { echo "--nodes must be 3 or more: with fewer, losing the leader loses the quorum" >&2; exit 2; }
features=()
stop_limit_s=10
if [ "$backend" = hiqlite ]; then
  [ "$nodes" = 3 ] || { echo "--nodes is 3 on the backend hiqlite" >&2; exit 2; }
  # It takes ten seconds to stop in order, on purpose.
  features=(--features hiqlite)
  stop_limit_s=25
fi

profile=${SMOKE_PROFILE:-release}
work=$(mktemp -d "${TMPDIR:-/tmp}/aspen-smoke.XXXXXX")
# Below the range that the kernel hands out to clients, and different for runs side by side.
base=$((20000 + $$ % 1000 * 10))

phase="start"
began=$(date +%s%N)
phase_began=$began

seconds_since() { local ms=$((($(date +%s%N) - $1) / 1000000)); printf '%d.%02d' $((ms / 1000)) $((ms % 1000 / 10)); }

begin() {
  phase=$1
  phase_began=$(date +%s%N)
}
done_phase() { printf 'ok    %-34s %6s s  %s\n' "$phase" "$(seconds_since "$phase_began")" "${1:-}"; }

fail() {
  printf 'FAIL  %s: %s\n' "$phase" "$1"
  local i
  for i in $(seq "$nodes"); do
    [ -f "$work/n$i.log" ] || continue
    printf -- '--- node %s, the last lines of %s\n' "$i" "$work/n$i.log"
    tail -n 15 "$work/n$i.log"
  done
  keep=yes
  exit 1
}

stop_all() {
  local status=$?
  stop_nodes KILL
  if [ "$keep" = yes ]; then echo "data and logs are kept in $work"; else rm -rf "$work"; fi
  exit "$status"
}
trap stop_all EXIT
trap 'fail "a command failed on line $LINENO: $BASH_COMMAND"' ERR

# Ports are used again, by other clusters.
export XDG_STATE_HOME=$work/state
aspen() { "$bin/aspen" --timeout 15 "$@"; }

start() {
  local launcher=()
  if [ -n "$cluster" ]; then
    mapfile -t launcher <"$cluster/client.env"
    launcher=(env "${launcher[@]}")
    start_node "$1" --bootstrap manual --log-format text "${node_flags[@]}"
  else
    "start_${backend}_node" "$1" --log-format text "${node_flags[@]}"
  fi
  disown
}

alive() { kill -0 "${pid[$1]}" 2>/dev/null; }
leader() { aspen --json --addr "${1:-$(http_addrs $(seq "$nodes"))}" member list | tr -d ' \n' | tr '{' '\n' | sed -n '/"role":"leader"/s/.*"node_id":\([0-9]*\).*/\1/p'; }
has_leader_other_than() { local now; now=$(leader "$2") && [ -n "$now" ] && [ "$now" != "$1" ]; }
# has_caught_up NODE KEY: its own state has the key, without asking the leader.
has_caught_up() { ask "$1" get --stale "$2"; }

# expect_first_values NODE: it answers with what was written through each node.
expect_first_values() {
  local k got
  for k in $(seq "$nodes"); do
    got=$(ask "$1" get "smoke/by-node-$k")
    [ "$got" = "value $k" ] || fail "node $1 answered '$got' for smoke/by-node-$k, which is 'value $k'"
  done
}

begin "build ($profile)"
find_programs "$profile" "${SMOKE_BUILD:-yes}" "${features[@]}"
done_phase
measured=$(date +%s%N)

begin "start $nodes nodes"
start 1
wait_for 10 "node 1's HTTP API" is_up 1
for i in $(seq 2 "$nodes"); do start "$i"; done
for i in $(seq 2 "$nodes"); do wait_for 10 "node $i's HTTP API" is_up "$i"; done
done_phase

if [ -n "$cluster" ]; then
  begin "reach the cluster"
  for i in $(seq "$nodes"); do wait_for 20 "node $i's connection" serves "$i"; done
  done_phase
else
  begin "initialise node 1"
  ask 1 init >/dev/null
  done_phase

  begin "add $((nodes - 1)) learners"
  add_learners $(seq 2 "$nodes")
  done_phase

  begin "promote them to voters"
  promote $(seq 2 "$nodes")
  done_phase
  if [ "$backend" = hiqlite ]; then
    for i in $(seq "$nodes"); do wait_for 20 "node $i's start" serves "$i"; done
  fi
fi

begin "write through every node"
for i in $(seq "$nodes"); do ask "$i" put "smoke/by-node-$i" "value $i" >/dev/null; done
done_phase "$nodes keys"

begin "read through every node"
for i in $(seq "$nodes"); do expect_first_values "$i"; done
done_phase "$((nodes * nodes)) reads"

begin "kill -9 the leader"
old=$(leader)
if [ -n "$cluster" ]; then
  kill -KILL "$(cat "$cluster/n$old.pid")"
else
  alive "$old" || fail "node $old leads but does not run"
  kill -KILL "${pid[$old]}"
fi
killed=$(date +%s%N)
survivors=
for i in $(seq "$nodes"); do [ -z "$cluster" ] && [ "$i" = "$old" ] || survivors+=${survivors:+,}$(http_addr "$i"); done
done_phase "node $old"

begin "write on"
aspen --addr "$survivors" put smoke/after-the-kill "still here" >/dev/null
took=$(seconds_since "$killed")
wait_for 10 "the election of another leader" has_leader_other_than "$old" "$survivors"
for k in $(seq 20); do aspen --addr "$survivors" put "smoke/later-$k" "later $k" >/dev/null; done
done_phase "node $(leader "$survivors") leads; the first write was there $took s after the kill"

begin "restart node $old"
if [ -n "$cluster" ]; then
  scripts/run-hiqlite-cluster.sh start >/dev/null
else
  start "$old"
fi
wait_for 20 "node $old's catching up" has_caught_up "$old" smoke/later-20
done_phase "it has what it missed"

begin "every write is there"
for i in $(seq "$nodes"); do
  expect_first_values "$i"
  got=$(ask "$i" get smoke/after-the-kill)
  [ "$got" = "still here" ] || fail "node $i answered '$got' for smoke/after-the-kill"
  got=$(ask "$i" range --prefix smoke/later- --keys-only | grep -c 'smoke/later-')
  [ "$got" = 20 ] || fail "node $i has $got of the 20 keys under smoke/later-"
done
done_phase

begin "stop all with SIGTERM"
for i in $(seq "$nodes"); do kill -TERM "${pid[$i]}"; done
for i in $(seq "$nodes"); do
  stops_by=$(($(date +%s%N) + stop_limit_s * 1000000000))
  while alive "$i"; do
    [ "$(date +%s%N)" -lt "$stops_by" ] || fail "node $i still runs $stop_limit_s s after SIGTERM"
    sleep 0.05
  done
done
pid=()
done_phase

echo "PASS  $nodes nodes, $(seconds_since "$measured") s after the build"
