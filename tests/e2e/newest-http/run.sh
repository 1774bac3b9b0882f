#!/usr/bin/env bash
# Runs the guard tests of hyper and h2 on the newest compatible versions of both. Aspen does not pin them, so a program
# that embeds a node may have those versions. docs/internals/dependencies.md lists the guards.
#
#   tests/e2e/newest-http/run.sh
#
# If Cargo.lock has the newest versions, the tests run in the checkout, and share its build. Otherwise they run in a copy
# with an updated lock file, in `newest-http` in the target directory, whose first build takes about ten minutes.
# Needs cargo's registry. On Debian, as root, it installs what is missing.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/suite.sh
source scripts/lib/tested-build.sh

LIBRARIES=(hyper h2)

fail() {
  echo "FAIL: $1" >&2
  exit 1
}

# Prints the names in the column `guard` of the table on the two libraries.
guards() {
  sed -n '/^## Not pinned: /,/^## /p' docs/internals/dependencies.md |
    awk -F ' [|] ' '/^[|] `/ { print $3 }' | grep -oE '[a-z0-9_]+'
}

if (($# > 0)) && ! is_setup_only "$@"; then
  echo "usage: tests/e2e/newest-http/run.sh [--check | --prepare]" >&2
  exit 2
fi
require install_missing cc:gcc git:git curl:curl
require cargo clippy --version
exit_if_setup_only "$@"

CARGO_TARGET_DIR="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
export CARGO_TARGET_DIR
work="$CARGO_TARGET_DIR/newest-http"

echo 'phase: a copy of the checkout gets the newest versions'
rm -rf "$work/source"
mkdir -p "$work/source"
git ls-files -z --cached --others --exclude-standard |
  tar --create --null --ignore-failed-read --warning=no-failed-read --files-from - | tar --extract --directory "$work/source"
cargo update --manifest-path "$work/source/Cargo.toml" "${LIBRARIES[@]}" || fail 'the lock file cannot be updated'
# Only the versions are compared, because any update may also move other crates' dependencies between locked versions.
if ! cmp --silent <(grep '^checksum' Cargo.lock) <(grep '^checksum' "$work/source/Cargo.lock"); then
  cd "$work/source"
  CARGO_TARGET_DIR="$work/build"
fi
for library in "${LIBRARIES[@]}"; do cargo tree --locked --package "$library" --depth 0; done

mapfile -t names < <(guards)
((${#names[@]} > 0)) || fail 'docs/internals/dependencies.md names no guard of hyper and h2'
echo "phase: ${#names[@]} guards run"
tested_cargo test --locked --tests --no-fail-fast -- --test-threads 1 --color never "${names[@]}" | tee "$work/results" ||
  fail 'a guard fails. Adapt its workaround to the new version, and raise the minimum in src/api/Cargo.toml'
for name in "${names[@]}"; do
  grep -qE "::$name \.\.\. ok$" "$work/results" || fail "the guard $name has not run"
done
echo PASS
