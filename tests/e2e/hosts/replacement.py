"""The scenario `replacement`: replaces all three machines by the manual, and restores from the backups that remain."""

import re

from driver import Driver, subtest
from interruptions import interrupt_copy, interrupt_each_step, paste
from machines import Host
from manual import DOCS, blocks, commands, fill_in
from secured import DESK, MEMBERS, RECIPE, SECRETS, WAIT_S, SecuredCluster, await_chain, content, fresh_hosts, write
from writers import writing

PLANNED = "Replace a machine as planned"
DRILL = "operating/recovery-drill.md"
SUCCESSORS = ("oslo", "lima", "cairo")
BACKUPS = "/var/lib/aspen-backup"
FOLLOW = "systemctl enable --now aspen-backup-follow"


def hosts() -> dict[str, Host]:
    return fresh_hosts((*MEMBERS, *SUCCESSORS, DESK))


class InterruptedCluster(SecuredCluster):
    """The secured cluster of an operator who is interrupted after each command of a replacement."""

    def follow(self, block: str) -> None:
        interrupt_each_step(self.desk, block)


def checksums(host: Driver, directory: str) -> str:
    return host.succeed(f"cd {directory}; cksum *")


def assert_retired(machine: Driver) -> None:
    assert machine.succeed("find /etc/credstore /var/lib/private/aspen -type f") == ""
    machine.fail("systemctl is-active aspen", "systemctl is-enabled aspen", "test -e /var/lib/aspen-backup")
    machine.fail("test -e /var/lib/private/aspen-member")


def replace_all(cluster: SecuredCluster) -> None:
    berlin, paris, rome = cluster.members
    berlin.succeed(FOLLOW)
    with subtest("a new machine replaces a running one, and no write fails"), writing(cluster, "planned"):
        retire, move_backups = cluster.replace(PLANNED, "rome", "oslo")
        # An interrupted change of the secret leaves this copy of it.
        rome.succeed("cd /etc/credstore; cp aspen.cluster-secret aspen-next")
        cluster.follow(retire)
        backups = checksums(rome, BACKUPS)
        cluster.follow(move_backups)
        assert checksums(cluster.desk, f"{SECRETS}/backups-of-rome") == backups
        assert_retired(rome)
        rome.crash()
    with subtest("another replaces a dead one"), writing(cluster, "dead"):
        paris.crash()
        cluster.replace("Replace a dead node", "paris", "lima")
    with subtest("the third replaces the one that wrote the chain"), writing(cluster, "last"):
        retire, move_backups = cluster.replace(PLANNED, "berlin", "cairo")
        cluster.machines["cairo"].succeed(FOLLOW)
        cluster.at_desk(retire)
        backups = checksums(berlin, BACKUPS)
        paste(cluster.desk, "scp() { return 1; }\n" + move_backups)
        assert checksums(berlin, BACKUPS) == backups, "the backups were deleted after a failed copy"
        cluster.at_desk(move_backups)
        assert checksums(cluster.desk, f"{SECRETS}/backups-of-berlin") == backups
        assert_retired(berlin)
        berlin.crash()


def in_drill(cluster: SecuredCluster, script: str) -> str:
    """Opens the drill's shell in the cluster's directory, with a program's variables, and types a script there."""
    [shell] = blocks(DRILL, "Practise a recovery", "sh")
    write(cluster.desk, "/root/drill", script)
    return cluster.at_desk(f"{cluster.login()}TERM=dumb\n{shell.strip()} </root/drill")


def practise(cluster: SecuredCluster) -> None:
    first = cluster.members[0]
    cluster.at_desk(cluster.with_names("".join(blocks(RECIPE, "Set up your laptop", "sh"))))
    first.succeed("systemctl start aspen-backup")
    cluster.at_desk(cluster.with_names(blocks(RECIPE, "Fetch a backup", "sh")[0]))
    fetched = content(first)
    first.succeed("aspen put /app/after-fetch 1")
    files = "find . -type f -exec cksum {} + | sort"
    keys_before, files_before, audit_before = content(first), cluster.at_desk(files), first.succeed("aspen audit")
    restore, clean_up = blocks(DRILL, "Practise a restore", "sh")
    with subtest("a drill restores the fetched backups, even if each block is pasted twice"):
        export = "aspen export --prefix '' >/root/drilled; aspen put /app/drill 1\n"
        for script in (restore + export + clean_up, 2 * restore + export + 2 * clean_up):
            printed = in_drill(cluster, script) + cluster.desk.errors
            assert cluster.desk.succeed("cat /root/drilled; rm /root/drilled") == fetched, printed
    with subtest("outside its shell, it stops before the restore"):
        _, _, after_start = restore.partition("&\n")
        assert paste(cluster.desk, 'aspen() { echo "$@"; }\n' + after_start) == ""
    with subtest("the drill of a lost quorum spares the cluster's files and keys, even outside its shell"):
        examples = [command.text for command in commands(DOCS / DRILL)[0] if not command.in_terminal]
        # These examples write files or keys. The others need the drill's nodes, which tests/e2e/documents starts.
        script = "".join(f"{text}\n" for text in examples if ">" in text or " put " in text)
        in_drill(cluster, f"{script}true\n")
        assert cluster.at_desk(files) == files_before
        cluster.at_desk(f"set +e\n{script}rm drill-secret drill.toml")
        assert cluster.at_desk(files) == files_before
        assert content(first) == keys_before
        assert first.succeed("aspen audit") == audit_before


def interrupt_upload(cluster: SecuredCluster, restore: str, large: str) -> None:
    """Interrupts the upload of a chain, and leaves the worst that this can: the chain up to the large file."""
    first = cluster.members[0]
    directory = interrupt_copy(cluster, restore, first, large).removesuffix(large)
    # scp sends a directory's files in any order.
    earlier = f"chain-*.backup $(ls | sed '/^{large}$/,$d')"
    first.succeed(f"rm {directory}*")
    cluster.at_desk(f"cd backups; scp {earlier} root@{first.name}:{directory}")
    assert first.succeed(f"aspen get /app/chained --backup {directory}") == "early"


def fail_to_fetch(cluster: SecuredCluster, writer: Driver) -> None:
    """Fetches the backups of the chain's writer while one old backup there is corrupt."""
    intact = writer.succeed(f"ls {BACKUPS}/aspen-*.backup").split()[0]
    damaged = re.sub(r"aspen-\d{4}", "aspen-2001", intact)
    writer.succeed(f"echo damaged >{damaged}")
    paste(cluster.desk, fill_in(blocks(RECIPE, "Fetch a backup", "sh")[0], "berlin", writer.name))
    writer.succeed(f"rm {damaged}")


def rebuild_from_chain(cluster: SecuredCluster) -> None:
    first, writer = cluster.members[0], cluster.machines["cairo"]
    steps = blocks("operating/recovery.md", "Rebuild from a backup", "sh")
    collect, forget, start, restore, resume = (cluster.with_names(step) for step in steps)
    with subtest("all members lose their data, and the chain has a large file before its last write"):
        await_chain(writer, "early")
        writer.succeed('aspen put /app/large "$(head -c 90000 /dev/urandom | base64 -w 0)"')
        await_chain(writer, "large")
        await_chain(writer, "last")
        before = content(first)
        for member in cluster.members:
            member.succeed("systemctl stop aspen", "rm -r /var/lib/private/aspen/*")
        large = writer.succeed(f"ls -S {BACKUPS}").split()[0]
    with subtest("the page's command takes the whole chain out of a failed fetch"):
        fail_to_fetch(cluster, writer)
        of_failed_fetch = cluster.at_desk("cksum incoming-*/*")
        [move] = re.findall(r"`(mv [^`]*incoming[^`]*)`", (DOCS / "operating/recovery.md").read_text())
        # The command runs on a copy, because the next subtests collect the chain from the members.
        in_copy = "mkdir -p /root/copy/backups; cp -r incoming-* /root/copy; cd /root/copy"
        assert cluster.at_desk(f"{in_copy}; {move}; aspen get /app/chained --backup backups/") == "last"
        cluster.desk.succeed("rm -r /root/copy")
    with subtest("an interrupted collection spoils no backup, and nothing is restored from it"):
        fetched = checksums(cluster.desk, f"{SECRETS}/backups").splitlines()
        first.succeed(f"echo damaged >{BACKUPS}/{fetched[0].split()[-1]}")
        cluster.desk.succeed(f"rm {interrupt_copy(cluster, collect, cluster.desk, large)}")
        collected = checksums(cluster.desk, f"{SECRETS}/backups")
        assert set(fetched) <= set(collected.splitlines()) and large not in collected
        assert cluster.at_desk("cksum incoming-*/*") == of_failed_fetch
        for step in (forget, start):
            cluster.follow(step)
        paste(cluster.desk, restore)
        first.fail("test -e /root/aspen-restore")
    with subtest("nor is anything restored after a failed upload"):
        cluster.follow(collect)
        interrupt_upload(cluster, restore, large)
        paste(cluster.desk, "scp() { return 1; }\n" + restore)
        assert "/app/" not in content(first)
    with subtest("the repeat of an interrupted upload brings back the last write"):
        interrupt_upload(cluster, restore, large)
        paste(cluster.desk, restore)
        assert content(first) == before
    with subtest("a repeat of the restore keeps later writes"):
        first.succeed("aspen put /app/after-restore 1")
        before = content(first)
        paste(cluster.desk, restore)
        cluster.follow(resume)
        for member in cluster.members:
            member.wait_until_succeeds("aspen wait-ready", WAIT_S)
            assert content(member) == before
            member.succeed(f"aspen get /app/after-restore --backup $(ls {BACKUPS}/aspen-*.backup | tail -1)")
        first.fail("test -e /root/aspen-restore")
        assert cluster.at_desk(cluster.login() + "etcdctl get --print-value-only /app/chained") == "last\n"


def check(machines: dict[str, Driver]) -> None:
    cluster = InterruptedCluster(machines)
    replace_all(cluster)
    practise(cluster)
    rebuild_from_chain(cluster)
