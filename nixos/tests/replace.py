# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# Machines with declared keys are reinstalled and swapped, without any command to the cluster.


def wait_for_voters(*expected: Any) -> None:
    """Waits until these machines vote, and the cluster has no other member."""
    for machine in expected:
        machine.wait_for_unit("aspen-ready.service")
    names = " ".join(sorted(machine.name for machine in expected))
    listed = "aspen --json member list | tr -d ' ' | grep -oE '\"name\":\"[^\"]+' | cut -d '\"' -f 4 | sort | xargs"
    wait(node1, f"test \"$({listed})\" = '{names}'")
    assert len(voters(node1)) == len(members(node1)) == len(expected), members(node1)


start_all()
wait_for_voters(node1, node2, node3)
put(node1, "kept", "all-along")

with subtest("a reinstalled machine replaces its old member"):
    node3.succeed("systemctl stop aspen", "rm -r /var/lib/private/aspen", "sync")
    node3.crash()
    node3.start()
    wait_for_voters(node1, node2, node3)
    assert 3 not in members(node1)
    wait_until_applied(node3, "kept", "all-along")

with subtest("a switch swaps a dead machine for a new one, and restarts no node"):
    node3.crash()
    replacement.succeed("systemctl start --no-block aspen")
    for machine in [node1, node2]:
        switch_without_restart(machine, "swapped")
    wait_for_voters(node1, node2, replacement)
    wait_until_applied(replacement, "kept", "all-along")
    put(replacement, "from", "replacement")

with subtest("a rollback swaps them back"):
    replacement.crash()
    for machine in [node1, node2]:
        switch_without_restart(machine)
    node3.start()
    wait_for_voters(node1, node2, node3)
    wait_until_applied(node3, "from", "replacement")

with subtest("the cluster survives the loss of another machine"):
    node1.crash()
    put(node3, "without", "node1")
    assert get(node2, "without") == "node1"
