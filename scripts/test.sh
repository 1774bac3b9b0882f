#!/usr/bin/env bash
# Checks Aspen.
#
#   scripts/test.sh            the group `short`: unit tests, the releases' data, and a cluster for each capability
#   scripts/test.sh --all      all groups, one after the other
#   scripts/test.sh NAME...    these groups or steps
#   scripts/test.sh --list     the groups and their steps
#
# It needs Rust (rust-version of Cargo.toml). The group `short` alone reuses the build of `cargo run`. Every other run
# needs rustfmt and clippy, and compiles Aspen's crates with clippy, once for the lints and the tests.
# As root on Debian it installs what else is missing, and otherwise it names the packages.
# It prints each step with its time, the output of a step that fails, and PASS or
# FAIL at the end. No test is retried. A skipped test is counted, and fails a run as root.
# Logs and times are kept in the target directory: CARGO_TARGET_DIR, or `target`, from the repository's root.
# docs/testing.md has more.
# Exit code: 0 passed, 1 failed, 2 wrong arguments or a missing package, 130 interrupted.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

source scripts/lib/debian.sh
source scripts/lib/steps.sh
source scripts/lib/test-steps.sh

ALL_GROUPS=(lints short random processes suites hiqlite simulation static)
# Each name is a function `step_NAME` of scripts/lib/test-steps.sh, or a suite of tests/e2e.
declare -A STEPS_OF=(
  [lints]='format comments lint-scripts imports messages runner suites-are-run shared-build build clippy'
  [short]='nextest build short-tests'
  [random]='random-tests'
  [processes]='next-version without-hiqlite long-tests'
  # The longest come first, except for SUITES_THAT_RUN_ALONE.
  [suites]='sites soak hosts kubernetes etcd-clients locks openapi console tls-clients s3 smoke monitoring nat nix documents deploy memory dependency'
  [hiqlite]='hiqlite-build hiqlite-clippy hiqlite-tests hiqlite-smoke'
  [simulation]='simulation-clippy simulation-test simulate simulate-planted'
  [static]='deny fuzz-lock default-build rustdoc doctests netdev-clippy benchmarks-clippy api'
)
# These run only by name. What `advisories` finds is no fault of a change, and `stress` repeats tests of `short`.
OTHER_STEPS='advisories stress'
# A suite mostly waits for timers. More than this would starve the nodes of a machine with two cores.
SUITE_WORKERS_COUNT=3
# `memory` floods its nodes, and checks that they still answer another client in time. Beside other suites, the nodes
# would get too little CPU time for that. `dependency` keeps all cores busy with a build, and then runs forty nodes.
SUITES_THAT_RUN_ALONE='memory dependency'

list() {
  local group
  for group in "${ALL_GROUPS[@]}"; do printf '%-13s %s\n' "$group:" "${STEPS_OF[$group]}"; done
  printf '%-13s %s\n' 'only by name:' "$OTHER_STEPS"
}

is_known() { [[ $1 =~ ^[a-z0-9-]+$ && " ${ALL_GROUPS[*]} ${STEPS_OF[*]} $OTHER_STEPS " == *" $1 "* ]]; }

run_step() {
  if declare -F "step_$1" >/dev/null; then "step_$1"; else run_suite "$1"; fi
}

# Runs each suite that no other worker has taken. Suites have namespaces of their own, or take free ports.
suite_worker() {
  local suite
  for suite in ${STEPS_OF[suites]}; do
    [[ " $SUITES_THAT_RUN_ALONE " != *" $suite "* ]] || continue
    ! mkdir "$STATE/$suite.worker" 2>/dev/null || run_step "$suite"
  done
}

run_suites() {
  local suite
  needs_build suites || return 0
  # apt allows one installation at a time. A suite repeats a preparation that has failed here, and then reports why.
  echo 'run           installation of what the suites need'
  {
    scripts/check/nix.sh --prepare || true
    for suite in ${STEPS_OF[suites]}; do
      [[ -n $is_interrupted || ! -d tests/e2e/$suite ]] || "tests/e2e/$suite/run.sh" --prepare || true
    done
  } >"$LOGS/installation.log" 2>&1 </dev/null
  exit_if_interrupted
  for _ in $(seq "$SUITE_WORKERS_COUNT"); do in_background suite_worker; done
  await_background
  for suite in $SUITES_THAT_RUN_ALONE; do run_step "$suite"; done
}

names=("${@-short}")
case $* in
  --all) names=("${ALL_GROUPS[@]}") ;;
  --list) list && exit ;;
  -h | --help) sed -n '2,/^[^#]/s/^# \{0,1\}//p' scripts/test.sh && exit ;;
esac
for name in "${names[@]}"; do
  is_known "$name" && continue
  { echo "no group or step is called '$name'. Give --all alone, or some of these names:" && list; } >&2
  exit 2
done

CARGO_TARGET_DIR="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
export CARGO_TARGET_DIR CARGO_TERM_COLOR=never
# Incremental state takes gigabytes, and slows a first build.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
command -v cargo >/dev/null || stop "cargo is missing. Install Rust from https://rustup.rs"
if [[ ${names[*]} == short ]]; then build_without_lints; else require_linters; fi
install_missing cc:gcc git:git curl:curl python3:python3
begin_run "$CARGO_TARGET_DIR"
for name in "${names[@]}"; do
  if [[ $name == suites ]]; then
    run_suites
  else
    for each in ${STEPS_OF[$name]:-$name}; do run_step "$each"; done
  fi
done
end_run "$EUID"
