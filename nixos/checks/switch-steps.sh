#!/usr/bin/env bash
# Runs the steps of nixos/module/switch.sh against the aspen-node on the PATH, in place of a systemd of that version.
# The scenarios run only on the systemd of the pinned nixpkgs.
#
#   nixos/checks/switch-steps.sh VERSION
set -euo pipefail
WORK="$(mktemp -d)"
trap '[[ -z ${MAINPID:-} ]] || { kill "$MAINPID" && wait; }; rm -rf "$WORK"' EXIT
sed "s#/run/aspen#$WORK/run#; s#/etc/aspen#$WORK#; s#/var/lib#$WORK#; s#/run/credentials#$WORK#" \
  "$(dirname "$0")/../module/switch.sh" >"$WORK/switch.sh"
cd "$WORK"
umask 077
mkdir bin credentials run

export WORK MAINPID PATH="$WORK/bin:$PATH" CREDENTIALS_DIRECTORY="$WORK/credentials" SECRETS="$WORK/secrets"
export START_DIGEST=first RELOAD_DIGEST=first MAY_RESTART=true CHECKS_RELOAD=true
export READY_WITHIN=60 PUBLISHES_CA=false BACKUP_CREDENTIALS="$WORK/backup-credentials"
: >backup-credentials
if (($1 < 260)); then
  # A sandboxed ExecReload= gets no credentials.
  export START_CREDENTIALS=. RELOAD_ENVIRONMENT=--unset=CREDENTIALS_DIRECTORY
else
  export START_CREDENTIALS='^iroh-secret-key$' RELOAD_ENVIRONMENT=--
fi

cat >bin/systemctl <<'END'
#!/bin/sh
[ "$1" != is-active ] || exec test ! -e "$WORK/is-failing"
echo "$1" >>"$WORK/actions"
[ "$1" != restart ] || [ ! -e "$WORK/is-broken" ] || mv "$WORK/run/ready.sock" "$WORK/run/hidden.sock"
[ "$1" != reload ] || exec env "$RELOAD_ENVIRONMENT" bash -euo pipefail "$WORK/switch.sh" reload
END
chmod +x bin/systemctl

step() { bash -euo pipefail switch.sh "$1"; }
switch() { step check && step apply; }

# configure LINE [DATA_DIRECTORY]: installs the settings with this line added.
configure() {
  printf '%s\n' "data_dir = '$WORK/${2:-data}'" "http_addr = '127.0.0.1:0'" "iroh_addr = '127.0.0.1:0'" "$1" >aspen.toml
  RELOAD_DIGEST=$*
}

# expect DESCRIPTION OUTCOME COMMAND...: the outcome is a pattern for "ok" or "failed" and the calls of systemctl.
expect() {
  local outcome=ok
  : >actions
  "${@:3}" || outcome=failed
  outcome=$(echo "$outcome" | cat - actions | xargs)
  [[ $outcome =~ ^$2$ ]] || { echo "$1: expected '$2', got '$outcome'" && exit 1; }
}

echo for-tests-alone-as-everyone-can-read-it >credentials/http-token
echo "http-token true services.aspen.httpTokenFile is /etc/token" >secrets
configure "log_filter = 'info'"
step start
NOTIFY_SOCKET="$WORK/notify" RUNTIME_DIRECTORY="$WORK/run" aspen-node --config aspen.toml >log 2>&1 &
MAINPID=$!
timeout 60 sh -c 'until [ -e run/reload ] && grep -q "the node is up" log; do sleep 0.1; done' || { cat log && exit 1; }

expect "a reload" "ok reload" systemctl reload
expect "a switch without changes" ok switch
configure "log_filter = 'warn'"
expect "a switch to reloadable settings" "ok reload" switch
expect "the same switch again" ok switch

configure "log_filter = 1"
expect "a reload of invalid settings" "failed reload" systemctl reload
expect "a switch to invalid settings" "failed( reload)?" switch

# A reload does not look into the data directory.
mkdir -p other/hiqlite
configure "log_filter = 'info'" other
expect "a reload of settings that only a start refuses" "ok reload" systemctl reload
expect "a switch to them" "failed( reload)?" switch
expect "the same switch again" "failed( reload)?" switch

configure "log_filter = 'info'"
expect "a rollback" "ok reload" switch

echo another-token-that-everyone-can-read-too >credentials/http-token
if (($1 < 260)); then action=restart; else action=reload; fi
expect "a switch to another token" "ok $action" switch
step start

mkdir aspen-backup-follow.service
echo "s3-credentials:$WORK/s3" >backup-credentials
echo first | tee s3 >aspen-backup-follow.service/s3-credentials
expect "a switch with continuous backups" ok switch
echo second >s3
expect "a switch to another credential of theirs" "ok try-restart" switch
: >backup-credentials

aspen wait-ready --socket run/ready.sock
touch is-broken
START_DIGEST=second
READY_WITHIN=1 expect "a restart after which the node no longer serves" "failed restart" switch
rm is-broken
step start
READY_WITHIN=1 expect "the same switch again" failed switch
START_DIGEST=third READY_WITHIN=1 expect "a switch that does not mend the node" "failed restart" switch
touch is-failing
READY_WITHIN=1 expect "a switch while that node fails to start" failed switch
rm is-failing
mv run/hidden.sock run/ready.sock
expect "a switch once the node serves again" ok switch
rm run/ready.sock
START_DIGEST=third expect "a restart of a node that did not serve" "ok restart" switch

PUBLISHES_CA=true
for count in 1 2; do
  head -c 32 /dev/urandom | base64 >>credentials/cluster-secret
  step update-clients
  expect "a CA for each of $count secrets" ok test "$(grep --count BEGIN aspen-ca/ca.pem)" = "$count"
done
expect "everyone can read the CA" ok test "$(stat --format=%a aspen-ca aspen-ca/ca.pem | xargs)" = "755 644"
echo short >credentials/cluster-secret
expect "an invalid secret" failed step update-clients
expect "the CAs stay after an invalid secret" ok test "$(grep --count BEGIN aspen-ca/ca.pem)" = 2
