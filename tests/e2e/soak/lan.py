"""Machines on one switch, without a way out. The suite and its clients run on the switch's own host."""

import ipaddress
import json
import os
import re
import signal
from pathlib import Path

from host import Host, wait_for

IPV4 = ipaddress.ip_network("10.7.0.0/16")
IPV6 = ipaddress.ip_network("2001:db8::/64")
# Clients may connect from any of these.
CLIENT_ADDRESSES = ipaddress.ip_network("10.128.0.0/9")
# The kernel doubles the size to which preload.c limits a socket's buffers.
BUFFER_BYTES = 2 * 212_992
PEER_PORT = 4601

ONLY_REPLIES = """
table inet firewall {
  chain output { type filter hook output priority filter; oifname eth0 meta l4proto udp ct state new drop; }
}
"""


def in_url(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def batch(host: Host, commands: list[str]) -> None:
    host.run("ip -batch -", "\n".join(commands))


def block_udp(host: Host, machines: list["Machine"]) -> None:
    """From now on, the host drops the UDP packets of exactly these machines."""
    rules = "".join(f"ether saddr {machine.mac} meta l4proto udp drop;" for machine in machines)
    chain = f"chain input {{ type filter hook input priority filter; {rules} }}"
    host.run("nft --file -", f"flush ruleset; table inet blocked {{ {chain}; }}")


def assert_default_buffers(host: Host) -> None:
    sizes = re.findall(r"\b[rt]b(\d+)", host.run("ss --udp --all --numeric --memory"))
    assert sizes and max(map(int, sizes)) <= BUFFER_BYTES, f"preload.c has no effect: the UDP buffers are {sizes}"


def send_queue_bytes(host: Host) -> int:
    """What the fullest UDP socket holds. Packets to an address that no machine has wait there for three seconds."""
    tables = Path(f"/proc/{host.pid}/net").glob("udp*")
    sockets = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    return max((int(fields[4].partition(":")[0], 16) for fields in sockets), default=0)


def sent_bytes(host: Host) -> int:
    (interface,) = json.loads(host.run("ip -json -statistics link show dev eth0"))
    return interface["stats64"]["tx"]["bytes"]


class Lan:
    def __init__(self, network):
        self.network = network
        self.host = Host(os.getpid())
        self.machines: list[Machine] = []
        self.host.run("ip link add lan address 02:00:00:00:01:00 up type bridge mcast_snooping 0")
        self.host.run(f"ip address add {self.with_prefix(network[1])} dev lan")
        self.host.run(f"ip route replace local {CLIENT_ADDRESSES} dev lo")

    def with_prefix(self, address) -> str:
        return f"{address}/{self.network.prefixlen}" + (" nodad" if self.network == IPV6 else "")

    def add_machine(self) -> "Machine":
        self.machines.append(Machine(self, len(self.machines) + 1))
        return self.machines[-1]

    def forget_neighbours(self) -> None:
        """Empties the ARP caches, as a few minutes would."""
        self.host.run("ip neighbour flush dev lan nud all")
        for machine in self.machines:
            machine.host.run("ip neighbour flush dev eth0 nud all")

    def remove(self) -> None:
        block_udp(self.host, [])
        for machine in self.machines:
            self.host.run(f"ip link delete port{machine.number}")
            os.kill(machine.host.pid, signal.SIGKILL)
        self.host.run("ip link delete lan")


class Machine:
    def __init__(self, lan: Lan, number: int):
        self.lan = lan
        self.number = number
        self.host = Host.new()
        self.mac = f"02:00:00:00:00:{number:02x}"
        self.first_address = self.address = str(lan.network[10 + number])
        self.unused_addresses = (str(lan.network[offset]) for offset in range(8192 * number, 8192 * (number + 1)))
        peer = f"name eth0 address {self.mac} netns {self.host.pid}"
        lan.host.run(f"ip link add port{number} up master lan type veth peer {peer}")
        batch(self.host, ["link set eth0 up", *self._take(self.address)])

    def _take(self, address: str) -> list[str]:
        return [f"address add {self.lan.with_prefix(address)} dev eth0", f"route add default via {self.lan.network[1]}"]

    def move(self, address: str) -> None:
        batch(self.host, [f"address delete {self.lan.with_prefix(self.address)} dev eth0", *self._take(address)])
        self.address = address

    def unplug(self) -> None:
        self.lan.host.run(f"ip link set port{self.number} nomaster")

    def plug(self) -> None:
        self.lan.host.run(f"ip link set port{self.number} master lan")

    def allow_only_replies(self) -> None:
        self.host.run("nft --file -", ONLY_REPLIES)

    def use_temporary_addresses(self) -> None:
        """Turns on IPv6's privacy extensions. These settings belong to the machine's network namespace."""
        for name, value in {"use_tempaddr": "2", "accept_dad": "0", "regen_max_retry": "10000"}.items():
            self.host.run(f"tee /proc/sys/net/ipv6/conf/eth0/{name}", value)

    def renew_temporary_address(self) -> str:
        """Ends the temporary address, as a few days would, and returns the one that the kernel generates next."""
        expired = [f"address delete {address}/64 dev eth0" for address in self._temporary_addresses()]
        batch(self.host, [*expired, f"address change {self.lan.with_prefix(self.address)} dev eth0 mngtmpaddr"])
        return wait_for("a temporary address", self._temporary_addresses)[0]

    def _temporary_addresses(self) -> list[str]:
        (interface,) = json.loads(self.host.run("ip -json address show dev eth0"))
        return [address["local"] for address in interface["addr_info"] if address.get("temporary")]
