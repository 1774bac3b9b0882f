# shellcheck shell=bash
# Sourced by scripts: finds or builds the node of an earlier release.

# find_earlier_release COMMIT | DIRECTORY: prints the path of the aspen-node in a directory, or of the one of a commit,
# which it builds in the target directory if it is missing. Exits with 2 if the argument is neither.
find_earlier_release() (
  set -e
  if [[ -d $1 ]]; then
    [[ -x $1/aspen-node ]] || { echo "$1 has no program aspen-node" >&2; exit 2; }
    echo "$1/aspen-node"
    exit
  fi
  if ! commit="$(git rev-parse --quiet --verify "$1^{commit}")"; then
    echo "$1 is neither a directory nor a commit. A shallow clone needs: git fetch --unshallow" >&2
    exit 2
  fi
  old="$(realpath -m "${CARGO_TARGET_DIR:-target}/releases/$commit")"
  if [[ ! -x $old/aspen-node ]]; then
    # The source is unpacked outside this workspace, which cargo would otherwise take for its own.
    source="$(mktemp -d)"
    trap 'rm -rf "$source"' EXIT
    git archive "$commit" | tar --extract --directory "$source"
    (cd "$source" && CARGO_TARGET_DIR="$old/build" cargo build --locked --release --bin aspen-node >&2)
    mv "$old/build/release/aspen-node" "$old/"
    rm -rf "$old/build"
  fi
  echo "$old/aspen-node"
)
