"""The machines of each scenario: what nixos/tests/default.nix says by services.aspen, in a host's own files."""

import json
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from network import PREFIX_LENGTH, address
from stores import DISK_RESERVE_BYTES

NIXOS_TESTS = Path(__file__).parents[3] / "nixos" / "tests"
# For tests alone, as everyone can read them.
KEYS = json.loads((NIXOS_TESTS / "keys.json").read_text())
IROH_PORT = 4601
RELAY_PORT = 4602
FLEET = ("node1", "node2", "node3")
FAKETIME_LIBRARY = f"/usr/lib/{os.uname().machine}-linux-gnu/faketime/libfaketime.so.1"

# What openFirewall amounts to. Everything else that comes from outside is dropped.
FIREWALL = """\
flush ruleset
table inet filter {
  chain input {
    type filter hook input priority 0; policy drop;
    iif lo accept
    ct state established,related accept
    meta l4proto { 1, 58 } accept comment "ICMP, whose names a small system does not know"
    %s
  }
}
"""

# An ordinary router, whose eth1 faces the internet: it keeps a socket's port, and admits only replies.
ROUTER = """\
table ip router {
  chain postrouting {
    type nat hook postrouting priority 100;
    oifname "eth1" masquerade
  }
  chain forward {
    type filter hook forward priority 0;
    iifname "eth1" ct state != { established, related } drop
  }
}
"""

# What an operator does by hand where NixOS has a switch.
SWITCH = """\
#!/bin/sh -e
cat > /etc/aspen/aspen.toml <<'END'
{settings}END
mkdir -p /etc/systemd/system/aspen-ready.service.d
printf '[Service]\\nEnvironment=READY_TIMEOUT={timeout}\\n' > /etc/systemd/system/aspen-ready.service.d/timeout.conf
systemctl daemon-reload
systemctl restart aspen
systemctl start aspen-ready
"""
# As in aspen-ready.service.
READY_TIMEOUT_S = 120


@dataclass
class Host:
    """A machine before its first start."""

    number: int
    settings: dict[str, object]
    vlans: tuple[int, ...] = (1,)
    routes: list[tuple[str, str]] = field(default_factory=list)
    # Whether the node starts with the machine.
    starts: bool = True
    open_ports: str = f"udp dport {IROH_PORT} accept"
    files: dict[str, str | bytes] = field(default_factory=dict)
    units: tuple[str, ...] = ()
    # Files of the system without which the scenario would show nothing.
    needs: tuple[str, ...] = ()

    def all_files(self) -> dict[str, str | bytes]:
        files = {"/etc/aspen/aspen.toml": self._settings_file({}), "/etc/nftables.conf": FIREWALL % self.open_ports}
        return files | self.files

    def _settings_file(self, changes: dict[str, object]) -> str:
        return toml(self.settings | changes | {"storage_options.disk_reserve_bytes": DISK_RESERVE_BYTES})

    def specialise(self, name: str, changes: dict[str, object], timeout_s: int = READY_TIMEOUT_S) -> None:
        """Lets the host switch to changed settings and back."""
        self.files["/etc/tmpfiles.d/booted-system.conf"] = "L /run/booted-system - - - - /opt/system\n"
        for path, settings, timeout in [("", {}, READY_TIMEOUT_S), (f"/specialisation/{name}", changes, timeout_s)]:
            script = SWITCH.format(settings=self._settings_file(settings), timeout=timeout)
            self.files[f"/opt/system{path}/bin/switch-to-configuration"] = script

    def all_units(self) -> tuple[str, ...]:
        return ("nftables.service", *(("aspen.service",) if self.starts else ()), *self.units)


def toml(settings: dict[str, object]) -> str:
    """Settings as a file: strings, numbers and lists of strings are written as in JSON, peers and clients as tables."""
    tables = ("peers", "client_keys")
    lines = [f"{key} = {json.dumps(value)}" for key, value in settings.items() if key not in tables]
    for name in tables:
        for table in settings.get(name, []):
            lines += ["", f"[[{name}]]", *(f"{key} = {json.dumps(value)}" for key, value in table.items())]
    return "\n".join(lines) + "\n"


def peers(**common: object) -> list[dict[str, object]]:
    """The fleet, described once."""
    return [
        {"node_id": number, "public_key": KEYS[name]["public"], "addresses": [f"{address(1, number)}:{IROH_PORT}"]}
        | {"name": name}
        | common
        for number, name in enumerate(FLEET, 1)
    ]


def member(number: int, fleet: list[dict[str, object]], **more: object) -> Host:
    """One of three that found a cluster together."""
    settings = {"node_id": number, "bootstrap": "static", "peers": fleet} | more
    return Host(number, settings, files=secret_key(f"node{number}"))


def secret_key(name: str) -> dict[str, str]:
    return {"/etc/credstore/aspen.iroh-secret-key": KEYS[name]["secret"] + "\n"}


def members() -> dict[str, Host]:
    return {name: member(number, peers()) for number, name in enumerate(FLEET, 1)}


def cluster() -> dict[str, Host]:
    clients = [{"name": "monitor", "public_key": KEYS["monitor"]["public"], "prefixes": [""], "read_only": True}]
    hosts = {name: member(number, peers(), client_keys=clients) for number, name in enumerate(FLEET, 1)}
    key = {"/etc/monitor.key": KEYS["monitor"]["secret"]}
    return hosts | {"laptop": Host(4, {}, starts=False, open_ports="", files=key)}


def names() -> dict[str, Host]:
    """Like NixOS and Debian, each machine resolves its own name to a loopback address."""
    secret = {"/etc/credstore/aspen.cluster-secret": "for-tests-alone-as-everyone-can-read-it\n"}
    addresses = {name: address(1, number) for number, name in enumerate(FLEET, 1)}
    hosts = {}
    for number, own in enumerate(FLEET, 1):
        table = "".join(f"{ip} {name}\n" for name, ip in (addresses | {own: "127.0.0.2"}).items())
        hosts[own] = Host(number, {"initial_cluster": FLEET}, files=secret | {"/etc/hosts": table})
    return hosts


def switch() -> dict[str, Host]:
    hosts = names()
    for host in hosts.values():
        host.units = ("aspen-ready.service",)
        host.specialise("tuned", {"storage_options.cache_bytes": 64 * 1024 * 1024})
    hosts["node3"].specialise("broken", {"iroh_addr": f"127.0.0.1:{IROH_PORT}"}, timeout_s=5)
    return hosts


def lifecycle() -> dict[str, Host]:
    settings = {"node_id": 9, "bootstrap": "manual", "peers": peers()}
    return members() | {
        "joiner": Host(4, {}, starts=False),
        "replacement": Host(9, settings, starts=False, files=secret_key("replacement")),
    }


def backup() -> dict[str, Host]:
    often = "[Timer]\nOnCalendar=\nOnCalendar=*:*:0/5\nRandomizedDelaySec=0\nAccuracySec=1s\n"
    keep = "[Service]\nEnvironment=BACKUP_KEEP=2\n"
    return {
        "source": Host(
            1,
            {"node_id": 1},
            files={
                "/etc/systemd/system/aspen-backup.timer.d/often.conf": often,
                "/etc/systemd/system/aspen-backup.service.d/keep.conf": keep,
            },
            units=("aspen-backup.timer",),
        ),
        "fresh": Host(2, {"node_id": 1}),
        "node": Host(3, {"node_id": 1}, units=("aspen-backup-follow.service",)),
    }


def relay() -> dict[str, Host]:
    """Two nodes share a network with the first alone, which serves the relay under its first address."""
    url = f"http://{address(1, 1)}:{RELAY_PORT}"
    fleet = peers(addresses=[], relay_url=url)
    hosts = {
        name: member(number, fleet, network_profile="wan", iroh_relay=url) for number, name in enumerate(FLEET, 1)
    }
    hosts["node1"].vlans = (1, 2)
    hosts["node1"].settings |= {"serve_relay": f"0.0.0.0:{RELAY_PORT}"}
    hosts["node1"].open_ports += f"\n    tcp dport {RELAY_PORT} accept"
    hosts["node3"].vlans = (2,)
    hosts["node3"].routes = [(address(1, 1), address(2, 1))]
    return hosts


def sites() -> dict[str, Host]:
    """Network 1 stands for the internet. berlin is on it, and the other two are each behind a router."""
    url = f"http://{address(1, 1)}:{RELAY_PORT}"
    public, *private = peers(relay_url=url)
    settings = {"bootstrap": "static", "iroh_relay": url, "peers": [public, *(p | {"addresses": []} for p in private)]}
    berlin = Host(1, settings | {"serve_relay": f"0.0.0.0:{RELAY_PORT}"}, files=secret_key("node1"))
    berlin.open_ports += f"\n    tcp dport {RELAY_PORT} accept"
    hosts = {"berlin": berlin}
    router = {"/etc/nftables.conf": FIREWALL % "" + ROUTER, "/etc/sysctl.d/router.conf": "net.ipv4.ip_forward = 1\n"}
    for vlan, name in [(2, "paris"), (3, "home")]:
        router_number = 10 + vlan
        route = (f"{address(1, 0)}/{PREFIX_LENGTH}", address(vlan, router_number))
        hosts[f"router{vlan}"] = Host(router_number, {}, vlans=(1, vlan), starts=False, files=router)
        hosts[name] = Host(vlan, settings, vlans=(vlan,), routes=[route], files=secret_key(f"node{vlan}"))
    return hosts


def trouble() -> dict[str, Host]:
    files = {"/etc/faketime-library": FAKETIME_LIBRARY + "\n"}
    # The loader ignores a missing library, and the clock would stay right.
    return {"node": Host(1, {"node_id": 1}, files=files, needs=(FAKETIME_LIBRARY,))}


SCENARIOS: dict[str, Callable[[], dict[str, Host]]] = {
    "cluster": cluster,
    "names": names,
    "partition": members,
    "crash": members,
    "lifecycle": lifecycle,
    "upgrade": members,
    "switch": switch,
    "relay": relay,
    "sites": sites,
    "backup": backup,
    "trouble": trouble,
}
