"""The scenario of tests/e2e/deploy/run.sh --faults: lost volumes with the other nodes up, down or cut off."""

import os
import shutil
from pathlib import Path

from containers import Container, add_switch, await_voters, from_compose, publish_names
from host import Host, wait_for
from scenario import phase, run


def restart_empty(nodes: list[Container], *more: str) -> None:
    for node in nodes:
        node.lose_volume()
    for node in nodes:
        node.start(*more)


def one_volume(a: Container, b: Container, c: Container, cluster_id: str) -> None:
    nodes = [a, b, c]
    with phase("an empty node that is cut off waits, and replaces its member once it is connected"):
        c.set_connected(False)
        restart_empty([c])
        c.await_log(f"{a.name}:4601 is not reachable")
        c.assert_has_no_cluster()
        c.set_connected(True)
        assert await_voters(nodes, {1, 2, 4}) == cluster_id
    with phase("an empty node that has kept its key replaces its member too"):
        shutil.copy(c.volume / "node/iroh-secret-key", "member-key")
        restart_empty([c], "--secret-key-file=member-key")
        assert await_voters(nodes, {1, 2, 5}) == cluster_id
    with phase("an empty node waits for a quorum while another member is down"):
        b.program.crash()
        restart_empty([c])
        c.await_log("the cluster has no quorum")
        c.assert_has_no_cluster()
        b.start()
        assert await_voters(nodes, {1, 2, 6}) == cluster_id
    with phase("a member that still responds is not replaced when its name leads to an empty node"):
        twin = Container(c.switch, "twin", c.arguments, {}, c.secrets)
        twin.hosts.write_text(f"{a.address} {a.name}\n{b.address} {b.name}\n{twin.address} {c.name}\n")
        twin.start()
        twin.await_log("node 6, which has responded")
        twin.stop()
        await_voters(nodes, {1, 2, 6})
    with phase("a node that cannot reach its own name learns it from the members, at a new address"):
        a.lose_volume()
        a.move()
        publish_names(nodes)
        a.hosts.write_text(f"{b.address} {b.name}\n{c.address} {c.name}\n")
        a.start()
        assert await_voters(nodes, {2, 6, 7}) == cluster_id
        assert a.aspen("get greeting") == "hello"
        publish_names(nodes)


def several_volumes(a: Container, b: Container, c: Container, cluster_id: str) -> None:
    nodes = [a, b, c]
    with phase("two empty nodes start no cluster while the third is cut off, and then name the way out"):
        c.set_connected(False)
        restart_empty([a, b])
        for node in (a, b):
            node.await_log(f"its cluster: {c.name}:4601 is not reachable")
        c.set_connected(True)
        for node in (a, b):
            node.await_log("aspen-node recover")
            node.assert_has_no_cluster()
    with phase("after a recovery of the third they join it"):
        c.stop()
        c.host.run(f"aspen-node recover --yes --data-dir {c.volume}/node")
        c.start()
        recovered = await_voters(nodes, {6, 8, 9})
        assert recovered != cluster_id and b.aspen("get greeting") == "hello"
    with phase("three empty nodes start no cluster with --bootstrap manual"):
        restart_empty(nodes, "--bootstrap=manual")
        for node in nodes:
            node.await_log("does not bootstrap a cluster")
            node.assert_has_no_cluster()
    with phase("without it they start a new one"):
        restart_empty(nodes)
        assert await_voters(nodes, {1, 2, 3}) not in (cluster_id, recovered)


def interrupted_bootstrap(a: Container, b: Container, c: Container) -> None:
    nodes = [a, b, c]
    with phase("a node loses its volume after the others have stored its key, and before the bootstrap"):
        for node in nodes:
            node.lose_volume()
        # It answers, but never learns of the others.
        c.hosts.write_text("")
        for node in nodes:
            node.start()
        for node in (a, b):
            node.await_log("waiting for initial member 3")
        c.lose_volume()
        publish_names(nodes)
        c.start()
        stale = [a, b]
        while stale:
            (node, *_) = wait_for("a node to exit", lambda: [it for it in stale if it.program.poll() is not None])
            assert node.program.returncode == 1 and "start this node again" in node.program.log.read_text()
            stale.remove(node)
            node.start()
        await_voters(nodes, {1, 2, 3})


def play() -> None:
    host = Host(os.getpid())
    add_switch(host)
    a, b, c = nodes = from_compose(host)
    with phase("names with several addresses, and an own name on loopback, form a cluster"):
        publish_names(nodes, more=f"10.9.0.200 {b.name}\n2001:db8::1 {c.name}\n")
        a.hosts.write_text(a.hosts.read_text().replace(f"{a.address} ", "127.0.1.1 "))
        Path("host.conf").write_text("multi on\n")
        for node in nodes:
            node.environment += " RESOLV_HOST_CONF=host.conf"
            node.start()
        cluster_id = await_voters(nodes, {1, 2, 3})
        a.aspen("put greeting hello")
        publish_names(nodes)
    one_volume(a, b, c, cluster_id)
    several_volumes(a, b, c, cluster_id)
    interrupted_bootstrap(a, b, c)


run(play)
