"""Steady writes that show whether a cluster serves, and the check that none of them is lost."""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

from cluster import Cluster, Member, b64, eventually, request
from lan import BUFFER_BYTES, send_queue_bytes
from scenario import note

KEPT = {"key": b64("kept/"), "range_end": b64("kept0")}
PAUSE_S = 0.25
# On a busy machine an election can interrupt any write. A write that reaches the node's timeout of 5 s is not retried.
RETRY_S = 4
# An election takes under two seconds, but much longer on a busy machine.
FAILOVER_MAX_S = 30


def write(cluster: Cluster, target) -> bool:
    """Writes a new key through a member or a tunnel."""
    key = b64(f"kept/{os.urandom(8).hex()}")
    value = b64(os.urandom(8).hex())
    with closing(target.connect()) as connection:
        request(connection, cluster.token, "/v3/kv/put", {"key": key, "value": value})
    cluster.acknowledged[key] = value
    return True


def await_write(cluster: Cluster, target, timeout_s: float = FAILOVER_MAX_S) -> None:
    eventually(f"a write through {target.name}", lambda: write(cluster, target), timeout_s)


def verify_writes(cluster: Cluster, members: list[Member]) -> None:
    assert cluster.acknowledged, "nothing was written"
    for member in members:
        listed = eventually(f"the keys of {member.name}", partial(member.call, "/v3/kv/range", KEPT))
        lost = cluster.acknowledged.items() - {(kv["key"], kv["value"]) for kv in listed.get("kvs", [])}
        assert not lost, f"{member.name} lacks {len(lost)} of {len(cluster.acknowledged)} acknowledged writes"


class Writes:
    def __init__(self, cluster: Cluster, targets: list):
        self.cluster = cluster
        self.targets = targets
        self.stopping = threading.Event()
        self.durations_s: list[float] = []
        self.errors: list[str] = []
        self.queue_max_bytes = 0

    def keep_writing(self, target) -> None:
        while not self.stopping.is_set():
            began = time.monotonic()
            try:
                await_write(self.cluster, target, RETRY_S)
            except AssertionError as error:
                self.errors.append(f"{target.name}: {error.__cause__ or error}")
            self.durations_s.append(time.monotonic() - began)
            self.stopping.wait(PAUSE_S)

    def keep_sampling(self) -> None:
        while not self.stopping.wait(PAUSE_S):
            self.queue_max_bytes = max(self.queue_max_bytes, *(send_queue_bytes(each.host) for each in self.targets))

    def assert_none_failed(self) -> None:
        assert not self.errors, f"{len(self.errors)} writes failed, the first through {self.errors[0]}"

    def assert_no_full_buffer(self) -> None:
        """A full buffer stops the heartbeats, even if it is empty again before a write times out."""
        assert self.queue_max_bytes < BUFFER_BYTES, "packets to old addresses have filled a UDP send buffer"


@contextmanager
def writing(cluster: Cluster, targets: list) -> Iterator[Writes]:
    """Writes through each target during the block."""
    writes = Writes(cluster, targets)
    threads = [threading.Thread(target=writes.keep_writing, args=[target]) for target in targets]
    threads.append(threading.Thread(target=writes.keep_sampling))
    for thread in threads:
        thread.start()
    try:
        yield writes
    finally:
        writes.stopping.set()
        for thread in threads:
            thread.join()
        note(
            f"{len(writes.errors)} of {len(writes.durations_s)} writes failed, the slowest took "
            f"{max(writes.durations_s, default=0):.1f} s, and a send buffer was up to "
            f"{writes.queue_max_bytes / BUFFER_BYTES:.0%} full"
        )


def serve_without(cluster: Cluster, followers: list[Member], seconds: float) -> None:
    """Switches the followers off under writes, which must not notice that."""
    survivors = cluster.without(*followers)
    survivors[0].lead()
    with writing(cluster, survivors) as writes:
        for member in followers:
            member.switch_off()
        time.sleep(seconds)
    writes.assert_none_failed()
    writes.assert_no_full_buffer()
    verify_writes(cluster, survivors)
