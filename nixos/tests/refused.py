# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# A cluster secret that is too short reaches all machines, and stops none of them.
FLEET = [node1, node2, node3]
SECRET = "/var/lib/cluster-secret"


def pids() -> list[str]:
    return [unit_property(machine, "aspen", "MainPID") for machine in FLEET]


start_all()
wait_until_serving(*FLEET)
for machine in FLEET:
    put(machine, machine.name, "serves")
    wait(machine, "systemctl is-system-running")
first_pids = pids()

with subtest("a switch that changes nothing leaves the node alone"):
    switch_without_restart(node1)
    node1.fail("journalctl --unit=aspen --output=cat | grep 'reloaded the configuration'")

with subtest("the reload fails on each machine"):
    for machine in FLEET:
        machine.succeed(f"cp -p {SECRET} {SECRET}.good", f"echo short >{SECRET}")
        machine.fail("systemctl reload aspen")
        wait(machine, "journalctl --unit=aspen --output=cat | grep 'cannot reload the configuration'")

with subtest("a switch that would reload the node fails, with the reason"):
    assert "cluster secret" in node2.fail(f"{switch_command()} 2>&1")

with subtest("a switch that would restart the node fails each time, and the old processes keep serving"):
    for _ in range(2):
        assert "cluster secret" in node1.fail(f"{switch_command('tuned')} 2>&1")
    assert pids() == first_pids
    put(node1, "after", "refusal")

with subtest("a rollback with the right secret restarts nothing"):
    for machine in FLEET:
        machine.succeed(f"cp -p {SECRET}.good {SECRET}")
        switch_without_restart(machine)
        wait(machine, "journalctl --unit=aspen --output=cat | grep 'reloaded the configuration'")
        machine.succeed("systemctl is-system-running")

with subtest("a refused switch restarts the node when it is repeated with the right secret"):
    node1.succeed(f"echo short >{SECRET}")
    node1.fail(switch_command("tuned"))
    # A reload does not make up for the restart.
    node1.succeed(f"cp -p {SECRET}.good {SECRET}", "systemctl reload aspen", "systemctl is-failed aspen-switch")
    node1.succeed(switch_command("tuned"))
    assert pids()[0] != first_pids[0]
    assert get(node1, "after") == "refusal"

with subtest("status and doctor show a refused reload"):
    node3.succeed(f"echo short >{SECRET}")
    node3.fail("systemctl reload aspen")
    for command in ["status", "doctor"]:
        wait(node3, f"(aspen {command} 2>&1 || true) | grep -i reload")
