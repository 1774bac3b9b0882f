"""The scenario in which years of ordinary events happen to three members.

Each year has the same number of events, however fast the machine is. Two members are never restarted, so they show what
a process keeps: the first has several threads, and the second has one thread and moves. The third loses its data.
"""

import math
import shutil
import signal
from argparse import Namespace

from addresses import move_often
from clients import Clients, LongWatch
from cluster import Cluster, Member, b64, eventually
from growth import YEARS_MIN_COUNT, Growth
from scenario import note, phase
from writes import await_write, serve_without, verify_writes, writing

TRANSFERS_COUNT = 12
ALL_KEYS = {"key": b64("\0"), "range_end": b64("\0")}

# Caches and the history are so small that they are full in the first year. Fewer heartbeats and longer election
# timeouts keep a busy machine from spending its CPU time on elections.
SETTINGS = """
healing_backoff_s = 0
kv.history_revisions = 500
raft.heartbeat_interval_ms = 500
raft.election_timeout_min_ms = 1500
raft.election_timeout_max_ms = 2500
raft.snapshot_every_entries = 500
storage_options.cache_bytes = 1048576
storage_options.scrub_interval_s = 120
"""


def restart_and_heal(cluster: Cluster, member: Member, year: int) -> None:
    """The member is stopped and killed. Then it is rolled back or wiped, and replaces itself."""
    node_id = member.node_id()
    for how in (signal.SIGTERM, signal.SIGKILL):
        cluster.stop(member, how)
        shutil.copytree(member.data, f"copies/{how.name}")
        cluster.start([member])
        await_write(cluster, member)
    cluster.stop(member, signal.SIGKILL)
    shutil.rmtree(member.data)
    if year % 2:
        shutil.move("copies/SIGTERM", member.data)
    shutil.rmtree("copies")
    cluster.launch(member)
    eventually(f"{member.name} to get a new ID", lambda: member.call("/health")["node_id"] != node_id)
    cluster.await_voters()


def spend_year(cluster: Cluster, clients: list[Clients], year: int, addresses_count: int) -> None:
    first, mover, third = cluster.members
    for member in cluster.members:
        member.preload.advance_date(365)
    for turn in range(1, TRANSFERS_COUNT + 1):
        cluster.members[turn % 3].lead()
        await_write(cluster, first)
    restart_and_heal(cluster, third, year)
    move_often(cluster, mover, addresses_count)
    # A wiped member looks for the others at their addresses in the settings.
    mover.machine.move(mover.machine.first_address)
    await_write(cluster, mover)
    for each in clients:
        each.spend_year()
    first.lead()


def age(cluster: Cluster, options: Namespace) -> Growth:
    growth = Growth(cluster.members[:2])
    clients = [Clients(member) for member in growth.members]
    watch = LongWatch(cluster.members[0])
    if options.years >= YEARS_MIN_COUNT:
        clients[0].fill_log()
    for year in range(1, options.years + 1):
        with phase(f"year {year}: leaders change, members restart, heal and move, and clients come and go"):
            spend_year(cluster, clients, year, math.ceil(options.addresses / options.years))
            growth.measure()
            for member in growth.members:
                note(f"{member.name}: {growth.last_year(member)}")
    with phase("every member has all acknowledged writes, a watch saw them in order, and no watch is left"):
        verify_writes(cluster, cluster.members)
        watch.verify()
        eventually("all watches to end", lambda: all(has_no_watch(member) for member in growth.members))
    for client in (watch.client, *(each.etcd for each in clients)):
        client.channel.close()
    return growth


def has_no_watch(member: Member) -> bool:
    return "aspen_watchers 0" in member.text("/metrics").splitlines()


def switch_off_each(cluster: Cluster, down_s: float) -> None:
    # The first member comes last, because it forgets the past of the others when it restarts.
    first, *followers = cluster.members
    for member in followers:
        with phase(f"the others serve without {member.name}, which then returns"):
            serve_without(cluster, [member], down_s)
            member.switch_on()
            cluster.await_voters()
    with phase(f"the others elect a leader in place of {first.name}, which then returns"):
        first.lead()
        with writing(cluster, followers) as writes:
            first.switch_off()
            for member in followers:
                await_write(cluster, member)
        writes.assert_no_full_buffer()
        first.switch_on()
        cluster.await_voters()
        verify_writes(cluster, cluster.members)


def contents(member: Member) -> dict[str, str]:
    listed = eventually(f"the keys of {member.name}", lambda: member.call("/v3/kv/range", ALL_KEYS))
    return {kv["key"]: kv.get("value") for kv in listed.get("kvs", [])}


def restore(cluster: Cluster) -> None:
    first = cluster.members[0]
    before = contents(first)
    first.aspen("backup old.backup")
    first.aspen("del --prefix kept/")
    first.aspen("put later value")
    first.aspen("restore old.backup --replace")
    for member in cluster.members:
        assert contents(member) == before, f"{member.name} does not have the keys of the backup"
    await_write(cluster, first)
    verify_writes(cluster, cluster.members)


def years(options: Namespace) -> None:
    """Years pass. Then each member dies in turn, and a backup is restored. Nothing may keep growing."""
    with Cluster(settings=SETTINGS) as cluster:
        growth = age(cluster, options)
        switch_off_each(cluster, options.down_s)
        with phase("a backup of the old cluster is restored"):
            restore(cluster)
    if options.years < YEARS_MIN_COUNT:
        print(f"Growth is not checked in fewer than {YEARS_MIN_COUNT} years.")
        return
    with phase("memory, disk space, metrics and traffic have stopped growing"):
        assert not growth.growing(), f"these keep growing: {'; '.join(growth.growing())}"
