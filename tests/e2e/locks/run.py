"""The scenario of tests/e2e/locks/run.sh. Its arguments are the number of faults and the seed."""

import os
import random
import shutil
import signal
import sys
from contextlib import contextmanager

from clients import Clients

from host import Host, wait_for
from scenario import phase, run
from stores import Aspen


@contextmanager
def killed(store, member):
    store.programs[member].crash()
    yield
    store.start([member])


@contextmanager
def paused(store, member):
    store.programs[member].send_signal(signal.SIGSTOP)
    yield
    store.programs[member].send_signal(signal.SIGCONT)


@contextmanager
def wiped(store, member, replacement=None):
    """It stays cut off at first, so that clients meet it before it has healed."""
    store.programs[member].crash()
    shutil.rmtree(f"aspen{member}")
    if replacement:
        os.rename(replacement, f"aspen{member}")
    with store.cut_off(member):
        store.launch(member)
        wait_for(f"member {member} to listen", lambda: store.request(member, "/version"))
        yield


@contextmanager
def rolled_back(store, member):
    with killed(store, member):
        shutil.copytree(f"aspen{member}", "earlier")
    await_health(store)
    with wiped(store, member, "earlier"):
        yield


def await_health(store):
    for member in store.members:
        wait_for(
            f"member {member} to find the cluster fault tolerant",
            lambda member=member: (store.request(member, "/doctor") or {}).get("is_fault_tolerant"),
            poll_s=0.25,
        )


def play():
    faults_count, chance = int(sys.argv[1]), random.Random(int(sys.argv[2]))
    with phase("three members and their clients start"):
        store = Aspen(Host(os.getpid()), settings="healing_backoff_s = 1")
        await_health(store)
        clients = Clients(store)
    kinds = []
    for number in range(1, faults_count + 1):
        kinds = kinds or chance.sample([killed, paused, Aspen.cut_off, wiped, rolled_back], 5)
        fault, member = kinds.pop(), chance.choice(store.members)
        role = "the leader" if store.leader() == member else "a follower"
        with phase(f"fault {number}: member {member}, {role}, is {fault.__name__.replace('_', ' ')}"):
            with clients.attached_to(member) as assert_served, fault(store, member):
                assert_served()
            await_health(store)
    with phase("the clients that ran through all faults have every change once"):
        clients.assert_watches_complete()


run(play)
