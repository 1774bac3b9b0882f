# All machines have the same settings: three host names and a secret. Each resolves its own name to loopback.
fleet = [node1, node2, node3]


def has_voters(machine, count):
    wait(machine, f"test $(aspen --json member list | grep -oE '\"(leader|follower)\"' | wc -l) = {count}")


with subtest("the machines form one cluster"):
    start_all()
    wait_until_serving(*fleet)
    has_voters(node1, 3)
    put(node1, "formed", "by-names")
    assert get(node2, "formed") == get(node3, "formed") == "by-names"
    founders = set(members(node1))

with subtest("a machine that lost its data replaces its old member"):
    node3.succeed("systemctl stop aspen")
    node3.succeed("rm -r /var/lib/private/aspen")
    node3.succeed("systemctl start --no-block aspen")
    wait_until_serving(node3)
    wait_until_applied(node3, "formed", "by-names")
    with_old_ids = "|".join(map(str, founders))
    wait(node1, f"test $(aspen --json member list | tr -d ' ' | grep -oE '\"node_id\":({with_old_ids}),' | wc -l) = 2")
    has_voters(node1, 3)
    assert len(members(node1)) == 3

with subtest("the new member's vote keeps the cluster going"):
    node1.crash()
    put(node3, "without", "node1")
    assert get(node2, "without") == "node1"
