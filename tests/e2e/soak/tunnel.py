"""The scenario in which `aspen connect` has dialed a member at many addresses, and that member is switched off."""

import itertools
import json
import time
from argparse import Namespace
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from cluster import REQUEST_TIMEOUT_S, Cluster, Member
from host import wait_for
from lan import assert_default_buffers, batch, block_udp
from preload import Preload
from scenario import phase
from writes import FAILOVER_MAX_S, await_write, verify_writes, writing

PORT = 2379
# A tunnel dials only at a failover, which takes seconds. So the member has as many addresses at once as it announces.
EXTRA_ADDRESSES_COUNT = 15
# In this time without any member, the tunnel dials the dead one until that dial times out.
OUTAGE_S = 10


class Tunnel:
    name = "the tunnel"

    def __init__(self, cluster: Cluster):
        self.cluster = cluster
        self.host = cluster.lan.host
        self.members = {member.node_id(): member for member in cluster.members}
        Path("ticket").write_text(cluster.members[0].aspen("client add laptop --role root"))
        command = f"aspen --json --timeout 60 connect --ticket-file ticket --listen 127.0.0.1:{PORT}"
        self.program = self.host.start("connect", f"{Preload('connect').env} HOME={Path.cwd()} {command}")
        wait_for("the tunnel to connect", self.member)
        assert_default_buffers(self.host)

    def close(self) -> None:
        self.program.crash()

    def connect(self) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", PORT, timeout=REQUEST_TIMEOUT_S)

    def member(self) -> Member | None:
        self.program.assert_running()
        lines = self.program.lines()
        return self.members[json.loads(lines[-1])["node_id"]] if lines else None

    def switch_to(self, member: Member) -> None:
        block_udp(self.host, [other.machine for other in self.cluster.without(member)])
        wait_for(f"the tunnel to use {member.name}", lambda: self.member() is member, FAILOVER_MAX_S)
        await_write(self.cluster, self)

    def dialed_addresses(self, member: Member) -> set[str]:
        """No other program on the tunnel's host uses a member's extra addresses, so the ARP cache shows the dials."""
        neighbours = json.loads(self.host.run("ip -json neighbour show dev lan"))
        return {neighbour["dst"] for neighbour in neighbours if neighbour.get("lladdr") == member.machine.mac}


def dial_often(tunnel: Tunnel, member: Member, other: Member, count: int) -> None:
    dialed: set[str] = set()
    removals: list[str] = []
    for turn in itertools.count(2):
        assert turn <= 5 + 2 * count // EXTRA_ADDRESSES_COUNT, f"the tunnel has dialed only {len(dialed)} addresses"
        # A node announces only one address of each subnet.
        addresses = [f"10.7.{1 + subnet}.{turn}/24" for subnet in range(EXTRA_ADDRESSES_COUNT)]
        batch(member.host, removals + [f"address add {address} dev eth0" for address in addresses])
        removals = [f"address delete {address} dev eth0" for address in addresses]
        tunnel.switch_to(other)
        tunnel.switch_to(member)
        dialed |= tunnel.dialed_addresses(member)
        if len(dialed) >= count:
            return


def connect(options: Namespace) -> None:
    """`aspen connect` has dialed a member at many addresses, and that member dies."""
    with Cluster() as cluster, closing(Tunnel(cluster)) as tunnel:
        # A tunnel dials the member with the lowest ID first.
        member, second, third = (tunnel.members[node_id] for node_id in sorted(tunnel.members))
        second.lead()
        with phase(f"the tunnel dials {member.name} at {options.addresses} addresses"):
            dial_often(tunnel, member, second, options.addresses)
        with phase(f"without {member.name}, the tunnel fails over between the others, also after an outage"):
            with writing(cluster, [tunnel]) as writes:
                member.switch_off()
                tunnel.switch_to(second)
                tunnel.switch_to(third)
                block_udp(tunnel.host, cluster.lan.machines)
                time.sleep(OUTAGE_S)
                tunnel.switch_to(second)
            writes.assert_no_full_buffer()
            verify_writes(cluster, [second, third])
