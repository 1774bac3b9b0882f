"""The scenario `untidy`: runs `cluster` on hosts with all of the conditions below, and checks that they applied."""

import json
import re
import tempfile
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from pathlib import Path

from driver import Driver, run, subtest
from machines import FAKETIME_LIBRARY, FLEET, IROH_PORT, Host, cluster

# The least that IPv6 allows.
MTU_BYTES = 1280
SYNC_DELAY_MS = 50
# This node issues the scenario's tickets. Only its process has the wrong time, because containers share one clock.
WRONG_CLOCK_NODE = "node1"
CLOCK_OFFSET = timedelta(days=-3650)
# Each host has the same addresses on them, as with Docker.
BRIDGES = {
    f"br-{index:012x}" if index else "docker0": (f"172.17.{index}.1/24", f"fd00:d0c:{index + 1}::1/64")
    for index in range(20)
}

SLOW_SYNCS_SOURCE = Path(__file__).parents[2] / "it/membership/slow_syncs.c"
SLOW_SYNCS_LIBRARY = "/usr/lib/slow-syncs.so"
NODE_URL = "http://127.0.0.1:4600"
UNIT = """\
[Unit]
After=nftables.service
Before=aspen.service

[Service]
Type=oneshot
ExecStart=ip -batch /etc/untidy/bridges
ExecStart=nft --file /etc/untidy/counters
"""
# Only packets of flows that have had a reply count.
COUNTERS = f"""\
table inet untidy {{
  counter ipv4 {{}}
  counter ipv6 {{}}
  chain input {{
    type filter hook input priority 1;
    iifname eth1 udp dport {IROH_PORT} ct state established meta nfproto ipv4 counter name "ipv4"
    iifname eth1 udp dport {IROH_PORT} ct state established meta nfproto ipv6 counter name "ipv6"
  }}
}}
"""


def ipv6_address(number: int) -> str:
    return f"2001:db8:1::{number}"


def network_files(number: int) -> dict[str, str]:
    commands = []
    for name, (ipv4, ipv6) in BRIDGES.items():
        commands += [
            f"link add {name} up type bridge",
            f"address add {ipv4} dev {name}",
            f"address add {ipv6} dev {name} nodad",
        ]
    uplink = f"[Link]\nMTUBytes={MTU_BYTES}\n[Network]\nAddress={ipv6_address(number)}/64\nLinkLocalAddressing=ipv6\n"
    return {
        "/etc/systemd/network/10-eth1.network.d/untidy.conf": uplink,
        "/etc/untidy/bridges": "\n".join(commands) + "\n",
        "/etc/untidy/counters": COUNTERS,
        "/usr/lib/systemd/system/untidy.service": UNIT,
    }


def build_slow_syncs() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        library = Path(directory, "library.so")
        run("cc", "-shared", "-fPIC", f"-DDELAY_MS={SYNC_DELAY_MS}", "-o", library, SLOW_SYNCS_SOURCE)
        return library.read_bytes()


def hosts() -> dict[str, Host]:
    machines, slow_syncs = cluster(), build_slow_syncs()
    for host in machines.values():
        host.files |= network_files(host.number)
        host.units += ("untidy.service",)
    for name in FLEET:
        host = machines[name]
        # The settings have the first node's IPv4 address, both of the second, and the third's IPv6 address.
        _, second, third = host.settings["peers"]
        second["addresses"].append(f"[{ipv6_address(2)}]:{IROH_PORT}")
        third["addresses"] = [f"[{ipv6_address(3)}]:{IROH_PORT}"]
        variables = f"SLOW_WHILE=/ LD_PRELOAD={SLOW_SYNCS_LIBRARY}"
        if name == WRONG_CLOCK_NODE:
            variables += f":{FAKETIME_LIBRARY} FAKETIME={CLOCK_OFFSET.days:+}d FAKETIME_DONT_FAKE_MONOTONIC=1"
        host.files[SLOW_SYNCS_LIBRARY] = slow_syncs
        host.files["/etc/systemd/system/aspen.service.d/untidy.conf"] = f"[Service]\nEnvironment={variables}\n"
    return machines


def check_interfaces(machine: Driver) -> None:
    links = {link["ifname"]: link for link in json.loads(machine.succeed("ip -json address"))}
    assert links["eth1"]["mtu"] == MTU_BYTES, f"{machine.name} has {links['eth1']}"
    for name, expected in BRIDGES.items():
        found = {f"{address['local']}/{address['prefixlen']}" for address in links[name]["addr_info"]}
        assert found >= set(expected) and "LOWER_UP" in links[name]["flags"], f"{machine.name} has {links[name]}"


def clock_offset(node: Driver) -> timedelta:
    date = node.succeed(f"curl --silent --output /dev/null --write-out '%header{{date}}' {NODE_URL}/health")
    return parsedate_to_datetime(date) - datetime.now(UTC)


def mean_sync_ms(node: Driver) -> float:
    metrics = node.succeed(f"curl --silent --fail {NODE_URL}/metrics")
    values = dict(re.findall(r'^aspen_storage_fsync_seconds_(sum|count)\{file="log"\} (\S+)', metrics, re.MULTILINE))
    return 1000 * float(values["sum"]) / float(values["count"])


def packets_received(node: Driver, version: str) -> int:
    listed = json.loads(node.succeed(f"nft --json list counter inet untidy {version}"))
    return listed["nftables"][-1]["counter"]["packets"]


def check(machines: dict[str, Driver]) -> None:
    """Runs after the scenario."""
    nodes = [machines[name] for name in FLEET]

    with subtest(f"each host has an MTU of {MTU_BYTES}, and {len(BRIDGES)} bridges with the same addresses"):
        for machine in machines.values():
            check_interfaces(machine)

    with subtest(f"only {WRONG_CLOCK_NODE} reports a wrong time"):
        for node in nodes:
            offset, expected = clock_offset(node), CLOCK_OFFSET if node.name == WRONG_CLOCK_NODE else timedelta()
            assert abs(offset - expected) < timedelta(hours=1), f"the clock of {node.name} is off by {offset}"

    with subtest("each node reports slow syncs of its log"):
        for node in nodes:
            mean_ms = mean_sync_ms(node)
            assert mean_ms >= SYNC_DELAY_MS, f"a sync of {node.name} took {mean_ms} ms on average"

    with subtest("the nodes have exchanged packets over both IP versions"):
        for version in ("ipv4", "ipv6"):
            assert any(packets_received(node, version) for node in nodes), f"no node has used {version}"
