"""Scenarios in which a member has had many addresses, and is then switched off.

iroh remembers a peer's old addresses, and sends each dial to all of them. On a LAN those packets wait for ARP in the
send buffer of the node's only UDP socket, where they can keep out the packets to the living members.
"""

import itertools
import signal
import time
from argparse import Namespace

from cluster import Cluster, Member, eventually
from host import wait_for
from lan import IPV6, batch, sent_bytes
from scenario import note, phase
from writes import await_write, serve_without, verify_writes, writing

# A member that dials is found in a few seconds. This allows for a busy machine, but not for iroh's minute to forget.
DIALING_FOUND_MAX_S = 30
FOUND_MAX_S = 90
# A dial to a living member with more addresses than this may stall the dialing node for seconds.
HARMLESS_DIAL_MAX_COUNT = 100
# A node should not use a temporary address, so there is no event to await. One that does use it takes about this long.
TEMPORARY_LIFETIME_S = 0.5
# From this long after a member's death on, the others send at most twice their idle traffic.
CHEAP_AFTER_S = 180
# The others dial a dead member once in this time.
DIAL_PERIOD_S = 80
IDLE_S = 20


def await_learned(address: str, observers: list[Member]) -> None:
    what = f"the other members to have a path to {address}"
    wait_for(what, lambda: all(address in observer.peer_addresses() for observer in observers), poll_s=0.02)


def move_often(cluster: Cluster, member: Member, count: int) -> None:
    """Gives the member one new address after the other, each as soon as all other members have used the last one."""
    machine = member.machine
    others = cluster.without(member)
    addresses = list(itertools.islice(machine.unused_addresses, count))
    # Real moves are days apart. These entries keep the packets of one move from waiting for ARP during the next ones.
    for other in others:
        batch(other.host, [f"neighbour replace {address} lladdr {machine.mac} dev eth0" for address in addresses])
    for address in addresses:
        machine.move(address)
        await_learned(address, others)
    await_write(cluster, member)


def age_and_switch_off(cluster: Cluster, movers: list[Member], options: Namespace) -> None:
    cluster.without(*movers)[0].lead()
    for member in movers:
        with phase(f"{member.name} has {options.addresses} addresses in turn, and all others use each"):
            move_often(cluster, member, options.addresses)
    with phase(f"the others serve without {' and '.join(member.name for member in movers)}"):
        serve_without(cluster, movers, options.down_s)


def bring_back(cluster: Cluster, member: Member, within_s: float, addresses_count: int) -> None:
    with writing(cluster, cluster.without(member)) as writes:
        member.switch_on()
        eventually(f"{member.name} to start", lambda: member.text("/livez"))
        began = time.monotonic()
        cluster.await_service(member, within_s)
        note(f"{member.name} served {time.monotonic() - began:.1f} s after its start")
        await_write(cluster, member)
    if addresses_count <= HARMLESS_DIAL_MAX_COUNT:
        writes.assert_none_failed()
    verify_writes(cluster, cluster.members)


def moved(options: Namespace) -> None:
    """One member of three moves often, and dies."""
    with Cluster() as cluster:
        age_and_switch_off(cluster, cluster.members[2:], options)


def two_of_five(options: Namespace) -> None:
    """Two members of five move often, and die."""
    with Cluster(5) as cluster:
        age_and_switch_off(cluster, cluster.members[3:], options)


def temporary_ipv6(options: Namespace) -> None:
    """A member with a static address has many temporary IPv6 addresses, and dies."""
    with Cluster(network=IPV6) as cluster:
        *others, member = cluster.members
        others[0].lead()
        with phase(f"{member.name} has {options.addresses} temporary addresses in turn"):
            member.machine.use_temporary_addresses()
            temporary = set()
            for _ in range(options.addresses):
                temporary.add(member.machine.renew_temporary_address())
                time.sleep(TEMPORARY_LIFETIME_S)
                await_write(cluster, member)
        with phase(f"the others serve without {member.name}, and know only its static address"):
            serve_without(cluster, [member], options.down_s)
            await_learned(member.machine.address, others)
            for other in others:
                assert temporary.isdisjoint(other.peer_addresses()), f"{other.name} has used a temporary address"


def returns(options: Namespace) -> None:
    """The dead member returns at yet another address, and dials the others."""
    with Cluster() as cluster:
        member = cluster.members[2]
        age_and_switch_off(cluster, [member], options)
        with phase(f"{member.name} returns at a new address, and serves at once"):
            member.machine.move(next(member.machine.unused_addresses))
            bring_back(cluster, member, DIALING_FOUND_MAX_S, options.addresses)


def cannot_dial(options: Namespace) -> None:
    """The dead member returns behind a firewall that lets it only answer."""
    with Cluster() as cluster:
        member = cluster.members[2]
        age_and_switch_off(cluster, [member], options)
        with phase(f"{member.name} returns and cannot dial, and the others find it within {FOUND_MAX_S} s"):
            member.machine.allow_only_replies()
            bring_back(cluster, member, FOUND_MAX_S, options.addresses)


def upload_rates(members: list[Member], seconds: float) -> list[float]:
    """What each member sends, in kB/s."""
    before = [sent_bytes(member.host) for member in members]
    time.sleep(seconds)
    return [(sent_bytes(member.host) - start) / seconds / 1000 for member, start in zip(members, before, strict=True)]


def long_dead(options: Namespace) -> None:
    """A member that is dead for minutes costs little traffic, and is still found if it cannot dial."""
    with Cluster() as cluster:
        *survivors, member = cluster.members
        survivors[0].lead()
        with phase(f"{member.name} has {options.addresses} addresses in turn, and then the cluster idles"):
            move_often(cluster, member, options.addresses)
            time.sleep(IDLE_S)
            idle = upload_rates(survivors, IDLE_S)
        with phase(f"{member.name} is dead, and the others send at most twice their idle traffic"):
            # The ARP entries stay, so that the packets leave the survivors, as those to a distant member do.
            for other in survivors:
                neighbour = f"neighbour replace {member.machine.address} lladdr {member.machine.mac} dev eth0"
                batch(other.host, [neighbour])
            member.machine.unplug()
            cluster.stop(member, signal.SIGKILL)
            time.sleep(CHEAP_AFTER_S)
            for other, before, now in zip(survivors, idle, upload_rates(survivors, DIAL_PERIOD_S), strict=True):
                note(f"{other.name} sends {now:.1f} kB/s, and sent {before:.1f} kB/s when idle")
                assert now <= 2 * before, f"the dead member costs {other.name} too much"
        with phase(f"{member.name} returns and cannot dial, and the others find it within {FOUND_MAX_S} s"):
            member.machine.allow_only_replies()
            bring_back(cluster, member, FOUND_MAX_S, options.addresses)
