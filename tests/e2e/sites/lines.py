"""Compares what `aspen doctor` says about a kind of home line with what then happens.

The sites have the settings of docs/operating/three-sites.md. The first one fails, and then a home's router reconnects.
The file /etc/hosts stands for dynamic DNS without a cache. The argument selects one scenario by its function's name.
"""

import itertools
import json
import os
import sys
import time
from pathlib import Path

from host import Host, wait_for
from routers import GATEWAY, ORDINARY, SYMMETRIC, add_switch
from run import FAILOVER_MAX_S, PAUSE_MAX_S, Site, await_writes
from scenario import note, phase, run
from stores import DISK_RESERVE_BYTES

# A carrier's NAT that gives a socket one public port for all destinations, but not the socket's own.
CARRIER = ORDINARY.replace("masquerade", "meta l4proto udp masquerade to :20000-29999; oifname uplink masquerade")
FIREWALL_V6 = """table ip6 router { chain forward {
  type filter hook forward priority filter; iifname uplink ct state != { established, related } drop
}; }"""
GATEWAY_V6 = "2001:db8::ff"
# The last parts of the IPv6 addresses in a home.
ROUTER, MACHINE = "1", "2"
# Twice what a reconnect may take. Voters that write nothing for so long count as parted.
PARTED_S = 20
# The number of equal answers in a row after which doctor's verdict counts. Addresses spread within seconds.
STEADY_COUNT = 4
POLL_S = 0.5
# The minute in which doctor notices a forwarded port, and time for a steady verdict on a busy machine.
VERDICT_MAX_S = 80
IDLE_S = 5
# An upload keeps this queue full, so that packets wait a second in the router.
SLOW_UPLINK = "tbf rate 2mbit burst 16k limit 280k"
SINK = "import socket; line = socket.create_server(('', 9000)).accept()[0]; all(iter(lambda: line.recv(65536), b''))"
UPLOAD = """import socket, sys
line = socket.create_connection((sys.argv[1], 9000))
line.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b'cubic')
line.sendall(bytes(40_000_000))"""


class Line(Site):
    """A site whose name follows its addresses."""

    def __init__(self, internet: Host, number: int, router_rules: str = ""):
        super().__init__(internet, number, router_rules)
        self.name = f"site{number}.test"
        # The IPv6 prefix of the machine, and the last part of the address in its AAAA record, if it has one.
        self.prefix, self.named_suffix = "", MACHINE
        self.days = itertools.count(1)

    def forward_port(self) -> "Line":
        rule = f"iifname uplink udp dport 4601 dnat to 10.{self.number}.0.1"
        chain = f"chain prerouting {{ type nat hook prerouting priority dstnat; {rule}; }}"
        self.edge.run("nft --file -", f"table ip router {{ {chain}; }}")
        self.edge.run("nft insert rule ip router forward ct status dnat accept")
        return self

    def add_ipv6(self) -> None:
        self.edge.run(f"ip address add 2001:db8::{self.number}/64 dev uplink nodad")
        self.edge.run(f"ip -6 route add default via {GATEWAY_V6}")
        if self.host is not self.edge:
            self.edge.run("tee /proc/sys/net/ipv6/conf/all/forwarding", "1")
            self.edge.run("nft --file -", FIREWALL_V6)
            self.edge.run("ip address add fe80::1/64 dev switch nodad")
            self.host.run("ip -6 route add default via fe80::1 dev uplink")
            self.take_prefix()

    def take_prefix(self) -> None:
        """The old prefix stays on the machine, deprecated, and leads nowhere."""
        old, self.prefix = self.prefix, f"2001:db8:{self.number}:{next(self.days)}"
        self.internet.run(f"ip route add {self.prefix}::/64 via 2001:db8::{self.number}")
        self.edge.run(f"ip address add {self.prefix}::1/64 dev switch nodad")
        self.host.run(f"ip address add {self.prefix}::2/64 dev uplink nodad valid_lft 7200 preferred_lft 3600")
        if old:
            self.internet.run(f"ip route del {old}::/64")
            self.edge.run(f"nft insert rule ip6 router forward ip6 saddr {old}::/64 drop")
            self.host.run(f"ip address replace {old}::2/64 dev uplink nodad valid_lft 7200 preferred_lft 0")

    def records(self) -> list[str]:
        if self.prefix:
            return [self.address, f"{self.prefix}::{self.named_suffix}"] if self.named_suffix else [self.address]
        return [self.address, f"2001:db8::{self.number}"] if "2001:" in self.host.run("ip address") else [self.address]

    def writes(self) -> bool:
        """Uses curl, because many scenarios run at once, and a start of `aspen` takes more CPU time."""
        put = """--data '{"key": "a2V5"}' http://127.0.0.1:4600/v3/kv/put"""
        return self.host.succeeds(f"curl -fsS --max-time 2 {put}")

    def diagnose(self) -> dict | None:
        return json.loads(self.host.attempt("curl -fsS --max-time 10 http://127.0.0.1:4600/doctor").stdout or "null")

    def warnings(self) -> list[dict] | None:
        """Doctor's findings other than notes, or None without a diagnosis. The test's disk may be volatile."""
        diagnosis = self.diagnose()
        return diagnosis and [
            it for it in diagnosis["findings"] if it["severity"] != "note" and it["code"] != "volatile_data_dir"
        ]


class Cluster:
    def __init__(self, sites: list[Line], named: list[Line] | None = None):
        """The first site serves the relay if it is public. `named` are the sites with a name in `peers`."""
        self.sites, self.first, self.homes = sites, sites[0], sites[1:3]
        relay = f"http://{self.first.name}:4602" if self.first.host is self.first.edge else "disabled"
        settings = f'iroh_relay = "{relay}"\nstorage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}\n'
        for site in sites:
            key = site.host.run(f"aspen-node keygen --out aspen{site.number}.key")
            settings += f'[[peers]]\nnode_id = {site.number}\npublic_key = "{key}"\n'
            if site in (named or sites):
                settings += f'addresses = ["{site.name}:4601"]\n'
        Path("aspen.toml").write_text(settings)
        self.publish()
        with phase("the cluster forms"):
            for site in sites:
                serves = f"--serve-relay [::]:4602 --iroh-relay http://{site.name}:4602"
                site.start_voter(serves if site.host is site.edge else "")
            await_writes(sites)

    def publish(self) -> None:
        Path("hosts").write_text("".join(f"{ip} {site.name}\n" for site in self.sites for ip in site.records()))

    def await_path(self, kind: str) -> None:
        for site, other in itertools.permutations(self.homes):
            wait_for(f"a {kind} path", lambda s=site, o=other: s.path_to(o)[0] == kind, poll_s=POLL_S)

    def await_ipv6_path(self) -> None:
        for site, other in itertools.permutations(self.homes):
            wait_for("a path over IPv6", lambda s=site, o=other: o.prefix in str(s.path_to(o)), poll_s=POLL_S)

    def await_verdict(self, code: str = "", line: str = "") -> None:
        """Waits until doctor has steadily only the warning `code`, which names the `line`, or has none."""
        answers: list[list[dict] | None] = []

        def is_expected(found: list[dict] | None) -> bool:
            if found is None or [it["code"] for it in found] != [code] * bool(code):
                return False
            return all(line in it["message"] for it in found)

        def is_steady() -> bool:
            answers.append(self.homes[len(answers) % 2].warnings())
            return len(answers) >= STEADY_COUNT and all(map(is_expected, answers[-STEADY_COUNT:]))

        with phase(f"doctor warns of a line that `{line}`" if code else "doctor is silent"):
            try:
                wait_for("that verdict", is_steady, VERDICT_MAX_S, POLL_S)
            except AssertionError as error:
                raise AssertionError(f"doctor's last answers were {answers[-2:]}") from error

    def lose_first(self) -> None:
        self.first.cut()
        self.first.node.crash()

    def reconnect(self, *sites: Line) -> None:
        for site in sites:
            site.readdress()
            if site.prefix:
                site.take_prefix()
        self.publish()

    def survives(self) -> None:
        self.await_verdict()
        with phase("the homes go on without the first site"):
            self.lose_first()
            await_writes(self.homes, FAILOVER_MAX_S)
        for home in reversed(self.homes):
            with phase(f"they go on after site {home.number} reconnects"):
                self.reconnect(home)
                await_writes(self.homes, PAUSE_MAX_S)

    def is_parted_by_a_reconnect(self, line: str) -> None:
        self.await_verdict("reconnect_needs_third", line)
        with phase("the homes go on without the first site"):
            self.lose_first()
            await_writes(self.homes, FAILOVER_MAX_S)
        self.reconnect(self.homes[1])
        self.stays_parted("a reconnect")

    def stays_parted(self, cause: str) -> None:
        with phase(f"{cause} parts the homes until the first site returns"):
            until = time.monotonic() + PARTED_S
            while time.monotonic() < until:
                assert not any(home.writes() for home in self.homes), "the warning was needless"
                time.sleep(POLL_S)
            note(f"no writes for {PARTED_S} s, and then from the return on:")
            self.first.heal()
            self.first.start(self.first.flags)
            await_writes(self.homes)


def server_and_homes(internet: Host, rules: str) -> list[Line]:
    return [Line(internet, 1), Line(internet, 2, rules), Line(internet, 3, rules)]


def with_ipv6(internet: Host, rules: str, named_suffix: str) -> list[Line]:
    # A bridge would take the MAC address of a port, and lose it when that site is cut off.
    internet.run("ip link set switch address 02:00:00:00:00:01")
    internet.run(f"ip address add {GATEWAY_V6}/64 dev switch nodad")
    internet.run("tee /proc/sys/net/ipv6/conf/all/forwarding", "1")
    sites = server_and_homes(internet, rules)
    for site in sites:
        site.named_suffix = named_suffix
        site.add_ipv6()
    return sites


def ds_lite(internet: Host, named_suffix: str) -> Cluster:
    cluster = Cluster(with_ipv6(internet, CARRIER, named_suffix))
    cluster.await_path("direct")
    return cluster


def ordinary_with_names(internet: Host) -> None:
    cluster = Cluster(server_and_homes(internet, ORDINARY))
    cluster.await_path("direct")

    def count_bytes() -> int:
        counters = json.loads(cluster.homes[0].edge.run("ip -json -statistics link show uplink"))[0]["stats64"]
        return counters["rx"]["bytes"] + counters["tx"]["bytes"]

    with phase("the cluster idles under the first site's leadership"):
        wait_for("the transfer", lambda: cluster.first.host.succeeds("aspen member transfer-leader 1"))
        before = count_bytes()
        time.sleep(IDLE_S)
        note(f"a home sends and receives {(count_bytes() - before) / IDLE_S / 1000:.0f} kB/s")
    cluster.survives()


def ordinary_without_names(internet: Host) -> None:
    sites = server_and_homes(internet, ORDINARY)
    cluster = Cluster(sites, named=sites[:2])
    cluster.await_path("direct")
    cluster.is_parted_by_a_reconnect("is behind an ordinary router")


def one_forwarded_port(internet: Host, other_rules: str = ORDINARY) -> None:
    sites = [Line(internet, 1), Line(internet, 2, ORDINARY).forward_port(), Line(internet, 3, other_rules)]
    cluster = Cluster(sites, named=sites[:2])
    cluster.await_path("direct")
    cluster.survives()


def symmetric_with_forwarded_port(internet: Host) -> None:
    one_forwarded_port(internet, SYMMETRIC)


def carrier(internet: Host) -> None:
    cluster = Cluster(server_and_homes(internet, CARRIER))
    cluster.await_path("direct")
    cluster.is_parted_by_a_reconnect("is behind a NAT that changes its port")


def symmetric(internet: Host) -> None:
    cluster = Cluster(server_and_homes(internet, SYMMETRIC))
    cluster.await_path("relay")
    cluster.await_verdict("relay_on_member", "is behind a NAT that changes its port")
    cluster.lose_first()
    cluster.stays_parted("the loss of the first site")


def symmetric_with_learner(internet: Host) -> None:
    sites = [*server_and_homes(internet, SYMMETRIC), Line(internet, 4)]
    cluster = Cluster(sites, named=[sites[0], sites[3]])
    admin = cluster.first.host
    wait_for("a learner", lambda: admin.succeeds("aspen member demote 4") or '"learner"' in sites[0].get("/cluster"))
    cluster.await_path("relay")
    cluster.survives()
    assert cluster.homes[0].path_to(cluster.homes[1]) == ("relay", f"http://{sites[3].name}:4602/")


def ds_lite_with_names(internet: Host) -> None:
    ds_lite(internet, MACHINE).survives()


def ds_lite_without_names(internet: Host) -> None:
    """The names have the routers' addresses, which lead to no machine."""
    ds_lite(internet, ROUTER).is_parted_by_a_reconnect("has an IPv6 prefix that can change")


def dual_stack_with_forwarded_port(internet: Host) -> None:
    """One home has a name, with only an A record. The paths use IPv6, so that home does not announce that address."""
    sites = with_ipv6(internet, ORDINARY, named_suffix="")
    server = sites[0]
    server.records = lambda: [f"2001:db8::{server.number}"]
    # Otherwise the server would tell the homes their routers' IPv4 addresses.
    server.edge.run("ip -4 route flush dev uplink")
    cluster = Cluster(sites, named=sites[:2])
    cluster.await_ipv6_path()
    cluster.await_verdict("reconnect_needs_third", "has an IPv6 prefix that can change")
    sites[1].forward_port()
    cluster.survives()


def shared_private_network(internet: Host) -> None:
    """Two machines without names have leased IPv6 prefixes and a common private network, as in a cloud."""
    sites = with_ipv6(internet, CARRIER, MACHINE)
    one, other = (site.host for site in sites[1:])
    one.run(f"ip link add private type veth peer name private netns {other.pid}")
    for site, peer in itertools.permutations(sites[1:]):
        site.host.run(f"ip address add 172.16.0.{site.number}/24 dev private")
        site.host.run("ip link set private up")
        # The members could also choose the private network, or punch a hole through the carriers' NAT, and would keep
        # that path. These rules make them choose IPv6, and let probes pass through the private network.
        rules = f"iifname private udp sport 4601 udp dport 4601 drop; ip saddr {peer.address} udp dport 4601 drop"
        chain = f"chain input {{ type filter hook input priority filter; {rules}; }}"
        site.host.run("nft --file -", f"table ip choice {{ {chain}; }}")
    cluster = Cluster(sites, named=sites[:1])
    cluster.await_ipv6_path()
    cluster.await_verdict()
    for host in (one, other):
        host.run("nft delete table ip choice")
    cluster.survives()


def three_homes(internet: Host) -> None:
    cluster = Cluster([Line(internet, number, ORDINARY) for number in (1, 2, 3)])
    cluster.await_verdict()
    with phase("all three reconnect at once"):
        cluster.reconnect(*cluster.sites)
        await_writes(cluster.sites, PAUSE_MAX_S)
    cluster.survives()


def full_uplink(internet: Host) -> None:
    cluster = Cluster(server_and_homes(internet, ORDINARY))
    server, home = cluster.first, cluster.homes[0]
    wait_for("the transfer", lambda: server.host.succeeds("aspen member transfer-leader 1"))
    with phase("beside an upload, doctor calls late members slow, and finds a quorum between two writes"):
        home.edge.run(f"tc qdisc add dev uplink root {SLOW_UPLINK}")
        server.host.start("sink", f'python3 -c "{SINK}"')
        wait_for("the sink", lambda: ":9000" in server.host.run("ss -Hlnt"))
        home.host.start("upload", f'python3 -c "{UPLOAD}" {server.address}')
        slow_rounds = []

        def has_seen_enough() -> bool:
            write = "aspen --timeout 10 put key value"
            before, diagnosis, after = home.host.succeeds(write), home.diagnose(), home.host.succeeds(write)
            codes = {finding["code"] for finding in diagnosis["findings"]} if diagnosis else set()
            assert not (before and after and "no_quorum" in codes), diagnosis
            if before and after and "member_slow" in codes:
                slow_rounds.append(codes)
            return len(slow_rounds) == STEADY_COUNT

        wait_for("slow members", has_seen_enough)


def play() -> None:
    internet = Host(os.getpid())
    add_switch(internet, GATEWAY)
    # The mounts are private to the test's namespace, in which the file is the only source of names.
    for name, text in (("hosts", ""), ("nsswitch.conf", "hosts: files\n"), ("host.conf", "multi on\n")):
        Path(name).write_text(text)
        if Path("/etc", name).exists():
            internet.run(f"mount --bind {name} /etc/{name}")
    globals()[sys.argv[1]](internet)


if __name__ == "__main__":
    run(play)
