#!/usr/bin/env bash
# Runs Kubernetes API servers on three members that hold 1 GiB of objects, under 200 concurrent updaters. It kills the
# leader and the API server, times the API server's restart, and checks every object and every acknowledged update.
# It does so on Aspen and on etcd, and fails if the API server is ready later on Aspen.
#
#   tests/e2e/kubernetes-at-size/run.sh [OPTION...]
#
#   --kubernetes VERSION    a version such as 1.34, or the path of kube-apiserver; repeatable [default: 1.34 and 1.23]
#   --store aspen|etcd      repeatable; times are compared only if both run [default: both]
#   --size full|small       small is 70 MiB [default: full]
#   --restarts COUNT        the median of so many restarts is compared [default: 3]
#
# Needs root or user namespaces, and plan for 16 GB of memory and 15 GB of disk space in TMPDIR. micromamba installs
# Kubernetes in the target directory. etcd is taken from the PATH; on Debian, as root, it is installed if it is missing.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
cd "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../.."

source scripts/lib/isolated.sh

versions=() stores=() arguments=()
while (($# > 0)) && ! is_setup_only "$@"; do
  case $#:$1 in
    1:*) ;;
    *:--kubernetes) versions+=("$2") && shift 2 && continue ;;
    *:--store) stores+=("$2") && shift 2 && continue ;;
    *:--size | *:--restarts) arguments+=("$1" "$2") && shift 2 && continue ;;
  esac
  echo "usage: tests/e2e/kubernetes-at-size/run.sh [--kubernetes VERSION] [--store aspen|etcd] [--size full|small] [--restarts COUNT]" >&2
  exit 2
done
((${#versions[@]} > 0)) || versions=("$KUBERNETES_VERSION" "$KUBERNETES_OLD_VERSION")
((${#stores[@]} > 0)) || stores=(aspen etcd)

prepare_grpc_scenario
for version in "${versions[@]}"; do
  if [[ $version == */* ]]; then
    server="$(realpath -e "$version")"
  else
    server="$(find_api_server "$version")" || cannot "it needs kube-apiserver $version, or micromamba to install it"
  fi
  arguments+=(--api-server "$server")
done
for store in "${stores[@]}"; do
  [[ $store != etcd ]] || install_missing etcd:etcd-server
  arguments+=(--store "$store")
done
exit_if_setup_only "$@"
find_release_binaries
run_scenario tests/e2e/kubernetes-at-size/run.py "${arguments[@]}"
