#!/usr/bin/env bash
# Runs a long scenario on sites whose links have delay and loss. Add --help after a scenario for its options.
#
#   tests/e2e/across-sites/run.sh changing-paths   an hour with 2 % loss and jitter, in which single links change between
#                                                  direct and relayed paths; it fails on an election or a lost write
#   tests/e2e/across-sites/run.sh catch-up         a new member receives 1 GiB over 20 Mbit/s while writes go on, and its
#                                                  links are cut once; about ten minutes
#   tests/e2e/across-sites/run.sh leaders          a Kubernetes controller manager and Patroni keep their leadership while
#                                                  the other sites die in turn; about five minutes
#   tests/e2e/across-sites/run.sh bulk             Patroni keeps its primary while 2 GiB are written through its member
#                                                  over 20 Mbit/s; about twenty minutes
#
# Needs root or user namespaces, and /dev/net/tun; on Debian, as root, it installs what is missing. ASPEN_BINARIES is a
# directory with aspen-node and aspen, and TESTBED_BINARIES one with the programs of benches/compare-etcd/sites; without
# them they are built with the profile release.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/testbed.sh

# Debian keeps the server's programs off the PATH.
find_postgres() {
  local programs=(/usr/lib/postgresql/*/bin)
  PATH+=":${programs[-1]}"
  hash initdb psql 2>/dev/null
}

prepare_patroni() {
  find_postgres || { install_missing initdb:postgresql && find_postgres; }
  use_python_env patroni tests/e2e/across-sites/requirements.txt
}

case "${1:-}" in
  changing-paths | catch-up | --check) ;;
  bulk) prepare_patroni ;;
  leaders | --prepare)
    install_missing openssl:openssl
    find_kubernetes || cannot "it needs kube-apiserver, kube-controller-manager and kubectl, or micromamba to install them"
    prepare_patroni
    ;;
  *)
    echo "usage: tests/e2e/across-sites/run.sh changing-paths | catch-up | leaders | bulk [OPTION...]" >&2
    exit 2
    ;;
esac
if is_setup_only "$1"; then
  require_testbed
  exit
fi
prepare_testbed
run_scenario "tests/e2e/across-sites/${1//-/_}.py" "${@:2}"
