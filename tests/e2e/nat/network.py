"""Two private networks, each behind a masquerading router, and a public host between them.

    voter 1  10.1.0.1 -+
    voter 2  10.1.0.2 -+- router 203.0.113.1 -+- router 203.0.113.2 --- client 10.2.0.1
    voter 3  10.1.0.3 -+                      |
                                    public host 203.0.113.9

The test itself runs on the client.
"""

import os

from host import Host
from routers import ROUTER_RULES, add_switch, plug

PUBLIC_HOST = "203.0.113.9"
VOTERS_ROUTER = "203.0.113.1"
CLIENT_ROUTER = "203.0.113.2"
VOTERS = {1: "10.1.0.1", 2: "10.1.0.2", 3: "10.1.0.3"}
CLIENT = "10.2.0.1"


def reaches(host: Host, address: str, timeout_s: float = 0.5) -> bool:
    """Whether packets get there and back. The kernel at that address refuses a connection to a closed port."""
    return "Connection refused" in host.attempt(f"timeout {timeout_s} bash -c ': </dev/tcp/{address}/9'").stderr


class Network:
    def __init__(self):
        self.client, self.public = Host(os.getpid()), Host.new()
        self.voters = {node_id: Host.new() for node_id in VOTERS}
        add_switch(self.public, PUBLIC_HOST)
        self._add_router(VOTERS_ROUTER, "10.1.0.254", dict(zip(VOTERS.values(), self.voters.values())))
        self._add_router(CLIENT_ROUTER, "10.2.0.254", {CLIENT: self.client})

    def _add_router(self, outside: str, inside: str, hosts: dict[str, Host]) -> None:
        router = Host.new()
        plug(router, outside, self.public, PUBLIC_HOST)
        add_switch(router, inside)
        router.run("tee /proc/sys/net/ipv4/ip_forward", "1")
        router.run("nft --file -", ROUTER_RULES)
        for address, host in hosts.items():
            plug(host, address, router, inside)

    def assert_isolation(self) -> None:
        # The public host has no route to a private address, so its answers also show that the routers masquerade.
        for host in (self.client, *self.voters.values()):
            assert reaches(host, PUBLIC_HOST, timeout_s=30), "a host behind NAT does not reach the public host"
        for address in (*VOTERS.values(), VOTERS_ROUTER):
            assert not reaches(self.client, address), f"the client reaches {address}"
        for address, router in ((VOTERS[1], VOTERS_ROUTER), (CLIENT, CLIENT_ROUTER)):
            self.public.run(f"ip route add {address} via {router}")
            assert not reaches(self.public, address), f"{router} forwards unsolicited packets"
            self.public.run(f"ip route delete {address}")
