"""The data with which each seed begins."""

import zlib

from encoding import LARGE_BYTES, noise
from inspector import Inspector

from etcd_grpc import NUMBER, prefix

PLAIN, LEASED, LARGE = b"plain/", b"leased/", b"large/"
LARGE_COUNT = 16
# The first lease has the keys of LEASED, and the second has none.
FULL_LEASE, EMPTY_LEASE = 1, 2
LEASE_TTL_S = 1_000_000
# The count and the checksum of a prefix without keys.
EMPTY = (0, 0)


def fingerprint(etcd: Inspector, start: bytes) -> tuple[int, int]:
    """The count of a prefix's keys, and a checksum of them with their values, revisions and leases."""
    reply = etcd.call("Range", **prefix(start))
    reply.ClearField("header")
    return len(reply.kvs), zlib.crc32(reply.SerializeToString())


def load(etcd: Inspector, keys_count: int) -> dict[bytes, tuple[int, int]]:
    """Returns the fingerprint of each prefix."""
    for lease in FULL_LEASE, EMPTY_LEASE:
        etcd.call("LeaseGrant", ID=lease, TTL=LEASE_TTL_S)
    for number in range(LARGE_COUNT):
        etcd.call("Put", key=b"%b%d" % (LARGE, number), value=noise(LARGE_BYTES, number))
    for start, lease in (PLAIN, 0), (LEASED, FULL_LEASE):
        etcd.fill(start + NUMBER.rjust(54, b"-"), NUMBER * 4, keys_count, lease)
    fingerprints = {start: fingerprint(etcd, start) for start in (PLAIN, LEASED, LARGE)}
    assert [count for count, _ in fingerprints.values()] == [keys_count, keys_count, LARGE_COUNT], fingerprints
    return fingerprints
