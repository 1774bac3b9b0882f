# shellcheck shell=bash
# Sourced by scripts, after debian.sh: Python packages in pinned versions.

# use_python_env NAME REQUIREMENTS: puts a virtual environment with these packages first on the PATH. It is kept in the
# target directory, and is made again when the requirements or Python change.
use_python_env() {
  local env wanted
  install_missing python3:python3
  env="$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/python-$1")"
  wanted="$(python3 --version && echo "$env" && cat "$2")" || return
  if [[ ! -e $env/installed || $(<"$env/installed") != "$wanted" ]]; then
    # Debian has the module that makes environments in a package of its own.
    python3 -c 'import ensurepip' 2>/dev/null || install_missing ensurepip:python3-venv
    python3 -m venv --clear "$env" || return
    "$env/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile --requirement "$2" || return
    echo "$wanted" >"$env/installed"
  fi
  PATH="$env/bin:$PATH"
}
