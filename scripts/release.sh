#!/usr/bin/env bash
# Builds a release: an archive with static programs, a .deb, an OCI image and an SBOM for each architecture, and
# SHA256SUMS with its signature.
#
#   scripts/release.sh (--key FILE | --unsigned) [--arch x86_64|aarch64]... [--sign-only] [DIR]
#
#   --key FILE    the secret key to sign with; `minisign -G` makes one
#   --unsigned    write no signature
#   --arch        repeatable [default: this machine's]; another one needs `rustup target add ARCH-unknown-linux-gnu`
#   --sign-only   build nothing, and sign the packages that several machines have put into DIR
#   DIR           a new or empty directory [default: target/dist]
#
# ASPEN_BINARIES is a directory with a static aspen-node and aspen of this commit, and ASPEN_MANUALS one that
# scripts/tools/man-pages has written; with both, nothing is compiled. The script needs Debian 12 or Ubuntu 24.04 or
# later. As root it installs missing tools.
#
# The programs for this machine are built twice: the first build runs the benchmarks, and the second is optimized by
# their profile. That needs protoc, Python's venv, root or user namespaces, and llvm-profdata, which comes from
# `rustup component add llvm-tools`. On Debian, the script otherwise unpacks that of Debian unstable.
set -euo pipefail
shopt -s inherit_errexit
umask 022
export LC_ALL=C

stop() {
  printf 'FAIL  %s\n' "$1" >&2
  exit 1
}

key='' unsigned='' sign_only='' out='' architectures=()
while (($# > 0)); do
  case $1 in
    --key) key="$(realpath -ms "${2:?--key needs a file}")" && shift ;;
    --arch) architectures+=("${2:?--arch needs x86_64 or aarch64}") && shift ;;
    --unsigned) unsigned=yes ;;
    --sign-only) sign_only=yes ;;
    -h | --help) exec sed -n '2,/^set /s/^# \?//p' "$0" ;;
    -*) stop "there is no option $1. See --help" ;;
    *) out="$(realpath -m "$1")" ;;
  esac
  shift
done
[[ -n $key$unsigned ]] || stop 'no signing key is given. Pass --key FILE (minisign -G makes one), or --unsigned'
[[ -z $key || -z $unsigned ]] || stop '--key and --unsigned contradict each other. Pass one of them'
[[ -z $key || -s $key ]] || stop "the key file $key is missing or empty. Name a secret key of minisign"
((${#architectures[@]} > 0)) || architectures=("$(uname -m)")
binaries="${ASPEN_BINARIES:+$(realpath -e "$ASPEN_BINARIES")}"
manuals="${ASPEN_MANUALS:+$(realpath -e "$ASPEN_MANUALS")}"

cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/lib/debian.sh
source scripts/packages/programs.sh
source scripts/packages/archive.sh
source scripts/packages/deb.sh
source scripts/packages/image.sh

TARGET="${CARGO_TARGET_DIR:-$PWD/target}"
VERSION="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)"
[[ -n $VERSION ]] || stop 'Cargo.toml names no version'
tag="$(git describe --tags --exact-match --match 'v*' 2>/dev/null || true)"
[[ -z $tag || $tag == "v$VERSION" ]] || stop "the tag is $tag, but Cargo.toml has version $VERSION. Correct one of them"
# All times are the commit's, so that the same programs give the same packages.
SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}"
out="${out:-$TARGET/dist}"
WORK="$(mktemp -d)"
trap 'rm -rf "$WORK"' EXIT

build_packages() {
  local arch prefix
  [[ ! -e $out || -z $(ls -A "$out") ]] || stop "$out is not empty. Remove it, or name another directory"
  install_missing python3:python3 jq:jq umoci:umoci /usr/share/ca-certificates/mozilla:ca-certificates
  for arch in "${architectures[@]}"; do
    require_compiler "$arch"
    [[ -n $binaries ]] || require_rust_target "$arch"
  done
  if [[ -z $manuals ]]; then
    manuals="$WORK/manuals"
    cargo run --locked --package aspen-man-pages -- "$manuals"
  fi
  mkdir "$WORK/dist"
  for arch in "${architectures[@]}"; do
    prefix="$WORK/prefix-$arch"
    install_shared_files "$arch" "$manuals" "$prefix"
    [[ -n $binaries ]] || build_programs "$arch"
    install_programs "$arch" "${binaries:-$(built_programs "$arch")}" "$prefix"
    cp "$prefix/share/doc/aspen/sbom.cdx.json" "$WORK/dist/aspen-$VERSION-$arch-linux.cdx.json"
    write_archive "$arch" "$prefix" "$WORK/dist"
    write_deb "$arch" "$prefix" "$WORK/dist"
    write_image "$arch" "$prefix" "$WORK/dist"
  done
  mkdir -p "$out"
  mv "$WORK"/dist/* "$out/"
}

[[ -z $key ]] || install_missing minisign:minisign
[[ -n $sign_only ]] || build_packages
compgen -G "$out/aspen-$VERSION-*" >/dev/null || stop "$out has no packages of version $VERSION. Build them first"
cd "$out"
rm -f SHA256SUMS SHA256SUMS.minisig
sha256sum -- * >"$WORK/SHA256SUMS"
if [[ -n $key ]]; then
  minisign -S -s "$key" -m "$WORK/SHA256SUMS" -t "Aspen $VERSION" ||
    stop "the packages in $out are not signed. Check the key, and run this again with --sign-only"
else
  echo 'warning: this release is NOT SIGNED' >&2
fi
mv "$WORK"/SHA256SUMS* .
printf 'wrote %s\n' "$PWD"/*
