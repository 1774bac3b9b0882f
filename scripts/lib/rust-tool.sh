# shellcheck shell=bash
# Sourced by scripts: tools that are written in Rust, in pinned versions.

# A slow registry must not take the time of the tests.
TOOL_DOWNLOAD_TIMEOUT_S=180
TOOL_BUILD_TIMEOUT_S=900

# find_tool PROGRAM CRATE VERSION [CONDA_PACKAGE]: prints the path of the program, which is kept in the target directory.
# A missing one is downloaded from conda-forge where micromamba is installed, and is otherwise compiled.
find_tool() {
  local root
  root="$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/$1-$3")"
  if [[ ! -x $root/bin/$1 && -n ${4:-} ]] && command -v micromamba >/dev/null; then
    rm -rf "$root"
    timeout "$TOOL_DOWNLOAD_TIMEOUT_S" micromamba create --quiet --yes --prefix "$root" --channel conda-forge "$4==$3" \
      >/dev/null 2>&1 || rm -rf "$root"
  fi
  if [[ ! -x $root/bin/$1 ]]; then
    CARGO_PROFILE_DEV_DEBUG=false CARGO_TARGET_DIR="$root/build" timeout "$TOOL_BUILD_TIMEOUT_S" \
      cargo install "$2@$3" --debug --locked --root "$root" >&2 || return 1
    rm -rf "$root/build"
  fi
  echo "$root/bin/$1"
}
