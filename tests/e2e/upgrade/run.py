"""The scenario of tests/e2e/upgrade/run.sh. Its argument is the aspen-node of the earlier release."""

import os
import sys

import grpc
from load import LEASE_TTL_S, Load

from etcd_grpc import NUMBER, Client, prefix
from host import PATIENCE_S, Host, wait_for
from scenario import phase, run
from stores import Aspen

# A cluster of version 1 deletes at most 20,000 keys with one request.
BULK_COUNT = 25_000
BULK = b"bulk/"
LEASED = b"leased/"
# The default of ten minutes leaves operators time for a rollback. This is so short that a version would be seen
# that rises while the members differ.
SETTINGS = "raft.version_raised_after_ms = 1000"
WRITES_EACH = 20


def cluster_versions(store: Aspen) -> set[int]:
    def version_at(member: int) -> int:
        return wait_for(f"the status of member {member}", lambda: store.request(member, "/cluster"))["cluster_version"]

    return set(map(version_at, store.members))


def make_leader(store: Aspen, member: int) -> None:
    def leads() -> bool:
        store.request(store.leader(), "/transfer-leader", {"to": member})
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


def upgrade(store: Aspen, member: int) -> None:
    program = store.programs[member]
    program.terminate()
    assert program.wait(PATIENCE_S) == 0, f"member {member} stopped with exit code {program.returncode}"
    store.program_of[member] = "aspen-node"
    store.start([member])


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
        # A retry gets this answer, and so may the first attempt on 7a7473f.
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
        age = "new" if store.program_of[member] == "aspen-node" else "old"
        with phase(f"member {member} ({age}) leads{refused}"):
            make_leader(store, member)
            load.await_writes(WRITES_EACH)
            assert_control_calls_cross_versions(store)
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
        store = Aspen(Host(os.getpid()), settings=SETTINGS, program=old_program)
        clients = [Client(store.address(member)) for member in store.members]
        clients[0].fill(BULK + NUMBER, b"value", BULK_COUNT)
    with Load(store) as load:
        with phase("writers and watchers use all members"):
            load.await_writes(WRITES_EACH)
            old_version = max(cluster_versions(store))
        for member in store.members:
            # The first and the last member are upgraded as the leader, the second as a follower.
            with phase(f"member {member} is upgraded"):
                make_leader(store, member if member != 2 else 3)
                upgrade(store, member)
                load.await_writes(WRITES_EACH)
            if member != store.members[-1]:
                use_mixed_cluster(store, load, clients, old_version)
        status = wait_for("the status of member 1", lambda: store.request(1, "/cluster"))
        version = max(2, status["members"][0]["supports_version"])
        with phase(f"the cluster's version becomes {version}"):
            wait_for(f"version {version}", lambda: cluster_versions(store) == {version})
        with phase(f"one request deletes {BULK_COUNT} keys at one revision"):
            assert_large_delete_is_atomic(clients)
        with phase("no write is lost, and the watchers and members agree"):
            load.await_writes(WRITES_EACH)
            load.check()
    print(f"{len(load.acknowledged)} writes were acknowledged, and {len(load.transient_errors)} calls failed")


if __name__ == "__main__":
    run(lambda: play(sys.argv[1]))
