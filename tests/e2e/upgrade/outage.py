"""Upgrades from release 0.1.9, whose members cannot be in one cluster with this build."""

import os
import re
from pathlib import Path
from typing import Any

from load import Load
from members import (
    NEW,
    WRITES_EACH,
    NamedAspen,
    assert_finalize_is_refused,
    check_writes,
    cluster_versions,
    finalize,
    make_leader,
    purge_first_entries,
    replace,
    report,
    start,
    status,
    stop,
    wipe,
)

from host import PATIENCE_S, Host, wait_for
from scenario import phase
from stores import Aspen

OLD_VERSION = 6
REASON = "runs release 0.1.9 or earlier"
ACTION = "install the new release on every node"


def use_old_cluster(store: Aspen, load: Load) -> None:
    with phase("writers and watchers use three members of 0.1.9"):
        wait_for(f"version {OLD_VERSION}", lambda: cluster_versions(store) == {OLD_VERSION})
        load.await_writes(WRITES_EACH)


def kill_all(store: Aspen) -> None:
    """Each member runs this build from its next start on."""
    for member in store.members:
        store.programs[member].crash()
        store.program_of[member] = NEW


def assert_pin_holds_version(store: Aspen, load: Load) -> None:
    stop(store, 3)
    start(store, load, 3, f"{NEW} --cluster-version-max {OLD_VERSION}")
    assert_finalize_is_refused(store, "pins the version")
    stop(store, 3)
    assert_finalize_is_refused(store, "pins the version")
    start(store, load, 3, NEW)


def change_permissions(store: Aspen) -> Any:
    return store.request(1, "/clients/changed/rights", {"add": {"read_prefixes": ["added/"]}})


def read_prefixes(store: Aspen, member: int) -> list[str]:
    [client] = wait_for(f"the clients at member {member}", lambda: store.request(member, "/clients"))["clients"]
    return client["rights"].get("read_prefixes", [])


def finalize_and_change_permissions(store: Aspen, load: Load) -> None:
    with phase("before the version rises, a client's permissions cannot be changed"):
        assert store.request(1, "/clients", {"name": "changed", "token": True, "rights": {"prefixes": ["own/"]}})
        assert not change_permissions(store)
    finalize(store)
    with phase("they are changed, also on a member that heals by a snapshot"):
        wait_for("the change", lambda: change_permissions(store))
        purge_first_entries(store)
        make_leader(store, 1)
        wipe(store, load, 2)
        for member in store.members:
            assert read_prefixes(store, member) == ["added/"]


def play_with_all(old_program: str) -> None:
    with Aspen(Host(os.getpid()), program=old_program) as store, Load(store) as load:
        use_old_cluster(store, load)
        with phase("all are killed, and start on this build"):
            kill_all(store)
            store.start(store.members)
        check_writes(load)
        with phase("the version stays, and the downgrade window is open"):
            wait_for("the window", lambda: report(store, 1)["vitals"]["declaration"]["rollback"]["timer"]["elapsed_ms"])
            wait_for("its end", lambda: status(store, 1)["upgrade"].get("rollback_until_ms"))
            assert cluster_versions(store) == {OLD_VERSION}
        with phase("a member's pin holds the version, also while that member is down"):
            assert_pin_holds_version(store, load)
        finalize_and_change_permissions(store, load)
        check_writes(load)


def play_with_a_dead_member(old_program: str) -> None:
    with NamedAspen(Host(os.getpid()), old_program) as store, Load(store) as load:
        use_old_cluster(store, load)
        with phase("all are killed, the leader stays dead, and the others serve on this build"):
            make_leader(store, 3)
            load.await_writes(WRITES_EACH)
            lost_id = status(store, 3)["node_id"]
            kill_all(store)
            store.start([1, 2])
            load.await_writes(WRITES_EACH, without=3)
            load.check(without=3)
        with phase("the dead member holds the version, until a new machine has replaced it"):
            assert_finalize_is_refused(store, "is not upgraded yet")
            replace(store, 3, lost_id)
        finalize(store)
        check_writes(load)


def upgrade_without_waiting(store: Aspen, member: int) -> None:
    stop(store, member)
    store.program_of[member] = NEW
    store.launch(member)


def await_log(store: Aspen, member: int, pattern: str) -> None:
    wait_for(f"member {member} to log {pattern}", lambda: re.search(pattern, store.programs[member].log.read_text()))


def await_explanations(store: Aspen, new: int, old: int) -> None:
    def doctor_advises() -> bool:
        findings = (store.request(new, "/doctor") or {}).get("findings", [])
        return any(REASON in finding["message"] and ACTION in finding["action"] for finding in findings)

    for member in (new, old):
        await_log(store, member, f"{REASON}.*{ACTION}")
    wait_for(f"the status of member {new} to say why", lambda: ACTION in status(store, new)["detail"])
    wait_for("the doctor's advice", doctor_advises)


def assert_nobody_has_healed(store: Aspen, cluster_id: str) -> None:
    for member in store.members:
        store.programs[member].assert_running()
        assert not Path(f"aspen{member}/set-aside").exists(), f"member {member} has set its files aside"
        seen = status(store, member)
        assert (seen["node_id"], seen["cluster_id"]) == (member, cluster_id), seen
        assert sorted(it["node_id"] for it in seen["members"] if it["role"] != "learner") == store.members, seen


def assert_old_node_cannot_join(store: Aspen, old_program: str) -> None:
    ticket = wait_for("a ticket", lambda: store.request(1, "/tickets", {}))["ticket"]
    addresses = f"--http-addr {store.address(4)} --iroh-addr {store.address(4)}"
    joiner = store.host.start("joiner", f"{old_program} --join {ticket} --data-dir joiner {addresses}")
    assert joiner.wait(PATIENCE_S) != 0
    assert "install the members' version of Aspen" in joiner.log.read_text()


def play_rolling_by_mistake(old_program: str) -> None:
    with Aspen(Host(os.getpid()), program=old_program) as store, Load(store) as load:
        use_old_cluster(store, load)
        cluster_id = status(store, 1)["cluster_id"]
        with phase("the leader alone is upgraded, both sides say what to do, and the two old members serve"):
            make_leader(store, 1)
            upgrade_without_waiting(store, 1)
            await_explanations(store, new=1, old=store.leader())
            load.await_writes(WRITES_EACH, without=1)
            load.check(without=1)
            assert_nobody_has_healed(store, cluster_id)
        with phase("a second member is upgraded, the two new ones serve, and the old one waits with its files"):
            upgrade_without_waiting(store, 2)
            await_explanations(store, new=2, old=3)
            await_log(store, 3, f"waiting for its cluster: .*{REASON}")
            load.await_writes(WRITES_EACH, without=3)
            load.check(without=3)
            assert_old_node_cannot_join(store, old_program)
            assert_nobody_has_healed(store, cluster_id)
        with phase("the last member is upgraded, and returns under its ID"):
            stop(store, 3)
            start(store, load, 3, NEW)
            assert_nobody_has_healed(store, cluster_id)
        check_writes(load)


def play(old_program: str) -> None:
    play_with_all(old_program)
    play_with_a_dead_member(old_program)
    play_rolling_by_mistake(old_program)
