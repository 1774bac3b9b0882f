"""What the store must hold: every acknowledged write, no refused one, and any other either completely or not at all.

All writes of a key have the same value, so their order does not matter. An abandoned write may take effect late, but
what one check has seen, all later ones must see.
"""

from dataset import EMPTY, EMPTY_LEASE, FULL_LEASE, LEASED, fingerprint
from http2 import Call
from inspector import Inspector
from outcomes import Outcome

from etcd_grpc import prefix

# The prefix of all keys that clients put during a seed.
WRITTEN = b"written/"
PAGE_BYTES = 2_000_000


def may_apply(call: Call) -> bool:
    return call.outcome != Outcome.REFUSED and call.is_closing and not call.unsent


def assert_between(required: set, found: set, allowed: set, what: str) -> None:
    assert not (lost := required - found), f"{len(lost)} {what} are lost, such as {min(lost)}"
    assert not (extra := found - allowed), f"{len(extra)} refused or unsent {what} exist, such as {min(extra)}"


class Model:
    def __init__(self, fingerprints: dict[bytes, tuple[int, int]]):
        self.fingerprints = dict(fingerprints)
        self.puts: list[tuple[Call, dict[bytes, bytes]]] = []
        self.grants: dict[int, Call] = {}
        # The call that deletes a prefix of the dataset.
        self.deletes: dict[bytes, Call] = {}
        self.certain_pairs: dict[bytes, bytes] = {}
        self.certain_leases = {EMPTY_LEASE}

    def check(self, etcd: Inspector) -> None:
        self._check_dataset(etcd)
        self._check_puts(etcd)
        self._check_leases(etcd)

    def _check_dataset(self, etcd: Inspector) -> None:
        for start, earlier in self.fingerprints.items():
            allowed = {earlier}
            if (call := self.deletes.get(start)) and may_apply(call):
                allowed = {EMPTY} if call.outcome == Outcome.SERVED else {earlier, EMPTY}
            found = self.fingerprints[start] = fingerprint(etcd, start)
            assert found in allowed, f"{start} has the count and checksum {found}, instead of one of {allowed}"

    def _check_puts(self, etcd: Inspector) -> None:
        required, allowed, found = set(self.certain_pairs), dict(self.certain_pairs), set()
        for call, pairs in self.puts:
            if call.outcome == Outcome.SERVED:
                required.update(pairs)
            if may_apply(call):
                allowed.update(pairs)
        for pair in read_written(etcd, allowed):
            found.add(pair.key)
            assert pair.key not in allowed or pair.value == allowed[pair.key], f"{pair.key} has a wrong value"
        assert_between(required, found, set(allowed), "keys")
        for _, pairs in self.puts:
            assert found.isdisjoint(pairs) or found.issuperset(pairs), f"the write of {min(pairs)} is incomplete"
        self.certain_pairs = {key: allowed[key] for key in found}

    def _check_leases(self, etcd: Inspector) -> None:
        found = {lease.ID for lease in etcd.call("LeaseLeases").leases}
        required = self.certain_leases | {id for id, call in self.grants.items() if call.outcome == Outcome.SERVED}
        allowed = self.certain_leases | {id for id, call in self.grants.items() if may_apply(call)}
        if self.fingerprints[LEASED] != EMPTY:
            allowed.add(FULL_LEASE)
        if LEASED not in self.deletes or not may_apply(self.deletes[LEASED]):
            required.add(FULL_LEASE)
        assert_between(required, found, allowed, "leases")
        self.certain_leases = found - {FULL_LEASE}


def read_written(etcd: Inspector, expected: dict[bytes, bytes]):
    """Yields all pairs under WRITTEN at one revision. The expected ones serve only to divide them into pages."""
    starts, page_bytes, revision = [WRITTEN], 0, 0
    for key in sorted(expected):
        page_bytes += len(expected[key])
        if page_bytes > PAGE_BYTES:
            starts.append(key)
            page_bytes = 0
    for start, end in zip(starts, [*starts[1:], prefix(WRITTEN)["range_end"]], strict=True):
        reply = etcd.call("Range", key=start, range_end=end, revision=revision)
        revision = revision or reply.header.revision
        yield from reply.kvs
