# shellcheck shell=bash
# Sourced by scripts/test.sh, after debian.sh and steps.sh: what each step does. A step first runs the builds that it needs.

source scripts/lib/rust-tool.sh
source scripts/lib/tested-build.sh

# conda-forge has these versions.
CARGO_DENY_VERSION=0.19.0
NEXTEST_VERSION=0.9.132
# nextest runs two tests for each core, up to this many. More would queue for the disk.
TEST_THREADS_MAX_COUNT=16
STRESS_ROUNDS_COUNT=20
# The first tier includes all steps of .ci/run, so this is at least the number there.
SEEDS_COUNT=300
# The slowest random tests of nextest's profile `short`. The group `random` runs them, and the group `short` does not.
RANDOM_TESTS='package(aspen-store) & test(/::(damage_of_a_store|flips_of_an_unchecked_state)_that_/)
  | package(aspen-backup) & test(/^follow::tests::(every_second_is_restored|unknown_times_and_users)_/)
  | package(aspen-api) & test(/::heavy_client_is_found_among_a_million_/)'

# The short tests that the plain Unix variant cannot pass.
LINUX_TESTS=(
  # They run jobs.
  'package(aspen-cli) & test(/^tests::locks::/)'
  # They expect the metrics of the process that come from /proc.
  'test(=compatibility::interface::metrics_keep_their_names_and_labels)'
  'test(=metrics::tests::histograms_have_the_buckets_of_their_unit)'
)

SIMULATION=tests/sim/Cargo.toml
BENCHMARKS=benches/compare-etcd/Cargo.toml
NETDEV=src/netdev/Cargo.toml
# The packages that have code behind the feature, and the members of the workspace that the tested build leaves out.
HIQLITE_BUILD=(
  --locked --features hiqlite
  --package aspen --package aspen-node --package aspen-hiqlite
  --package aspen-man-pages --package aspen-messages --package aspen-netwatch
)

# What the step `build` builds. Clippy must also see the examples and benchmarks, which no test runs.
built_targets=(--all-targets)

# Makes this run reuse Aspen's crates as `cargo run` has built them, and link only the programs that the tests run.
build_without_lints() {
  compiler_wrapper=
  built_targets=(--bins --tests)
}

require_linters() {
  local tool
  for tool in fmt clippy; do
    cargo "$tool" --version >/dev/null 2>&1 || stop "cargo $tool is missing. Run: rustup component add rustfmt clippy"
  done
}

# use_tool NAME VERSION: puts a cargo subcommand on the PATH, unless it is there.
use_tool() {
  local program
  ! command -v "$1" >/dev/null || return 0
  if ! program="$(find_tool "$1" "$1" "$2" "$1")"; then
    echo "$1 cannot be installed. Try: cargo install $1 --locked"
    return 1
  fi
  PATH="$(dirname "$program"):$PATH"
}

# needs STEP BUILD: runs the step BUILD unless it has run. If that has failed, STEP fails too.
needs() {
  "step_$2"
  ! has_failed "$2" || { fail_step "$1" "it needs the step $2" && return 1; }
}

needs_build() { needs "$1" build; }

needs_tests() { needs "$1" nextest && needs "$1" "${2:-build}"; }

# has_no_warnings STEP: checks the log of a build. Cargo repeats the warnings of what it has built before.
# A download that was repeated is no fault of the code.
has_no_warnings() {
  [[ -s $LOGS/$1.log ]] && ! sed -n -e '/^warning: spurious network error/d' -e '/^warning/,/^$/p' "$LOGS/$1.log" | grep -a .
}

# in_nextest ARGUMENT...: runs each selected test once.
in_nextest() {
  local threads=$((2 * $(nproc)))
  ((threads <= TEST_THREADS_MAX_COUNT)) || threads=$TEST_THREADS_MAX_COUNT
  # A test that skips itself passes, and says so only in its output.
  NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$threads}" \
    tested_cargo nextest run --retries 0 --status-level pass --success-output immediate --failure-output immediate-final "$@"
}

# The groups `lints`, `short` and `random`.

check_format() {
  local manifest code=0
  for manifest in Cargo.toml "$SIMULATION" "$BENCHMARKS" "$NETDEV"; do
    cargo fmt --check --manifest-path "$manifest" || code=1
  done
  return "$code"
}

# dependencies EDGES [FLAG...]: prints the crates that cargo builds for these kinds of dependencies, with their features.
dependencies() {
  cargo tree --locked --edges "$@" --prefix none --format '{p} {f}' | sed 's/ (\*)$//' | sort -u
}

shares_dependencies() {
  local plain tested quick
  plain="$(dependencies normal,build)" && tested="$(dependencies normal,build,dev)" || return
  quick="$(dependencies normal,build,dev --package aspen-features)" || return
  ! comm -23 <(echo "$plain") <(echo "$quick") | grep -v '^aspen' | grep . || {
    echo "scripts/quick.sh enables other features of these libraries, and so builds them again. See tests/features/Cargo.toml."
    return 1
  }
  ! comm -23 <(echo "$plain") <(echo "$tested") | grep . || {
    echo "The tests enable more features of these crates, and so build them again. See tests/features/Cargo.toml."
    return 1
  }
}

# Checks with a small new crate that the settings of the group `short` make cargo keep what a plain build has compiled.
reuses_plain_build() (
  cargo new --quiet --vcs none "$STATE/probe" && cd "$STATE/probe" || exit
  cargo build --quiet --target-dir target || exit
  build_without_lints
  tested_cargo build --target-dir target --message-format json | grep -F '"fresh":true' && exit
  echo "The group short builds the crates of cargo run again. See tested_cargo in scripts/lib/tested-build.sh."
  exit 1
)

shares_build() { shares_dependencies && reuses_plain_build; }

build_targets() {
  tested_cargo build --locked "${built_targets[@]}" || return
  # The first nodes' syncs would otherwise wait for the gigabytes that the build has written.
  sync --file-system "$CARGO_TARGET_DIR"
  export ASPEN_BINARIES="$CARGO_TARGET_DIR/debug"
}

# nextest accepts a name that matches nothing, so a test would change its group when it is renamed.
are_named_tests_known() {
  local tests name code=0
  tests="$(tested_cargo nextest list --locked --tests --cargo-quiet)" || return
  while IFS= read -r name; do
    grep -qE " ${name/%\*/.*}\$" <<<"$tests" && continue
    echo ".config/nextest.toml names $name, but there is no such test"
    code=1
  done < <(sed -n 's/.*test([=#]\([^)]*\)).*/\1/p' .config/nextest.toml)
  return "$code"
}

# Only a build of its own has the fuzz targets, so that neither a release build nor the group `short` compiles them.
# tests/features/Cargo.toml explains the second package.
replay_fuzz_corpus() {
  in_nextest --locked --lib --package aspen-node --package aspen-features --features aspen-node/fuzzing fuzz:: &&
    has_no_warnings fuzz-corpus
}

short_tests() { are_named_tests_known && in_nextest --locked --tests --profile short --filterset "not ($RANDOM_TESTS)"; }

check_interface() { tests/interface.py && scripts/check/interface.py; }

step_format() { step format 'rustfmt on all Rust files' check_format; }
step_lint-scripts() { step lint-scripts 'shellcheck, ruff and mypy on shell and Python files' scripts/check/lint.sh; }
step_comments() { step comments 'the width of comments in Rust files' scripts/check/comments.py; }
step_imports() { step imports 'cycles between modules' scripts/check/imports.py; }
step_messages() { step messages 'help, errors and log lines against their snapshot' scripts/check/messages.py; }
step_manual() { step manual 'the links of the manual as the packages ship it, and the pages that they cite' scripts/check/manual.py; }
step_interface() { step interface 'that the changelog lists each break of the last release' check_interface; }
step_runner() { step runner 'that failures and skipped tests fail this script' tests/steps.sh; }
step_suites-are-run() { step suites-are-run 'that each suite and each step is in one tier' scripts/check/suites.sh; }
step_shared-build() { step shared-build 'that the tests and scripts/quick.sh share the build of cargo run' shares_build; }
step_nextest() {
  step nextest "the test runner. Installing a missing one can take $((TOOL_BUILD_TIMEOUT_S / 60)) minutes: see $LOGS/nextest.log" \
    use_tool cargo-nextest "$NEXTEST_VERSION"
}
step_build() { step build 'the programs and their tests' build_targets; }
step_clippy() { ! needs_build clippy || step clippy 'the warnings of that build' has_no_warnings build; }
step_short-tests() {
  ! needs_tests short-tests || step short-tests 'units, router, releases, and a cluster for each capability' short_tests
}
step_random-tests() {
  ! needs_tests random-tests || step random-tests 'the slowest random tests' \
    in_nextest --locked --tests --profile short --filterset "$RANDOM_TESTS"
}
step_fuzz-corpus() {
  ! needs fuzz-corpus nextest || step fuzz-corpus 'the fuzz targets on the inputs of their corpus' replay_fuzz_corpus
}

# The group `processes`.

next_version() { build_next_version tested_cargo && has_no_warnings next-version; }

refuses_hiqlite() {
  local said
  if said="$(env --unset ASPEN_BINARIES --unset ASPEN_NEXT_VERSION "$ASPEN_BINARIES/aspen-node" \
    --control-backend hiqlite --check-config 2>&1)"; then
    echo "a build without the feature hiqlite accepts the backend"
    return 1
  fi
  grep -F 'not built into this program' <<<"$said" || { echo "$said" && return 1; }
}

long_tests() {
  ((EUID != 0)) || (install_test_programs) || return
  in_nextest --locked --profile short --ignore-default-filter --filterset 'not default()'
}

step_next-version() { step next-version 'the node of the next cluster version' next_version; }
step_without-hiqlite() {
  ! needs_build without-hiqlite || step without-hiqlite 'that a build without Hiqlite refuses it' refuses_hiqlite
}
step_long-tests() {
  needs_tests long-tests && needs long-tests next-version || return 0
  step long-tests 'all Rust tests that the groups short and random leave out' long_tests
}

# The steps of the groups `suites` and `long-suites` that are not in tests/e2e. test-suites.sh runs the others.

step_smoke() {
  ! needs_build smoke || step smoke 'five nodes that lose their leader' env SMOKE_PROFILE=dev scripts/aspen-cluster-smoke.sh
}
step_nix() { ! needs_build nix || step nix 'flake, module and units' scripts/check/nix.sh; }
step_release-build() { step release-build 'the programs with the profile release' cargo build --locked --release --bins; }

# The group `hiqlite`.

# The profile `hiqlite` selects tests by their names, so a test behind the feature must be named for it.
are_hiqlite_tests_named() {
  ! grep -rh -A 3 -x '#\[cfg(feature = "hiqlite")\]' tests/it |
    awk '/^#\[cfg/ { is_behind = 1 } is_behind && /(fn|mod) / { print; is_behind = 0 }' | grep -vE 'hiqlite|conformance' || {
    echo "These items of tests/it need the feature hiqlite. Put that word into their names, or no group runs them."
    return 1
  }
}

hiqlite_tests() {
  are_hiqlite_tests_named && in_variant hiqlite in_nextest "${HIQLITE_BUILD[@]}" --tests --profile hiqlite &&
    in_variant hiqlite tested_cargo test "${HIQLITE_BUILD[@]}" --doc
}

step_hiqlite-build() {
  step hiqlite-build 'the programs with Hiqlite, and the tools, compiled by clippy' \
    in_variant hiqlite tested_cargo build "${HIQLITE_BUILD[@]}" --bins --tests
}
step_hiqlite-clippy() {
  ! needs hiqlite-clippy hiqlite-build || step hiqlite-clippy 'the warnings of that build' has_no_warnings hiqlite-build
}
step_hiqlite-tests() {
  ! needs_tests hiqlite-tests hiqlite-build || step hiqlite-tests 'the tests that only this build has' hiqlite_tests
}
step_hiqlite-smoke() {
  ! needs hiqlite-smoke hiqlite-build || step hiqlite-smoke 'three nodes on the backend Hiqlite' \
    env SMOKE_PROFILE=dev "ASPEN_BINARIES=$CARGO_TARGET_DIR/hiqlite/debug" scripts/aspen-hiqlite-smoke.sh
}

# The group `systems`.

# in_plain_unix COMMAND...: runs the command on a build with the code that macOS gets.
in_plain_unix() { compiler_wrapper="$PWD/scripts/lib/plain-unix-clippy.sh" in_variant plain-unix "$@"; }

build_plain_unix() { in_plain_unix tested_cargo build --locked --bins --tests && has_no_warnings plain-unix-build; }

plain_unix_tests() {
  local left_out said
  # Without this proof, a build that has missed the cfg would pass with Linux's tests.
  said="$("$CARGO_TARGET_DIR/plain-unix/debug/aspen-node" --iroh-deny 10.0.0.0/8 --check-config 2>&1)" || true
  [[ $said == *'packet filters of Linux'* ]] || { echo "this is not the plain Unix variant: $said" && return 1; }
  left_out="$(printf ' | %s' "${LINUX_TESTS[@]}")"
  ASPEN_LINUX_NODE="$ASPEN_BINARIES/aspen-node" in_plain_unix in_nextest --locked --tests --profile short \
    --ignore-default-filter --filterset "(default() | test(/plain_unix/)) & not ($RANDOM_TESTS $left_out)"
}

step_other-systems() {
  step other-systems 'clippy for macOS, and for Windows on the client' scripts/check/other-systems.sh
}
step_plain-unix-build() { step plain-unix-build 'the programs and their tests, with the code that macOS gets' build_plain_unix; }
step_plain-unix() {
  needs_tests plain-unix && needs plain-unix plain-unix-build || return 0
  step plain-unix 'the short tests on that build, its refusals, and a cluster of both variants' plain_unix_tests
}

# The group `simulation`.

# in_simulation SUBCOMMAND...: cargo in the simulation's workspace, with the cfg and the target directory of
# scripts/simulate.sh.
in_simulation() {
  CARGO_TARGET_DIR="$CARGO_TARGET_DIR/sim" RUSTFLAGS="${RUSTFLAGS:-} --cfg madsim --cfg tokio_unstable" \
    cargo "$1" --locked --manifest-path "$SIMULATION" "${@:2}"
}

step_simulation-clippy() {
  step simulation-clippy 'lints of the simulation' in_simulation clippy --all-targets -- -D warnings
}
# These tests run no cluster, and optimizing the crate for them would take minutes.
step_simulation-test() {
  step simulation-test 'tests of the simulation itself' \
    in_simulation test --lib --config profile.dev.package.aspen-sim.opt-level=0
}
step_simulate() {
  step simulate "clusters under $SEEDS_COUNT seeds" \
    scripts/simulate.sh --seeds "$SEEDS_COUNT" --artifacts "$LOGS/simulations"
}
step_simulate-planted() { step simulate-planted 'that the simulation finds injected bugs' scripts/simulate.sh --planted; }

# The group `static`.

in_deny() { use_tool cargo-deny "$CARGO_DENY_VERSION" && cargo-deny --locked check "$@"; }

# The package `aspen` alone has the features that `cargo install` and the packages build with.
# The package `aspen-embedded` alone has those of a program that embeds a node, which lack the command line.
check_default_build() {
  cargo check --locked --package aspen --bins &&
    cargo check --locked --package aspen-embedded &&
    has_no_warnings default-build
}

in_rustdoc() { RUSTDOCFLAGS="${RUSTDOCFLAGS:-} -D warnings" cargo doc --locked --no-deps --document-private-items; }

# The client of etcd is built from its protocol's description, by protoc.
lint_benchmarks() {
  (install_missing protoc:protobuf-compiler) &&
    cargo clippy --locked --manifest-path "$BENCHMARKS" --all-targets -- -D warnings
}

step_deny() { step deny 'licences, bans and sources of the dependencies' in_deny licenses bans sources; }
step_fuzz-lock() {
  step fuzz-lock 'that the lock file of the fuzzers is current' \
    cargo update --workspace --locked --manifest-path fuzz/Cargo.toml
}
step_default-build() { step default-build 'a type check with the features that users build with' check_default_build; }
step_rustdoc() { step rustdoc 'documentation of the crates, private items included' in_rustdoc; }
step_doctests() { step doctests 'examples in that documentation' tested_cargo test --locked --no-fail-fast --doc; }
step_netdev-clippy() {
  step netdev-clippy 'lints of the crate outside the workspace' \
    cargo clippy --locked --manifest-path "$NETDEV" --target-dir "$CARGO_TARGET_DIR/netdev" -- -D warnings
}
step_benchmarks-clippy() { step benchmarks-clippy 'lints of the comparison with etcd' lint_benchmarks; }
step_package() { step package 'that cargo can package aspen-embedded with all that it needs' scripts/check/package.sh; }

# The steps that are in no group.

# With three tests for each core, they keep all cores busy and slow each other down.
stress() {
  NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$((3 * $(nproc)))}" \
    in_nextest --locked --profile short --filterset 'binary(it)' --stress-count "$STRESS_ROUNDS_COUNT"
}

step_advisories() { step advisories 'security advisories of the dependencies' in_deny advisories; }
step_stress() {
  ! needs_tests stress || step stress "the short process tests, $STRESS_ROUNDS_COUNT times while all cores are busy" stress
}
