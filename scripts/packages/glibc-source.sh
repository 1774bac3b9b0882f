#!/usr/bin/env bash
# Downloads the source of this machine's glibc. The LGPL requires it next to published static programs.
#
#   scripts/packages/glibc-source.sh DIR
set -euo pipefail

out="$(realpath -e "${1:?name the directory of the release}")"
version="$(dpkg-query --show --showformat='${source:Version}' "libc6-dev:$(dpkg --print-architecture)")"
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists/partial,sources,glibc}

# apt gets lists of its own, so the machine's configuration stays as it is.
distribution="$(sed -n 's/^ID=//p' /etc/os-release)"
if [[ -f /etc/apt/sources.list.d/$distribution.sources ]]; then
  sed 's/^Types:.*/Types: deb-src/' "/etc/apt/sources.list.d/$distribution.sources" >"$work/sources/all.sources"
else
  sed -n 's/^deb /deb-src /p' /etc/apt/sources.list >"$work/sources/all.list"
fi
apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/none" -o "Dir::Etc::SourceParts=$work/sources"
  -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work" -o "APT::Sandbox::User=$(id -un)")
"${apt[@]}" update
if ! (cd "$work/glibc" && "${apt[@]}" source --download-only "glibc=$version"); then
  echo "FAIL  cannot download the source of glibc $version. If it is outdated, upgrade libc6-dev and build again" >&2
  exit 1
fi
tar -C "$work" -cf "$out/glibc-${version//[^[:alnum:].-]/.}-source.tar" glibc
