"""The scenario of tests/e2e/sizes/run.sh. Replies are checked after the clock has stopped."""

import argparse
import base64
import contextlib
import json
import os
import random
import signal
import statistics
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.request import urlopen

from bystander import Bystander
from google.protobuf.wrappers_pb2 import BytesValue

from etcd_grpc import LONG_CALL_TIMEOUT_S, NUMBER, Client, decode, kubernetes_update, message, numbered, prefix
from host import PATIENCE_S, Host
from scenario import note, phase, print_logs, run
from stores import Aspen, Etcd, MeasuredAspen, Store

MEMORY_MAX_MB = 700
PREFIX = b"keys/"
KEY = PREFIX + NUMBER
HOLD_S = 2
UPDATE_CONNECTIONS_COUNT = 16
LISTS_COUNT = 32
PAGE_SIZE = 500
CONSECUTIVE_PAGES_COUNT = 20


def timed(call: Callable[[], Any]) -> tuple[Any, float]:
    began = time.monotonic()
    return call(), time.monotonic() - began


def value_of(size: int) -> bytes:
    """A template for `Client.fill`."""
    return NUMBER + random.Random(0).randbytes(size - len(NUMBER))


def assert_keys(found: Iterable[tuple[bytes, bytes]], numbers: range, value: bytes) -> None:
    filler = value.removeprefix(NUMBER)
    for number, pair in zip(numbers, found, strict=True):
        assert pair == (numbered(KEY, number), numbered(NUMBER, number) + filler), f"{pair[0]!r} is not key {number}"


def pairs(reply: Any) -> Iterator[tuple[bytes, bytes]]:
    return ((kv.key, kv.value) for kv in reply.kvs)


def assert_complete(data: bytes, count: int, value: bytes) -> None:
    reply = decode("RangeResponse", data)
    assert (reply.count, reply.more) == (count, False), f"count is {reply.count}, and more is {reply.more}"
    assert_keys(pairs(reply), range(count), value)


class Measurements:
    def __init__(self, options: argparse.Namespace):
        self.host, self.options = Host(os.getpid()), options
        self.failed: list[str] = []

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.options.scale))

    def cluster(self, size: int) -> Store:
        return Etcd(self.host, size) if self.options.store == "etcd" else MeasuredAspen(self.host, size)

    @contextlib.contextmanager
    def attempt(self, name: str) -> Iterator[None]:
        """A failure is reported, and the run goes on."""
        try:
            yield
        except Exception:
            print(traceback.format_exc(limit=-3)[-3000:])
            self.failed.append(name)

    @contextlib.contextmanager
    def measure(self, store: Store, name: str, memory_max_mb: int | None = MEMORY_MAX_MB) -> Iterator[None]:
        store.reset_peak_memory()
        with self.attempt(name), phase(name):
            yield
            assert store.running() == store.members, "a member has exited"
            note(f"peak memory of a member: {(peak_mb := store.peak_memory_mb())} MB")
            if memory_max_mb and isinstance(store, Aspen):
                assert peak_mb <= memory_max_mb, f"a node took {peak_mb} MB, which is more than {memory_max_mb} MB"

    def fill(self, store: Store, count: int, value: bytes, lease: int = 0) -> Client:
        client = Client(store.address(store.leader()), LONG_CALL_TIMEOUT_S)
        with phase(f"{count} keys with values of {len(value)} bytes are stored"):
            client.fill(KEY, value, count, lease)
            note(f"peak memory of a member: {store.peak_memory_mb()} MB")
        return client

    def updates(self) -> None:
        # Commits are held up by pausing the followers. With these timeouts the leader does not step down meanwhile.
        if self.options.store == "etcd":
            store: Store = Etcd(self.host, flags="--election-timeout 4000")
        else:
            settings = "raft = { election_timeout_min_ms = 2500, election_timeout_max_ms = 5000 }"
            store = MeasuredAspen(self.host, settings=settings)
        count, value = self.scaled(4096), value_of(6000)
        with store:
            client, leader = self.fill(store, count, value_of(100)), store.leader()
            kvs = client.call("Range", **prefix(PREFIX)).kvs
            updates = [kubernetes_update(kv.key, numbered(value, n), kv.mod_revision) for n, kv in enumerate(kvs)]
            requests = [message("TxnRequest", **update).SerializeToString() for update in updates]
            # With one connection, the client would hold back what exceeds the server's limit of streams.
            methods = [Client(store.address(leader)).connect().method("Txn") for _ in range(UPDATE_CONNECTIONS_COUNT)]
            followers = [store.programs[member] for member in store.members if member != leader]
            with self.measure(store, f"{count} updates succeed while commits are held up for {HOLD_S} s"):
                for follower in followers:
                    follower.send_signal(signal.SIGSTOP)
                began = time.monotonic()
                calls = [methods[n % len(methods)].future(request, PATIENCE_S) for n, request in enumerate(requests)]
                sent_s = time.monotonic() - began
                time.sleep(max(0, HOLD_S - sent_s))
                early = sum(call.done() for call in calls)
                for follower in followers:
                    follower.send_signal(signal.SIGCONT)
                errors, drained_s = timed(lambda: [error for call in calls if (error := call.exception())])
                note(f"sent within {sent_s:.2f} s, and answered within {drained_s:.2f} s after commits resumed")
                assert not errors, f"{len(errors)} of {count} updates failed, the first with {errors[0].details()}"
                assert not early, f"{early} updates were answered without a quorum"
                assert all(decode("TxnResponse", call.result()).succeeded for call in calls), "a comparison failed"
                assert_complete(client.call_undecoded("Range", **prefix(PREFIX)), count, value)

    def lists(self) -> None:
        count, value = self.scaled(16_600), value_of(6000)
        with self.cluster(1) as store:
            self.fill(store, count, value)
            clients = [Client(store.address(1), LONG_CALL_TIMEOUT_S).connect() for _ in range(LISTS_COUNT)]

            def list_all(client: Client) -> tuple[bytes, float]:
                return timed(lambda: client.call_undecoded("Range", **prefix(PREFIX)))

            with self.measure(store, f"{LISTS_COUNT} lists at once succeed, and small requests go on"):
                with Bystander(store.address(1), reads=True) as small, ThreadPoolExecutor(LISTS_COUNT) as pool:
                    replies, times_s = zip(*pool.map(list_all, clients), strict=True)
                note(f"{len(replies[0]) / 1e6:.1f} MB each, done after {min(times_s):.1f} to {max(times_s):.1f} s")
                note(f"small reads and writes: {small}")
                assert not small.errors, "small requests failed"
                for reply in replies:
                    assert_complete(reply, count, value)

    def reply(self) -> None:
        # The encoded reply is 1 MiB short of 2 GiB.
        count, value = self.scaled(2047), value_of(1024 * 1024 - 64)
        with self.cluster(1) as store:
            client = self.fill(store, count, value)
            with self.measure(store, "one reply has all keys, as gRPC"):
                reply_as_grpc(client, count, value)
            with self.measure(store, "one reply has all keys, as JSON"):
                reply_as_json(store.address(1), count, value)
            if isinstance(store, Aspen):
                with self.measure(store, "RangeStream sends all keys"):
                    reply_as_stream(client, count, value)

    def pages(self) -> None:
        count, value = self.scaled(5_000_000), value_of(32)
        walked = PAGE_SIZE * (1 + CONSECUTIVE_PAGES_COUNT)
        starts = {"start": 0, "middle": count // 2, "end": max(0, count - walked)}
        with self.cluster(1) as store:
            client = self.fill(store, count, value)
            # Each place has a revision of its own, so that its first request gains nothing from earlier ones.
            revisions = [client.call("Put", key=b"other").header.revision for _ in starts]
            with self.measure(store, f"pages of {PAGE_SIZE} keys at an older revision have the exact count"):
                with Bystander(store.address(1), changed=(PREFIX, count)) as writer:
                    changes = client.watch(**prefix(PREFIX), start_revision=revisions[-1])
                    next(response for response in changes if response.events)
                    changes.close()
                    for (place, first), revision in zip(starts.items(), revisions, strict=True):
                        first_s, *next_s = read_pages(client, range(first, min(first + walked, count)), count, revision)
                        following = f"median {1000 * statistics.median(next_s):.1f} ms" if next_s else "none"
                        note(f"{place}: first request {1000 * first_s:.1f} ms; {len(next_s)} next pages, {following}")
                note(f"writes in the range: {writer}")
                assert not writer.errors, "writes failed"

    def delete(self) -> None:
        count = self.scaled(1_000_000)
        with self.cluster(3) as store:
            client = self.fill(store, count, value_of(32))
            with self.measure(store, f"one request deletes {count} keys at one revision", memory_max_mb=None):
                reply = remove_all(store, count, lambda: client.call("DeleteRange", **prefix(PREFIX)))
                assert reply.deleted == count, f"{reply.deleted} keys are reported as deleted"

    def revoke(self) -> None:
        count = self.scaled(1_000_000)
        with self.cluster(3) as store:
            lease = Client(store.address(1)).call_retried("LeaseGrant", TTL=24 * 3600).ID
            client = self.fill(store, count, value_of(32), lease)
            with self.measure(store, f"a lease with {count} keys is revoked at one revision", memory_max_mb=None):
                remove_all(store, count, lambda: client.call("LeaseRevoke", ID=lease))


def note_transfer(size: int, took_s: float) -> None:
    note(f"{size} bytes in {took_s:.1f} s, {size / 1e6 / took_s:.0f} MB/s")


def reply_as_grpc(client: Client, count: int, value: bytes) -> None:
    data, took_s = timed(lambda: client.call_undecoded("Range", **prefix(PREFIX)))
    note_transfer(len(data), took_s)
    assert_complete(data, count, value)


def reply_as_json(address: str, count: int, value: bytes) -> None:
    request = json.dumps({name: base64.b64encode(key).decode() for name, key in prefix(PREFIX).items()}).encode()
    data, took_s = timed(lambda: urlopen(f"http://{address}/v3/kv/range", request, LONG_CALL_TIMEOUT_S).read())
    note_transfer(len(data), took_s)
    data = data.decode()
    reply = json.loads(data)
    assert (reply["count"], reply.get("more", False)) == (str(count), False), f"count is {reply['count']}"
    found = ((base64.b64decode(kv["key"]), base64.b64decode(kv["value"])) for kv in reply["kvs"])
    assert_keys(found, range(count), value)


def reply_as_stream(client: Client, count: int, value: bytes) -> None:
    request = message("RangeRequest", **prefix(PREFIX)).SerializeToString()
    method = client.channel.unary_stream("/etcdserverpb.KV/RangeStream")
    chunks, took_s = timed(lambda: list(method(request, LONG_CALL_TIMEOUT_S)))
    note_transfer(sum(map(len, chunks)), took_s)
    note(f"{len(chunks)} chunks of at most {max(map(len, chunks))} bytes")
    # A RangeStreamResponse has a RangeResponse as its field 1, where a BytesValue has bytes.
    *earlier, last = replies = [decode("RangeResponse", BytesValue.FromString(chunk).value) for chunk in chunks]
    assert not any(reply.count or reply.more for reply in earlier), "only the last chunk may have count and more"
    assert (last.count, last.more) == (count, False) and last.header.revision, f"the last count is {last.count}"
    assert_keys((pair for reply in replies for pair in pairs(reply)), range(count), value)


def read_pages(client: Client, numbers: range, count: int, revision: int) -> Iterator[float]:
    """Reads these of `count` keys as Kubernetes does, and yields the time of each page."""
    request = {**prefix(PREFIX), "key": numbered(KEY, numbers.start), "limit": PAGE_SIZE, "revision": revision}
    for first in numbers[::PAGE_SIZE]:
        page, took_s = timed(lambda: client.call("Range", **request))
        assert page.count == count - first, f"the count from key {first} on is {page.count}, not {count - first}"
        assert page.more == (first + PAGE_SIZE < count), f"more is {page.more} from key {first} on"
        assert_keys(pairs(page), range(first, min(first + PAGE_SIZE, count)), value_of(32))
        request["key"] = page.kvs[-1].key + b"\0"
        yield took_s


def remove_all(store: Store, count: int, remove: Callable[[], Any]) -> Any:
    """Times `remove` beside a writer on the leader and a watcher on a follower, and returns its reply."""
    leader = store.leader()
    follower = Client(store.address(next(member for member in store.members if member != leader)), LONG_CALL_TIMEOUT_S)
    term = follower.call_retried("Range", key=b"\0").header.raft_term
    responses = follower.watch(**prefix(PREFIX))
    assert next(responses).created
    with Bystander(store.address(leader)) as writer:
        began = time.monotonic()
        reply, took_s = timed(remove)
        events = next(response.events for response in responses if response.events)
        note(f"answered after {took_s:.2f} s; the watcher had its events after {time.monotonic() - began:.2f} s")
        # The members may still have work to do that delays writes.
        left = [Client(store.address(member)).count(PREFIX) for member in store.members]
    note(f"other writes: {writer}")
    note(f"elections meanwhile: {follower.call_retried('Range', key=PREFIX).header.raft_term - term}")
    assert left == [0] * len(left), f"the members have {left} keys left"
    assert len(events) == count, f"the watcher's first response has {len(events)} of {count} events"
    revision = events[0].kv.mod_revision
    for number, event in enumerate(sorted(events, key=lambda event: event.kv.key)):
        assert (event.type, event.kv.key, event.kv.mod_revision) == (event.DELETE, numbered(KEY, number), revision)
    before = follower.call("Range", **prefix(PREFIX), revision=revision - 1, count_only=True).count
    assert before == count, f"{before} keys exist at the revision before"
    return reply


PHASES = ("updates", "lists", "reply", "pages", "delete", "revoke")


def play(options: argparse.Namespace) -> None:
    measurements = Measurements(options)
    for name in options.phases or PHASES:
        print(name)
        failures = len(measurements.failed)
        with measurements.attempt(name):
            getattr(measurements, name)()
        if len(measurements.failed) > failures:
            print_logs()
    if measurements.failed:
        raise SystemExit(f"FAIL  {'; '.join(measurements.failed)}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="tests/e2e/sizes/run.sh")
    parser.add_argument("--scale", type=float, default=1.0, metavar="FACTOR", help="multiplies the numbers of keys")
    parser.add_argument("--store", default="aspen", choices=["aspen", "etcd"])
    parser.add_argument("phases", nargs="*", metavar="PHASE", help=", ".join(PHASES))
    arguments = parser.parse_args()
    if unknown := set(arguments.phases) - set(PHASES):
        parser.error(f"no phase is called {min(unknown)}. Phases: {', '.join(PHASES)}")
    run(lambda: play(arguments))
