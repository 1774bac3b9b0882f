#!/usr/bin/env bash
# Checks that programs written against the crates aspen-client and aspen-model of a release still compile. It compares
# rustdoc's JSON of that release with that of the working tree. scripts/check/api/accepted-COMMIT.txt lists the accepted
# breaks of a release that has any, each with its reason.
#
#   scripts/check/api.sh           against e7f28e7, which it takes from git's history
#   scripts/check/api.sh COMMIT    against another commit or tag, such as 7a7473f
#
# The first run checks the dependencies of both crates, which takes a few minutes. Needs git and python3.
# Exit code: 0 passed, 1 failed, 2 wrong arguments.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

release="${1:-e7f28e7}"
if (($# > 1)) || [[ $release == -* ]]; then
  echo "usage: scripts/check/api.sh [COMMIT]" >&2
  exit 2
fi
if ! commit="$(git rev-parse --quiet --verify "$release^{commit}")"; then
  echo "$release is not a commit. A shallow clone needs: git fetch --unshallow" >&2
  exit 2
fi
work="$(realpath -m "${CARGO_TARGET_DIR:-target}/api")"

# document DIRECTORY: writes the JSON of the workspace in the current directory to DIRECTORY. The format is unstable, so
# the two crates are allowed to use unstable options.
document() {
  # Cargo cannot tell the two versions of a crate apart by the times of their files.
  CARGO_TARGET_DIR="$work/build" cargo clean --quiet -p aspen-client -p aspen-model
  RUSTC_BOOTSTRAP=aspen_client,aspen_model RUSTDOCFLAGS="-Z unstable-options --output-format json" \
    CARGO_TARGET_DIR="$work/build" cargo doc --locked --no-deps --lib -p aspen-client -p aspen-model
  mkdir -p "$1"
  mv "$work/build/doc/"aspen_{client,model}.json "$1"
}

# The source is unpacked outside this workspace, which cargo would otherwise take for its own.
source="$(mktemp -d)"
trap 'rm -rf "$source"' EXIT
git archive "$commit" | tar --extract --directory "$source"
(cd "$source" && document "$work/release")
document "$work/current"
python3 scripts/check/api/compare.py "$work/release" "$work/current" "scripts/check/api/accepted-${commit:0:7}.txt"
