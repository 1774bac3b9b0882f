#!/usr/bin/env bash
# Verifies a release of scripts/release.sh, then installs and uses the packages for this machine's architecture.
#
#   tests/e2e/packages/run.sh PUBLIC_KEY_FILE [DIR]
#
# DIR defaults to target/dist. The .deb and the archive go onto fresh Debian hosts with systemd, those of
# tests/e2e/hosts/run.sh. The image runs under Podman as the user nobody. The script needs root on Debian or Ubuntu,
# and installs missing tools.
set -euo pipefail

stop() {
  printf 'FAIL  %s\n' "$1" >&2
  exit 1
}

# Each of the two parts takes less than a minute on an idle machine.
PART_TIMEOUT_S=600

[[ $* =~ ^--(check|prepare)$ ]] || key="$(realpath -e "${1:?name the file with the public key of minisign}")"
dist="${2:+$(realpath -e "$2")}"
cd "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../.."
source scripts/lib/suite.sh
((EUID == 0)) || cannot 'booting hosts needs root. Run this with sudo'
install_missing minisign:minisign podman:podman runc:runc newuidmap:uidmap dnsmasq:dnsmasq-base curl:curl jq:jq
! is_setup_only "$@" || exec tests/e2e/hosts/run.sh "$1"
dist="${dist:-$(realpath -e "${CARGO_TARGET_DIR:-target}/dist")}"

minisign -Vq -p "$key" -m "$dist/SHA256SUMS" || stop "SHA256SUMS has no valid signature of $key"
# Unlike `sha256sum --check`, this also finds files that are missing from the list.
(cd "$dist" && GLOBIGNORE='SHA256SUMS:SHA256SUMS.minisig' && diff <(sort SHA256SUMS) <(sha256sum -- * | sort)) ||
  stop "the files in $dist differ from SHA256SUMS"
echo 'ok    the signature and the checksums cover every file'

arch="$(uname -m)"
jq --exit-status '[.components[].name] as $names
  | ["openraft", "iroh", "redb", "rust-std"] - $names == []
    and any($names[]; startswith("libc6"))
    and $names - ["proptest", "serde_derive", "cc", "hiqlite"] == $names' \
  "$dist"/aspen-*-"$arch"-linux.cdx.json >/dev/null || stop 'the SBOM lacks linked code, or lists code that is not linked'
echo 'ok    the SBOM lists linked code, and no crates of tests, macros or build scripts'

debian="$(tests/e2e/hosts/run.sh --root)"
scratch="$(mktemp -d)"
trap 'rm -rf --one-file-system "$scratch"' EXIT
chmod 755 "$scratch"
mkdir -p "$scratch/layer/dist"
cp "$dist"/aspen_*_"$(dpkg --print-architecture)".deb "$scratch/layer/dist/aspen.deb"
cp "$dist"/aspen-*-"$arch"-linux.tar.gz "$scratch/layer/dist/aspen.tar.gz"
PYTHONPATH=tests/e2e/hosts timeout --foreground --signal=INT $PART_TIMEOUT_S \
  python3 tests/e2e/packages/hosts.py "$debian" "$scratch/layer" "$scratch"
timeout --foreground --signal=KILL $PART_TIMEOUT_S unshare --mount --net --pid --mount-proc --kill-child \
  bash tests/e2e/packages/image.sh "$dist"/aspen-*-"$arch"-linux.oci.tar "$scratch/image"
echo "PASS  in $SECONDS s"
