"""The scenario `replacement`: replaces all three machines by the manual, and restores from the backups that remain."""

from driver import Driver, subtest
from machines import Host
from manual import blocks
from secured import DESK, MEMBERS, RECIPE, WAIT_S, SecuredCluster, await_chain, content, fresh_hosts, write
from writers import writing

PLANNED = "Replace a machine as planned"
DRILL = "operating/recovery-drill.md"
SUCCESSORS = ("oslo", "lima", "cairo")
FOLLOW = "systemctl enable --now aspen-backup-follow"


def hosts() -> dict[str, Host]:
    return fresh_hosts((*MEMBERS, *SUCCESSORS, DESK))


def assert_retired(machine: Driver) -> None:
    assert machine.succeed("find /etc/credstore /var/lib/private/aspen -type f") == ""
    machine.fail("systemctl is-active aspen", "systemctl is-enabled aspen", "test -e /var/lib/aspen-backup")
    machine.fail("test -e /var/lib/private/aspen-member")


def replace_all(cluster: SecuredCluster) -> None:
    berlin, paris, rome = cluster.members
    berlin.succeed(FOLLOW)
    with subtest("a new machine replaces a running one, and no write fails"), writing(cluster, "planned"):
        cluster.at_desk("".join(cluster.replace(PLANNED, "rome", "oslo")))
        assert_retired(rome)
        rome.crash()
    with subtest("another replaces a dead one"), writing(cluster, "dead"):
        paris.crash()
        cluster.replace("Replace a dead node", "paris", "lima")
    with subtest("the third replaces the one that wrote the chain"), writing(cluster, "last"):
        fetch, retire = cluster.replace(PLANNED, "berlin", "cairo")
        cluster.machines["cairo"].succeed(FOLLOW)
        cluster.at_desk(fetch + retire)
        assert_retired(berlin)
        berlin.crash()


def practise_restore(cluster: SecuredCluster) -> None:
    with subtest("a drill restores the fetched backups, and sends nothing to the cluster of the current context"):
        cluster.at_desk(cluster.with_names(blocks(RECIPE, "Set up your laptop", "sh")[0]))
        cluster.members[0].succeed("systemctl start aspen-backup")
        cluster.at_desk(cluster.with_names(blocks(RECIPE, "Fetch a backup", "sh")[0]))
        before = cluster.members[0].succeed("aspen put /app/after-fetch 1; aspen audit")
        [shell] = blocks(DRILL, "Practise a recovery", "sh")
        restore, clean_up = blocks(DRILL, "Practise a restore", "sh")
        checks = "aspen get /app/planned/1; aspen put /app/drill 1; aspen get /app/after-fetch || echo it is a copy\n"
        write(cluster.desk, "/root/drill", f"set -e\n{restore}{checks}{clean_up}")
        printed = cluster.at_desk(f"{cluster.login()}TERM=dumb\n{shell.strip()} /root/drill")
        assert "written" in printed and "it is a copy" in printed, printed
        assert before.endswith(cluster.members[0].succeed("aspen audit"))
        cluster.members[0].fail("aspen get /app/drill")


def rebuild_from_chain(cluster: SecuredCluster) -> None:
    with subtest("after the loss of all data, the chain brings back the last write"):
        await_chain(cluster.machines["cairo"], "last")
        before = content(cluster.members[0])
        for member in cluster.members:
            member.succeed("systemctl stop aspen", "rm -r /var/lib/private/aspen/*")
        for step in blocks("operating/recovery.md", "Rebuild from a backup", "sh"):
            cluster.at_desk(cluster.with_names(step))
        for member in cluster.members:
            member.wait_until_succeeds("aspen wait-ready", WAIT_S)
            assert content(member) == before
        assert cluster.at_desk(cluster.login() + "etcdctl get --print-value-only /app/chained") == "last\n"


def check(machines: dict[str, Driver]) -> None:
    cluster = SecuredCluster(machines)
    replace_all(cluster)
    practise_restore(cluster)
    rebuild_from_chain(cluster)
