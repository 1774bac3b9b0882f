# shellcheck shell=bash
# Sourced by scripts: creates the control group below which a scenario uses tests/e2e/support/control_group.py.

source scripts/lib/suite.sh

# Prints the control group in which the test creates its own.
parent_group() {
  local own
  own="$(awk -F: '$2 == "memory" { print $3 }' /proc/self/cgroup)"
  if [[ -n $own ]]; then
    echo "/sys/fs/cgroup/memory$own"
  else
    # In cgroup v2, only the root may have both processes and children with limits.
    echo "/sys/fs/cgroup$(dirname "$(sed -n 's/^0:://p' /proc/self/cgroup)")"
  fi
}

# Fails unless a process can enter a child of the group that has the memory controller.
prepare_group() {
  [[ -e $CONTROL_GROUP/memory.limit_in_bytes ]] || echo +memory >"$CONTROL_GROUP/cgroup.subtree_control" || return
  mkdir "$CONTROL_GROUP/probe" && (echo 0 >"$CONTROL_GROUP/probe/cgroup.procs") && ls "$CONTROL_GROUP/probe/memory.stat"
}

# Creates the group, and names it in CONTROL_GROUP. It is removed with its children when the script exits.
make_control_group() {
  CONTROL_GROUP="$(mktemp -d "$(parent_group)/aspen-memory-XXXXXX" 2>&1)" || cannot "$CONTROL_GROUP"
  trap 'find "$CONTROL_GROUP" -depth -type d -exec rmdir {} +' EXIT
  require prepare_group
}
