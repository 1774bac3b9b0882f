"""Writers and a watcher on every member, and the check of what they were told against what the members hold."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import NamedTuple, Self

import grpc

from etcd_grpc import RETRY_PAUSE_S, TRANSIENT, Client, kubernetes_update, prefix
from host import wait_for
from stores import Store

PREFIX = b"load/"
# It keeps the history short, because each check compares all of it.
WRITE_PAUSE_S = 0.02
# A writer also pauses for as long as its write took, up to this limit. On a slow machine the leader's updater could
# otherwise win every comparison, and starve the others.
BACKOFF_MAX_S = 0.5
WRITE_TIMEOUT_S = 10
# No lease expires during a run.
LEASE_TTL_S = 3600
# Such a value is compressed from cluster version 4 on.
PUT_BYTES = 600


class Change(NamedTuple):
    revision: int
    key: bytes
    # None for a deletion.
    value: bytes | None


class Load:
    """It runs during a `with` block. No value is sent twice, so a write that is applied twice shows."""

    def __init__(self, store: Store):
        self.clients = {member: Client(store.address(member), WRITE_TIMEOUT_S) for member in store.members}
        self.first_revision = self.clients[1].revision() + 1
        self.stopped = threading.Event()
        self.sent: set[tuple[bytes, bytes]] = set()
        self.acknowledged: list[Change] = []
        # Leases with the key of each.
        self.kept: dict[int, bytes] = {}
        self.revoked: dict[int, bytes] = {}
        self.watched: dict[int, list[Change]] = {member: [] for member in store.members}
        self.rounds: dict[str, int] = {}
        self.transient_errors: list[grpc.StatusCode] = []

    def __enter__(self) -> Self:
        writers = {"put": self._put, "update": self._update, "lease": self._lease}
        self.pool = ThreadPoolExecutor((len(writers) + 1) * len(self.clients))
        self.running = [self.pool.submit(self._watch, member) for member in self.clients]
        for member, client in self.clients.items():
            for kind, write in writers.items():
                self.rounds[f"{kind}/{member}"] = 0
                self.running.append(self.pool.submit(self._repeat, f"{kind}/{member}", write, client))
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        for client in self.clients.values():
            client.channel.close()
        self.pool.shutdown()

    def _repeat(self, name: str, write: Callable[[Client, bytes, bytes], None], client: Client) -> None:
        for number in count():
            if self.stopped.wait(WRITE_PAUSE_S):
                return
            try:
                began = time.monotonic()
                write(client, PREFIX + name.encode(), b"%d" % number)
                self.rounds[name] += 1
                self.stopped.wait(min(time.monotonic() - began, BACKOFF_MAX_S))
            except grpc.RpcError as error:
                if error.code() not in TRANSIENT:
                    raise
                self.transient_errors.append(error.code())
                self.stopped.wait(RETRY_PAUSE_S)

    def _put(self, client: Client, name: bytes, number: bytes, lease: int = 0) -> None:
        key, value = name + b"/" + number, number.ljust(PUT_BYTES)
        self.sent.add((key, value))
        revision = client.call("Put", key=key, value=value, lease=lease).header.revision
        self.acknowledged.append(Change(revision, key, value))

    def _update(self, client: Client, name: bytes, number: bytes) -> None:
        """All members update the same key, so some transactions take their else branch."""
        key, value = PREFIX + b"contended", name + b"/" + number
        kvs = client.call("Range", key=key).kvs
        while not self.stopped.is_set():
            read = kvs[0].mod_revision if kvs else 0
            self.sent.add((key, value))
            reply = client.call("Txn", **kubernetes_update(key, value, read))
            if reply.succeeded:
                self.acknowledged.append(Change(reply.header.revision, key, value))
                return
            self.sent.remove((key, value))
            kvs = reply.responses[0].response_range.kvs
            assert kvs[0].mod_revision > read, f"the comparison with revision {read} failed, and the key is {kvs[0]}"

    def _lease(self, client: Client, name: bytes, number: bytes) -> None:
        lease, key = client.call("LeaseGrant", TTL=LEASE_TTL_S).ID, name + b"/" + number
        self._put(client, name, number, lease)
        assert client.renew(lease) == LEASE_TTL_S, f"lease {lease} was not renewed"
        if int(number) % 4 == 0:
            self.kept[lease] = key
        else:
            client.call("LeaseRevoke", ID=lease)
            self.revoked[lease] = key

    def _watch(self, member: int) -> None:
        """Resumes after the last event whenever its member goes away."""
        seen = self.watched[member]
        while not self.stopped.wait(RETRY_PAUSE_S):
            start = seen[-1].revision + 1 if seen else self.first_revision
            try:
                for response in self.clients[member].watch(**prefix(PREFIX), start_revision=start):
                    seen += [
                        Change(event.kv.mod_revision, event.kv.key, None if event.type else event.kv.value)
                        for event in response.events
                    ]
            except grpc.RpcError as error:
                if error.code() not in TRANSIENT:
                    raise

    def _wait_for(self, what: str, condition: Callable[[], bool]) -> None:
        def holds() -> bool:
            for task in self.running:
                if task.done():
                    raise AssertionError("a writer or watcher has stopped") from task.exception()
            return condition()

        wait_for(what, holds)

    def await_writes(self, each: int, without: int | None = None) -> None:
        """Waits until every writer has succeeded so many more times, except those on the member `without`."""
        goals = {name: rounds + each for name, rounds in self.rounds.items() if not name.endswith(f"/{without}")}
        self._wait_for("all writers to go on", lambda: all(self.rounds[name] >= goals[name] for name in goals))

    def check(self, without: int | None = None) -> None:
        """Checks all that was acknowledged so far on every member but `without`, while the writers go on."""
        clients = {member: client for member, client in self.clients.items() if member != without}
        acknowledged, kept, revoked = set(self.acknowledged.copy()), self.kept.copy(), self.revoked.copy()
        revision = clients[min(clients)].revision()
        watched = [self.watched[member] for member in clients]
        self._wait_for("the watchers", lambda: all(seen and seen[-1].revision > revision for seen in watched))
        history, *others = ([change for change in seen.copy() if change.revision <= revision] for seen in watched)
        assert all(other == history for other in others), "the members' watchers have seen different events"
        self._check_history(history, acknowledged)

        state = {change.key: change for change in history}
        expected = [change for _, change in sorted(state.items()) if change.value is not None]
        hashes = set()
        for member, client in clients.items():
            kvs = client.call_retried("Range", **prefix(PREFIX), revision=revision).kvs
            stored = [Change(kv.mod_revision, kv.key, kv.value) for kv in kvs]
            assert stored == expected, f"member {member} differs from the events in {set(stored) ^ set(expected)}"
            hashes.add(client.call_retried("HashKV", revision=revision).hash)
            listed = {lease.ID for lease in client.call_retried("LeaseLeases").leases}
            assert listed >= kept.keys(), f"member {member} has lost the leases {kept.keys() - listed}"
            assert not listed & revoked.keys(), f"member {member} has the revoked leases {listed & revoked.keys()}"
            leases = {kv.key: kv.lease for kv in kvs}
            assert all(leases.get(key) == lease for lease, key in kept.items()), "a key has lost its lease"
            assert not leases.keys() & revoked.values(), "a key has outlived its lease"
        assert len(hashes) == 1, f"the members' hashes differ at revision {revision}"

    def _check_history(self, history: list[Change], acknowledged: set[Change]) -> None:
        revisions = [change.revision for change in history]
        assert revisions == sorted(set(revisions)), "events are repeated or out of order"
        lost = acknowledged - set(history)
        assert not lost, f"{len(lost)} acknowledged writes have no event, such as {min(lost)}"
        puts = [(change.key, change.value) for change in history if change.value is not None]
        assert len(puts) == len(set(puts)), "a write was applied twice"
        assert set(puts) <= self.sent, f"these writes were refused or never sent: {set(puts) - self.sent}"
