"""The scenario of tests/e2e/turnover/run.sh.

Its arguments are the directory of the Go programs, the Python that has Patroni 3.0, and the events.
"""

import os
import shutil
import signal
import sys
import time
from contextlib import suppress

from clients import WRITERS, Clients
from cluster import Cluster
from records import Records

from host import Host, wait_for
from scenario import note, phase, run

# Each writer puts this many keys that an absent member misses.
MISSED_COUNT = 5
# A member without a leader counts as cut off after 3 s, and then answers otherwise. The programs meet both states.
SETTLED_S = 5
# The members and programs inherit it. Their load is limited, and takes less than one core.
NICENESS = -10


def restart(cluster: Cluster, clients: Clients, member: int) -> None:
    cluster.stop(member, signal.SIGTERM)
    clients.await_rounds(WRITERS, MISSED_COUNT)
    cluster.launch(member)


def wipe(cluster: Cluster, clients: Clients, member: int) -> None:
    cluster.stop(member, signal.SIGKILL)
    shutil.rmtree(cluster.name_of(member))
    clients.await_rounds(WRITERS, MISSED_COUNT)
    cluster.launch(member)


def boot(cluster: Cluster, clients: Clients, member: int) -> None:
    cluster.stop(member, signal.SIGKILL)
    clients.await_rounds(WRITERS, MISSED_COUNT)
    with cluster.cut_off(member):
        cluster.launch(member)
        wait_for(f"member {member} to listen", lambda: cluster.request(member, "/version"))
        clients.await_progress(SETTLED_S)


def replace(cluster: Cluster, clients: Clients, member: int) -> None:
    with clients.patroni_at(member) as await_departure:
        cluster.replace(member)
        clients.await_progress(SETTLED_S)
        await_departure()
    # The programs get the new address only now, and then the old machine is retired.
    cluster.await_health()
    clients.send_orders()
    clients.await_rounds(WRITERS, MISSED_COUNT)
    cluster.stop(member, signal.SIGTERM)


EVENTS = {
    "restart": (restart, "is restarted"),
    "wipe": (wipe, "is wiped"),
    "boot": (boot, "boots without its peers"),
    "replace": (replace, "is replaced, and runs on"),
}


def check(cluster: Cluster, clients: Clients, records: Records) -> int:
    """Checks all that has happened so far, and returns the number of stored keys."""
    cluster.await_health()
    revision = records.acknowledged_before(time.monotonic())
    # The puts up to that revision have been reported once each writer has gone on.
    clients.await_progress()
    changes, *others = (cluster.changes(member, revision) for member in cluster.members)
    assert all(other == changes for other in others), f"the members' data differs at revision {revision}"
    records.check_data(changes, revision)
    records.check_watches(changes, revision)
    records.check_freshness()
    records.check_locks()
    return len(changes)


def shield(host: Host) -> None:
    """Keeps the machine's other work from stalling the members, which would cause elections and timeouts."""
    # No event needs a real disk, whose syncs would wait for the writes of other programs.
    host.run(f"mount -t tmpfs tmpfs '{os.getcwd()}'")
    os.chdir(os.getcwd())
    # Only root may raise a priority.
    with suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, NICENESS)


def play() -> None:
    go_directory, older_python, *events = sys.argv[1:]
    host, records = Host(os.getpid()), Records()
    shield(host)
    with phase("a secured cluster and its programs start"):
        cluster = Cluster(host, records)
        clients = Clients(cluster, records, go_directory, older_python)
        clients.await_progress()
    for name in events or EVENTS:
        event, words = EVENTS[name]
        for turn, member in enumerate(list(cluster.members)):
            leads = turn == list(EVENTS).index(name) % len(cluster.members)
            with phase(f"member {member}, {'the leader' if leads else 'a follower'}, {words}"):
                if leads != (cluster.leader() == member):
                    cluster.make_leader(member if leads else next(it for it in cluster.members if it != member))
                clients.attach(member)
                excused_count = len(records.failures)
                event(cluster, clients, member)
                keys_count = check(cluster, clients, records)
                for failure in records.failures[excused_count:]:
                    note(f"in flight: {records.describe(failure)}")
    print(f"{keys_count} keys, {len(records.successes('hold'))} locks, {len(records.successes('created'))} watches")


run(play)
