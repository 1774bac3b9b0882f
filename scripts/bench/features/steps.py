"""What the cases do in more than one request. Most steps return a count, which the case compares with its input."""

import itertools
import json
import os
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from inputs import b64, deep_json, keys, mixed_pairs, text, wide_json
from server import Fields, Server

# All listed keys have the prefix k/.
ALL = {"key": b"k/", "range_end": b"k0"}
ALL_JSON = {"key": b64("k/"), "range_end": b64("k0")}
# Such a batch of mixed values is within etcd's default limits for a transaction.
BATCH_COUNT = 100
LARGE_VALUE_BYTES = 500_000
# Requests of a case whose job does not grow with the data.
LOOKUPS_COUNT = 100
# Leases outlive any run.
TTL_S = 3_600
# Changes of other keys that a resuming watch has missed, for each watch.
MISSED_FOR_EACH_COUNT = 3

Pairs = list[tuple[str, str]]


def batches(pairs: Pairs, size: int = BATCH_COUNT) -> Iterator[Pairs]:
    return (pairs[first : first + size] for first in range(0, len(pairs), size))


def write(s: Server, pairs: Pairs, size: int = BATCH_COUNT, lease: int = 0) -> int:
    def txn(batch: Pairs) -> Fields:
        return {
            "success": [{"request_put": {"key": k.encode(), "value": v.encode(), "lease": lease}} for k, v in batch]
        }

    return sum(len(reply.responses) for reply in s.rpcs("KV/Txn", map(txn, batches(pairs, size))))


def fill_mixed(s: Server) -> int:
    s.marks["empty"] = s.revision()
    return write(s, mixed_pairs("k/", s.n))


def fill_small(s: Server) -> int:
    return write(s, [(key, key[-8:]) for key in keys("k/", s.n)])


def fill_large(s: Server) -> int:
    return write(s, [(key, text(LARGE_VALUE_BYTES, n)) for n, key in enumerate(keys("k/", s.n))], 1)


def fill_versions(s: Server) -> int:
    s.marks["empty"] = s.revision()
    return len(s.rpcs("KV/Put", ({"key": b"k/one", "value": b"version %d" % n} for n in range(s.n))))


def fill_documents(s: Server) -> int:
    for leaf in ("before", "after"):
        write(s, [("k/deep", deep_json(s.n, leaf)), ("k/wide", wide_json(s.n, leaf))])
    return s.n


def fill_by_gateway(s: Server) -> int:
    def txn(batch: Pairs) -> Fields:
        return {"success": [{"request_put": {"key": b64(key), "value": b64(value)}} for key, value in batch]}

    return sum(len(s.http("/v3/kv/txn", txn(batch))["responses"]) for batch in batches(mixed_pairs("k/", s.n)))


def fill_by_api(s: Server) -> int:
    def body(batch: Pairs) -> Fields:
        return {"set_multi": {"pairs": [{"key": key, "value": value} for key, value in batch]}}

    return sum(len(s.http("/write", body(batch))["results"]) for batch in batches(mixed_pairs("k/", s.n)))


def count(s: Server) -> int:
    return int(s.rpc("KV/Range", **ALL, count_only=True).count)


def listed(s: Server, **options: Any) -> int:
    return len(s.rpc("KV/Range", **ALL, **options).kvs)


def delete(s: Server, **options: Any) -> int:
    """The read waits until all that the delete holds up is done."""
    return int(s.rpc("KV/DeleteRange", **ALL, **options).deleted) - count(s)


def with_keys(s: Server) -> None:
    if not count(s):
        fill_mixed(s)


def without_keys(s: Server) -> None:
    """Leaves a store whose last revision has deleted the mixed keys."""
    delete(s)
    s.marks["deleted"] = s.revision()


def with_backup(s: Server) -> None:
    with_keys(s)
    save_backup(s)


def with_export(s: Server) -> None:
    pairs = [{"key": key, "value": value} for key, value in mixed_pairs("k/", s.n)]
    Path("export.json").write_text(json.dumps({"prefix": "k/", "keys": pairs}))
    without_keys(s)


def save_backup(s: Server) -> int:
    Path("backup").unlink(missing_ok=True)
    return int(s.aspen_json("backup backup")["keys"])


def count_after(s: Server, words: str) -> int:
    s.aspen(words)
    return count(s)


def edit(s: Server) -> int:
    os.environ["EDITOR"] = "sed -i s/^/edited/"
    s.aspen("edit k/value")
    return int(s.rpc("KV/Range", key=b"k/value").kvs[0].value.startswith(b"edited"))


def restart(s: Server) -> int:
    s.stop()
    s.start()
    s.settle()
    return count(s)


def some_keys(s: Server) -> Iterator[str]:
    return itertools.islice(itertools.cycle(keys("k/", s.n)), LOOKUPS_COUNT)


def grpc_pages(s: Server) -> int:
    """Lists as Kubernetes does."""
    start, revision, found = ALL["key"], s.revision(), 0
    while True:
        page = s.rpc("KV/Range", key=start, range_end=ALL["range_end"], limit=500, revision=revision)
        found += len(page.kvs)
        if not page.more:
            return found
        start = page.kvs[-1].key + b"\0"


def api_pages(s: Server, **options: Any) -> int:
    start, found = "k/", 0
    while True:
        page = s.http("/read", {"range": {"start": start, "end": "k0", **options}})
        found += len(page["kvs"])
        if not page["more"]:
            return found
        start = page["kvs"][-1]["key"] + "\0"


def api_history(s: Server, **query: Any) -> int:
    found = 0
    while True:
        page = s.http("/history", query)
        found += len(page["changes"])
        if not page.get("next"):
            return found
        query["resume"] = page["next"]


def console_folders(s: Server) -> int:
    """Finds each folder by a read that starts after the one before it."""
    start, found = "k/", 0
    while kvs := s.http("/read", {"range": {"start": start, "end": "k0", "limit": 8}})["kvs"]:
        folders = {kv["key"].split("/")[1] for kv in kvs}
        start, found = f"k/{max(folders)}0", found + len(folders)
    return found


def console_leases(s: Server) -> int:
    leases = s.http("/leases")["leases"]
    for lease in leases[:20]:
        assert int(s.http("/v3/lease/timetolive", {"ID": str(lease), "keys": True})["TTL"]) > 0
    return len(leases)


def console_users(s: Server) -> int:
    for role in s.http("/v3/auth/role/list", {})["roles"]:
        s.http("/v3/auth/role/get", {"role": role})
    users = s.http("/v3/auth/user/list", {})["users"]
    return sum(len(s.http("/v3/auth/user/get", {"name": name})["roles"]) for name in users)


def until(wanted: int, counts: Iterable[int]) -> int:
    """Adds up the counts of an endless stream until they reach `wanted`."""
    return next((total for total in itertools.accumulate(counts) if total >= wanted), 0)


def events(replies: Iterable[Any]) -> Iterator[int]:
    for reply in replies:
        assert not reply.canceled, f"a watch was canceled: {reply.cancel_reason}"
        yield len(reply.events)


def watch(s: Server, creations: Iterable[Fields]) -> Iterator[Any]:
    return s.stream("Watch/Watch", ({"create_request": fields} for fields in creations))


def replay_by_grpc(s: Server, **options: Any) -> int:
    return until(s.n, events(watch(s, [{**ALL, "start_revision": s.marks["empty"] + 1, **options}])))


def replay_by_gateway(s: Server) -> int:
    with s.lines("/v3/watch", {"create_request": {**ALL_JSON, "start_revision": s.marks["empty"] + 1}}) as lines:
        return until(s.n, (line.count(b'"kv"') for line in lines))


def replay_by_api(s: Server) -> int:
    with s.lines(f"/watch?prefix=k/&from={s.marks['empty'] + 1}") as lines:
        return until(s.n, (line.count(b'"put"') for line in lines))


def replay_by_command(s: Server) -> int:
    with s.aspen_lines(f"watch --prefix k/ --from {s.marks['empty'] + 1} --json") as lines:
        return until(s.n, (line.count(b'"k/') for line in lines))


def fill_missed(s: Server) -> int:
    """Changes other keys, and then each watched key once."""
    s.marks["empty"] = s.revision()
    write(s, [(key, "busy") for key in keys("k/", MISSED_FOR_EACH_COUNT * s.n)], 10)
    return write(s, [(key, "quiet") for key in keys("quiet/", s.n)], 10)


def resume(s: Server, suffix: str | None = None) -> int:
    """Watches each quiet key, or the range from it to the key with this suffix."""
    creations = (
        {"key": key.encode(), "range_end": (key + suffix).encode() if suffix else b""} for key in keys("quiet/", s.n)
    )
    return until(s.n, events(watch(s, ({**each, "start_revision": s.marks["empty"] + 1} for each in creations))))


def fan_out(s: Server) -> int:
    replies = watch(s, [{"key": b"shared"}] * s.n)
    until(s.n, (reply.created for reply in replies))
    s.rpc("KV/Put", key=b"shared")
    return until(s.n, events(replies))


def delete_beside_ranges(s: Server) -> int:
    """The ranges are no prefixes, and have none of the deleted keys. The event of a later put ends the case."""
    ranges = [{"key": key.encode(), "range_end": key.encode() + b"\xff"} for key in keys("quiet/", s.n)]
    replies = watch(s, [*ranges, {"key": b"mark"}])
    until(s.n + 1, (reply.created for reply in replies))
    deleted = delete(s)
    s.rpc("KV/Put", key=b"mark")
    return deleted * until(1, events(replies))


def lease_ids(s: Server) -> list[Fields]:
    return [{"ID": n + 1} for n in range(s.n)]


def fill_leases(s: Server) -> int:
    """Each lease gets one key, and the first lease as many more as there are leases."""
    granted = s.rpcs("Lease/LeaseGrant", ({**lease, "TTL": TTL_S} for lease in lease_ids(s)))
    s.rpcs("KV/Put", ({"key": key.encode(), "lease": n + 1} for n, key in enumerate(keys("own/", s.n))))
    write(s, [(key, "") for key in keys("k/", s.n)], lease=1)
    return len(granted)


def idle(s: Server) -> int:
    time.sleep(1)
    return count(s)


def revoke(s: Server) -> int:
    return len(s.rpcs("Lease/LeaseRevoke", lease_ids(s))) - count(s)


def fill_users(s: Server) -> int:
    """Each user has a role with one permission. No user has a password, whose hash would outweigh all else."""
    names = [f"u{text(8, n)}{n}" for n in range(s.n)]
    s.rpcs("Auth/UserAdd", ({"name": name, "options": {"no_password": True}} for name in names))
    s.rpcs("Auth/RoleAdd", ({"name": name} for name in names))
    s.rpcs("Auth/RoleGrantPermission", ({"name": name, "perm": {"key": name.encode()}} for name in names))
    return len(s.rpcs("Auth/UserGrantRole", ({"user": name, "role": name} for name in names)))


def grant_permissions(s: Server) -> int:
    s.rpc("Auth/RoleAdd", name="wide")
    s.rpcs("Auth/RoleGrantPermission", ({"name": "wide", "perm": {"key": key.encode()}} for key in keys("k/", s.n)))
    return len(s.rpc("Auth/RoleGet", role="wide").perm)


def compact(s: Server) -> int:
    s.rpc("KV/Compact", revision=s.revision(), physical=True)
    return count(s)


def snapshot_bytes(s: Server) -> int:
    return sum(len(reply.blob) for reply in s.stream("Maintenance/Snapshot", [{}]))
