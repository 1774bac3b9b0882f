#!/usr/bin/env bash
# Tests the HTTP API against the OpenAPI description that the node serves. First tests/e2e/openapi/walk.py takes every
# operation to a successful response. Then schemathesis sends generated requests, valid and invalid, from a fixed seed.
# Last, generated_client.py uses a client that openapi-python-client has generated from the description.
# The nodes run in a network namespace that has only loopback.
#
#   tests/e2e/openapi/run.sh              runs the test
#   tests/e2e/openapi/run.sh --prepare    only installs what it needs
#
# Both tools are installed in the target directory, in the versions of tests/e2e/openapi/requirements.txt.
# ASPEN_BINARIES is a directory with aspen-node and aspen; without it they are built with the profile dev.
# Exit code: 0 passed, 1 failed, 2 wrong arguments, 77 it cannot run here.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

source scripts/lib/isolated.sh
source scripts/lib/cluster.sh
mix_threads=yes

prepare() {
  require install_missing curl:curl ip:iproute2 unshare:util-linux
  require isolated true
  use_python_env openapi tests/e2e/openapi/requirements.txt
}

is_listening() { [[ -s $(node_dir "$1")/endpoint ]] && curl -sf "http://$(http_addr "$1")/livez"; }

# The first process of the namespaces. The nodes end with it.
run_isolated() {
  (($$ == 1)) || fail "this changes the network that it runs in; run the script without arguments"
  local tests=$PWD/tests/e2e/openapi node
  work=$HOME base=4600
  cd "$work"
  ip link set lo up
  OPENAPI_TOKEN="$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')"
  export OPENAPI_TOKEN PYTHONPATH=$tests:$tests/../support
  (umask 077 && echo "$OPENAPI_TOKEN" >token)
  for node in 1 2 3; do
    # The longer timeouts of this profile keep the leader in place on a busy machine.
    start_raft_node "$node" --http-token-file token --network-profile wan
    wait_for 60 "the start of node $node" is_listening "$node"
  done
  local description
  description="http://$(http_addr 1)/openapi.json"
  python3 -u "$tests/walk.py" "$description" "$(endpoint 2)" "$(endpoint 3)"
  # Restores come last: afterwards the node refuses most generated revisions and sessions as too old.
  schemathesis --config-file "$tests/schemathesis.toml" run "$description" --exclude-path /restore
  schemathesis --config-file "$tests/schemathesis.toml" run "$description" --include-path /restore

  # The generated client enables authentication, so it gets a cluster of its own.
  start_node 4 --bootstrap manual --http-token-file token
  wait_for 60 "the start of node 4" is_listening 4
  openapi-python-client generate --url "$description" --config "$tests/generator.yml" --fail-on-warning \
    --meta none --output-path aspen_api
  PYTHONPATH=$PYTHONPATH:$work python3 -u "$tests/generated_client.py" "http://$(http_addr 4)"
}

case "$*" in
  --check | --prepare) prepare ;;
  --isolated) run_isolated ;;
  "")
    prepare
    find_binaries
    scratch="$(mktemp -d)"
    trap 'rm -rf "$scratch"' EXIT
    # An empty environment keeps the user's proxies and settings away from the programs.
    if ! isolated env -i "PATH=$(realpath "$ASPEN_BINARIES"):$PATH" "HOME=$scratch" LANG=C.UTF-8 PYTHONHASHSEED=0 \
      "PYTHONPYCACHEPREFIX=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/pycache")" \
      bash tests/e2e/openapi/run.sh --isolated; then
      tail -n 15 "$scratch"/*.log >&2
      fail "FAIL  the API and src/api/openapi.json differ, or a request caused a server error"
    fi
    echo "PASS  the API matches its description"
    ;;
  *)
    echo "usage: tests/e2e/openapi/run.sh [--check | --prepare]" >&2
    exit 2
    ;;
esac
