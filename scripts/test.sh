#!/usr/bin/env bash
# Checks Aspen.
#
#   scripts/test.sh                 the group `short`: unit tests, the releases' data, and a cluster for each capability
#   scripts/test.sh NAME...         these groups or steps
#   scripts/test.sh --first-tier    the steps of .ci/run, and the other cheap ones
#   scripts/test.sh --second-tier   for a release: all other steps, except those that have passed on this tree
#   scripts/test.sh --left          the steps of each tier that have not passed on this tree
#   scripts/test.sh --all           all groups except `long-suites`, one after the other
#   scripts/test.sh --list          the groups, the tiers and their steps
#
# Names after a tier limit it to those groups or steps. `--second-tier --minutes N` starts no step after N minutes.
#
# It needs Rust (rust-version of Cargo.toml). The group `short` alone reuses the build of `cargo run`. Every other run
# needs rustfmt and clippy, and compiles Aspen's crates with clippy, once for the lints and the tests.
# As root on Debian it installs what else is missing, and otherwise it names the packages.
# It prints each step with its time, the output of a step that fails, and PASS or
# FAIL at the end. No test is retried. A skipped test is counted, and fails a run as root.
# Logs, times and the record of passed steps are kept in the target directory: CARGO_TARGET_DIR, or `target`, from the
# repository's root. docs/internals/testing.md has more.
# Exit code: 0 passed, 1 failed, 2 wrong arguments or a missing package, 3 steps are left, 130 interrupted.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

source scripts/lib/debian.sh
source scripts/lib/passed-steps.sh
source scripts/lib/steps.sh
source scripts/lib/tiers.sh
source scripts/lib/test-steps.sh
source scripts/lib/test-suites.sh

# These groups and steps must fit into 75 minutes on two cores. Every other step is in the second tier.
FIRST_TIER=(
  # .ci/run checks these.
  lints short random simulate
  # These need no further build of Aspen.
  smoke documents openapi monitoring
  deny fuzz-lock doctests netdev-clippy
)

GROUPS_OF_ALL=(lints short random processes suites hiqlite systems simulation static)
ALL_GROUPS=("${GROUPS_OF_ALL[@]}" long-suites)
# Each name is a function `step_NAME` of scripts/lib/test-steps.sh, or a suite of tests/e2e.
declare -A STEPS_OF=(
  [lints]='format comments lint-scripts imports messages manual interface runner suites-are-run shared-build build clippy'
  [short]='nextest build short-tests'
  [random]='random-tests fuzz-corpus'
  [processes]='next-version without-hiqlite long-tests'
  # The longest come first, except for SUITES_THAT_RUN_ALONE.
  [suites]='sites soak hosts turnover kubernetes etcd-clients locks openapi console tls-clients s3 smoke monitoring nat nix documents deploy memory dependency'
  [hiqlite]='hiqlite-build hiqlite-clippy hiqlite-tests hiqlite-smoke'
  [systems]='other-systems plain-unix-build plain-unix'
  [simulation]='simulation-clippy simulation-test simulate simulate-planted'
  [static]='deny fuzz-lock default-build rustdoc doctests netdev-clippy benchmarks-clippy package'
  # These run one at a time, because most of them build or measure.
  [long-suites]='kubeadm kubernetes-moving kubernetes-quorum kubernetes-undo release-build upgrade migration import sizes
    fleet healing kubernetes-at-size across-sites arm newest-http packages'
)
# These are in no group. What `advisories` finds is no fault of a change, and `stress` repeats tests of `short`.
OTHER_STEPS=(stress advisories)

list() {
  local group
  for group in "${ALL_GROUPS[@]}"; do printf '%-13s %s\n' "$group:" "$(steps_of "$group" | xargs)"; done
  printf '%-13s %s\n' 'in no group:' "${OTHER_STEPS[*]}" \
    'first tier:' "$(steps_of_tier first | xargs)" 'second tier:' "$(steps_of_tier second | xargs)"
}

is_known() { [[ $1 =~ ^[a-z0-9-]+$ ]] && is_in "$1" "${ALL_GROUPS[*]} ${STEPS_OF[*]} ${OTHER_STEPS[*]}"; }

refuse() {
  { echo "$1" && list; } >&2
  exit 2
}

for name in "${FIRST_TIER[@]}"; do
  is_known "$name" || stop "FIRST_TIER in scripts/test.sh names '$name', which is no group or step. Correct that list"
done
CARGO_TARGET_DIR="$(realpath -m "${CARGO_TARGET_DIR:-target}")"

case $* in
  --all) set -- "${GROUPS_OF_ALL[@]}" ;;
  --list) list && exit ;;
  --left)
    open_record "$CARGO_TARGET_DIR"
    report_left first
    report_left second
    [[ -z $(steps_left first)$(steps_left second) ]] || exit 3
    exit 0
    ;;
  -h | --help) sed -n '2,/^[^#]/s/^# \{0,1\}//p' scripts/test.sh && exit ;;
esac
case ${1:-} in
  --first-tier) tier=first && shift ;;
  --second-tier) tier=second && shift ;;
esac
if [[ $tier == second && ${1:-} == --minutes ]]; then
  [[ ${2:-} =~ ^[1-9][0-9]{0,5}$ ]] || refuse '--minutes needs a number from 1 to 999999. Names of these groups or steps may follow:'
  budget_s=$(($2 * 60))
  shift 2
fi
for name; do
  is_known "$name" || refuse "no group or step is called '$name'. See --help for the options, or give some of these names:"
  [[ -z $tier || -n $(steps_of_tier "$tier" "$name") ]] || refuse "the $tier tier has no step of '$name'. Give other names:"
done
names=("${@-short}")
if [[ -n $tier ]] && (($# == 0)); then names=("${ALL_GROUPS[@]}" "${OTHER_STEPS[@]}"); fi

export CARGO_TARGET_DIR CARGO_TERM_COLOR=never
# Incremental state takes gigabytes, and slows a first build.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
command -v cargo >/dev/null || stop "cargo is missing. Install Rust from https://rustup.rs"
if [[ ${names[*]} == short ]]; then build_without_lints; else require_linters; fi
install_missing cc:gcc git:git curl:curl python3:python3
begin_run "$CARGO_TARGET_DIR"
run_names "${names[@]}"
if [[ $tier == second ]]; then end_second_tier "$EUID" "${names[@]}"; else end_run "$EUID"; fi
