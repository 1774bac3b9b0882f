#!/usr/bin/env bash
# Aspen and etcd under the same load, on this machine, in turn: three nodes of each on loopback, fsync on.
#
#   scripts/bench/compare-etcd.sh --quick             about three minutes
#   scripts/bench/compare-etcd.sh                     about twelve minutes, and several more for the leases
#   scripts/bench/compare-etcd.sh --only 'put, 64'    loads whose names contain this; --help has all options
#   scripts/bench/compare-etcd.sh --system aspen      one store, without ratios
#   scripts/bench/compare-etcd.sh --cores             reads of a single node of Aspen, on one core and on two
#   scripts/bench/compare-etcd.sh --sites             across three sites, in about ten minutes; add --help for its options
#
# It prints the ratios to etcd beside their goals. ETCD names the program etcd. The default is the etcd-server of
# Debian unstable, unpacked into etcd-sid in the build directory; delete that to get a newer one. If it cannot be had,
# the installed etcd runs, which is installed where it is missing, as root. Data is kept in the build directory while
# it runs. All servers stop with it, however it ends; their data stays only where it was killed itself (kill -9).
# With --sites it needs what tests/e2e/across-sites/run.sh needs, and takes the same variables.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target="${CARGO_TARGET_DIR:-$PWD/target}"
source scripts/lib/debian.sh

# unpack_newest_etcd DIR: unpacks etcd-server of Debian unstable, from the mirror that this system uses. apt gets package
# lists of its own, so the system's stay as they are.
unpack_newest_etcd() (
  # shellcheck disable=SC2016 # apt expands it.
  mirror="$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)"
  [[ -n $mirror ]] && mkdir -p "$1" && cd "$1" && mkdir -p apt/lists/partial || exit
  trap 'rm -rf apt ./*.deb' EXIT
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror sid main" >apt/sources.list
  apt=(apt-get -qq -o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o "Dir::Etc::SourceParts=$PWD/apt/none"
    -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt" -o "APT::Sandbox::User=$(id -un)")
  "${apt[@]}" update && "${apt[@]}" download etcd-server && dpkg-deb --extract etcd-server_*.deb .
)

if [[ -z ${ETCD:-} ]]; then
  newest="$target/etcd-sid/usr/bin/etcd"
  # It may need a newer C library than this system has.
  if { [[ -x $newest ]] || unpack_newest_etcd "$target/etcd-sid" >&2; } && "$newest" --version >/dev/null; then
    ETCD="$newest"
  else
    echo "cannot get or run the etcd of Debian unstable; using the installed one" >&2
  fi
fi
# The client of etcd is built from its protocol's description, by protoc.
install_missing "${ETCD:-etcd}:etcd-server" protoc:protobuf-compiler

if [[ ${1:-} == --sites ]]; then
  source scripts/lib/testbed.sh
  prepare_testbed
  TMPDIR="$(realpath "$target")" run_scenario tests/e2e/across-sites/compare.py --etcd "$(realpath "$(command -v "${ETCD:-etcd}")")" "${@:2}"
  exit
fi

cargo build --quiet --locked --release --bins
CARGO_TARGET_DIR="$target/compare" \
  cargo build --quiet --locked --release --manifest-path benches/compare-etcd/Cargo.toml
exec "$target/compare/release/compare-etcd" --aspen "$target/release" --etcd "${ETCD:-etcd}" \
  --commit "$(git describe --always --dirty)" --data-dir "$target" "$@"
