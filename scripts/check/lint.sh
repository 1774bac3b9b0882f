#!/usr/bin/env bash
# Checks shell files with shellcheck, Python files with ruff, and Python files outside the directories named `tests`
# with mypy --strict as well. A file is recognized by its extension or by its shebang. All files that git does not
# ignore are checked, except those in scripts/check/lint/exempt.txt.
#
#   scripts/check/lint.sh
#
# ruff and mypy are installed in the target directory, in the versions of scripts/check/lint/requirements.txt. On Debian, as
# root, the script installs Debian's shellcheck (0.9.0 in Debian 12) if it is missing.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

EXEMPT=scripts/check/lint/exempt.txt
SHELL_SHEBANG='^#!.*[/ ](ba|da|k)?sh( |$)'
PYTHON_SHEBANG='^#!.*[/ ]python[0-9.]*( |$)'

source scripts/lib/debian.sh
source scripts/lib/python-env.sh
install_missing git:git shellcheck:shellcheck
# `nix develop` has both, because the programs from PyPI do not run on NixOS.
[[ -n ${IN_NIX_SHELL:-} ]] || use_python_env lint scripts/check/lint/requirements.txt

scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT
status=0

declare -A exempt
while IFS= read -r file; do
  [[ -n $file && $file != '#'* ]] || continue
  exempt[$file]=yes
  if [[ ! -f $file ]]; then
    echo "$EXEMPT names $file, which does not exist. Remove that line"
    status=1
  fi
done <"$EXEMPT"

# An empty repository lists all files that are not ignored: committed or not, and also in a source archive.
git init --quiet --bare "$scratch/git"
git --git-dir "$scratch/git" --work-tree . ls-files -z --others --exclude-standard >"$scratch/files"

shell=() python=() typed=()
while IFS= read -r -d '' file; do
  [[ -f $file && ! -L $file && -z ${exempt[$file]:-} ]] || continue
  LC_ALL=C IFS= read -r -n 200 first_line <"$file" || true
  if [[ $file == *.sh || $file == *.bash || $first_line =~ $SHELL_SHEBANG ]]; then
    shell+=("$file")
  elif [[ $file == *.py || $first_line =~ $PYTHON_SHEBANG ]]; then
    python+=("$file")
    [[ /$file == */tests/* ]] || typed+=("$file")
  fi
done <"$scratch/files"

((${#shell[@]} == 0)) || shellcheck --external-sources -- "${shell[@]}" || status=1
((${#python[@]} == 0)) || ruff check --quiet --no-cache -- "${python[@]}" || status=1
# One run for each file, because scripts in different directories may have the same module name.
for file in "${typed[@]}"; do
  mypy --strict --follow-imports silent --no-error-summary --cache-dir "$scratch/mypy" -- "$file" || status=1
done
echo "checked ${#shell[@]} shell files and ${#python[@]} Python files, ${#typed[@]} of them with mypy"
exit "$status"
