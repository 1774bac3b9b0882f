#!/usr/bin/env bash
# Has etcdctl, curl, Python, Node.js, Java and Chromium write to three members with auto_tls. All of them use the ca.pem
# and the token of one `aspen client add`: after ten years by the clock, and through a change of the cluster secret.
# Before that, it runs the Python, Node.js and Go examples of docs/access.md.
#
#   tests/e2e/tls-clients/run.sh
#
# Needs Node.js 26, and root or user namespaces; on Debian, as root, it installs what else is missing. The examples'
# clients come from PyPI, npm and Debian's apt, and are kept in the target directory.
# ASPEN_BINARIES is a directory with aspen-node and aspen, linked dynamically for libfaketime; without it they are built
# with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 the test cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh
source scripts/lib/go-clients.sh

NPM_PACKAGE=etcd3@1.1.2
NPM_PREFIX="$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/npm-$NPM_PACKAGE")"

if [[ ! $* =~ ^(|--check|--prepare)$ ]]; then
  echo "usage: tests/e2e/tls-clients/run.sh [--check | --prepare]" >&2
  exit 2
fi
require_node
apt_config="$(mktemp)"
trap 'rm -f "$apt_config"' EXIT
# Chromium recommends much of a desktop.
echo 'APT::Install-Recommends "false";' >"$apt_config"
APT_CONFIG="${APT_CONFIG:-$apt_config}" require install_missing python3:python3 ip:iproute2 unshare:util-linux \
  faketime:faketime etcdctl:etcd-client curl:curl javac:default-jdk-headless certutil:libnss3-tools \
  chromium:chromium chromedriver:chromium-driver /usr/lib/python3/dist-packages/selenium:python3-selenium
require isolated true
prepare_go
python="$(use_python_env etcd3gw tests/e2e/tls-clients/requirements.txt && command -v python3)"
if [[ ! -e $NPM_PREFIX/installed ]]; then
  require npm install --prefix "$NPM_PREFIX" --ignore-scripts --no-audit --no-fund "$NPM_PACKAGE"
  touch "$NPM_PREFIX/installed"
fi
exit_if_setup_only "$@"

PYTHONPATH=tests/e2e/support python3 -B tests/e2e/tls-clients/examples.py go-source >"$GO_TOOLS/example.go"
build_go_program example 3.5 "$GO_TOOLS/example.go"
run_scenario tests/e2e/tls-clients/examples.py "$python" "$NPM_PREFIX/node_modules" "$GO_TOOLS/example"
run_scenario tests/e2e/tls-clients/run.py
