# shellcheck shell=bash
# Sourced by scripts/test.sh, after test-steps.sh: how the groups `suites` and `long-suites` run the suites of tests/e2e.

# A suite mostly waits for timers. More than this would starve the nodes of a machine with two cores.
SUITE_WORKERS_COUNT=3
# `memory` floods its nodes, and checks that they still answer another client in time. Beside other suites, the nodes
# would get too little CPU time for that. `dependency` keeps all cores busy with a build, and then runs forty nodes.
SUITES_THAT_RUN_ALONE='memory dependency'
# These measure their nodes, or put them under heavy load.
SUITES_ON_RELEASE_BUILD='across-sites fleet healing import kubernetes-at-size migration sizes upgrade'
SUITES_WITH_OWN_BUILD='newest-http packages'
# The last release, and the last one that this build refuses as a peer.
UPGRADED_RELEASES=(54f2821c 7c21ffa0)

# The arguments of each suite whose full form takes too much time or memory.
declare -A SHORT_FORM=(
  [across-sites]='catch-up --mib 8 --cut-s 5'
  [fleet]='--clients 50'
  [healing]='--events 5'
  [import]='--mib 16'
  [kubernetes-at-size]='--size small --store aspen'
  [migration]='--keys 10000'
  [sizes]='--scale 0.01'
)

declare -A ABOUT_SUITE=(
  [across-sites]='a new member that catches up over a slow link, which is cut once'
  [arm]='a cluster of x86 and emulated ARM64 members'
  [console]='every page of the web console in Chromium'
  [dependency]='a crate that embeds nodes, with aspen-embedded from a git URL, and twenty of its tests at once'
  [deploy]='the Compose file, whose nodes lose their volumes'
  [documents]='commands of the guides'
  [etcd-clients]='test suites of four etcd clients'
  [fleet]='clients that connect over TLS or log in at once'
  [healing]='random faults without an operator'
  [hosts]='a scenario on hosts with systemd'
  [import]='an import while etcd restarts'
  [kubeadm]='kubeadm init, a kubelet and pods while the leader is killed, wiped and replaced, and the StatefulSet'
  [kubernetes]='an API server on three nodes that are killed, and API servers with 70 MiB of objects'
  [kubernetes-at-size]='restarts of API servers and of the leader under load'
  [kubernetes-moving]='a control plane that moves from etcd and back'
  [kubernetes-quorum]='an API server during interrupted joins and leadership transfers'
  [kubernetes-undo]='the restore of a deleted namespace'
  [locks]='locks and watches of the command aspen, while members fail one at a time'
  [memory]='misbehaving clients against a node in 96 MiB'
  [migration]='the upgrade from the first release'
  [monitoring]='alerts and dashboard, with a Prometheus that scrapes three nodes'
  [nat]='etcdctl and Kubernetes through two NATs while the leader dies'
  [newest-http]='the guard tests of hyper and h2, on their newest versions'
  [openapi]='generated requests against the OpenAPI description'
  [packages]='the packages of a release, built, signed and installed'
  [s3]='encrypted backups to SeaweedFS, and restores from it'
  [sites]='voters behind NAT and with host names, whose sites die and move'
  [sizes]='large requests and replies'
  [soak]='clusters that age by years of events and addresses, and then lose members'
  [tls-clients]='six kinds of TLS clients against auto_tls, through a change of the secret, and the examples of the manual'
  [turnover]='Go clients and Patroni, while each member is restarted, wiped, booted without its peers and replaced'
  [upgrade]='an upgrade from an earlier release under load'
)

# The key is only for this test.
test_packages() (
  unset ASPEN_BINARIES
  minisign -G -W -p "$STATE/test.pub" -s "$STATE/test.key" &&
    scripts/release.sh --key "$STATE/test.key" "$STATE/dist" &&
    tests/e2e/packages/run.sh "$STATE/test.pub" "$STATE/dist"
)

run_hosts_scenario() { step "hosts-$1" "${ABOUT_SUITE[hosts]}" tests/e2e/hosts/run.sh "$1"; }

run_upgrade_from() {
  step "upgrade-$1" "${ABOUT_SUITE[upgrade]}" env "ASPEN_BINARIES=$CARGO_TARGET_DIR/release" tests/e2e/upgrade/run.sh "$1"
}

# The scenarios run one after the other, because hosts may share their control groups on a machine without systemd.
run_hosts() {
  local scenarios
  if ! scenarios="$(tests/e2e/hosts/run.sh --list)" || [[ -z $scenarios ]]; then
    fail_step hosts 'tests/e2e/hosts/run.sh --list names no scenario'
  else
    # shellcheck disable=SC2086 # Each word is a scenario.
    run_parts hosts run_hosts_scenario $scenarios
  fi
}

# run_suite NAME: runs a suite of tests/e2e, or skips it if it cannot run here. After any other failure of its --check
# it runs, and so reports that failure.
run_suite() {
  local run="tests/e2e/$1/run.sh" reason code=0 arguments binaries=()
  if is_in "$1" "$SUITES_ON_RELEASE_BUILD"; then
    needs "$1" release-build || return 0
    binaries=("ASPEN_BINARIES=$CARGO_TARGET_DIR/release")
  elif ! is_in "$1" "$SUITES_WITH_OWN_BUILD"; then
    needs_build "$1" || return 0
  fi
  read -ra arguments <<<"${SHORT_FORM[$1]:-}"
  reason="$("$run" --check 2>&1 </dev/null)" || code=$?
  if ((code == 77)); then
    skip "$1" "${reason##*$'\n'}"
  elif [[ $1 == hosts ]]; then
    run_hosts
  elif [[ $1 == upgrade ]]; then
    run_parts upgrade run_upgrade_from "${UPGRADED_RELEASES[@]}"
  elif [[ $1 == packages ]]; then
    step "$1" "${ABOUT_SUITE[$1]}" test_packages
  else
    step "$1" "${ABOUT_SUITE[$1]}" env "${binaries[@]}" "$run" "${arguments[@]}"
  fi
}

# suite_worker SUITE...: runs each suite that no other worker has taken. Suites have namespaces of their own, or take
# free ports.
suite_worker() {
  local suite
  for suite; do
    ! is_in "$suite" "$SUITES_THAT_RUN_ALONE" || continue
    ! mkdir "$STATE/$suite.worker" 2>/dev/null || run_step "$suite"
  done
}

# run_suites SUITE...: runs these steps of the group `suites`, several at once.
run_suites() {
  local suite
  needs_build suites || return 0
  # apt allows one installation at a time. A suite repeats a preparation that has failed here, and then reports why.
  echo 'run           installation of what the suites need'
  {
    ! is_in nix "$*" || scripts/check/nix.sh --prepare || true
    for suite; do
      [[ -n $is_interrupted || ! -d tests/e2e/$suite ]] || "tests/e2e/$suite/run.sh" --prepare || true
    done
  } >"$LOGS/installation.log" 2>&1 </dev/null
  exit_if_interrupted
  for _ in $(seq "$SUITE_WORKERS_COUNT"); do in_background suite_worker "$@"; done
  await_background
  for suite; do
    ! is_in "$suite" "$SUITES_THAT_RUN_ALONE" || run_step "$suite"
  done
}
