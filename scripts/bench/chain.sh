#!/usr/bin/env bash
# Restores an encrypted backup chain that `aspen backup --follow` has written of a node under load.
#
#   scripts/bench/chain.sh MIB   writes that much in values of 2 KiB, so 2048 makes a million changes
#
# It prints time and peak memory of the restore and of one key's history, and fails above 300 MB or if the keys differ.
# It needs about ten times MIB of disk in TMPDIR, or else in /var/tmp.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile release.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

if [[ ! $* =~ ^[1-9][0-9]*$ ]]; then
  echo "usage: scripts/bench/chain.sh MIB" >&2
  exit 2
fi
source scripts/lib/cluster.sh
source scripts/lib/debian.sh
install_missing python3:python3 curl:curl age-keygen:age /usr/bin/time:time
find_programs release yes

MEMORY_MAX_MB=300
work=$(mktemp -d -p "${TMPDIR:-/var/tmp}")
trap 'stop_nodes KILL; rm -rf "$work"' EXIT
export XDG_STATE_HOME=$work XDG_CONFIG_HOME=$work
# Below the ephemeral ports.
base=$((20000 + RANDOM % 10000))

start() {
  start_node "$1"
  wait_for 60 "the start of node $1" test -s "$(node_dir "$1")/endpoint"
  wait_for 60 "the readiness of node $1" serves "$1"
}
keys() { python3 scripts/bench/chain_keys.py "$(http_addr "$1")" "${@:2}"; }
is_stored() { compgen -G "$work/chain/$1"; }

# measure COMMAND ARGUMENT...: runs a command of aspen on the chain.
measure() {
  local seconds peak_kib peak_mb
  /usr/bin/time -o "$work/time" -f '%e %M' "$bin/aspen" "$@" --identity "$work/key" | tee "$work/output"
  read -r seconds peak_kib <"$work/time"
  peak_mb=$((peak_kib * 1024 / 1000000))
  echo "$1: $seconds s, peak memory $peak_mb MB"
  ((peak_mb <= MEMORY_MAX_MB)) || fail "$1 took more than $MEMORY_MAX_MB MB"
}

start 1
mkdir "$work/chain"
age-keygen -o "$work/key" 2>/dev/null
"$bin/aspen" --addr "$(http_addr 1)" backup --follow "$work/chain/" --recipient "$(age-keygen -y "$work/key")" >&2 &
pid[0]=$!
wait_for 60 "the full backup" is_stored '*.backup.age'
revision=$(keys 1 write "$1")
wait_for 600 "the backup of revision $revision" is_stored "*.$(printf %012d "$revision")-*.changes.age"
expected=$(keys 1 hash)
key=$("$bin/aspen" --addr "$(http_addr 1)" range --keys-only --limit 1 2>/dev/null)
stop_nodes KILL
rm -r "$(node_dir 1)"
[[ $(is_stored '*.backup.age' | wc -l) == 1 ]] || fail "a second chain has begun, so the restore would skip changes"
echo "chain: $(du -sm "$work/chain" | cut -f1) MiB in $(is_stored '*' | wc -l) files"

measure history "$key" --keys-only --backup "$work/chain"
grep -q "put  *$key" "$work/output" || fail "the history lacks the put of $key"

start 2
measure restore "$work/chain" --addr "$(http_addr 2)"
found=$(keys 2 hash)
[[ $found == "$expected" ]] || fail "the keys differ: expected $expected, found $found"
echo "equal: $found"
