"""The scenario `procedures`: follows the operating guides on the secured cluster, with the guides' own commands."""

import json
import re
import shlex

from driver import Driver, subtest
from interruptions import interrupt_each_step, paste
from machines import Host
from manual import DOCS, UUID, blocks, commands, fill_in, matches
from secured import (
    DESK,
    ETCDCTL_TIMEOUTS,
    MEMBERS,
    RECIPE,
    SECRETS,
    TLS_GUIDE,
    WAIT_S,
    SecuredCluster,
    await_chain,
    content,
    fresh_hosts,
    install_package,
    invocation,
    restart,
    run_in,
    write,
)
from writers import await_more, retrying, writing

BACKUP = "operating/backup.md"
BACKUP_REFERENCE = "reference/backups.md"
CHAINS = "operating/backup-chains.md"
MONITORING = "operating/monitoring.md"
RECOVERY = "operating/recovery.md"
UPGRADE = "operating/upgrade.md"
OTHER_DISK = "/mnt/backup/aspen/"


def hosts() -> dict[str, Host]:
    return fresh_hosts((*MEMBERS, DESK))


def follow_examples(member: Driver, page: str) -> list[tuple[str, str]]:
    """Runs a page's `console` blocks, except the start of its node. Returns what each should print, and what it did."""
    outputs = []
    for command in commands(DOCS / page)[0]:
        if command.in_terminal:
            continue
        status, printed = member.execute(f"cd /root; exec 2>&1; {command.text}", WAIT_S)
        assert (status != 0) == command.fails, f"`{command.text}` of {page} exits with {status}:\n{printed}"
        outputs.append((command.output, printed))
    assert outputs, f"{page} has no examples"
    return outputs


def edit_unit(member: Driver, commands: str, drop_in: str) -> None:
    """Runs commands with `systemctl edit`, whose editor writes the drop-in. That command needs a terminal."""
    write(member, "/root/drop-in", drop_in)
    run_in(member, "/root", f"SYSTEMD_EDITOR='cp drop-in' script -qec {shlex.quote('set -e; ' + commands)} /dev/null")


def follow_suggestions(member: Driver, output: str) -> None:
    """Runs the commands of `aspen` that a node has printed on lines of their own."""
    suggested = re.findall(r"^ +((?:ASPEN_\w+=\S+ )?aspen .*)", output, re.MULTILINE)
    assert suggested, f"no command is suggested in:\n{output}"
    member.succeed(*suggested, timeout=WAIT_S)


def undo(cluster: SecuredCluster) -> None:
    # The examples name revisions, so they must be the cluster's first writes.
    with subtest("the examples of an undo print what the guide shows"):
        for documented, printed in follow_examples(cluster.members[0], "operating/undo.md"):
            assert matches(documented, printed), f"documented:\n{documented}printed:\n{printed}"


def log_in(cluster: SecuredCluster) -> None:
    with subtest("the program logs in"):
        cluster.at_desk(ETCDCTL_TIMEOUTS + blocks(RECIPE, "Admit a program", "sh")[1])
        assert cluster.members[0].succeed("aspen get /app/greeting") == "hello"
    with subtest("other keys, clients without a login, and other users of a member are refused"):
        assert "permission denied" in cluster.at_desk(cluster.login() + "! etcdctl put /other value 2>&1")
        # Over HTTP/2, Debian's curl fails if a refusal arrives before it has sent the body.
        read = "curl -s --http1.1 -o /dev/null -w '%{http_code}' --cacert app/ca.pem https://berlin:4600/read --json"
        assert cluster.at_desk(read + """ '{"get": {"key": "/app/greeting"}}'""") == "401"
        nobody = "runuser -u nobody -- "
        assert "sudo" in cluster.members[0].fail(nobody + "aspen --timeout 2 get /app/greeting 2>&1")
        cluster.members[0].succeed("aspen ca >/tmp/ca.pem")
        assert cluster.members[0].execute(nobody + "aspen --ca-cert /tmp/ca.pem get /app/greeting")[0] == 4
        cluster.members[0].fail(nobody + "cat /etc/credstore/aspen.cluster-secret", nobody + "aspen token")


def use_laptop(cluster: SecuredCluster) -> None:
    with subtest("the desk administers the cluster through a context"):
        cluster.at_desk("".join(blocks(RECIPE, "Set up your laptop", "sh")))
        assert "admin" in cluster.desk.succeed("aspen client list")
    with subtest("a repeat of the recipe's blocks in another directory keeps all credentials"):
        credentials = "cat cluster-secret app/* admin/*; cat /root/.config/aspen/*"
        before = cluster.at_desk(credentials)
        for block in (blocks(RECIPE, "Admit a program", "sh")[0], *blocks(RECIPE, "Set up your laptop", "sh")):
            paste(cluster.desk, block)
        assert cluster.at_desk(credentials) == before
        assert cluster.desk.succeed("ls /root/clusters/other").split() == ["aspen.toml", "cluster-secret"]
    with subtest("it serves the console to its own user, without the CA or a login"):
        cluster.start_at_desk("console", "exec aspen ui --serve --no-open >console.url")
        cluster.await_at_desk("console", "grep http console.url")
        url = re.search(r"http://[\d.:]+", cluster.at_desk("cat console.url"))[0]
        assert "<html" in cluster.at_desk(f"curl -fsSL -H 'accept: text/html' {url}/").lower()
        audit = f"curl -fsS -H 'origin: {url}' {url}/audit"
        assert "admin" in cluster.at_desk(audit)
        cluster.desk.fail(f"runuser -u nobody -- {audit}")
        cluster.desk.succeed("systemctl stop console")
    [fetch] = blocks(RECIPE, "Fetch a backup", "sh")
    with subtest("a fetch that fails its check adds nothing to the backups"):
        # The check of a directory reads only the files whose names Aspen could have generated.
        intact = cluster.members[0].succeed("ls /var/lib/aspen-backup/aspen-*.backup").split()[0]
        damaged = re.sub(r"aspen-\d{4}", "aspen-2001", intact)
        cluster.members[0].succeed(f"echo damaged >{damaged}")
        paste(cluster.desk, fetch)
        cluster.members[0].succeed(f"rm {damaged}")
        assert cluster.at_desk("ls backups") == ""
        of_failed_fetch = cluster.at_desk("cksum incoming*/*").splitlines()
    with subtest("it fetches a member's backups, keeps the files of the failed fetch, and takes a new backup"):
        interrupt_each_step(cluster.desk, fetch)
        assert cluster.at_desk("cd backups; cksum *") == cluster.members[0].succeed("cd /var/lib/aspen-backup; cksum *")
        assert set(of_failed_fetch) <= set(cluster.at_desk("cksum incoming*/*").splitlines())
        cluster.at_desk("aspen backup today.aspen; aspen backup --check today.aspen")
    cluster.desk.succeed("aspen context use none")


def restart_and_upgrade(cluster: SecuredCluster) -> None:
    with subtest("a rolling restart fails no write"), writing(cluster, "restart"):
        for member in cluster.members:
            restart(member)
    with subtest("the commands that a node suggests at its start work as printed"):
        member = cluster.members[0]
        follow_suggestions(member, member.succeed(f"journalctl -o cat _SYSTEMD_INVOCATION_ID={invocation(member)}"))
    backup, upgrade, finalize = blocks(UPGRADE, "Rolling upgrade", "sh")
    [downgrade] = blocks(UPGRADE, "Downgrade", "sh")
    with subtest("nor do the steps of a downgrade and an upgrade"), writing(cluster, "upgrade"):
        run_in(cluster.members[0], "/root", backup)
        for step in (downgrade, upgrade):
            for member in cluster.members:
                before = invocation(member)
                install_package(member, step)
                assert invocation(member) != before, f"the old node still runs on {member.name}"
        run_in(cluster.members[0], "/root", finalize)


def monitor(cluster: SecuredCluster) -> None:
    with subtest("Prometheus scrapes all members with the guide's configuration"):
        write(cluster.desk, f"{SECRETS}/alerts.yml", (DOCS.parent / "nixos/monitoring/alerts.yml").read_text())
        [configuration] = blocks(MONITORING, "Prometheus and Grafana", "yaml")
        write(cluster.desk, f"{SECRETS}/prometheus.yml", fill_in(configuration, "interval: 15s", "interval: 3s"))
        cluster.start_at_desk("scraper", "exec prometheus --config.file prometheus.yml --storage.tsdb.path /root/tsdb")
        query = "curl -fsS http://127.0.0.1:9090/api/v1/query --data-urlencode 'query=sum(etcd_server_has_leader)'"
        cluster.await_at_desk("scraper", f"""{query} | grep -F '"{len(MEMBERS)}"]'""")
        cluster.desk.succeed("systemctl stop scraper")


def back_up(cluster: SecuredCluster) -> None:
    member = cluster.members[0]
    with subtest("the examples of a backup and a restore work, and bring all keys back"):
        member.succeed("aspen put greeting hello")
        before = content(member)
        follow_examples(member, BACKUP)
        follow_examples(member, BACKUP_REFERENCE)
        run_in(member, "/root", blocks(BACKUP_REFERENCE, "Download with curl", "sh")[0])
        member.succeed("aspen del --prefix /app/", "aspen restore /root/download.aspen --replace")
        assert content(member) == before
    with subtest("the timer's service writes to another directory"):
        member.succeed("mkdir -p /mnt/backup/aspen")
        edit_unit(member, "systemctl edit aspen-backup.service", blocks(BACKUP, "Schedule backups", "ini")[0])
        run_in(member, "/root", blocks(BACKUP, "Schedule backups", "sh")[0])
        member.succeed("aspen backup --check /mnt/backup/aspen/aspen-*.backup")


def keep_chain(cluster: SecuredCluster) -> None:
    member = cluster.members[0]
    with subtest("the command writes a chain"):
        [follow] = blocks(CHAINS, "Write a chain", "sh")
        member.succeed(f"systemd-run --unit by-hand --setenv HOME=/root {follow}")
        await_chain(member, "by-hand", OTHER_DISK)
        member.succeed("systemctl stop by-hand")
    with subtest("the service continues it, and the chain restores the newest state and an earlier one"):
        [service] = blocks(CHAINS, "Run it as a service", "sh")
        edit_unit(member, service, blocks(BACKUP, "Schedule backups", "ini")[0])
        revision = re.search(r"revision (\d+)", member.succeed("aspen put /app/chained earlier"))[1]
        earlier = content(member)
        await_chain(member, "newest", OTHER_DISK)
        newest = content(member)
        run_in(member, "/root", blocks(CHAINS, "Check a chain", "sh")[0])
        # The chain would otherwise record the delete below.
        member.succeed("systemctl stop aspen-backup-follow")
        to_newest, to_revision, _ = blocks(CHAINS, "Restore a chain", "sh")[0].splitlines()
        for command, expected in ((to_newest, newest), (fill_in(to_revision, "160", revision), earlier)):
            member.succeed("aspen del --prefix /app/", fill_in(command, "aspen restore", "aspen restore --replace"))
            assert content(member) == expected
        member.succeed("systemctl start aspen-backup-follow")


def recover(cluster: SecuredCluster) -> None:
    with subtest("despite interruptions, one survivor recovers the keys and clients, and the backups go on"):
        on_survivor, on_others, on_all = blocks(RECOVERY, "Recover from a lost quorum", "sh")
        survivor, *others = cluster.members
        before = content(survivor)
        for member in others:
            member.succeed("systemctl stop aspen", "rm -r /var/lib/private/aspen/*")
        printed = interrupt_each_step(survivor, on_survivor)
        follow_suggestions(survivor, printed)
        cluster_id = re.search(f"new cluster ({UUID})", printed)[1]
        interrupt_each_step(others[0], on_others)
        run_in(others[1], "/root", on_others)
        accept = fill_in(on_all, "NEW_CLUSTER_ID", cluster_id)
        run_in(survivor, "/root", fill_in(accept, "/var/lib/aspen-backup", "/mnt/backup/aspen"))
        for member in others:
            interrupt_each_step(member, accept)
            member.succeed(f"ls /var/lib/aspen-backup/aspen-*{cluster_id}*")
        cluster.await_members()
        for member in cluster.members:
            assert content(member) == before
        assert cluster.at_desk(cluster.login() + "etcdctl get --print-value-only /app/greeting") == "hello\n"
        survivor.wait_until_succeeds(f"ls /mnt/backup/aspen/chain-{cluster_id}*", WAIT_S)


def rebuild(cluster: SecuredCluster) -> str:
    """Returns the ID of the new cluster."""
    first = cluster.members[0]
    collect, forget, start, restore, resume = blocks(RECOVERY, "Rebuild from a backup", "sh")
    with subtest("members that have all lost their data form no second cluster"):
        cluster.at_desk("rm backups/*; ssh root@berlin 'mkdir new; aspen backup new/'; scp 'root@berlin:new/*' backups")
        before = content(first)
        for member in cluster.members:
            member.succeed("systemctl stop aspen", "rm -r /var/lib/private/aspen/*")
        for member in cluster.members:
            member.succeed("systemctl start aspen")
        first.wait_until_succeeds("systemctl show -P StatusText aspen | grep 'no second cluster'", WAIT_S)
    with subtest("nor does one with the default settings, as the first node of a cluster that grew by tickets"):
        wipe = ("systemctl stop aspen", "rm -r /var/lib/private/aspen/*")
        first.succeed(*wipe, ": >/etc/aspen/aspen.toml", "systemctl start aspen")
        first.wait_until_succeeds("systemctl show -P StatusText aspen | grep 'give the node a join ticket'", WAIT_S)
        first.succeed(*wipe)
    with subtest("a rebuilt cluster admits the program's files, but only after the restore"), retrying(cluster, "new"):
        cluster.at_desk(fill_in(collect, " ".join(MEMBERS), "") + forget)
        first.succeed(f"rm -r {OTHER_DISK}.state")
        cluster.at_desk(start)
        await_more(cluster, "new", "failed")
        assert "/app/" not in content(first)
        cluster.at_desk(fill_in(restore, "aspen-restore/", "aspen-restore/$(ls backups)") + resume)
        first.succeed("systemctl enable --now aspen-backup-follow")
        assert set(before.splitlines()) <= set(content(first).splitlines())
    cluster_id = json.loads(first.succeed("aspen --json status"))["cluster_id"]
    cluster.at_desk(cluster.login() + f"aspen --cluster-id {cluster_id} status")
    return cluster_id


def require_certificates(cluster: SecuredCluster, cluster_id: str) -> None:
    make, require = blocks(TLS_GUIDE, "Require client certificates", "sh")
    [settings] = blocks(TLS_GUIDE, "Require client certificates", "toml")
    cluster.at_desk(make)
    certified = "export {ASPEN_CERT,ETCDCTL_CERT,ETCDCTL_KEY}=app.pem\n"
    with subtest("requiring client certificates fails no write"), writing(cluster, "certified", certified):
        for member in cluster.members:
            member.succeed(f"printf %s {shlex.quote(settings)} >>/etc/aspen/aspen.toml")
        for member in cluster.members:
            cluster.at_desk(f"scp client-ca.pem root.pem root@{member.name}:")
            run_in(member, "/root", require)
    with subtest("root's commands and the backups still work, and a certificate has only its user's permissions"):
        for member in cluster.members:
            run_in(member, "/root", "aspen backup certified.aspen; systemctl start aspen-backup")
        await_chain(cluster.members[0], "certified", f"{OTHER_DISK}chain-{cluster_id}")
        assert "certificate" in cluster.at_desk(cluster.login() + "! aspen get /app/greeting 2>&1")
        without_token = cluster.login() + certified + "unset ETCDCTL_USER\n"
        assert "permission denied" in cluster.at_desk(without_token + "! etcdctl put /other value 2>&1")
        cluster.at_desk(fill_in(without_token, "app.pem", "kubernetes.pem") + "etcdctl put /other value")


def check(machines: dict[str, Driver]) -> None:
    cluster = SecuredCluster(machines)
    undo(cluster)
    log_in(cluster)
    restart_and_upgrade(cluster)
    use_laptop(cluster)
    monitor(cluster)
    back_up(cluster)
    keep_chain(cluster)
    recover(cluster)
    cluster_id = rebuild(cluster)
    require_certificates(cluster, cluster_id)
