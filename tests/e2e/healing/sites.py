"""A public host, or one behind an ordinary router. The test's own namespace is the switch between the sites."""

import ctypes
import os
import signal
import socket
from collections import deque

from host import Host
from routers import GATEWAY, ORDINARY, add_switch, plug

FREE_ADDRESSES = deque(f"203.0.113.{number}" for number in range(1, 254))
LIBC = ctypes.CDLL(None, use_errno=True)
OWN_NAMESPACE = os.open("/proc/self/ns/net", os.O_RDONLY)


def enter(namespace: int) -> None:
    """Moves the calling thread. Python has `os.setns` only from 3.12 on."""
    assert LIBC.setns(namespace, 0) == 0, f"cannot enter a namespace: {os.strerror(ctypes.get_errno())}"


class Site:
    def __init__(self, internet: Host, *, is_public: bool):
        self.is_public, self.address = is_public, FREE_ADDRESSES.popleft()
        self.host = self.edge = Host.new()
        plug(self.edge, self.address, internet, GATEWAY)
        if not is_public:
            network = f"10.{self.address.rpartition('.')[2]}.0"
            self.host = Host.new()
            add_switch(self.edge, f"{network}.254")
            self.edge.run("tee /proc/sys/net/ipv4/ip_forward", "1")
            self.edge.run("nft --file -", ORDINARY)
            plug(self.host, f"{network}.1", self.edge, f"{network}.254")

    def readdress(self) -> None:
        FREE_ADDRESSES.append(self.address)
        self.address = FREE_ADDRESSES.popleft()
        self.edge.run("ip address flush dev uplink")
        self.edge.run(f"ip address add {self.address}/24 dev uplink")
        self.edge.run(f"ip route replace default via {GATEWAY}")

    def remove(self) -> None:
        self.edge.run("ip link delete uplink")
        FREE_ADDRESSES.append(self.address)
        for pid in {self.host.pid, self.edge.pid}:
            os.kill(pid, signal.SIGKILL)

    def connect(self, port: int, timeout_s: float) -> socket.socket:
        """Connects to the host's loopback address, without the cost of a process for each request."""
        with open(f"/proc/{self.host.pid}/ns/net") as namespace:
            enter(namespace.fileno())
        try:
            return socket.create_connection(("127.0.0.1", port), timeout_s)
        finally:
            enter(OWN_NAMESPACE)
