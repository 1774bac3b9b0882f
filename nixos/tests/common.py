# What the scenarios share. It is put in front of each of them, on NixOS and elsewhere. Scenarios know their
# machines by name, and use start_all and subtest, and of a machine execute, succeed, fail, wait_until_succeeds,
# wait_for_unit, systemctl, block, unblock, crash and start. On a machine they use systemctl, aspen,
# journalctl, and what every system has.
#
# Commands run with pipefail, so `grep -q` would fail them by closing its pipe early.
import json
import time
from typing import Any

# Seconds in which a cluster has a leader again, with much to spare for slow machines.
PATIENCE = 120
RETRY_PAUSE_S = 0.5


def wait(machine, command):
    # The driver's own wait takes its timeout as a number in NixOS 26.05, and as a timedelta from 26.11 on.
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        status, output = machine.execute(command)
        if status == 0:
            return output
        time.sleep(RETRY_PAUSE_S)
    return machine.succeed(command)


def put(machine, key, value):
    machine.succeed(f"aspen --timeout {PATIENCE} put {key} {value}")


def get(machine, key):
    return machine.succeed(f"aspen --timeout {PATIENCE} get {key}").strip()


def wait_until_applied(machine, key, value):
    """Waits until the machine's own node has the value, whatever the others have."""
    wait(machine, f"test \"$(aspen get --stale {key})\" = '{value}'")


def members(machine):
    """The members by their ids, as the machine's node knows them."""
    listed = json.loads(machine.succeed("aspen --json --timeout 60 member list"))
    return {member["node_id"]: member for member in listed}


def voters(machine):
    return sorted(id for id, member in members(machine).items() if member["role"] != "learner")


def leader_id(machine):
    # One listing serves both the wait and the result, because an election may begin between two.
    listed = json.loads(wait(machine, "aspen --json member list | tr -d '\\n' | grep '\"leader\"'"))
    [leader] = [member["node_id"] for member in listed if member["role"] == "leader"]
    return leader


def content(machine):
    """All keys with their values and revisions."""
    return machine.succeed("aspen --json --timeout 60 range")


def wait_until_serving(*machines):
    for machine in machines:
        machine.wait_for_unit("aspen.service")
    for machine in machines:
        wait(machine, "aspen --timeout 10 status")


def unit_property(machine: Any, unit: str, name: str) -> str:
    return machine.succeed(f"systemctl show --value --property={name} {unit}").strip()


def switch_command(specialisation: str = "") -> str:
    """Switches to a specialisation, or back to the system that was booted."""
    path = f"/specialisation/{specialisation}" if specialisation else ""
    return f"/run/booted-system{path}/bin/switch-to-configuration test"


def switch_without_restart(machine: Any, specialisation: str = "") -> None:
    pid = unit_property(machine, "aspen", "MainPID")
    machine.succeed(switch_command(specialisation))
    assert unit_property(machine, "aspen", "MainPID") == pid, f"the switch restarted the node of {machine.name}"


def check_continuous_backups(machine: Any) -> None:
    """Checks that a new write reaches the machine's chain of backups."""
    revision = machine.succeed(f"aspen --timeout {PATIENCE} put backed up").split()[-1]
    listed = "aspen --json backup --list /var/lib/aspen-backup/ | grep -oE 'to_revision.: *[0-9]+' | cut -d : -f 2"
    wait(machine, f"test $({listed} | sort -n | tail -n 1) -ge {revision}")


def check_kubernetes_store(machine: Any, existing_key: str) -> None:
    """Checks what both examples for Kubernetes promise."""
    with subtest("the user nobody is refused"):
        nobody = "runuser -u nobody -- env"
        machine.succeed(f"{nobody} aspen --version")
        for command in (f"get {existing_key}", "put /registry/forged yes"):
            machine.fail(f"{nobody} aspen {command}")
            machine.fail(f"{nobody} -u ASPEN_CERT -u ASPEN_CERT_KEY aspen {command}")

    with subtest("the store is backed up"):
        machine.succeed("systemctl start aspen-backup.service", "ls /var/lib/aspen-backup/aspen-*.backup")


LOAD = """
number=0
until [ -e /tmp/load-stop ]; do
  number=$((number + 1))
  aspen --timeout 120 put load/$1/$number $number || { touch /tmp/load-failed; break; }
  date +%s.%N >> /tmp/load-written
  sleep 0.1
done
touch /tmp/load-ended
"""


def start_load(machine: Any, name: str, variables: str = "") -> None:
    """Writes load/NAME/1, load/NAME/2 and so on, through the machine's own node unless the variables name another."""
    machine.succeed("rm -f /tmp/load-*")
    machine.succeed(f"{variables} sh -c '{LOAD}' load {name} </dev/null >/dev/null 2>/tmp/load-errors &")
    wait(machine, "test -s /tmp/load-written")


def stop_load(machine: Any) -> list[float]:
    """Waits for one more write, and returns the time at which each was acknowledged. None may have failed."""
    count = int(machine.succeed("wc -l < /tmp/load-written"))
    wait(machine, f"test -e /tmp/load-ended || test $(wc -l < /tmp/load-written) -gt {count}")
    machine.succeed("touch /tmp/load-stop")
    wait(machine, "test -e /tmp/load-ended")
    machine.succeed("cat /tmp/load-errors >&2; test ! -e /tmp/load-failed")
    return [float(line) for line in machine.succeed("cat /tmp/load-written").split()]
