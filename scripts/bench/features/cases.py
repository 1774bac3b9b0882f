"""The table of cases, grouped by the data that they run on. The commands are built on the Rust client, and so time it.

The cases of a group run in their order on one node. Those that only read come first, and a case that writes prepares
what it needs, so that `--only` can leave out any of them.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import steps
from inputs import b64, keys, text
from server import Server
from steps import ALL, ALL_JSON, LOOKUPS_COUNT, listed, some_keys, with_keys, without_keys

GRPC, GATEWAY, API, COMMAND, CONSOLE = "gRPC", "gateway", "API", "command", "console"
ETCD_INTERFACES = (GRPC, GATEWAY)


@dataclass(frozen=True)
class Case:
    interface: str
    name: str
    run: Callable[[Server], int]
    # What `run` must return for data of a size.
    expected: Callable[[int], int] = lambda n: n
    # It runs before the measurement.
    prepare: Callable[[Server], None] | None = None
    # Such a case runs once, and is charged for the work that the node defers.
    writes: bool = False


@dataclass(frozen=True)
class Group:
    name: str
    smallest: int
    # The first case stores the data, so it runs whenever another does.
    cases: list[Case]
    aspen_flags: tuple[str, ...] = ()


Write = partial(Case, writes=True)


def one(_: int) -> int:
    return 1


def lookups(_: int) -> int:
    return LOOKUPS_COUNT


def tenth(n: int) -> int:
    return len(range(0, n, 10))


def folders(n: int) -> int:
    return len({key.split("/")[1] for key in keys("k/", n)})


def mentions(words: str, needle: str = "k/") -> Callable[[Server], int]:
    """Counts the lines of a command's output that contain the needle."""
    return lambda s: sum(needle in line for line in s.aspen(words).splitlines())


def gets(get: Callable[[Server, str], list[object]]) -> Callable[[Server], int]:
    return lambda s: sum(len(get(s, key)) for key in some_keys(s))


def sorted_by(target: str, order: str, limit: int = 0) -> Callable[[Server], int]:
    return partial(listed, sort_target=target, sort_order=order, limit=limit)


def counted(words: str) -> Callable[[Server], int]:
    """Runs a command that writes, and counts the keys. The words may name the revisions `deleted` and `before`."""

    def run(s: Server) -> int:
        deleted = s.marks.get("deleted", 0)
        return steps.count_after(s, words.format(deleted=deleted, before=deleted - 1))

    return run


def with_deletion(s: Server) -> None:
    with_keys(s)
    without_keys(s)


def with_backup_alone(s: Server) -> None:
    steps.with_backup(s)
    without_keys(s)


def put_by_txn(s: Server) -> int:
    txn = {"compare": [], "success": [{"put": {"key": "k/value", "value": text(s.n)}}], "failure": []}
    return int(s.aspen_json("txn", json.dumps(txn))["succeeded"])


MIXED = [
    Write(GRPC, "write in random order", steps.fill_mixed),
    Case(GRPC, "100 gets", gets(lambda s, key: s.rpc("KV/Range", key=key.encode()).kvs), lookups),
    Case(GRPC, "count", steps.count),
    Case(GRPC, "list", listed),
    Case(GRPC, "list in pages", steps.grpc_pages),
    Case(GRPC, "list of keys", partial(listed, keys_only=True)),
    Case(GRPC, "list with a filter", partial(listed, min_mod_revision=1)),
    Case(GRPC, "list, descending", sorted_by("KEY", "DESCEND")),
    Case(GRPC, "list by value", sorted_by("VALUE", "ASCEND")),
    Case(GRPC, "watch the history", steps.replay_by_grpc),
    Case(GRPC, "HashKV", lambda s: s.rpc("Maintenance/HashKV").hash != 0, one),
    Case(GRPC, "snapshot save", lambda s: steps.snapshot_bytes(s) > 50 * s.n, one),
    Case(GATEWAY, "100 gets", gets(lambda s, key: s.http("/v3/kv/range", {"key": b64(key)})["kvs"]), lookups),
    Case(GATEWAY, "list", lambda s: len(s.http("/v3/kv/range", ALL_JSON)["kvs"])),
    Case(GATEWAY, "watch the history", steps.replay_by_gateway),
    Case(API, "100 gets", gets(lambda s, key: s.http("/read", {"get": {"key": key}})["kvs"]), lookups),
    Case(API, "count", lambda s: s.http("/read", {"range": {"prefix": "k/"}, "count_only": True})["count"]),
    Case(API, "list in pages", steps.api_pages),
    Case(API, "history", partial(steps.api_history, prefix="k/")),
    Case(API, "watch the history", steps.replay_by_api),
    Case(CONSOLE, "Keys", steps.console_folders, folders),
    Case(CONSOLE, "Changes", partial(steps.api_history, prefix=b64("k/"), encoding="base64", keys_only=True)),
    Case(CONSOLE, "Space", lambda s: s.http("/du", {"prefix": {"base64": b64("k/")}})["total"]["keys"]),
    Case(CONSOLE, "Backup", lambda s: len(s.fetch("/backup?format=3&max_format=4")) > 50 * s.n, one),
    Case(CONSOLE, "Cluster", lambda s: bool(s.http("/cluster") and s.http("/doctor") and s.http("/activity")), one),
    Case(COMMAND, "range", mentions("range --prefix k/")),
    Case(COMMAND, "range --json", mentions("range --prefix k/ --json")),
    Case(COMMAND, "range --keys-only", mentions("range --prefix k/ --keys-only")),
    Case(COMMAND, "history", mentions("history --prefix k/")),
    Case(COMMAND, "history --summary", lambda s: "k/" in s.aspen("history --prefix k/ --summary"), one),
    Case(COMMAND, "watch --from", steps.replay_by_command),
    Case(COMMAND, "du", lambda s: s.aspen_json("du k/")["total"]["keys"]),
    Case(COMMAND, "export", mentions("export --prefix k/", '"key"')),
    Case(COMMAND, "backup", steps.save_backup),
    Case(COMMAND, "backup --check", lambda s: s.aspen_json("backup --check backup")["keys"], prepare=steps.with_backup),
    Case(COMMAND, "range --backup", mentions("range --prefix k/ --json --backup backup"), prepare=steps.with_backup),
    Write(GRPC, "restart", steps.restart),
    Write(GRPC, "delete with previous values", partial(steps.delete, prev_kv=True), prepare=with_keys),
    Write(GATEWAY, "write in random order", steps.fill_by_gateway, prepare=without_keys),
    Write(GATEWAY, "delete", lambda s: int(s.http("/v3/kv/deleterange", ALL_JSON)["deleted"]), prepare=with_keys),
    Write(API, "write in random order", steps.fill_by_api, prepare=without_keys),
    Write(COMMAND, "del --prefix", lambda s: s.aspen_json("del --prefix k/")["deleted"], prepare=with_keys),
    Write(COMMAND, "import --file", counted("import --file export.json"), prepare=steps.with_export),
    Write(COMMAND, "undo", counted("undo {deleted} --prefix k/"), prepare=with_deletion),
    Write(COMMAND, "restore --prefix", counted("restore --prefix k/ --rev {before}"), prepare=with_deletion),
    Write(COMMAND, "compact", counted("compact {deleted}"), lambda _: 0, with_deletion),
    Write(COMMAND, "restore", counted("restore backup --replace"), prepare=with_backup_alone),
]

SMALL = [
    Write(GRPC, "write in random order", steps.fill_small),
    Case(GRPC, "list", listed),
    Case(GRPC, "list, descending", sorted_by("KEY", "DESCEND")),
    Case(GRPC, "list by revision", sorted_by("MOD", "DESCEND")),
    Case(GRPC, "first key", partial(listed, limit=1), one),
    Case(GRPC, "last key", sorted_by("KEY", "DESCEND", limit=1), one),
    Case(GRPC, "oldest key", sorted_by("CREATE", "ASCEND", limit=1), one),
    Case(GRPC, "compare a range", lambda s: s.rpc("KV/Txn", compare=[{**ALL, "version": 1}]).succeeded, one),
    Write(GRPC, "delete", steps.delete),
    Write(GRPC, "compact", steps.compact, lambda _: 0, without_keys),
]

VERSIONS = [
    Write(GRPC, "put", steps.fill_versions),
    Case(GRPC, "get the oldest", lambda s: s.rpc("KV/Range", **ALL, revision=s.marks["empty"] + 1).kvs[0].version, one),
    Case(GRPC, "watch with previous values", partial(steps.replay_by_grpc, prev_kv=True)),
    Case(API, "history", partial(steps.api_history, key="k/one")),
    Case(COMMAND, "history --diff", mentions("history k/one --diff", "k/one")),
    Write(GRPC, "compact", steps.compact, one),
    Write(GRPC, "defragment", lambda s: s.rpc("Maintenance/Defragment") and steps.count(s), one),
]

WATCHES = [
    Write(GRPC, "write what they miss", steps.fill_missed),
    Case(GRPC, "resume, of keys", steps.resume),
    Case(GRPC, "resume, of ranges", partial(steps.resume, suffix="!")),
    Write(GRPC, "one event for all", steps.fan_out),
    Write(GRPC, "delete beside ranges", steps.delete_beside_ranges, lambda n: steps.MISSED_FOR_EACH_COUNT * n),
]

LEASES = [
    Write(GRPC, "grant, and attach keys", steps.fill_leases),
    Case(GRPC, "idle for a second", steps.idle),
    Case(GRPC, "renew", lambda s: sum(it.TTL > 0 for it in s.stream("Lease/LeaseKeepAlive", steps.lease_ids(s)))),
    Case(GRPC, "list", lambda s: len(s.rpc("Lease/LeaseLeases").leases)),
    Case(GRPC, "keys of one", lambda s: len(s.rpc("Lease/LeaseTimeToLive", ID=1, keys=True).keys) - 1),
    Case(CONSOLE, "Leases", steps.console_leases),
    Case(COMMAND, "lease list", lambda s: len(s.aspen("lease list").splitlines()) >= s.n, one),
    Case(COMMAND, "lease show", lambda s: s.aspen("lease show 1").count("k/")),
    Write(COMMAND, "lock", mentions("lock job -- echo held", "held"), one),
    Write(GRPC, "revoke", steps.revoke),
]

USERS = [
    Write(GRPC, "add, each with a role", steps.fill_users),
    Case(GRPC, "list", lambda s: len(s.rpc("Auth/UserList").users)),
    Case(CONSOLE, "Users and roles", steps.console_users),
    Case(CONSOLE, "Audit log", lambda s: len(s.http("/audit?limit=100")["records"]) > 0, one),
    Case(COMMAND, "user list", lambda s: len(s.aspen_json("user list"))),
    Case(COMMAND, "role list", lambda s: len(s.aspen_json("role list"))),
    Write(GRPC, "permissions of one role", steps.grant_permissions),
]

LARGE = [
    Write(GRPC, "put", steps.fill_large),
    Case(GRPC, "list", listed),
    Case(GRPC, "list of keys", partial(listed, keys_only=True)),
    Write(GRPC, "delete", steps.delete),
    Write(GRPC, "compact", steps.compact, lambda _: 0, without_keys),
]

VALUE = [
    Write(GRPC, "put", lambda s: steps.write(s, [("k/value", text(s.n))]), one),
    Case(GRPC, "get", lambda s: s.rpc("KV/Range", key=b"k/value").kvs[0].value.decode() == text(s.n), one),
    Case(GATEWAY, "get", lambda s: s.http("/v3/kv/range", ALL_JSON)["kvs"][0]["value"] == b64(text(s.n)), one),
    Case(API, "get", lambda s: s.http("/read", {"get": {"key": "k/value"}})["kvs"][0]["value"] == text(s.n), one),
    Case(COMMAND, "get", lambda s: s.aspen("get k/value").strip() == text(s.n), one),
    Write(COMMAND, "put", lambda s: "revision" in s.aspen_json("put k/value -", text(s.n)), one),
    Write(COMMAND, "txn", put_by_txn, one),
    Write(COMMAND, "edit", steps.edit, one),
]

DOCUMENTS = [
    Write(GRPC, "put", steps.fill_documents),
    Case(COMMAND, "history --diff", mentions("history k/wide --diff", "after"), tenth),
    Case(COMMAND, "history --diff --fields", mentions("history k/wide --diff --fields", "after"), tenth),
    Case(COMMAND, "history --diff --fields, deep", mentions("history k/deep --diff --fields", "after"), tenth),
]

GROUPS = [
    Group("mixed keys", 300, MIXED),
    Group("small keys in 256 MiB", 2_000, SMALL, ("--memory-limit-bytes=256MiB",)),
    Group("versions of a key", 100, VERSIONS),
    Group("watches", 20, WATCHES),
    Group("leases", 50, LEASES),
    Group("users", 10, USERS),
    Group("values of 500 kB", 2, LARGE),
    Group("bytes of a value", 10_000, VALUE),
    Group("fields of JSON", 200, DOCUMENTS),
]
