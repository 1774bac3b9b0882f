"""Sites whose links have a round trip, jitter, loss and a rate, all of which can change while programs run.

Site N has the public address 203.0.113.N, which belongs to its host or to its host's router. Each pair of sites has a
link of its own. The programs `site-links` and `site-load` are in benches/compare-etcd/sites.
"""

import itertools
import json
import os
import subprocess
from dataclasses import dataclass, replace

from host import PATIENCE_S, Host, Program, wait_for
from routers import GATEWAY, ORDINARY, add_switch, plug

# The packets that may wait for `site-links`. A sender's bursts must not overflow this instead of the link's queue.
INTERFACE_QUEUE_PACKETS = 10_000
# A busy machine must not add to the links' delay.
LINKS_NICENESS = -15
CLIENT_URL = "http://127.0.0.1:4600"


@dataclass(frozen=True)
class Link:
    """All but the round trip apply to each direction. A rate of 0 is unlimited."""

    round_trip_ms: float
    jitter_ms: float = 0
    loss_percent: float = 0
    mbit_s: float = 0
    has_udp: bool = True


class Site:
    def __init__(self, number: int, host: Host, is_behind_nat: bool):
        self.number, self.host, self.edge = number, host, host
        self.address = self.own_address = f"203.0.113.{number}"
        # How clients reach the site's member.
        self.url, self.curl_flags, self.load_flags = CLIENT_URL, "", ""
        if is_behind_nat:
            self.edge, self.own_address = Host.new(), f"10.{number}.0.1"
            add_switch(self.edge, f"10.{number}.0.254")
            self.edge.run("tee /proc/sys/net/ipv4/ip_forward", "1")
            self.edge.run("nft --file -", ORDINARY)
            plug(host, self.own_address, self.edge, f"10.{number}.0.254")

    def request(self, path: str, body: dict | None = None, timeout_s: float = 10) -> dict:
        """Asks the site's member. Returns an empty reply after any failure."""
        data = "" if body is None else "--header content-type:application/json --data @-"
        curl = f"curl -fsS --max-time {timeout_s} {self.curl_flags} {data} {self.url}{path}"
        done = self.host.attempt(curl, json.dumps(body))
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def status(self) -> dict:
        return self.request("/v3/maintenance/status", {})

    def revision(self) -> int:
        """The revision of the member's own state, or 0 if it does not answer."""
        reply = self.request("/v3/kv/range", {"key": "AA==", "serializable": True})
        return int(reply.get("header", {}).get("revision", 0))

    def path_to(self, other: "Site") -> str | None:
        """Whether Aspen's path is `direct` or `relay`."""
        peers = self.request(f"/nodes/{self.number}").get("peers", [])
        return next((peer["path_type"] for peer in peers if peer["node_id"] == other.number), None)

    def load(self, name: str, arguments: str) -> Program:
        flags = f"--endpoint {self.url} {self.load_flags} --prefix {name}{self.number}/"
        return self.host.start(f"{name}{self.number}", f"site-load {flags} {arguments}")


class Testbed:
    def __init__(self, link: Link, count: int = 3, behind_nat: tuple[int, ...] = (), here: int | None = None):
        """The host of the site `here` is this process's own namespace."""
        between = Host.new()
        command = ["nsenter", f"--target={between.pid}", "--net", "site-links", str(count)]
        self.program = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        assert self.program.stdout.readline(), "site-links does not start"
        # Only root may raise a priority.
        between.attempt(f"renice -n {LINKS_NICENESS} -p {self.program.pid}")
        self.sites = [
            Site(number, Host(os.getpid()) if number == here else Host.new(), number in behind_nat)
            for number in range(1, count + 1)
        ]
        for site in self.sites:
            between.run(f"ip link set site{site.number} netns {site.edge.pid}")
            site.edge.run(f"ip link set site{site.number} down")
            site.edge.run(f"ip link set site{site.number} name uplink txqueuelen {INTERFACE_QUEUE_PACKETS} up")
            site.edge.run(f"ip address add {site.address}/32 dev uplink")
            site.edge.run(f"ip route add default via {GATEWAY} dev uplink onlink")
        self.links: dict[frozenset[Site], Link] = {}
        for one, other in itertools.combinations(self.sites, 2):
            self.set(one, other, link)

    def close(self) -> None:
        self.program.communicate(timeout=PATIENCE_S)

    def others(self, site: Site) -> list[Site]:
        return [other for other in self.sites if other is not site]

    def _command(self, source: Site, target: Site, conditions: str = "") -> int:
        print(source.number, target.number, conditions, file=self.program.stdin)
        reply = self.program.stdout.readline()
        assert reply, "site-links has ended"
        return int(reply)

    def _apply(self, one: Site, other: Site, link: Link) -> None:
        conditions = f"{link.round_trip_ms} {link.jitter_ms} {link.loss_percent} {link.mbit_s} {link.has_udp:d}"
        self._command(one, other, conditions)
        self._command(other, one, conditions)

    def set(self, one: Site, other: Site, link: Link) -> None:
        self.links[frozenset((one, other))] = link
        self._apply(one, other, link)

    def cut(self, site: Site) -> None:
        """Drops all packets from and to the site silently."""
        for other in self.others(site):
            self._apply(site, other, replace(self.links[frozenset((site, other))], loss_percent=100))

    def heal(self, site: Site) -> None:
        for other in self.others(site):
            self._apply(site, other, self.links[frozenset((site, other))])

    def received_bytes(self, site: Site) -> int:
        """All that has arrived at the site, with IP headers."""
        return sum(self._command(other, site) for other in self.others(site))


def await_path(one: Site, other: Site, path: str, timeout_s: float = PATIENCE_S) -> None:
    what = f"a {path} path between sites {one.number} and {other.number}"
    wait_for(what, lambda: one.path_to(other) == other.path_to(one) == path, timeout_s, poll_s=1)
