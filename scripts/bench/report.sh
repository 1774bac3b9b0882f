#!/usr/bin/env bash
# Measures what docs/internals/benchmarks.md shows, and prints its tables as Markdown. All other results go to stderr.
#
#   scripts/bench/report.sh [--quick] [--baseline DIR] [SECTION...]
#
# --quick runs one round of small loads, which shows that the sections work. Its results mean little.
# By default, these sections run, in about 15 minutes on two cores:
#   puts-and-gets logins watchers resume kubernetes random-values idle bulk slow-syncs sites
# The section kubernetes needs the programs of Kubernetes, or micromamba to install them. It records their values once,
# as kubernetes-values.txt in the build directory.
# These run only if they are named:
#   large-data     needs 10 GiB of disk space
#   instructions   with --baseline, also counts the build of Aspen in DIR
#
# It takes the variables of scripts/bench/compare-etcd.sh, and reads relative paths from the repository's root.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

SECTIONS=(puts-and-gets logins watchers resume kubernetes random-values idle bulk slow-syncs sites)
OPTIONAL_SECTIONS=(large-data instructions)

usage() {
  sed -n '2,/^set /s/^# \?//p' scripts/bench/report.sh
}

# compare OPTION...: runs the benchmark, and keeps its output in $work/results.
compare() {
  scripts/bench/compare-etcd.sh "$@" | tee "$work/results" | tee -a "$work/all" >&2
}

# loads OPTION...: compares the stores on loopback, at the report's sizes.
loads() {
  compare --rounds "$rounds" "${sizes[@]}" "$@"
}

# The subshell keeps a missing program from ending the other sections.
record_values() (
  [[ ! -s $values ]] || exit 0
  install_missing python3:python3 ip:iproute2 unshare:util-linux openssl:openssl
  if ! find_kubernetes || ! hash kubeadm; then
    echo "Cannot record Kubernetes values. Install micromamba, or put your own values into $values." >&2
    exit 1
  fi
  run_scenario tests/e2e/kubernetes/record_values.py "$values" >&2
)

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
    load == "" {
      load = $2
      # The heading already says what these words say.
      sub(/, (real|random) values$|^bulk of .* values /, "", load)
      label = load ~ /^idle|Mbit/ ? "" : load ": "
      header = cells()
      next
    }
    (load ": " $2) ~ pattern {
      if (!rows++) {
        print "| |" header
        gsub(/[^|]+/, "---", header)
        print "|---|" header
      }
      if (load ~ /^idle/) sub(/\/op$/, " a second", $2)
      print "| " label $2 " |" cells()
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
      loads --only 't, 1 ' --only 't, 256' --only older &&
        table 'Puts and gets' ': (op/s|p99 ms|CPU .*)$'
      ;;
    logins)
      loads --only login &&
        table 'Logins' ': (op/s|p99 ms|CPU .*)$'
      ;;
    watchers)
      loads --only watchers &&
        table 'Watchers' ': (median ms|p99 ms|CPU .*|peak MB)$'
      ;;
    resume)
      loads --only resume &&
        table 'Watches that resume' ': (median ms|CPU .*)$'
      ;;
    kubernetes)
      record_values && loads --values "$values" --only 'real values' &&
        table 'Kubernetes objects' '^create.*: (op/s|written)|^list.*: median ms|: (CPU|peak MB)'
      ;;
    random-values)
      loads --only 'create, random' &&
        table 'Values that do not compress' ': (op/s|written|CPU|peak MB)'
      ;;
    idle)
      loads --only idle &&
        table 'An idle cluster' ': (CPU|peak MB|private MB|packets|traffic)'
      ;;
    bulk)
      loads --no-costs --only bulk &&
        table 'A bulk writer' ': (op/s|p99 ms of .*)$'
      ;;
    slow-syncs)
      loads --no-costs --sync-delay-ms 5 --only 'put, 1 ' --only 'put, 256' &&
        table 'Slow syncs' ': (op/s|p99 ms)$'
      ;;
    sites)
      # The links determine the latencies, so one round is enough for them.
      # The last three kinds of rows appear only if something has disturbed the run.
      compare --sites --trials "$rounds" --measure latency failover --round-trip 80 --loss 0 --latency-s 2 &&
        table 'Across sites' 'round trips|failover|failed|interfered|without BBR'
      ;;
    large-data) large_data ;;
    instructions)
      compare --rounds "$rounds" --instructions "${baseline[@]}" --only 't, 64' --only 'lone put' &&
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

rounds=3
sizes=(--seconds 2 --objects 15000 --events 200)
baseline=()
selected=()
while (($#)); do
  if [[ $1 == --help ]]; then
    usage
    exit
  elif [[ $1 == --quick ]]; then
    rounds=1
    sizes=(--quick --seconds 1 --objects 500 --events 10)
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
source scripts/lib/compared-etcd.sh
find_release_binaries >&2
find_etcd
export ETCD
values="$(realpath -m "${CARGO_TARGET_DIR:-target}/kubernetes-values.txt")"
mkdir -p "${values%/*}"
work="$(mktemp -d)"
touch "$work/all"
# An interrupted report names its machine too.
trap 'machine; rm -r "$work"' EXIT
trap 'exit 130' INT TERM

# A section that fails does not cost the results of the others.
failed=()
for name in "${selected[@]}"; do
  began=$SECONDS
  section "$name" || failed+=("$name")
  echo "The section $name took $((SECONDS - began)) s." >&2
done
if ((${#failed[@]})); then
  echo "These sections have failed, and their errors are above: ${failed[*]}" >&2
  exit 1
fi
