"""A rolling upgrade, a downgrade and a second upgrade, from a release that can be in one cluster with this build."""

import os
from pathlib import Path

import grpc
from load import LEASE_TTL_S, Load
from members import (
    NEW,
    NEWEST_VERSION,
    WRITES_EACH,
    NamedAspen,
    assert_finalize_is_refused,
    check_writes,
    cluster_versions,
    finalize,
    make_leader,
    purge_first_entries,
    report,
    start,
    status,
    stop,
    wipe,
    write_snapshots,
)

from etcd_grpc import NUMBER, Client, prefix
from host import PATIENCE_S, Host, wait_for
from scenario import phase
from stores import Aspen, Store, write_settings

# The newest cluster version of the earlier release.
OLD_VERSION = 7
ADDS_VERSION = NEWEST_VERSION > OLD_VERSION
# Both releases support this version, and only a pin holds this build's clusters at it.
PINNED_VERSION = NEWEST_VERSION - 1
# A delete of so many keys is applied in several steps.
BULK_COUNT = 25_000
BULK = b"bulk/"
LEASED = b"leased/"
RELAY = "127.0.0.1:4602"


class RelayedAspen(Aspen):
    """Its members have no direct paths, and the first one serves their only relay."""

    def __init__(self, host: Host, programs: list[str]):
        Store.__init__(self, host, len(programs))
        self.program_of = dict(zip(self.members, programs, strict=True))
        addresses = {member: self.address(member) for member in self.members}
        settings = f"iroh_paths = 'relay'\niroh_relay = 'http://{RELAY}'"
        write_settings(host, addresses, settings, relay_url=f"http://{RELAY}")
        self.start(self.members)

    def command(self, member: int) -> str:
        return super().command(member) + (f" --serve-relay {RELAY}" if member == 1 else "")


def await_paths(store: Aspen, kind: str) -> None:
    def has_them(member: int) -> bool:
        return [peer["path_type"] for peer in report(store, member)["peers"]] == [kind] * (len(store.members) - 1)

    wait_for(f"{kind} paths between all members", lambda: all(map(has_them, store.members)))


def assert_control_calls_cross_versions(store: Aspen) -> None:
    """Each member, old or new, gets the reports of all, and has the leader issue a ticket."""

    def has_all_reports(member: int) -> bool:
        nodes = (store.request(member, "/cluster") or {}).get("nodes", [])
        return sum(bool(node.get("report")) for node in nodes) == len(store.members)

    for member in store.members:
        wait_for(f"all reports at member {member}", lambda member=member: has_all_reports(member))
        wait_for(f"a ticket through member {member}", lambda member=member: store.request(member, "/tickets", {}))


def assert_top_has_all_members(store: Aspen, member: int) -> None:
    top = wait_for(f"the load at member {member}", lambda: store.request(member, "/top", {"duration_ms": 10}))
    assert not top.get("missing"), top


def heal_mixed_cluster(store: Aspen, load: Load) -> None:
    """The first member is new, and the last one old. Each heals by a snapshot of the other."""
    new, old = store.members[0], store.members[-1]
    with phase("the members purge the beginning of their logs"):
        purge_first_entries(store)
    with phase(f"member {new} (new) is wiped while member {old} (old) leads, and heals"):
        make_leader(store, old)
        wipe(store, load, new)
    with phase(f"member {old} (old) is wiped while member {new} (new) leads, and heals"):
        make_leader(store, new)
        wipe(store, load, old)


def downgrade(store: Aspen, load: Load, old_program: str) -> None:
    with phase("a role is added, and each member writes a snapshot"):
        assert store.request(1, "/v3/auth/role/add", {"name": "added"})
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
        assert store.request(1, "/v3/auth/role/list", {})["roles"] == ["added"]


def upgrade_all(store: Aspen, load: Load) -> None:
    for member in store.members:
        stop(store, member)
        start(store, load, member, NEW)


def downgrade_and_upgrade(store: Aspen, load: Load, old_program: str) -> None:
    with phase(f"the cluster stays at version {OLD_VERSION}, so a downgrade is possible"):
        if ADDS_VERSION:
            wait_for("the window's end", lambda: (status(store, 1).get("upgrade") or {}).get("rollback_until_ms"))
        else:
            assert not status(store, 1).get("upgrade"), "an upgrade of the cluster version is pending"
        assert cluster_versions(store) == {OLD_VERSION}
    downgrade(store, load, old_program)
    with phase("all members are upgraded again"):
        upgrade_all(store, load)
        assert cluster_versions(store) == {OLD_VERSION}
    if ADDS_VERSION:
        end_downgrade_window(store, load, old_program)


def end_downgrade_window(store: Aspen, load: Load, old_program: str) -> None:
    finalize(store)
    with phase("the earlier release refuses the data, and leaves it unharmed"):
        stop(store, 3)
        store.program_of[3] = old_program
        store.launch(3)
        assert store.programs[3].wait(PATIENCE_S) == 1
        assert f"the cluster is at version {NEWEST_VERSION}" in store.programs[3].log.read_text()
        start(store, load, 3, NEW)


def revoke_large_lease(client: Client) -> None:
    lease = client.call_retried("LeaseGrant", TTL=LEASE_TTL_S).ID
    client.fill(LEASED + NUMBER, b"", BULK_COUNT, lease)
    try:
        client.call_retried("LeaseRevoke", ID=lease)
    except grpc.RpcError as error:
        # A retry gets this answer.
        assert error.code() == grpc.StatusCode.NOT_FOUND, error
    wait_for("the keys of the lease to be deleted", lambda: client.count(LEASED) == 0)


def assert_large_delete_is_atomic(clients: list[Client]) -> None:
    reply = clients[0].call("DeleteRange", **prefix(BULK))
    assert reply.deleted == BULK_COUNT, f"{reply.deleted} of {BULK_COUNT} keys were deleted"
    for client in clients:
        for revision, count in ((reply.header.revision - 1, BULK_COUNT), (reply.header.revision, 0)):
            found = client.call_retried("Range", **prefix(BULK), revision=revision, count_only=True).count
            assert found == count, f"{found} keys at revision {revision}, not {count}"


def use_mixed_cluster(store: Aspen, load: Load, clients: list[Client]) -> None:
    with phase("old and new members have direct paths"):
        await_paths(store, "direct")
    for member in store.members:
        age = "new" if store.program_of[member] == NEW else "old"
        with phase(f"member {member} ({age}) leads"):
            make_leader(store, member)
            load.await_writes(WRITES_EACH)
            assert_control_calls_cross_versions(store)
            assert_top_has_all_members(store, member)
            if ADDS_VERSION:
                assert_finalize_is_refused(store, "is not upgraded yet")
        if member != 2:
            with phase(f"it revokes a lease with {BULK_COUNT} keys, is killed, and comes back"):
                revoke_large_lease(clients[member - 1])
                store.programs[member].crash()
                store.leader()
                store.start([member])
                load.await_writes(WRITES_EACH)
    with phase("no write is lost, and the watchers and members agree"):
        load.check()


def play_with_keys(old_program: str) -> None:
    with phase(f"three members of the earlier release store {BULK_COUNT} keys"):
        store = Aspen(Host(os.getpid()), program=old_program)
        clients = [Client(store.address(member)) for member in store.members]
        clients[0].fill(BULK + NUMBER, b"value", BULK_COUNT)
    with store, Load(store) as load:
        with phase("writers and watchers use all members"):
            load.await_writes(WRITES_EACH)
            wait_for("the version", lambda: cluster_versions(store) == {OLD_VERSION})
        for member in store.members:
            # The first and the last member are upgraded as the leader, the second as a follower.
            with phase(f"member {member} is upgraded"):
                make_leader(store, member if member != 2 else 3)
                stop(store, member)
                start(store, load, member, NEW)
            if member != store.members[-1]:
                use_mixed_cluster(store, load, clients)
                heal_mixed_cluster(store, load)
        downgrade_and_upgrade(store, load, old_program)
        with phase(f"one request deletes {BULK_COUNT} keys at one revision"):
            assert_large_delete_is_atomic(clients)
        check_writes(load)


def play_with_names(old_program: str) -> None:
    with NamedAspen(Host(os.getpid()), old_program) as store, Load(store) as load:
        with phase("three members of the earlier release know each other by host"):
            wait_for(f"version {OLD_VERSION}", lambda: cluster_versions(store) == {OLD_VERSION})
        for member in store.members:
            with phase(f"member {member} is upgraded"):
                stop(store, member)
                start(store, load, member, NEW)
            if member != store.members[-1]:
                heal_mixed_cluster(store, load)
        downgrade_and_upgrade(store, load, old_program)
        check_writes(load)


def play_with_relays(old_program: str) -> None:
    for age, relay_program in (("old", old_program), ("new", NEW)):
        with (
            phase(f"old and new members connect only through the relay of one that is {age}"),
            RelayedAspen(Host(os.getpid()), [relay_program, old_program, NEW]) as store,
            Load(store) as load,
        ):
            await_paths(store, "relay")
            assert_control_calls_cross_versions(store)
            load.await_writes(WRITES_EACH)
            load.check()


def play_with_a_pin(old_program: str) -> None:
    pin = f"cluster_version_max = {PINNED_VERSION}\n"
    with Aspen(Host(os.getpid()), settings=f"{pin}rollback_window_s = 0") as store, Load(store) as load:
        with phase("this build creates a cluster, whose pin holds the version although it has no downgrade window"):
            wait_for(f"version {PINNED_VERSION}", lambda: cluster_versions(store) == {PINNED_VERSION})
            load.await_writes(WRITES_EACH)
            assert_finalize_is_refused(store, "pins the version")
        downgrade(store, load, old_program)
        with phase("all members are upgraded again without the pin, and the version rises"):
            assert cluster_versions(store) == {PINNED_VERSION}
            settings = Path("aspen.toml")
            settings.write_text(settings.read_text().replace(pin, ""))
            upgrade_all(store, load)
            wait_for(f"version {NEWEST_VERSION}", lambda: cluster_versions(store) == {NEWEST_VERSION})
        check_writes(load)


def play(old_program: str) -> None:
    play_with_keys(old_program)
    play_with_names(old_program)
    play_with_relays(old_program)
    play_with_a_pin(old_program)
