"""The scenario `homes`: the cluster of docs/operating/three-sites.md, set up by that page's commands.

Routers reconnect and sites fail, while a program at each site writes through its tunnel. Both homes use the same
private range, and their routers keep a socket's port. The file /etc/hosts stands for dynamic DNS.

    berlin 203.0.113.1 -+- nat-paris --- paris 192.168.1.20
                        +- nat-home ---- home  192.168.1.30
    desk   203.0.113.2 -+
"""

import base64
import itertools
import json
import os
import statistics
import time

from driver import Driver, subtest
from host import wait_for
from machines import FIREWALL, IROH_PORT, ROUTER, Host
from manual import blocks, fill_in
from secured import (
    DESK,
    ETCDCTL_TIMEOUTS,
    SECRETS,
    SSH_PORT,
    WAIT_S,
    FreshHost,
    boot,
    fresh_files,
    open_ports,
    run_in,
    write,
)
from tunnel_writer import PREFIX, TunnelWriter

RECIPE = "operating/three-sites.md"
BERLIN, PARIS, HOME = SITES = ("berlin", "paris", "home")
HOMES = (PARIS, HOME)
IDS = {name: number for number, name in enumerate(SITES, 1)}
PUBLIC = {BERLIN: "203.0.113.1", DESK: "203.0.113.2", PARIS: "203.0.113.3", HOME: "203.0.113.4"}
PRIVATE = {PARIS: "192.168.1.20", HOME: "192.168.1.30"}
GATEWAY = "192.168.1.1"
RECONNECTS_COUNT = int(os.environ.get("ASPEN_RECONNECTS", "100"))
# The reconnects after which the homes get the ten seconds that they need to leave the relay. The number is odd, so that
# both routers begin a series.
SERIES_COUNT = 5
# How often each home reconnects while another site is down.
REPEATS_COUNT = 2
# The ten seconds that docs/reference/sites.md promises after a DNS update, and five for a busy machine. The other
# events take less.
PAUSE_MAX_S = 15
# What docs/reference/network.md promises for the return to a direct path.
DETOUR_MAX_S = 30
PATH_POLL_S = 0.3
SURVIVES = "survives the loss of any one"
CHECKSUMS = "sha256sum /etc/credstore/*"
# A terminal goes on after a failed command.
AS_IN_TERMINAL = "set +e\n"
# Leaves a machine as after the installation of Aspen.
WIPE = """\
systemctl kill --signal KILL aspen
systemctl disable --now aspen aspen-connect aspen-backup.timer
rm -rf /var/lib/private/aspen* /var/lib/aspen* /etc/credstore/* /etc/aspen/aspen.toml /root/.local/state/aspen
rm -r /etc/systemd/system/aspen-connect.service.d
"""


def interface(name: str, address: str, more: str = "") -> dict[str, str | bytes]:
    """Settings for systemd-networkd, which come before those that every host gets."""
    text = f"[Match]\nName={name}\n[Network]\nAddress={address}/24\nLinkLocalAddressing=no\n{more}"
    return {f"/etc/systemd/network/05-{name}.network": text}


def names(addresses: dict[str, str]) -> str:
    return "127.0.0.1 localhost\n" + "".join(f"{ip} {name}.example.com {name}\n" for name, ip in addresses.items())


def forwarding(home: str, protocol: str, port: int) -> str:
    """A router's rules that forward one port to its machine."""
    match = f'iifname "eth1" {protocol} dport {port}'
    return f"""\
add chain ip router prerouting {{ type nat hook prerouting priority -100; }}
add rule ip router prerouting {match} dnat to {PRIVATE[home]}
insert rule ip router forward {match} accept
"""


def hosts() -> dict[str, Host]:
    def machine(name: str, vlan: int, network: dict[str, str | bytes]) -> Host:
        files = fresh_files(name, names(PUBLIC)) | network
        return FreshHost(1, {}, vlans=(vlan,), starts=False, open_ports=open_ports(RECIPE), files=files)

    found = {name: machine(name, 1, interface("eth1", PUBLIC[name])) for name in (BERLIN, DESK)}
    for vlan, home in enumerate(HOMES, 2):
        found[home] = machine(home, vlan, interface("eth1", PRIVATE[home], f"Gateway={GATEWAY}\n"))
        files = interface("eth1", PUBLIC[home]) | interface("eth2", GATEWAY)
        files["/etc/nftables.conf"] = FIREWALL % "" + ROUTER + forwarding(home, "tcp", SSH_PORT)
        files["/etc/sysctl.d/router.conf"] = "net.ipv4.ip_forward = 1\n"
        found[f"nat-{home}"] = FreshHost(1, {}, vlans=(1, vlan), starts=False, files=files)
    return found


class Sites:
    def __init__(self, machines: dict[str, Driver]):
        self.machines = {name: machines[name] for name in PUBLIC}
        self.routers = {home: machines[f"nat-{home}"] for home in HOMES}
        self.addresses = dict(PUBLIC)
        self.free_addresses = itertools.cycle(f"203.0.113.{number}" for number in range(10, 255))
        self.writers: list[TunnelWriter] = []
        # The seconds without writes after each event, at the site that waited longest.
        self.pauses: list[tuple[str, float]] = []
        for router in self.routers.values():
            router.start()
            # It would bring the first address back.
            router.succeed("systemctl stop systemd-networkd.socket systemd-networkd")
        boot(self.machines)

    def at_desk(self, commands: str) -> str:
        return run_in(self.machines[DESK], SECRETS, commands)

    def secrets(self) -> dict[str, str]:
        """The checksums of the secrets, keys, tickets and settings, on each member and on the desk."""
        found = {name: self.machines[name].succeed(f"{CHECKSUMS} /etc/aspen/aspen.toml") for name in SITES}
        return found | {DESK: self.at_desk("sha256sum cluster-secret *.pub aspen.toml")}

    def start_writer(self, name: str) -> None:
        self.writers.append(TunnelWriter(self.machines[name], f"{name}-{len(self.writers)}"))

    def measure(self, event: str) -> float:
        """Waits until each running site has had a write acknowledged that it began after this call."""
        began, running = time.monotonic(), [writer for writer in self.writers if writer.is_alive()]
        assert len(running) >= len(SITES) - 1, "a writer has ended"
        pauses = {}
        for writer in running:
            acknowledged = wait_for(f"a write of {writer.name}", lambda w=writer: w.first_after(began), WAIT_S)
            pauses[writer.machine.name] = acknowledged - began
        print(f"{'':17}{event}: " + ", ".join(f"{name} {pauses[name]:.1f} s" for name in sorted(pauses)), flush=True)
        self.pauses.append((event, max(pauses.values())))
        return max(pauses.values())

    def move(self, home: str, address: str) -> None:
        """Gives a router a new address, which also ends its NAT mappings."""
        self.addresses[home] = address
        self.routers[home].succeed(f"ip address flush dev eth1; ip address add {address}/24 dev eth1")

    def update_names(self) -> None:
        for machine in self.machines.values():
            machine.replace_file("/etc/hosts", names(self.addresses))

    def reconnect(self, home: str, event: str) -> float:
        self.move(home, next(self.free_addresses))
        self.update_names()
        return self.measure(event)

    def swap_addresses(self, event: str) -> float:
        """Gives each router the other's address, as a provider with a small pool may."""
        for home, address in zip(HOMES, [self.addresses[home] for home in reversed(HOMES)], strict=True):
            self.move(home, address)
        for router in self.routers.values():
            router.succeed("ip neighbour flush dev eth1")
        self.update_names()
        return self.measure(event)

    def await_verdict(self, verdict: str) -> None:
        self.machines[PARIS].wait_until_succeeds(f"aspen doctor | grep '{verdict}'", WAIT_S)

    def paths(self, name: str) -> list[tuple[int, str, str]]:
        curl = f"curl -fsS --cacert /root/ca.pem --header @/root/login https://127.0.0.1:4600/nodes/{IDS[name]}"
        peers = json.loads(self.machines[name].execute(curl)[1] or "{}").get("peers", [])
        return [(peer["node_id"], peer.get("path_type"), peer.get("path")) for peer in peers]

    def await_direct_path(self) -> float:
        """Waits until the homes use each other's present public address, and returns the seconds that it took."""
        began = time.monotonic()
        for home, other in itertools.permutations(HOMES):
            path = (IDS[other], "direct", f"{self.addresses[other]}:{IROH_PORT}")
            wait_for(f"{home} to use {path}", lambda h=home, p=path: p in self.paths(h), WAIT_S, PATH_POLL_S)
        return time.monotonic() - began

    def await_health(self) -> None:
        for name in SITES:
            self.machines[name].wait_until_succeeds("aspen wait-ready && aspen doctor", WAIT_S)


def set_up(sites: Sites) -> None:
    make_secret, install, settings, start = blocks(RECIPE, "Set up the members", "sh")
    admit, greet = blocks(RECIPE, "Admit a program", "sh")
    with subtest("a repeated first step completes a machine that did not answer"):
        sites.machines[HOME].succeed("systemctl stop ssh")
        sites.machines[DESK].fail(AS_IN_TERMINAL + make_secret + install)
        key = sites.at_desk(f"cat {BERLIN}.pub")
        sites.machines[HOME].succeed("systemctl start ssh")
        sites.at_desk(AS_IN_TERMINAL + install)
        assert sites.at_desk(f"cat {BERLIN}.pub") == key
    with subtest("the recipe sets up three members, once a typo is corrected and its last step is repeated"):
        without_waiting = start.rpartition("  for host")[0] + ")"
        sites.at_desk(fill_in(settings, "http://berlin.", "http://brelin.") + without_waiting)
        # The settings that only the server gets must not land in a table at the end of the file.
        sites.at_desk("printf '%s\\n' '[roles.reader]' 'read = [\"/read/\"]' >>aspen.toml")
        sites.at_desk("sed -i s/brelin/berlin/ aspen.toml\n" + start)
    with subtest("it admits a program at each site"):
        write(sites.machines[DESK], f"{SECRETS}/port.conf", blocks(RECIPE, "Admit a program", "ini")[0])
        sites.at_desk(admit + greet)
        assert sites.machines[BERLIN].succeed("aspen get /app/greeting") == "hello"
        assert "permission denied" in sites.machines[HOME].fail(ETCDCTL_TIMEOUTS + "etcdctl put /other value 2>&1")
    with subtest("no step replaces a secret, a key or a ticket, neither here nor from another directory"):
        before = sites.secrets()
        other_settings = fill_in(settings, "example.com", "example.org")
        new_machine = blocks(RECIPE, "Replace the server", "sh")[1]
        for first in (make_secret, fill_in(make_secret, "/home", "/other")):
            steps = f"{first}{install}{other_settings}{new_machine}cp -n {SECRETS}/port.conf .\n{admit}"
            sites.machines[DESK].fail(AS_IN_TERMINAL + steps)
            assert sites.secrets() == before
        assert "differ" in sites.machines[DESK].fail(f"cd {SECRETS}/../other\n{start}")
        assert sites.secrets() == before
    with subtest("another cluster's member, whose key is in its data directory, gets no second key"):
        sites.machines[HOME].succeed("mv /etc/credstore/aspen.iroh-secret-key* /root/")
        before = sites.secrets()
        sites.machines[DESK].fail(f"{AS_IN_TERMINAL}cd {SECRETS}/../other\n{install}")
        assert sites.secrets() == before
        sites.machines[HOME].succeed("mv /root/aspen.iroh-secret-key* /etc/credstore/")
    with subtest("its checks pass"):
        doctor, backup = blocks(RECIPE, "Check the cluster", "sh")[0].splitlines()
        sites.machines[DESK].wait_until_succeeds(f"{doctor} | grep '{SURVIVES}'", WAIT_S)
        assert ".backup" in sites.at_desk(backup)
    for name in SITES:
        log_in(sites.machines[name])
        sites.start_writer(name)


def log_in(member: Driver) -> None:
    run_in(member, "/root", 'aspen ca >ca.pem; echo "authorization: Bearer $(aspen token)" >login')


def reconnect_daily(sites: Sites) -> None:
    with subtest(f"writes resume after each of {RECONNECTS_COUNT} reconnects"):
        homes = itertools.islice(itertools.cycle(HOMES), RECONNECTS_COUNT)
        pauses, detours = [], []
        sites.await_direct_path()
        for number, home in enumerate(homes, 1):
            pauses.append(sites.reconnect(home, f"reconnect {number} at {home}"))
            if number % SERIES_COUNT == 0 or number == RECONNECTS_COUNT:
                detours.append(pauses[-1] + sites.await_direct_path())
        for what, seconds in (("without writes", pauses), ("until the homes have a direct path", detours)):
            print(f"{'':17}{what}: median {statistics.median(seconds):.1f} s, longest {max(seconds):.1f} s")
        assert max(detours) <= DETOUR_MAX_S, "the homes stay on the relay"


def delay_dns(sites: Sites) -> None:
    with subtest("doctor warns for as long as a name has its router's former address"):
        sites.await_verdict(SURVIVES)
        sites.move(HOME, next(sites.free_addresses))
        sites.await_verdict("only until a router gets a new address")
        sites.update_names()
        sites.await_verdict(SURVIVES)


def lose_site(sites: Sites, lost: str) -> None:
    with subtest(f"writes resume without {lost}, also after reconnects"):
        sites.await_health()
        sites.machines[lost].crash()
        for writer in sites.writers:
            if writer.machine.name == lost:
                writer.stop()
        sites.measure(f"{lost} loses power")
        for home in [home for home in HOMES if home != lost] * REPEATS_COUNT:
            sites.reconnect(home, f"reconnect at {home} without {lost}")
        if lost == BERLIN:
            sites.await_direct_path()
            sites.swap_addresses(f"the homes swap their addresses without {lost}")
    with subtest(f"{lost} returns, and its program writes again"):
        sites.machines[lost].start()
        sites.start_writer(lost)
        sites.measure(f"{lost} has booted")


def lose_members(sites: Sites) -> None:
    for name in (*HOMES, BERLIN):
        with subtest(f"all programs go on without the member on {name}"):
            sites.await_health()
            if name == BERLIN:
                # The relay fails with that member. docs/reference/sites.md says that this case needs a forwarded port.
                sites.routers[PARIS].succeed(f"nft --file - <<END\n{forwarding(PARIS, 'udp', IROH_PORT)}END")
            sites.machines[name].succeed("systemctl kill --signal KILL aspen; systemctl stop aspen")
            sites.measure(f"the member on {name} is killed")
            sites.machines[name].succeed("systemctl start aspen")


def replace_server(sites: Sites) -> None:
    with subtest("the recipe replaces the server with an empty machine"):
        sites.await_health()
        for writer in sites.writers:
            if writer.machine.name == BERLIN:
                writer.stop()
        before = [sites.machines[home].succeed(CHECKSUMS) for home in HOMES]
        old_key = sites.at_desk(f"cat {BERLIN}.pub").strip()
        sites.machines[BERLIN].succeed(WIPE)
        forget, install, revoke = blocks(RECIPE, "Replace the server", "sh")
        start = blocks(RECIPE, "Set up the members", "sh")[-1]
        admit, greet = blocks(RECIPE, "Admit a program", "sh")
        sites.at_desk(f'{forget}{install}sed -i "s/{old_key}/$(cat {BERLIN}.pub)/" aspen.toml\n{start}{revoke}')
        sites.at_desk(AS_IN_TERMINAL + admit + greet)
        assert old_key not in sites.at_desk(f"cat {BERLIN}.pub aspen.toml")
        assert [sites.machines[home].succeed(CHECKSUMS) for home in HOMES] == before
        sites.await_verdict(SURVIVES)
        log_in(sites.machines[BERLIN])
        sites.start_writer(BERLIN)
        sites.measure("the server is replaced")


def stored(member: Driver) -> dict[str, int]:
    """The writers' keys on a member, each with its revision."""
    login = '--endpoints https://127.0.0.1:4600 --cacert /root/ca.pem --user "root:$(aspen token)"'
    listed = member.succeed(f"{ETCDCTL_TIMEOUTS}etcdctl {login} -w json get --prefix {PREFIX}")
    return {base64.b64decode(entry["key"]).decode(): entry["mod_revision"] for entry in json.loads(listed)["kvs"]}


def compare(sites: Sites) -> None:
    with subtest("each member has every acknowledged write at its revision, and none that was never sent"):
        sites.await_health()
        for writer in sites.writers:
            writer.stop()
        acknowledged = {write.key: write.revision for writer in sites.writers for write in writer.acknowledged}
        sent = {key for writer in sites.writers for key in writer.sent}
        for name in SITES:
            found = stored(sites.machines[name])
            assert not (lost := acknowledged.items() - found.items()), f"{name} lacks {sorted(lost)}"
            assert not (invented := found.keys() - sent), f"{name} has {sorted(invented)}"
        print(f"{'':17}{len(acknowledged)} of {len(sent)} writes were acknowledged")
    with subtest(f"no event stopped the writes for more than {PAUSE_MAX_S} s"):
        slow = [f"{event}: {pause_s:.1f} s" for event, pause_s in sites.pauses if pause_s > PAUSE_MAX_S]
        assert not slow, "; ".join(slow)


def check(machines: dict[str, Driver]) -> None:
    sites = Sites(machines)
    try:
        set_up(sites)
        reconnect_daily(sites)
        delay_dns(sites)
        for name in SITES:
            lose_site(sites, name)
        lose_members(sites)
        replace_server(sites)
        compare(sites)
    finally:
        for writer in sites.writers:
            writer.stop()
