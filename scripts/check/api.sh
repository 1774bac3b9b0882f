#!/usr/bin/env bash
# Checks that programs written against a release still compile with the crates aspen, aspen-embedded, aspen-client and
# aspen-model. It compares rustdoc's JSON of the release with that of the working tree, and refuses new public types that
# are exhaustive. CONTRIBUTING.md has the rules, under "Compatibility".
#
#   scripts/check/api.sh           against every release that has the crates, which it takes from git's history
#   scripts/check/api.sh COMMIT    against one commit or tag, such as 7a7473f (release 0.1.1)
#
# It builds in the directory `api` of the target directory, and keeps the JSON of releases there. Needs git and
# Python 3.11.
# Exit code: 0 passed, 1 failed, 2 wrong arguments.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# Release 0.1.0 has none of the crates. Its programs are in tests/fixtures/programs-9a7cb37.
# These are the commits of 0.1.1 to 0.1.8.
RELEASES=(7a7473f e7f28e7 d3cc058 cd91eba 5da5aa8 26c09ae 6f9cbf0 e13a636f)
# Release 0.1.3 was the last that broke programs. The baseline never moves: no later break is accepted.
BASELINE=d3cc058
TOOLS=scripts/check/api

if (($# > 1)) || [[ ${1:-} == -* ]]; then
  echo "usage: scripts/check/api.sh [COMMIT]" >&2
  exit 2
fi
(($# == 0)) || RELEASES=("$1")
for release in "$BASELINE" "${RELEASES[@]}"; do
  if ! git rev-parse --quiet --verify "$release^{commit}" >/dev/null; then
    echo "$release is not a commit. A shallow clone needs: git fetch --unshallow" >&2
    exit 2
  elif ! git cat-file -e "$release:src/client/Cargo.toml" 2>/dev/null; then
    echo "$release has no crate aspen-client. The first release that has it is 0.1.1" >&2
    exit 2
  fi
done

work="$(realpath -m "${CARGO_TARGET_DIR:-target}/api")"
mkdir -p "$work"
# All versions are documented in one build directory, so a second run must wait.
exec 9>"$work/lock"
flock 9
# Sources are unpacked outside this workspace, which cargo would otherwise take for their own.
scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT
# A release is documented again when rustc or the way of documenting changes.
method="$({ rustc -vV && cat "$TOOLS/document.py" "$TOOLS"/stand_in*.rs; } | git hash-object --stdin)"

# document DIRECTORY: writes the JSON of the source archive on the standard input to DIRECTORY.
document() {
  rm -rf "$scratch/source" "$1" "$work/partial"
  mkdir -p "$scratch/source" "$(dirname "$1")"
  # Cargo tells two versions of a crate apart only by the times of their files.
  tar --extract --touch --directory "$scratch/source"
  python3 "$TOOLS/document.py" "$scratch/source" "$work/build" "$work/partial"
  mv "$work/partial" "$1"
}

json_of() { echo "$work/releases/${method:0:12}/$(git rev-parse "$1^{commit}")"; }

python3 -B "$TOOLS/test_compare.py"

for release in "$BASELINE" "${RELEASES[@]}"; do
  [[ ! -d $(json_of "$release") ]] || continue
  echo "documenting $release"
  git archive "$release" | document "$(json_of "$release")"
done
echo "documenting the working tree"
git ls-files -z --cached --others --exclude-standard |
  tar --create --null --ignore-failed-read --warning=no-failed-read --files-from - | document "$work/current"

status=0
for release in "${RELEASES[@]}"; do
  echo "against $release:"
  commit="$(git rev-parse "$release^{commit}")"
  accepted=()
  if ! git merge-base --is-ancestor "$BASELINE" "$commit"; then
    accepted=(--accepted "$TOOLS/accepted-${commit:0:7}.txt" "$(json_of "$BASELINE")")
  fi
  python3 "$TOOLS/compare.py" breaks "$(json_of "$release")" "$work/current" "${accepted[@]}" || status=1
done
echo "types that $BASELINE lacks:"
python3 "$TOOLS/compare.py" new-types "$(json_of "$BASELINE")" "$work/current" || status=1
exit "$status"
