# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# Three machines switch to settings that need a restart, and roll back.
FLEET = [node1, node2, node3]


def starts(machine: Any) -> int:
    """How many processes of the node have logged anything."""
    machine.succeed("journalctl --sync")
    entries = "journalctl _SYSTEMD_UNIT=aspen.service --output=cat --output-fields=_SYSTEMD_INVOCATION_ID"
    return len(set(machine.succeed(entries).split()))


def run_everywhere_at_once(command: str) -> None:
    for machine in FLEET:
        machine.succeed(f"rm -f /tmp/status; sh -c '{command}; echo $? > /tmp/status' </dev/null >/tmp/output 2>&1 &")
    for machine in FLEET:
        assert wait(machine, "grep -s . /tmp/status").strip() == "0", machine.succeed("cat /tmp/output")


def switch_all_under_load(label: str, specialisation: str = "") -> None:
    before = [(machine, starts(machine), unit_property(machine, "aspen-ready", "InvocationID")) for machine in FLEET]
    for machine in FLEET:
        start_load(machine, f"{label}/{machine.name}")
    run_everywhere_at_once(f"{switch_command(specialisation)} && systemctl is-active aspen-ready")
    times = sorted(moment for machine in FLEET for moment in stop_load(machine))
    pause = max(times[index] - times[index - 1] for index in range(1, len(times)))
    print(f"{label}: the longest pause between {len(times)} writes was {pause:.2f} s")
    for machine, count, readiness in before:
        assert starts(machine) == count + 1, f"{machine.name} did not restart exactly once"
        assert unit_property(machine, "aspen-ready", "InvocationID") != readiness
        found = machine.succeed(f"aspen --timeout {PATIENCE} range --prefix load/{label}/ --keys-only")
        assert found.count(f"load/{label}/") == len(times), found


def wait_until_all_are_ready() -> None:
    for machine in FLEET:
        machine.wait_for_unit("aspen-ready.service")


with subtest("machines that are ready vote"):
    start_all()
    wait_until_all_are_ready()
    founders = voters(node1)
    assert len(founders) == 3, members(node1)

with subtest("all switch at the same moment, restart once, and lose no write"):
    switch_all_under_load("switch", "tuned")

with subtest("all roll back in the same way"):
    switch_all_under_load("rollback")

with subtest("a switch that cuts a machine off fails, with the reason"):
    output = node3.fail(f"{switch_command('broken')} 2>&1")
    assert "aspen-ready.service" in output, output
    wait(node3, "journalctl --unit=aspen-ready --output=cat | grep 'not ready after 5 s: .'")
    put(node1, "without", "node3")

with subtest("another machine's restart waits for that one, which a rollback repairs"):
    run = unit_property(node2, "aspen", "InvocationID")
    node2.succeed("systemctl restart --no-block aspen")
    wait(node2, f"journalctl _SYSTEMD_INVOCATION_ID={run} | grep 'the restart waits'")
    node3.succeed(switch_command(), "systemctl is-active aspen-ready")
    wait_until_all_are_ready()
    assert get(node3, "without") == "node3"

with subtest("a refused reload fails, and the node keeps serving"):
    pid = unit_property(node1, "aspen", "MainPID")
    node1.succeed("cd /etc/aspen; mv aspen.toml good; { echo 'leader_priority = -1'; cat good; } >aspen.toml")
    node1.fail("systemctl reload aspen")
    wait(node1, "journalctl --unit=aspen --output=cat | grep 'cannot reload the configuration'")
    node1.succeed("mv /etc/aspen/good /etc/aspen/aspen.toml", "systemctl reload aspen")
    assert unit_property(node1, "aspen", "MainPID") == pid

with subtest("all stop at the same moment, and none waits for its turn or is killed"):
    runs = [(machine, unit_property(machine, "aspen", "InvocationID")) for machine in FLEET]
    run_everywhere_at_once("systemctl stop aspen")
    for machine, run in runs:
        assert unit_property(machine, "aspen", "Result") == "success"
        machine.fail("systemctl is-active aspen-ready")
        machine.fail(f"journalctl _SYSTEMD_INVOCATION_ID={run} | grep 'the restart waits'")

with subtest("a node that cannot start pauses before its restart, and holds up no job"):
    override = "/run/systemd/system/aspen.service.d/failing.conf"
    lines = "[Service] ExecStartPre=/missing RestartSec=1h RestartMaxDelaySec=2h"
    node3.succeed(f"mkdir -p $(dirname {override})", f"echo '{lines}' | tr ' ' '\\n' >{override}")
    node3.succeed("systemctl daemon-reload", "systemctl start --no-block aspen")
    wait(node3, "systemctl show -P SubState aspen | grep -x auto-restart && ! systemctl list-jobs | grep aspen")
    node3.fail("systemctl start aspen-ready")
    assert unit_property(node3, "aspen", "NRestarts") == "0"
    node3.succeed("systemctl stop aspen", f"rm {override}", "systemctl daemon-reload")

with subtest("a node that starts long before the others is not ready"):
    override = "/run/systemd/system/aspen-ready.service.d/very-short.conf"
    node1.succeed(f"mkdir -p $(dirname {override})", f"printf '[Service]\\nEnvironment=READY_TIMEOUT=1' >{override}")
    node1.succeed("systemctl daemon-reload", "systemctl start aspen")
    wait(node1, "journalctl --unit=aspen-ready --output=cat | grep 'not ready after 1 s: .'")
    node1.succeed(f"rm {override}", "systemctl daemon-reload")

with subtest("the others start as the same members, and all become ready without help"):
    for machine in [node2, node3]:
        machine.succeed("systemctl start --no-block aspen")
    for machine in FLEET:
        wait(machine, "systemctl is-active aspen-ready")
    assert voters(node2) == founders
    assert get(node2, "without") == "node3"
