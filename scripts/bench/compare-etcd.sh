#!/usr/bin/env bash
# Aspen and etcd under the same load, on this machine, in turn: three nodes of each on loopback, fsync on.
#
#   scripts/bench/compare-etcd.sh --quick             one short round, in about three minutes
#   scripts/bench/compare-etcd.sh                     five rounds of all loads, in about fifty minutes
#   scripts/bench/compare-etcd.sh --only 'put, 64'    loads whose names contain this; --help has all options
#   scripts/bench/compare-etcd.sh --baseline DIR      also another build of Aspen
#   scripts/bench/compare-etcd.sh --instructions      counts of instructions and allocations, under Valgrind
#   scripts/bench/compare-etcd.sh --system-calls      counts of system calls and context switches, as root
#   scripts/bench/compare-etcd.sh --sites             across three sites, in about ten minutes; add --help for its options
#
# docs/benchmarks.md explains the results. ASPEN_BINARIES names a directory with aspen-node and aspen, and
# TESTBED_BINARIES one with the programs of benches/compare-etcd. The script builds what no variable names.
#
# ETCD names the program etcd. The default is the etcd-server of
# Debian unstable, unpacked into etcd-sid in the build directory; delete that to get a newer one. If it cannot be had,
# the installed etcd runs, which is installed where it is missing, as root. Data is kept in the build directory while
# it runs. All servers stop with it, however it ends; their data stays only where it was killed itself (kill -9).
# With --sites it needs what tests/e2e/across-sites/run.sh needs, and takes the same variables.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target="${CARGO_TARGET_DIR:-$PWD/target}"
source scripts/lib/testbed.sh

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
install_missing "${ETCD:-etcd}:etcd-server"

if [[ ${1:-} == --sites ]]; then
  prepare_testbed
  TMPDIR="$(realpath "$target")" run_scenario tests/e2e/across-sites/compare.py --etcd "$(realpath "$(command -v "${ETCD:-etcd}")")" "${@:2}"
  exit
fi

[[ $* != *--instructions* ]] || install_missing valgrind:valgrind
[[ $* != *--sync-delay-ms* ]] || install_missing strace:strace
[[ $* != *--system-calls* ]] || install_missing perf:linux-perf
install_missing ip:iproute2
build="${ASPEN_BINARIES:+in $ASPEN_BINARIES}"
find_release_binaries
find_benchmarks compare-etcd

# In a network namespace, all packets on loopback are the benchmark's own.
namespace=(unshare --net)
((EUID == 0)) || namespace+=(--map-root-user)
namespace+=(sh -c 'ip link set lo up && exec "$@"' -)
if ! "${namespace[@]}" true; then
  echo "cannot create a network namespace, so packets and traffic include those of other programs" >&2
  namespace=()
fi
exec "${namespace[@]}" "$TESTBED_BINARIES/compare-etcd" --aspen "$ASPEN_BINARIES" --etcd "${ETCD:-etcd}" \
  --commit "${build:-$(git describe --always --dirty)}" --data-dir "$target" "$@"
