#!/usr/bin/env bash
# Measures what docs/performance.md shows, and prints its tables as Markdown. All other results go to stderr.
#
#   scripts/bench/report.sh [--baseline DIR] [SECTION...]
#
# By default, these sections run, in about 20 minutes on two cores:
#   puts-and-gets bulk creations-and-lists idle slow-syncs sites
# These run only if they are named:
#   large-data     needs 10 GiB of disk space
#   instructions   with --baseline, also counts the build of Aspen in DIR
#
# It takes the variables of scripts/bench/compare-etcd.sh, and reads relative paths from the repository's root.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

ROUNDS=3
SECTIONS=(puts-and-gets bulk creations-and-lists idle slow-syncs sites)
OPTIONAL_SECTIONS=(large-data instructions)

usage() {
  sed -n '2,/^set /s/^# \?//p' scripts/bench/report.sh
}

# compare OPTION...: runs the benchmark, and keeps its output in $work/results.
compare() {
  scripts/bench/compare-etcd.sh "$@" | tee "$work/results" | tee -a "$work/all" >&2
}

# table HEADING PATTERN: joins the tables in $work/results. It keeps the rows whose "load: result" matches the pattern.
table() {
  printf '## %s\n\n' "$1"
  awk -F ' *[|] *' -v pattern="$2" '
    function cells(   text, at) {
      for (at = 3; at < NF; at++) text = text " " $at " |"
      gsub(/, (meets|misses) [0-9.]+/, "", text)
      return text
    }
    !/^[|]/ { load = ""; next }
    load == "" { load = $2; header = cells(); next }
    (load ": " $2) ~ pattern {
      if (!rows++) {
        print "| |" header
        gsub(/[^|]+/, "---", header)
        print "|---|" header
      }
      print "| " load ": " $2 " |" cells()
    }
    END { print ""; exit !rows }
  ' "$work/results"
}

# The large data is measured once. Its results are lines such as "[  12 s] etcd, 1 GiB: backup, MiB: 1300".
large_data() {
  # Each line holds one value of 4,095 random bytes.
  head -c $((4096 * 4095)) /dev/urandom | base64 --wrap 5460 >"$work/values" || return
  compare --large-data --values "$work/values" --gib 1 --etcd-gib 1 || return
  printf '## Large data\n\n| 1 GiB | Aspen | etcd |\n|---|---|---|\n'
  awk -F ': ' '
    /^\[/ && NF == 3 && $3 ~ /^[0-9.]+( [(]|$)/ {
      if (!seen[$2]++) names[++rows] = $2
      sub(/, (meets|misses) [0-9.]+/, "", $3)
      if ($1 ~ /Aspen/) aspen[$2] = $3; else etcd[$2] = $3
    }
    END {
      for (row = 1; row <= rows; row++) print "| " names[row] " | " aspen[names[row]] " | " etcd[names[row]] " |"
      print ""
      exit !rows
    }
  ' "$work/results"
}

section() {
  case $1 in
    puts-and-gets)
      compare --rounds "$ROUNDS" --seconds 2 --only 't, 1 ' --only 't, 256' &&
        table 'Puts and gets' ': (op/s|p99 ms|CPU .*)$'
      ;;
    bulk)
      compare --rounds "$ROUNDS" --etcd-peers tls --only bulk &&
        table 'A bulk writer' ': (op/s|p99 ms of .*)$'
      ;;
    creations-and-lists)
      compare --rounds "$ROUNDS" --only 'random values' &&
        table 'Creations and lists' '^create.*: (op/s|written)|^list.*: median ms|: (CPU|peak MB)'
      ;;
    idle)
      compare --rounds "$ROUNDS" --seconds 2 --only idle &&
        table 'An idle cluster' ': (CPU|peak MB|private MB|packets|traffic)'
      ;;
    slow-syncs)
      compare --rounds "$ROUNDS" --seconds 1 --sync-delay-ms 5 --only 'put, 1 ' --only 'put, 256' &&
        table 'Slow syncs' ': (op/s|p99 ms)$'
      ;;
    sites)
      # The last three kinds of rows appear only if something has disturbed the run.
      compare --sites --rounds "$ROUNDS" --trials "$ROUNDS" --measure latency failover --round-trip 80 --loss 0 --latency-s 1 &&
        table 'Across sites' 'round trips|failover|failed|interfered|without BBR'
      ;;
    large-data) large_data ;;
    instructions)
      compare --rounds "$ROUNDS" --instructions "${baseline[@]}" --only 't, 64' --only 'lone put' &&
        table 'Instructions and allocations' ': (1000 instructions|allocations)'
      ;;
  esac
}

machine() {
  printf '## The release and the machine\n\n'
  "$ASPEN_BINARIES/aspen-node" --version
  awk -F ': *' '/^model name/ { print $2; exit }' /proc/cpuinfo
  awk '/^MemTotal/ { printf "%.0f GiB of memory\n", $2 / 1024 / 1024 }' /proc/meminfo
  awk '/^(This machine|etcd )/ && !seen[$1]++' "$work/all"
}

baseline=()
selected=()
while (($#)); do
  if [[ $1 == --help ]]; then
    usage
    exit
  elif [[ $1 == --baseline && $# -gt 1 ]]; then
    baseline=(--baseline "$2")
    shift
  elif [[ $1 != *' '* && " ${SECTIONS[*]} ${OPTIONAL_SECTIONS[*]} " == *" $1 "* ]]; then
    selected+=("$1")
  else
    echo "\"$1\" is neither a section nor a complete option." >&2
    usage >&2
    exit 2
  fi
  shift
done
((${#selected[@]})) || selected=("${SECTIONS[@]}")
if ((${#baseline[@]})) && [[ " ${selected[*]} " != *' instructions '* ]]; then
  echo "--baseline applies only to the section instructions. Name that section too." >&2
  exit 2
fi

source scripts/lib/testbed.sh
find_release_binaries >&2
work="$(mktemp -d)"
trap 'rm -r "$work"' EXIT
trap 'exit 130' INT

# A section that fails does not cost the results of the others.
failed=()
for name in "${selected[@]}"; do
  began=$SECONDS
  section "$name" || failed+=("$name")
  echo "The section $name took $((SECONDS - began)) s." >&2
done
machine
if ((${#failed[@]})); then
  echo "These sections have failed, and their errors are above: ${failed[*]}" >&2
  exit 1
fi
