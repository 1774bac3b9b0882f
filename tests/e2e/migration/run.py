"""The scenario of tests/e2e/migration/run.sh. Its arguments are the aspen-node of 0.1.0 and the number of keys."""

import json
import os
import re
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from etcd_grpc import Client
from host import Host, wait_for
from scenario import note, phase, run
from stores import Aspen

BATCH_KEYS = 128
FILL_WRITERS_COUNT = 8
WRITERS_COUNT = 12
# Writes between the deaths of two members.
WRITES_BETWEEN = 100
VALUE_BYTES = 100
MIGRATION_TIMEOUT_S = 3600
# With the defaults, a short run would end before the first checkpoint and snapshot.
SHORT_RUN_SETTINGS = "storage_options.checkpoint_interval_ms = 200\nraft.snapshot_every_entries = 100"


class OldAspen(Aspen):
    """Release 0.1.0 has no API of etcd."""

    def _serves(self, member: int) -> bool:
        self.programs[member].assert_running()
        return self.request(member, "/read", {"get": {"key": "any"}}) is not None

    def leader(self) -> int:
        return wait_for("a leader", lambda: (self.request(self.running()[0], "/cluster") or {}).get("leader"))


class Writes:
    """Every write has a session, so one with an unknown outcome can be sent again."""

    def __init__(self, store: Aspen):
        self.store = store
        # The revision of each key. Its value follows from the key.
        self.acknowledged: dict[str, int] = {}
        # The last request of each session, and its revision if it was acknowledged.
        self.last: dict[str, tuple[dict[str, Any], int | None]] = {}
        self.stopped = threading.Event()

    def send(self, member: int, request: dict[str, Any]) -> Any:
        session = request["session"]["id"]
        self.last[session] = (request, None)
        if reply := self.store.request(member, "/write", request):
            self.last[session] = (request, reply["revision"])
            self.acknowledged.update({pair["key"]: reply["revision"] for pair in request["set_multi"]["pairs"]})
        return reply

    def fill(self, writer: int, count: int) -> None:
        """The keys of a batch lie far apart, so the order of keys is not that of revisions."""
        session, batches = str(uuid.uuid4()), -(-count // BATCH_KEYS)
        for batch in range(writer, batches, FILL_WRITERS_COUNT):
            request = set_multi([f"fill/{number:09}" for number in range(batch, count, batches)], session, batch + 1)
            wait_for("a batch to be written", lambda request=request: self.send(1 + writer % 3, request))

    def load(self, writer: int, member: int) -> None:
        session, sequence = str(uuid.uuid4()), 1
        while not self.stopped.is_set():
            if self.send(member, set_multi([f"load/{writer}/{sequence}"], session, sequence)):
                sequence += 1
            else:
                self.stopped.wait(0.05)

    def await_more(self) -> None:
        goal = len(self.acknowledged) + WRITES_BETWEEN
        wait_for("more writes", lambda: len(self.acknowledged) >= goal)


def value_of(key: str) -> str:
    return key.ljust(VALUE_BYTES, ".")


def set_multi(keys: list[str], session: str, sequence: int) -> dict[str, Any]:
    pairs = [{"key": key, "value": value_of(key)} for key in keys]
    return {"set_multi": {"pairs": pairs}, "session": {"id": session, "sequence": sequence}}


def kill_under_load(store: Aspen, writes: Writes) -> None:
    """One follower lags behind, and the leader is left with entries that no other member has."""
    leader = store.leader()
    first, second = (member for member in store.members if member != leader)
    with ThreadPoolExecutor(WRITERS_COUNT) as pool:
        try:
            for writer in range(WRITERS_COUNT):
                pool.submit(writes.load, writer, (leader, leader, second)[writer % 3])
            writes.await_more()
            store.programs[first].crash()
            writes.await_more()
            store.programs[second].crash()
            pool.submit(writes.load, WRITERS_COUNT, leader)
            wait_for("an uncommitted entry", lambda: has_uncommitted(store, leader))
        finally:
            writes.stopped.set()
            store.programs[leader].crash()


def has_uncommitted(store: Aspen, member: int) -> bool:
    status = store.request(member, "/cluster")
    return status is not None and status["last_log_index"] > status["committed_index"]


def verify(store: Aspen, member: int) -> Any:
    report = json.loads(store.host.run(f"aspen-node verify --json --data-dir aspen{member}"))
    assert not report["damage"], report
    return report


def assert_logs_differ(store: Aspen) -> None:
    ends = set()
    for member in store.members:
        report = verify(store, member)
        end = next(text for text in report["notes"] if text.startswith("the last log entry"))
        ends.add(end)
        megabytes = sum(check["bytes"] for check in report["checks"]) / 10**6
        note(f"member {member}: {megabytes:.0f} MB, the checkpoint is at entry {report['applied_index']}, {end}")
    assert len(ends) > 1, "all logs end at the same entry"


def migrate(store: Aspen) -> None:
    store.program_of = dict.fromkeys(store.members, "aspen-node")
    began = time.monotonic()
    for member in store.members:
        store.programs[member] = store.host.start(f"aspen{member}", store.command(member))
    waiting = set(store.members)

    def all_have_migrated() -> bool:
        for member in sorted(waiting):
            program = store.programs[member]
            program.assert_running()
            if found := re.search(r"migrated the data directory in ([\d.]+) s", program.log.read_text()):
                peak_kib = int(Path(f"/proc/{program.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
                note(f"member {member} migrated in {found[1]} s, with at most {peak_kib * 1024 // 10**6} MB of memory")
                waiting.remove(member)
        return not waiting

    wait_for("the migration", all_have_migrated, MIGRATION_TIMEOUT_S)
    store.start([])
    seconds = time.monotonic() - began
    note(f"all members serve {seconds:.1f} s after their start, with at most {store.peak_memory_mb()} MB")


def assert_retries_apply_once(store: Aspen, writes: Writes) -> None:
    for request, revision in list(writes.last.values()):
        reply = wait_for("a retry", lambda request=request: writes.send(store.members[0], request))
        assert revision is None or (reply["replayed"], reply["revision"]) == (True, revision), reply


def assert_holds(store: Aspen, member: int, expected: dict[str, int]) -> None:
    start, count = "", 0
    while True:
        page = wait_for("a page", lambda start=start: store.request(member, "/read", {"range": {"start": start}}))
        for kv in page["kvs"]:
            wanted = (value_of(kv["key"]), expected.get(kv["key"]), 1)
            assert (kv["value"], kv["mod_revision"], kv["version"]) == wanted, f"member {member}: {kv}, not {wanted}"
        count += len(page["kvs"])
        if not page["more"]:
            break
        start = page["kvs"][-1]["key"] + "\0"
    assert count == len(expected), f"member {member} has {count} of {len(expected)} keys"


def play(old_program: str, keys: int) -> None:
    with phase(f"three members of 0.1.0 store {keys} keys"):
        store = OldAspen(Host(os.getpid()), settings=SHORT_RUN_SETTINGS if keys < 100_000 else "", program=old_program)
        writes = Writes(store)
        with ThreadPoolExecutor(FILL_WRITERS_COUNT) as pool:
            list(pool.map(lambda writer: writes.fill(writer, keys), range(FILL_WRITERS_COUNT)))
    with phase("all members are killed under load"):
        kill_under_load(store, writes)
    with phase("their directories are intact, and their logs differ"):
        assert_logs_differ(store)
    with phase("the new build migrates them"):
        migrate(store)
    with phase("the last write of each session is sent again, and applied once"):
        assert_retries_apply_once(store, writes)
    with phase(f"every member has exactly the {len(writes.acknowledged)} acknowledged keys, at their revisions"):
        for member in store.members:
            assert_holds(store, member, writes.acknowledged)
    with phase("the members' hashes agree, and their directories are intact"):
        clients = [Client(store.address(member)) for member in store.members]
        revision = clients[0].revision()
        assert len({client.call_retried("HashKV", revision=revision).hash for client in clients}) == 1
        for member in store.members:
            store.programs[member].crash()
            verify(store, member)


if __name__ == "__main__":
    run(lambda: play(sys.argv[1], int(sys.argv[2])))
