# shellcheck shell=bash
# The steps of aspen.service and aspen-switch.service on NixOS. switch.nix explains them, and defines these:
: "${START_DIGEST:?}" "${RELOAD_DIGEST:?}" "${START_CREDENTIALS:?}" "${MAY_RESTART:?}" "${CHECKS_RELOAD:?}" "${SECRETS:?}"
: "${READY_WITHIN?}" "${PUBLISHES_CA:?}" "${BACKUP_CREDENTIALS:?}"

# The node's runtime directory, which systemd removes when the node ends.
STARTED=/run/aspen/nixos-started
LOADED=/run/aspen/nixos-loaded
RESULT=/run/aspen/reload

# Exists from the restart of a node that served until a switch sees it serve again. It outlasts the node, but not a reboot.
MUST_SERVE=/run/aspen-must-serve

# Local programs need this file to reach the other members while this node is down, so it outlasts the node and a reboot.
CA=/var/lib/aspen-ca/ca.pem

# Before systemd 260, credentials change only at a start, and a sandboxed ExecReload= cannot read them
# (https://github.com/systemd/systemd/issues/35227).
reload_has_secrets() { [[ $START_CREDENTIALS != . ]]; }

# digest PREFIX PATTERN: identifies a configuration together with the credentials whose names match.
digest() {
  local file
  echo "$1"
  for file in "${CREDENTIALS_DIRECTORY:-/nonexistent}"/*; do
    if [[ -f $file && ${file##*/} =~ $2 ]]; then echo "${file##*/} $(sha256sum <"$file")"; fi
  done
}
start_digest() { digest "$START_DIGEST" "$START_CREDENTIALS"; }
reload_digest() { if reload_has_secrets; then digest "$RELOAD_DIGEST" .; else echo "$RELOAD_DIGEST"; fi; }
needs_restart() { [[ ! -r $STARTED || $(<"$STARTED") != "$(start_digest)" ]]; }
needs_reload() { [[ ! -r $LOADED || $(<"$LOADED") != "$(reload_digest)" ]]; }

# Names each secret that systemd has replaced by a blank one, and fails if the node needs it.
find_secrets() {
  local credential is_required name code=0 action=restart
  if reload_has_secrets; then action=reload; fi
  while read -r credential is_required name; do
    if grep --quiet '[^[:space:]]' "$CREDENTIALS_DIRECTORY/$credential"; then continue; fi
    if [[ $is_required == true ]]; then
      echo "<3>$name, which is missing or empty. Put the secret there, or correct the option." >&2
      code=1
    else
      echo "<4>$name, which is missing or empty. If the node needs it, put it there, and run 'systemctl $action aspen'." >&2
    fi
  done <"$SECRETS"
  return "$code"
}

check_config() { aspen-node --config /etc/aspen/aspen.toml --check-config; }
check() { find_secrets && check_config; }
if_reload_has_secrets() { ! reload_has_secrets || "$@"; }

# Does what ExecReload= does in the package's unit. The signal comes first, so that the node itself reports a refusal.
reload() {
  : >"$RESULT" && kill -HUP "$MAINPID" || return
  for _ in {1..600}; do
    if [[ -s $RESULT ]]; then break; fi
    sleep 0.1
  done
  if_reload_has_secrets find_secrets && [[ $(<"$RESULT") == applied ]]
}

wait_ready() { aspen wait-ready --socket /run/aspen/ready.sock --within "$1"; }

# A node that served must serve again, so that a mistake stops a deployment at its first machine. Any other node may still
# wait for the machines that are deployed after it.
restart() {
  if [[ -n $READY_WITHIN ]] && wait_ready 5 >/dev/null 2>&1; then touch "$MUST_SERVE"; fi
  systemctl restart aspen.service
}

# Every switch waits for such a node, or a repeated deployment would pass it, and break the next member too.
await_restarted_node() {
  if [[ -e $MUST_SERVE && -n $READY_WITHIN ]] && ! wait_ready "$READY_WITHIN"; then
    echo "<3>The node served before a switch restarted it, and does not serve now. See 'journalctl -u aspen', and correct the configuration or roll back." >&2
    return 1
  fi
  rm --force "$MUST_SERVE"
}

publish_ca() {
  local certificates
  certificates=$(aspen ca --cluster-secret-file "$CREDENTIALS_DIRECTORY/cluster-secret")
  if [[ -f $CA && $(<"$CA") == "$certificates" ]]; then return; fi
  install --directory --mode=755 "${CA%/*}"
  echo "$certificates" >"$CA.new"
  chmod 644 "$CA.new"
  mv "$CA.new" "$CA"
}

# Continuous backups read their credentials only at their start, so they restart if any of those has changed.
refresh_backups() {
  local unit=aspen-backup-follow.service credential file loaded
  while IFS=: read -r credential file; do
    loaded=/run/credentials/$unit/$credential
    if [[ -f $file ]] && ! cmp --quiet "$file" "$loaded"; then
      # The unit is ordered after the node, whose start or reload may be running this step.
      systemctl try-restart --no-block "$unit"
      return
    fi
  done <"$BACKUP_CREDENTIALS"
}

# Brings the programs on this machine up to date with the secrets. It runs as root, outside the sandbox.
update_clients() {
  refresh_backups
  if [[ $PUBLISHES_CA == true ]]; then publish_ca; fi
}

case $1 in
  start)
    find_secrets
    start_digest >"$STARTED"
    reload_digest >"$LOADED"
    ;;
  reload)
    rm --force "$LOADED"
    reload || exit
    # A reload accepts some of what a start refuses. That is not recorded, so every switch fails until it is corrected.
    if [[ $CHECKS_RELOAD == false ]] || if_reload_has_secrets check_config >/dev/null; then reload_digest >"$LOADED"; fi
    ;;
  check)
    if needs_restart; then
      check
    elif [[ $CHECKS_RELOAD == true ]] && ! reload_has_secrets; then
      # No reload has checked the settings that it recorded, so every switch does.
      check
    elif needs_reload; then
      # This only shows the reason in the switch's output. The node is reloaded first, and then `apply` fails.
      check || true
    fi
    ;;
  apply)
    # systemd restarts a failing node by itself, after a pause.
    if ! systemctl is-active --quiet aspen.service; then
      await_restarted_node
      exit
    fi
    if needs_restart; then
      if [[ $MAY_RESTART == true ]]; then restart; fi
    elif needs_reload; then
      systemctl reload aspen.service
      if [[ ! -e $LOADED ]]; then
        echo "<3>The node has reloaded, but would not start again. Correct what the check has refused, or roll back." >&2
        exit 1
      fi
    fi
    # The backups have secrets that the node lacks. And if the CA cannot be written, the node starts, but the switch fails.
    update_clients
    await_restarted_node
    ;;
  update-clients)
    update_clients
    ;;
  forget-refusal)
    if ! needs_restart && ! needs_reload; then systemctl reset-failed aspen-switch.service; fi
    ;;
  is-started)
    [[ $(systemctl show --value --property=ActiveState aspen.service) != inactive ]]
    ;;
esac
