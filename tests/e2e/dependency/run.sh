#!/usr/bin/env bash
# Builds a crate outside the checkout that takes `aspen-embedded` from a git URL, and so gets none of Aspen's patches and
# profiles. Its program is examples/embedded.rs. Its twenty tests on `aspen_embedded::testing` then run at once in one
# unoptimized process, on two cores and with 1,024 file descriptors. Neither may leave a temporary file behind.
#
#   tests/e2e/dependency/run.sh
#
# The URL names a snapshot of the working tree, with all files that git does not ignore. The build is kept in `dependency`
# in the target directory. The first one takes about ten minutes on two cores, and an unchanged tree is not built again.
# Needs cargo's registry, for the crates that Aspen's patches replace. On Debian, as root, it installs what is missing.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/suite.sh

TESTS_COUNT=20
# The soft limit that most distributions give a process.
DESCRIPTORS_MAX_COUNT=1024
# This only ends a run that hangs.
RUN_TIMEOUT_S=600

fail() {
  echo "FAIL: $1" >&2
  exit 1
}

# Commits the working tree to a new repository. The same files give the same commit, which cargo does not build again.
make_snapshot() (
  export GIT_DIR="$snapshot" GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1
  export GIT_{AUTHOR,COMMITTER}_NAME=Aspen GIT_{AUTHOR,COMMITTER}_EMAIL=aspen@example.com
  export GIT_{AUTHOR,COMMITTER}_DATE=2020-01-01T00:00:00Z
  git init --quiet --bare --initial-branch main
  git --work-tree . add --all
  git --work-tree . -c maintenance.auto=false commit --quiet --message 'Snapshot of the working tree'
)

# Cargo keeps a clone of each git URL and a checkout of each commit, under the last part of the URL.
remove_snapshot() { rm -rf "$snapshot" "${CARGO_HOME:-$HOME/.cargo}"/git/{db,checkouts}/"${snapshot##*/}"-*; }

make_crate() {
  mkdir -p "$crate"/{src,tests}
  cp --preserve=timestamps examples/embedded.rs "$crate/src/main.rs"
  cp --preserve=timestamps tests/e2e/dependency/clusters.rs "$crate/tests"
  # A new release of a library must not change the result.
  cp Cargo.lock "$crate"
  cat >"$crate/Cargo.toml" <<TOML
package = { name = "dependent", edition = "2024" }
workspace = {}
profile.dev.debug = false

[dependencies]
aspen-embedded = { git = "file://$snapshot" }
tokio = { version = "1", features = ["full"] }
TOML
}

in_crate() (cd "$crate" && CARGO_TARGET_DIR="$target" cargo "$@")

# run_confined PROGRAM ARGUMENT...: runs it on two cores with few descriptors, and checks that it leaves no file.
run_confined() (
  cores="$(python3 -c 'import os; print(*sorted(os.sched_getaffinity(0))[:2], sep=",")')"
  temporary="$(mktemp -d -p "$scratch")"
  ulimit -Sn "$DESCRIPTORS_MAX_COUNT"
  cd "$temporary"
  TMPDIR="$temporary" timeout --foreground "$RUN_TIMEOUT_S" taskset --cpu-list "$cores" "$@" ||
    fail "${1##*/} has ended with the code $?"
  left="$(find . -mindepth 1)"
  [[ -z $left ]] || fail "${1##*/} has left temporary files: $left"
)

if (($# > 0)) && ! is_setup_only "$@"; then
  echo "usage: tests/e2e/dependency/run.sh [--check | --prepare]" >&2
  exit 2
fi
require install_missing cc:gcc git:git python3:python3 taskset:util-linux flock:util-linux
require cargo --version
exit_if_setup_only "$@"

target="$(realpath -m "${CARGO_TARGET_DIR:-target}/dependency")"
# The URL is the same in each run, so that a build replaces the last one. Its name differs between target directories.
snapshot="$target/aspen-snapshot-$(cksum <<<"$target" | cut -d ' ' -f 1)"
mkdir -p "$target"
exec {lock}>"$target/suite.lock"
flock "$lock"
scratch="$(mktemp -d)"
crate="$scratch/crate"
trap 'remove_snapshot; rm -rf "$scratch"' EXIT

echo 'phase: the crate resolves its dependencies'
remove_snapshot
make_snapshot
make_crate
in_crate fetch --target host-tuple || fail 'the dependencies cannot be fetched'
# `cargo tree` names the source of each crate that is not from the registry.
of_netwatch="$(in_crate tree --offline --package netwatch --edges normal --depth 1 --prefix none)"
grep -qxE 'netdev v[0-9.]+' <<<"$of_netwatch" || fail "netwatch does not use the registry's netdev: $of_netwatch"
crates="$(in_crate tree --offline --edges normal,build --prefix none | sed 's/ (\*)$//' | sort -u)"
! grep -E '^(aspen-(backup|bench|cli|hiqlite)|comfy-table|indicatif) ' <<<"$crates" ||
  fail 'the crate compiles these parts of the command line'
echo "the crate has $(($(wc -l <<<"$crates") - 1)) dependencies"

echo 'phase: the crate is built'
in_crate build --offline --bins --test clusters --message-format json-render-diagnostics >"$scratch/built" ||
  fail 'the crate does not build'
tests="$(sed -n 's/.*"executable":"\([^"]*\/clusters-[^"]*\)".*/\1/p' "$scratch/built")"

echo 'phase: the example runs'
run_confined "$target/debug/dependent"

echo "phase: $TESTS_COUNT tests run at once"
run_confined "$tests" --test-threads "$TESTS_COUNT" --color never | tee "$scratch/results"
grep -qF "test result: ok. $TESTS_COUNT passed" "$scratch/results" || fail "not all $TESTS_COUNT tests have run"
echo PASS
