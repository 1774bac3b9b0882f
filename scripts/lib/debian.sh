# shellcheck shell=bash
# Sourced by scripts: programs that they need, installed where they are missing.

# install_missing PROGRAM:PACKAGE...: installs the Debian packages of programs that are not on the PATH, or of files
# that are not there, which are given with their whole path. Ends the script where it cannot.
install_missing() {
  local missing=() pair
  for pair in "$@"; do
    [[ $pair == /* && -e ${pair%%:*} ]] || command -v "${pair%%:*}" >/dev/null || missing+=("${pair##*:}")
  done
  ((${#missing[@]} > 0)) || return 0
  if [[ $(id -u) != 0 ]] || ! command -v apt-get >/dev/null; then
    echo "missing: ${missing[*]}. Install them, or run this as root on Debian" >&2
    exit 2
  fi
  if ! (install_quietly "${missing[@]}" >/dev/null); then
    echo "cannot install ${missing[*]}" >&2
    exit 2
  fi
}

# install_quietly PACKAGE...: installs packages and starts none of their servers. For a subshell of its own, whose end
# takes the policy away, also where it was interrupted.
install_quietly() {
  local policy=/usr/sbin/policy-rc.d
  # Debian starts a server with its package, unless it is told not to.
  if [[ ! -e $policy ]]; then
    # shellcheck disable=SC2064 # Expanded now: it is local.
    trap "rm -f '$policy'" EXIT
    trap 'exit 130' INT TERM HUP
    printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod +x "$policy" || return
  fi
  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "$@"
}

# unpack_debian SUITE DIR PACKAGE...: unpacks packages of another Debian suite, without their dependencies, from the mirror
# that this system uses. apt gets package lists of its own, so the system's stay as they are.
unpack_debian() (
  # shellcheck disable=SC2016 # apt expands it.
  mirror="$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)"
  if [[ -z $mirror ]]; then
    echo "cannot download Debian's packages: apt knows no mirror of Debian. Run this on Debian, after apt-get update" >&2
    exit 2
  fi
  mkdir -p "$2" && cd "$2" && mkdir -p apt/lists/partial || exit
  trap 'rm -rf apt ./*.deb' EXIT
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror $1 main" >apt/sources.list
  apt=(apt-get -qq -o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o "Dir::Etc::SourceParts=$PWD/apt/none"
    -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt" -o "APT::Sandbox::User=$(id -un)")
  "${apt[@]}" update && "${apt[@]}" download "${@:3}" || exit
  for package in ./*.deb; do
    dpkg-deb --extract "$package" . || exit
  done
)
