# shellcheck shell=bash
# Sourced by scripts/test.sh: records which steps have passed on exactly this tree. Each is an empty file in
# test-passed/TREE in the target directory, so a run that is killed loses only the steps that were running.

# tree_id TARGET_DIRECTORY: prints a hash of the names, modes and contents of all files that git does not ignore. An empty
# repository lists them whether they are committed or not, and also in a source archive.
tree_id() (
  scratch="$(mktemp -d)" || exit
  trap 'rm -rf "$scratch"' EXIT
  export GIT_DIR="$scratch" GIT_INDEX_FILE="$scratch/index" GIT_WORK_TREE="$PWD"
  git init --quiet &&
    git ls-files -z --others --exclude-standard --exclude "/$(realpath -m --relative-to . "$1")/" |
    git update-index --add --remove --info-only -z --stdin &&
    git ls-files --stage | git hash-object --stdin
)

# open_record TARGET_DIRECTORY
open_record() {
  RECORD_TARGET=$1
  TREE="$(tree_id "$1")"
  PASSED="$1/test-passed/$TREE"
}

has_passed() { [[ -e $PASSED/$1 ]]; }

forget_pass() { rm -f "$PASSED/$1"; }

# record_pass STEP: after a change of the tree, a run records nothing more, because its builds may be of either tree.
record_pass() {
  [[ ! -e $STATE/tree-changed ]] || return 0
  if [[ $(tree_id "$RECORD_TARGET") == "$TREE" ]]; then
    mkdir -p "$PASSED" && touch "$PASSED/$1"
  else
    touch "$STATE/tree-changed"
    echo "note          a file has changed during this run, so $1 and later steps are not recorded as passed"
  fi
}
