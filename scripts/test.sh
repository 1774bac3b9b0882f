#!/usr/bin/env bash
# Checks Aspen: format, lints, licences, tests, Nix and units, and the scripts that run whole clusters.
#
#   scripts/test.sh            before a merge: format, lints, licences, unit tests, and a cluster that loses its leader
#   scripts/test.sh --all      all steps
#   scripts/test.sh STEP...    only these, by the names in the summary; one that cannot run here fails
#
# Needs Rust (rust-version of Cargo.toml) with rustfmt and clippy, a C compiler, git, curl and protoc; on Debian, as
# root, it installs what else is missing. It prints each step with its wall time and CPU time, the output of a step that
# fails, and PASS or FAIL at the end. Tests run under cargo-nextest where it is installed. With --all, the lints and the
# simulation use the CPU time that the tests leave idle, and the suites that start clusters run three at a time.
# CARGO_TARGET_DIR is honoured; ./target is the default.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# conda-forge has this version.
CARGO_DENY_VERSION=0.19.0
# nextest runs two tests for each core, up to this many. More would queue for the disk.
TEST_THREADS_MAX=16

source scripts/lib/rust-tool.sh
source scripts/lib/tested-build.sh
QUICK=(format lint-scripts imports messages simulation-format clippy deny units aspen-cluster-smoke)
# What runs after the tests, longest first: suites of tests/e2e, the smoke scripts and the checks of the flake.
SUITES=(hosts kubernetes etcd-clients openapi console s3 smoke sites monitoring nat nix documents deploy)
# A suite mostly waits for timers. More than this would starve the nodes of a machine with two cores.
SUITE_WORKERS_COUNT=3

# What the steps do.
declare -A ABOUT=(
  [lint-scripts]='shellcheck, ruff and mypy on shell and Python files'
  [imports]='cycles between modules'
  [messages]='help, errors and log lines against their snapshot'
  [clippy]='lints of all crates'
  [units]='unit tests, and Raft over a network in memory'
  [build]='the programs and their tests'
  [test]='all tests, those with whole clusters and an upgrade included'
  [benchmarks-clippy]='lints of the comparison with etcd'
  [nix]='flake, module and units'
  [simulation-clippy]='lints of the simulation'
  [simulation-test]='tests of the simulation itself'
  [simulate]='clusters under 200 seeds'
  [simulate-planted]='looks for bugs that are put in on purpose'
  [aspen-cluster-smoke]='five nodes that lose their leader'
  [aspen-hiqlite-smoke]='three nodes on the backend Hiqlite'
  [without-hiqlite]='a build without the feature hiqlite'
  [documents]='commands of the guides'
  [monitoring]='alerts and dashboard, with a Prometheus that scrapes three nodes'
  [console]='every page of the web console in Chromium'
  [etcd-clients]='test suites of four etcd clients'
  [nat]='etcdctl and Kubernetes through two NATs while the leader dies'
  [sites]='voters behind NAT and with host names, whose sites die and move'
  [kubernetes]='a control plane on three nodes that are killed, and API servers with 70 MiB of objects'
  [deploy]='the Compose file and the StatefulSet, whose nodes move and lose their volumes'
  [s3]='encrypted backups to SeaweedFS, and restores from it'
  [openapi]='generated requests against the OpenAPI description'
  [default-build]='type check with the features that a plain build uses'
  [rustdoc]='documentation of the crates, private items included'
)

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
export CARGO_TERM_COLOR=never
# Other runs keep Cargo's settings, so that they share their build with plain `cargo` commands.
if [[ ${1:-} == --all || -n ${CI:-} ]]; then
  # What would make the next build quicker takes gigabytes, and such a checkout is built once.
  export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
  # A panic names its line without debug information, which would take a seventh of the build.
  export CARGO_PROFILE_DEV_DEBUG="${CARGO_PROFILE_DEV_DEBUG:-false}"
  # rustc's allocator is faster with huge pages.
  export MALLOC_CONF="${MALLOC_CONF:-thp:always,metadata_thp:always}"
fi
LOGS="$(mktemp -d)"
# The process groups that run in the background.
lanes=()
finish() {
  local lane until=$((SECONDS + 10))
  # As with Ctrl-C: Python removes its hosts on SIGINT, and the first process of a namespace ignores SIGTERM.
  for lane in "${lanes[@]}"; do
    kill -TERM "$lane" || true
    kill -INT -- "-$lane" || true
  done 2>/dev/null
  # A script that was started in the background ignores SIGINT, and so do its children.
  for lane in "${lanes[@]}"; do
    while ((SECONDS < until)) && kill -0 -- "-$lane"; do sleep 0.1; done
    kill -TERM -- "-$lane" || true
  done 2>/dev/null
  rm -rf "$LOGS"
}
trap finish EXIT
# Failed and skipped steps are listed in files, because some run in other processes.
touch "$LOGS/failed" "$LOGS/failed-tests" "$LOGS/skipped"

selected=("$@")
if [[ $# == 0 ]]; then
  selected=("${QUICK[@]}")
  # The backend Hiqlite takes as long to build as a third of all others.
  TESTED_BUILD=()
fi
is_named=${1:-}
[[ ${1:-} != --all ]] || selected=() is_named= TESTED_BUILD+=(--config .config/whole-run.toml)
known=()

is_selected() {
  ((${#selected[@]} == 0)) && return 0
  local step
  for step in "${selected[@]}"; do
    [[ $step == "$1" ]] && return 0
  done
  return 1
}

wanted() {
  known+=("$1")
  is_selected "$1"
}

# step NAME COMMAND...: runs the command, says so before and after, and prints its output if it failed.
step() {
  local name=$1 log="$LOGS/$1.log" began=$SECONDS TIMEFORMAT='%0U + %0S'
  wanted "$name" || return 0
  shift
  printf 'run           %s%s\n' "$name" "${ABOUT[$name]:+: ${ABOUT[$name]}}"
  if { time "$@" >"$log" 2>&1 </dev/null; } 2>"$log.cpu"; then
    # The CPU time of a step in the foreground includes that of a lane which ended during it.
    printf 'ok    %4d s  %s (CPU %d s)\n' $((SECONDS - began)) "$name" $(($(<"$log.cpu")))
    tell_skipped_tests "$name" "$log"
    # What a script left out by itself.
    sed -n "s/^skip  */skip          $name: /p" "$log"
  else
    local code=$?
    echo "$name" >>"$LOGS/failed"
    tell_failure "$log"
    failed_tests "$log" | sed "s/^/FAIL          $name: /" >>"$LOGS/failed-tests"
    printf 'FAIL  %4d s  %s (exit %d: %s)\n' $((SECONDS - began)) "$name" "$code" "$*"
  fi
}

# after_summary LOG: prints nextest's summary and what follows it, which is the output of the tests that failed.
after_summary() { sed -n '/^ *Summary \[.*\(failed\|timed out\)/,$p' "$1"; }

# failed_tests LOG: prints the names of the tests that failed, crashed or timed out.
failed_tests() {
  if after_summary "$1" | grep -a . >/dev/null; then
    # From the whole log: a run that was interrupted does not repeat them after its summary.
    sed -nE 's/^ *(FAIL|FAIL \+ LEAK|TIMEOUT|SIG[A-Z]+) \[[^]]*\] (\([^)]*\) )?(.*)/\3 (\1)/p' "$1" | sort -u
  else
    sed -n 's/^---- \(.*\) stdout ----$/\1/p' "$1"
  fi
}

# tell_failure LOG: prints the output of the tests that failed, or else the end of the log. The end alone would show
# the test binaries that ran later and passed. Under nextest, panics come first, because a node's lies deep in the output.
tell_failure() {
  after_summary "$1" | grep -a --max-count 10 --after-context 1 ' panicked at ' || true
  if after_summary "$1" | grep -a .; then
    return
  elif sed -n '/^failures:$/,/^test result: FAILED/p' "$1" | grep -a .; then
    # A binary that died by a signal has only cargo's error.
    grep -a '^error' "$1" || true
  else
    tail -n 200 "$1"
  fi
}

# tell_skipped_tests STEP LOG: says which tests of a step that passed found out nothing, and why.
tell_skipped_tests() {
  local test
  while IFS= read -r test; do
    echo "${test%%: *}" >>"$LOGS/skipped"
    printf 'skip          %s: %s\n' "$1" "$test"
  done < <(sed -n 's/^.*skipped: //p' "$2" | sort -u)
}

# skip NAME WHY: says that a step was left out. A step that was asked for by its name fails instead.
skip() {
  wanted "$1" || return 0
  if [[ -n $is_named ]]; then
    echo "$1" >>"$LOGS/failed"
    printf 'FAIL          %s: %s\n' "$1" "$2"
    return
  fi
  echo "$1" >>"$LOGS/skipped"
  printf 'skip          %s: %s\n' "$1" "$2"
}

# in_background COMMAND...: with --all, starts the command in a process group of its own. Otherwise it just runs it.
in_background() {
  if ((${#selected[@]} > 0)); then
    "$@"
    return
  fi
  set -m
  "$@" </dev/null &
  lanes+=($!)
  set +m
}

# when_idle COMMAND...: in the background, gives the command only the CPU and disk time that nothing else wants.
when_idle() {
  if ((BASHPID != $$)); then
    local lane=$BASHPID
    { chrt --idle --pid 0 "$lane" && ionice --class idle --pid "$lane"; } >/dev/null 2>&1 || true
  fi
  "$@"
}

await_background() {
  local lane
  for lane in "${lanes[@]}"; do
    wait "$lane" || stop "the steps in the background ended with exit code $?"
  done
  lanes=()
}

# Waits for the lane that was started first.
await_oldest_lane() {
  ((${#lanes[@]} > 0)) || return 0
  wait "${lanes[0]}" || stop "the steps in the background ended with exit code $?"
  lanes=("${lanes[@]:1}")
}

stop() {
  printf 'FAIL  %s\n' "$1" >&2
  exit 1
}

require_rust() {
  command -v cargo >/dev/null || stop "cargo is missing. Install Rust from https://rustup.rs"
  local tool
  for tool in fmt clippy; do
    cargo "$tool" --version >/dev/null 2>&1 ||
      stop "cargo $tool is missing. Run: rustup component add rustfmt clippy"
  done
}

# in_simulation SUBCOMMAND...: cargo in the simulation's workspace, which has a cfg and a target directory
# of its own, those of scripts/simulate.sh.
SIMULATION=tests/sim/Cargo.toml
in_simulation() {
  CARGO_TARGET_DIR="$CARGO_TARGET_DIR/sim" RUSTFLAGS="${RUSTFLAGS:-} --cfg madsim --cfg tokio_unstable" \
    cargo "$1" --locked --manifest-path "$SIMULATION" "${@:2}"
}

has_nextest() { cargo nextest --version >/dev/null 2>&1; }

# The tested programs are built after that of the next version, whose place they take. What follows this step runs no
# cargo under nextest, because that would wait for the lock that the lints hold.
build_tests() {
  build_next_version && cargo test --locked --no-run "${TESTED_BUILD[@]}" || return
  if has_nextest; then
    cargo metadata --locked --format-version 1 --all-features >"$LOGS/cargo.json" &&
      cargo nextest list --locked --list-type binaries-only --message-format json "${TESTED_BUILD[@]}" \
        >"$LOGS/binaries.json" || return
  fi
  # The first nodes' syncs would otherwise wait behind the gigabytes that the build has written.
  sync --file-system "$CARGO_TARGET_DIR"
  export ASPEN_BINARIES="$CARGO_TARGET_DIR/debug"
  built=yes
}

# in_nextest ARGUMENT...: runs each selected test once.
in_nextest() {
  local threads=$((2 * $(nproc)))
  # A test that skips itself passes, and says so only in its output.
  NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$((threads < TEST_THREADS_MAX ? threads : TEST_THREADS_MAX))}" \
    cargo nextest run --retries 0 --success-output immediate --failure-output final "$@"
}

unit_tests() {
  if has_nextest; then
    in_nextest --locked "${TESTED_BUILD[@]}" --lib --test router
  else
    cargo test --locked --no-fail-fast "${TESTED_BUILD[@]}" --lib --test router
  fi
}

all_tests() {
  [[ -n ${built:-} ]] || build_tests || return
  if has_nextest; then
    in_nextest --cargo-metadata "$LOGS/cargo.json" --binaries-metadata "$LOGS/binaries.json"
  else
    cargo test --locked --no-fail-fast "${TESTED_BUILD[@]}" --lib --bins --tests
  fi
}

# A build without the feature has no warnings, and says what it lacks. Cargo repeats the warnings of what it has built.
refuses_hiqlite() {
  local said log="$LOGS/next-version"
  build_next_version >"$log" 2>&1 || { cat "$log"; return 1; }
  ! grep -A 20 '^warning' "$log" || return 1
  if said="$("$ASPEN_NEXT_VERSION" --control-backend hiqlite --check-config 2>&1)"; then
    echo "a build without the feature hiqlite takes the backend"
    return 1
  fi
  grep -F 'not built into this program' <<<"$said" || { echo "$said"; return 1; }
}

# in_tested_build SCRIPT: a smoke test on the programs that are tested.
in_tested_build() { find_binaries && SMOKE_BUILD=no SMOKE_PROFILE=dev "$1"; }

# find_cargo_deny: sets CARGO_DENY to the program on the PATH, or else to the pinned version.
find_cargo_deny() {
  CARGO_DENY="$(command -v cargo-deny || find_tool cargo-deny cargo-deny "$CARGO_DENY_VERSION" cargo-deny)"
}

# Links that lead nowhere, and what else rustdoc finds wrong. It shares its dependencies with the step `default-build`.
in_rustdoc() {
  RUSTDOCFLAGS="${RUSTDOCFLAGS:-} -D warnings" cargo doc --locked --no-deps --document-private-items
}

# The features that users build with. Cargo repeats the warnings of what it has checked before.
builds_without_warnings() {
  cargo check --locked --bins 2>&1 | tee "$LOGS/default-build" && ! grep -q '^warning' "$LOGS/default-build"
}

lint_steps() {
  local benchmarks=benches/compare-etcd/Cargo.toml
  step doctests cargo test --locked --no-fail-fast --doc "${TESTED_BUILD[@]}"
  step clippy cargo clippy --locked "${TESTED_BUILD[@]}" --all-targets -- -D warnings
  step default-build builds_without_warnings
  step rustdoc in_rustdoc
  step benchmarks-format cargo fmt --check --manifest-path "$benchmarks"
  step benchmarks-clippy cargo clippy --locked --manifest-path "$benchmarks" --all-targets -- -D warnings
}

# The simulation has a target directory of its own and virtual time, so it can run beside anything.
simulation_steps() {
  step simulation-format cargo fmt --check --manifest-path "$SIMULATION"
  step simulation-clippy in_simulation clippy --all-targets -- -D warnings
  # These tests run no cluster, and optimizing the crate for them would take minutes.
  step simulation-test in_simulation test --lib --config profile.dev.package.aspen-sim.opt-level=0
  step simulate scripts/simulate.sh --seeds 200 --artifacts "$LOGS/simulations"
  step simulate-planted scripts/simulate.sh --planted
}

# All steps that install packages before the tests start are here, because apt allows one installation at a time.
installing_steps() {
  step lint-scripts scripts/check/lint.sh
  step imports scripts/check/imports.py
  step messages scripts/check/messages.py
  ((${#selected[@]} == 0)) || return 0
  # A step repeats a preparation that has failed here, and then reports why.
  {
    ! find_cargo_deny || cargo fetch --locked || true
    scripts/check/nix.sh --prepare || true
    for suite in "${SUITES[@]}"; do
      [[ ! -d tests/e2e/$suite ]] || "tests/e2e/$suite/run.sh" --prepare || true
    done
  } >/dev/null 2>&1
}

# e2e_steps SUITE [SCENARIO...]: runs a suite as one step, or each scenario as the step SUITE-SCENARIO. They are skipped
# if the suite cannot run here. After any other failure of its --check they run, and so report it.
e2e_steps() {
  local suite=$1 scenario name reason code=
  shift
  for scenario in "${@:-}"; do
    name=$suite${scenario:+-$scenario}
    if [[ -z $code ]] && is_selected "$name"; then
      code=0
      reason="$("tests/e2e/$suite/run.sh" --check 2>&1 </dev/null)" || code=$?
    fi
    if [[ $code == 77 ]]; then
      skip "$name" "${reason##*$'\n'}"
    else
      step "$name" "tests/e2e/$suite/run.sh" ${scenario:+"$scenario"}
    fi
  done
}

# Runs each suite that no other worker has taken. Suites have namespaces of their own, or take free ports.
suite_worker() {
  local suite name scenarios
  for suite in "${SUITES[@]}"; do
    mkdir "$LOGS/$suite.taken" 2>/dev/null || continue
    case $suite in
      # A run that cannot check the API must not pass.
      openapi) step openapi tests/e2e/openapi/run.sh ;;
      nix) step nix scripts/check/nix.sh ;;
      # One after the other, because both choose from one range of ports.
      smoke) for name in aspen-{cluster,hiqlite}-smoke; do step "$name" in_tested_build "scripts/$name.sh"; done ;;
      # One after the other, because hosts may share their control groups on a machine without systemd.
      hosts)
        scenarios="$(tests/e2e/hosts/run.sh --list)"
        # shellcheck disable=SC2086 # Each word is a scenario.
        e2e_steps hosts $scenarios
        ;;
      *) e2e_steps "$suite" ;;
    esac
  done
}

source scripts/lib/debian.sh
# protoc: for the client of etcd in benches/compare-etcd.
install_missing cc:gcc git:git curl:curl protoc:protobuf-compiler python3:python3
# ip: for tests with several hosts, which take root. Others leave them out.
[[ $(id -u) != 0 ]] || install_missing ip:iproute2
[[ $(id -u) != 0 ]] || ! is_selected test || install_test_programs
require_rust

step format cargo fmt --check
in_background installing_steps
in_background when_idle simulation_steps
step without-hiqlite refuses_hiqlite
step build build_tests
# Without nextest the tests need cargo's lock too.
if has_nextest; then in_background when_idle lint_steps; else lint_steps; fi
await_oldest_lane

if ! is_selected deny; then
  known+=(deny)
elif find_cargo_deny; then
  step deny "$CARGO_DENY" --locked check licenses bans sources
else
  skip deny "cargo-deny cannot be installed (try: cargo install cargo-deny --locked)"
fi
# Only by its name: it needs the network, and what it finds is no fault of a change.
if ((${#selected[@]} == 0)) || ! is_selected advisories; then
  known+=(advisories)
elif find_cargo_deny; then
  step advisories "$CARGO_DENY" --locked check advisories
else
  stop "cargo-deny cannot be installed (try: cargo install cargo-deny --locked)"
fi
if ((${#selected[@]} == 0)); then
  known+=(units)
else
  step units unit_tests
fi
step test all_tests
for _ in $(seq "$SUITE_WORKERS_COUNT"); do in_background suite_worker; done
await_background

for name in ${selected[@]+"${selected[@]}"}; do
  [[ " ${known[*]} " == *" $name "* ]] || stop "no step is called '$name'. Steps: ${known[*]}"
done
mapfile -t skipped <"$LOGS/skipped"
mapfile -t failed <"$LOGS/failed"
if ((${#failed[@]} > 0)); then
  cat "$LOGS/failed-tests"
  printf 'FAIL  after %d s: %s\n' "$SECONDS" "${failed[*]}"
  exit 1
fi
printf 'PASS  in %d s%s\n' "$SECONDS" "${skipped[*]:+, left out: ${skipped[*]}}"
