"""The scenario of tests/e2e/upgrade/run.sh. Its argument is the aspen-node of the earlier release."""

import os
import secrets
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
from load import LEASE_TTL_S, Load

from etcd_grpc import NUMBER, Client, prefix
from host import PATIENCE_S, Host, wait_for
from scenario import phase, run
from stores import DISK_RESERVE_BYTES, Aspen, Store

# A cluster of version 1 deletes at most 20,000 keys with one request.
BULK_COUNT = 25_000
BULK = b"bulk/"
LEASED = b"leased/"
NEW = "aspen-node"
# The newest cluster version of this build. An upgrade from a release that has it opens no downgrade window.
NEWEST_VERSION = 6
# Release 0.1.3 has this cluster version, and is the first in which a wiped member returns by itself.
HEALING_VERSION = 4
# Builds that support this cluster version count their load for `aspen top`.
TOP_VERSION = 5
# From this cluster version on, revisions have authors, and a client's token can be replaced.
AUTHORS_VERSION = 6
WRITES_EACH = 20
# A snapshot purges all but the last 5,000 log entries.
PURGED_AFTER_COUNT = 5_200


class NamedAspen(Aspen):
    """Its members find each other by `initial_cluster`."""

    def __init__(self, host: Host, program: str):
        Store.__init__(self, host, 3)
        self.program_of = dict.fromkeys(self.members, program)
        Path("secret").touch(0o600)
        Path("secret").write_text(secrets.token_hex(32))
        Path("aspen.toml").write_text(
            f"initial_cluster = {list(map(self.address, self.members))}\ncluster_secret_file = 'secret'\n"
            f"storage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}\n"
        )
        self.start(self.members)

    @staticmethod
    def address(member: int) -> str:
        """`aspen` refuses an address at which it has seen another cluster."""
        return f"127.0.0.1:{4700 + 10 * member}"

    def command(self, member: int) -> str:
        address, program = self.address(member), self.program_of[member]
        return f"{program} --config aspen.toml --data-dir aspen{member} --http-addr {address} --iroh-addr {address}"


def status(store: Aspen, member: int) -> Any:
    return wait_for(f"the status of member {member}", lambda: store.request(member, "/cluster"))


def cluster_versions(store: Aspen) -> set[int]:
    return {status(store, member)["cluster_version"] for member in store.members}


def timer(store: Aspen, member: int) -> Any:
    path = f"/nodes/{status(store, member)['node_id']}"
    return wait_for("a report", lambda: store.request(member, path))["vitals"]["declaration"]["rollback"]["timer"]


def assert_finalize_is_refused(store: Aspen, reason: str) -> None:
    said = store.host.run(f"sh -c '! aspen --addr {store.address(1)} upgrade finalize 2>&1'")
    assert reason in said, said


def assert_finalize_changes_nothing(store: Aspen, member: int) -> None:
    said = store.host.run(f"aspen --addr {store.address(member)} upgrade finalize")
    assert f"already at version {NEWEST_VERSION}" in said, said
    assert not status(store, member).get("upgrade")


def make_leader(store: Aspen, member: int) -> None:
    node_id = status(store, member)["node_id"]

    def leads() -> bool:
        store.request(store.leader(), "/transfer-leader", {"to": node_id})
        return store.leader() == member

    wait_for(f"member {member} to lead", leads)


def assert_control_calls_cross_versions(store: Aspen) -> None:
    """Each member, old or new, gets the reports of all, and has the leader issue a ticket."""

    def has_all_reports(member: int) -> bool:
        nodes = (store.request(member, "/cluster") or {}).get("nodes", [])
        return sum(bool(node.get("report")) for node in nodes) == len(store.members)

    for member in store.members:
        wait_for(f"all reports at member {member}", lambda member=member: has_all_reports(member))
        wait_for(f"a ticket through member {member}", lambda member=member: store.request(member, "/tickets", {}))


def assert_top_lacks_old_members(store: Aspen, member: int) -> None:
    old_count = sum(store.program_of[other] != NEW for other in store.members)
    top = wait_for(f"the load at member {member}", lambda: store.request(member, "/top", {"duration_ms": 10}))
    assert len(top["missing"]) == old_count, top


def stop(store: Aspen, member: int) -> None:
    program = store.programs[member]
    program.terminate()
    assert program.wait(PATIENCE_S) == 0, f"member {member} stopped with exit code {program.returncode}"


def start(store: Aspen, load: Load, member: int, program: str) -> None:
    store.program_of[member] = program
    store.start([member])
    load.await_writes(WRITES_EACH)


def upgrade_all(store: Aspen, load: Load) -> None:
    for member in store.members:
        stop(store, member)
        start(store, load, member, NEW)


def write_snapshots(store: Aspen) -> None:
    for node_id in [member["node_id"] for member in status(store, 1)["members"]]:
        wait_for("a snapshot", lambda node_id=node_id: store.request(1, f"/nodes/{node_id}/snapshot", {}))


def purge_first_entries(store: Aspen) -> None:
    """Afterwards, a member that has lost its data can catch up only by a snapshot."""
    client = Client(store.address(store.leader()))
    with ThreadPoolExecutor(16) as writers:
        list(writers.map(lambda _: client.call_retried("Put", key=b"filler"), range(PURGED_AFTER_COUNT)))
    write_snapshots(store)


def wipe(store: Aspen, load: Load, member: int) -> None:
    lost_id = status(store, member)["node_id"]

    def is_replaced(asked: int) -> bool:
        roles = {it["node_id"]: it["role"] for it in status(store, asked)["members"]}
        return lost_id not in roles and sorted(roles.values()) == ["follower", "follower", "leader"]

    store.programs[member].crash()
    shutil.rmtree(f"aspen{member}")
    store.start([member])
    wait_for(f"member {member} to vote under a new ID", lambda: all(map(is_replaced, store.members)))
    assert "arrived from the leader" in store.programs[member].log.read_text(), f"member {member} got no snapshot"
    load.await_writes(WRITES_EACH)
    load.check()


def heal_mixed_cluster(store: Aspen, load: Load, old_version: int) -> None:
    """The first member is new, and the last one old. Each heals by a snapshot of the other."""
    if old_version < HEALING_VERSION:
        return
    new, old = store.members[0], store.members[-1]
    with phase("the members purge the beginning of their logs"):
        purge_first_entries(store)
    with phase(f"member {new} (new) is wiped while member {old} (old) leads, and heals"):
        make_leader(store, old)
        wipe(store, load, new)
    with phase(f"member {old} (old) is wiped while member {new} (new) leads, and heals"):
        make_leader(store, new)
        wipe(store, load, old)


def downgrade_and_upgrade(store: Aspen, load: Load, old_program: str, old_version: int) -> None:
    has_window = old_version < NEWEST_VERSION
    first_starts = {}
    if has_window:
        with phase("the downgrade window is open"):
            wait_for("the window", lambda: timer(store, 1)["elapsed_ms"] > 0)
            assert status(store, 1)["upgrade"]["rollback_until_ms"]
            first_starts = dict(timer(store, 1)["old_starts"])
    with phase("each member writes a snapshot"):
        write_snapshots(store)
    with phase("the earlier release verifies each directory and runs on it, also after a crash"):
        for member in store.members:
            if member == 2:
                store.programs[member].crash()
            else:
                stop(store, member)
            store.host.run(f"{old_program} verify --data-dir aspen{member}")
            start(store, load, member, old_program)
        load.check()
    with phase("all members are upgraded again"):
        upgrade_all(store, load)
    if has_window:
        with phase("the window begins again"):
            wait_for("the window", lambda: timer(store, 1)["elapsed_ms"] > 0)
            # The earlier release has not run under an ID that a member got when it healed with this one.
            assert all(start > first_starts.get(node_id, 0) for node_id, start in timer(store, 1)["old_starts"])
    assert cluster_versions(store) == {old_version}


def finalize(store: Aspen, load: Load, old_version: int) -> None:
    if old_version == NEWEST_VERSION:
        with phase(f"the cluster stays at version {old_version}, and there is nothing to finalize"):
            assert_finalize_changes_nothing(store, store.leader() % len(store.members) + 1)
            assert cluster_versions(store) == {old_version}
        return
    with phase("a member's pin holds the version, also while that member is down"):
        stop(store, 3)
        start(store, load, 3, f"{NEW} --cluster-version-max {status(store, 1)['cluster_version']}")
        assert_finalize_is_refused(store, "pins the version")
        stop(store, 3)
        assert_finalize_is_refused(store, "pins the version")
        start(store, load, 3, NEW)
    version = status(store, 1)["upgrade"]["version"]
    assert version == NEWEST_VERSION, f"set NEWEST_VERSION to {version}"
    with phase(f"a follower finalizes the upgrade, and the rise to version {version} is audited once"):
        follower = store.leader() % len(store.members) + 1
        store.host.run(f"aspen --addr {store.address(follower)} upgrade finalize")
        wait_for(f"version {version}", lambda: cluster_versions(store) == {version})
        audit = store.host.run(f"aspen --addr {store.address(follower)} audit")
        assert audit.count("the upgrade was finalized") == 1, audit


def write_through_each(store: Aspen, key: str) -> None:
    for member in store.members:
        put = {"put": {"key": f"{key}/{member}", "value": ""}}
        wait_for(f"a put through member {member}", lambda member=member, put=put: store.request(member, "/write", put))


def authors(store: Aspen, member: int, key: str) -> set[str | None]:
    """The kinds of the authors under a prefix, with None for an unknown author."""
    kinds: set[str | None] = set()
    query: dict[str, Any] = {"prefix": f"{key}/"}
    while True:
        page = wait_for(f"the history at member {member}", lambda: store.request(member, "/history", query))
        kinds |= {change.get("author", {}).get("kind") for change in page["changes"]}
        if "next" not in page:
            return kinds
        query["resume"] = page["next"]


def rotate_token(store: Aspen) -> Any:
    return store.request(1, "/clients/rotated/token", {"token": f"aspentoken{secrets.token_hex(32)}"})


def finalize_and_use_authors(store: Aspen, load: Load, old_version: int) -> None:
    if old_version >= AUTHORS_VERSION:
        finalize(store, load, old_version)
        return
    with phase("before the version rises, writes have no authors, and a token cannot be replaced"):
        write_through_each(store, "before")
        assert store.request(1, "/clients", {"name": "rotated", "token": True})
        assert not rotate_token(store)
    finalize(store, load, old_version)
    with phase("new writes have authors, also on a member that heals by a snapshot, and a token is replaced"):
        write_through_each(store, "after")
        wait_for("a rotation", lambda: rotate_token(store))
        purge_first_entries(store)
        make_leader(store, 1)
        wipe(store, load, 2)
        for member in store.members:
            assert (authors(store, member, "before"), authors(store, member, "after")) == ({None}, {"anonymous"})


def check_writes(load: Load) -> None:
    with phase("no write is lost, and the watchers and members agree"):
        load.await_writes(WRITES_EACH)
        load.check()
    print(f"{len(load.acknowledged)} writes were acknowledged, and {len(load.transient_errors)} calls failed")


def assert_large_delete_is_refused(clients: list[Client]) -> None:
    for client in clients:
        try:
            deleted = client.call_retried("DeleteRange", **prefix(BULK)).deleted
        except grpc.RpcError as error:
            refusals = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.FAILED_PRECONDITION)
            assert error.code() in (*refusals, grpc.StatusCode.RESOURCE_EXHAUSTED), error
        else:
            raise AssertionError(f"{deleted} keys were deleted in a cluster of version 1")
    assert [client.count(BULK) for client in clients] == [BULK_COUNT] * len(clients)


def revoke_large_lease(client: Client) -> None:
    lease = client.call_retried("LeaseGrant", TTL=LEASE_TTL_S).ID
    client.fill(LEASED + NUMBER, b"", BULK_COUNT, lease)
    try:
        client.call_retried("LeaseRevoke", ID=lease)
    except grpc.RpcError as error:
        # A retry gets this answer, and so may the first attempt on 0.1.1.
        assert error.code() == grpc.StatusCode.NOT_FOUND, error
    wait_for("the keys of the lease to be deleted", lambda: client.count(LEASED) == 0)


def assert_large_delete_is_atomic(clients: list[Client]) -> None:
    reply = clients[0].call("DeleteRange", **prefix(BULK))
    assert reply.deleted == BULK_COUNT, f"{reply.deleted} of {BULK_COUNT} keys were deleted"
    for client in clients:
        for revision, count in ((reply.header.revision - 1, BULK_COUNT), (reply.header.revision, 0)):
            found = client.call_retried("Range", **prefix(BULK), revision=revision, count_only=True).count
            assert found == count, f"{found} keys at revision {revision}, not {count}"


def use_mixed_cluster(store: Aspen, load: Load, clients: list[Client], old_version: int) -> None:
    refused = f", and a delete of {BULK_COUNT} keys is refused" if old_version == 1 else ""
    for member in store.members:
        age = "new" if store.program_of[member] == NEW else "old"
        with phase(f"member {member} ({age}) leads{refused}"):
            make_leader(store, member)
            load.await_writes(WRITES_EACH)
            assert_control_calls_cross_versions(store)
            if age == "new" and old_version < TOP_VERSION:
                assert_top_lacks_old_members(store, member)
            if old_version < NEWEST_VERSION:
                assert_finalize_is_refused(store, "is not upgraded yet")
            else:
                assert_finalize_changes_nothing(store, 1)
            if refused:
                assert_large_delete_is_refused(clients)
        if member != 2:
            with phase(f"it revokes a lease with {BULK_COUNT} keys, is killed, and comes back"):
                revoke_large_lease(clients[member - 1])
                store.programs[member].crash()
                store.leader()
                store.start([member])
                load.await_writes(WRITES_EACH)
    with phase("the version is unchanged, no write is lost, and the watchers and members agree"):
        assert cluster_versions(store) == {old_version}
        load.check()


def play(old_program: str) -> None:
    with phase(f"three members of the earlier release store {BULK_COUNT} keys"):
        store = Aspen(Host(os.getpid()), program=old_program)
        clients = [Client(store.address(member)) for member in store.members]
        clients[0].fill(BULK + NUMBER, b"value", BULK_COUNT)
    with store, Load(store) as load:
        with phase("writers and watchers use all members"):
            load.await_writes(WRITES_EACH)
            old_version = max(cluster_versions(store))
        for member in store.members:
            # The first and the last member are upgraded as the leader, the second as a follower.
            with phase(f"member {member} is upgraded"):
                make_leader(store, member if member != 2 else 3)
                stop(store, member)
                start(store, load, member, NEW)
            if member != store.members[-1]:
                use_mixed_cluster(store, load, clients, old_version)
                heal_mixed_cluster(store, load, old_version)
        downgrade_and_upgrade(store, load, old_program, old_version)
        finalize(store, load, old_version)
        with phase(f"one request deletes {BULK_COUNT} keys at one revision"):
            assert_large_delete_is_atomic(clients)
        check_writes(load)
    # Release 0.1.1 has no `initial_cluster`.
    if old_version > 1:
        play_with_names(old_program, old_version)


def play_with_names(old_program: str, old_version: int) -> None:
    with NamedAspen(Host(os.getpid()), old_program) as store, Load(store) as load:
        with phase("three members of the earlier release know each other by host"):
            wait_for(f"version {old_version}", lambda: cluster_versions(store) == {old_version})
        for member in store.members:
            with phase(f"member {member} is upgraded"):
                stop(store, member)
                start(store, load, member, NEW)
            if member != store.members[-1]:
                heal_mixed_cluster(store, load, old_version)
        downgrade_and_upgrade(store, load, old_program, old_version)
        finalize_and_use_authors(store, load, old_version)
        check_writes(load)


if __name__ == "__main__":
    run(lambda: play(sys.argv[1]))
