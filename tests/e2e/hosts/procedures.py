"""The scenario `procedures`: follows the operating guides on the secured cluster, with the guides' own commands."""

import contextlib
import json
import re
import shlex
from collections.abc import Iterator

from driver import Driver, subtest
from machines import Host
from manual import DOCS, UUID, blocks, commands, fill_in, matches
from secured import (
    DESK,
    ETCDCTL_TIMEOUTS,
    MEMBERS,
    RECIPE,
    SECRETS,
    WAIT_S,
    SecuredCluster,
    copy,
    fresh_hosts,
    install_package,
    invocation,
    restart,
    run_in,
    write,
)

BACKUP = "operating/backup.md"
CHAINS = "operating/backup-chains.md"
MEMBERSHIP = "operating/membership.md"
MONITORING = "operating/monitoring.md"
RECOVERY = "operating/recovery.md"
UPGRADE = "operating/upgrade.md"
SPARE = "oslo"

# It ends with an error if a write fails.
WRITER = """\
export ASPEN_USER=app ASPEN_PASSWORD_FILE=$PWD/aspen.password.app
number=0
until [ -e {name}.stop ]; do
  key=/app/{name}/$((++number))
  aspen --timeout {timeout_s} put $key written
  echo $key >>{name}.written
  sleep 0.5
done
"""


def hosts() -> dict[str, Host]:
    return fresh_hosts((*MEMBERS, SPARE, DESK))


def content(member: Driver) -> str:
    """All keys with their values."""
    return member.succeed("aspen export --prefix ''")


@contextlib.contextmanager
def writing(cluster: SecuredCluster, name: str) -> Iterator[None]:
    """Has the program write from before the block until after it. No write may fail, or be missing on any member."""
    cluster.start_at_desk(name, cluster.login("root") + WRITER.format(name=name, timeout_s=WAIT_S))
    cluster.await_at_desk(name, f"test -s {name}.written")
    yield
    count = int(cluster.at_desk(f"wc -l <{name}.written"))
    cluster.await_at_desk(name, f"test $(wc -l <{name}.written) -gt {count}")
    cluster.at_desk(f"touch {name}.stop")
    cluster.finish_at_desk(name)
    written = sorted(cluster.at_desk(f"cat {name}.written").split())
    for member in cluster.members:
        stored = sorted(re.findall(rf"/app/{name}/\d+", content(member)))
        assert stored == written, f"{member.name} has {stored}, and the program wrote {written}"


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
    with subtest("the operator and the program log in"):
        operator, program = blocks(RECIPE, "Log in", "sh")
        assert cluster.at_desk(operator).count("serving") > len(MEMBERS)
        cluster.at_desk(ETCDCTL_TIMEOUTS + program)
        assert cluster.at_desk(cluster.login("root") + "aspen get /app/greeting") == "hello"
    with subtest("other keys, clients without a login, and other users of a member are refused"):
        assert "permission denied" in cluster.at_desk(cluster.login("app") + "! etcdctl put /other value 2>&1")
        # Over HTTP/2, Debian's curl fails if a refusal arrives before it has sent the body.
        read = "curl -s --http1.1 -o /dev/null -w '%{http_code}' --cacert ca.pem https://berlin:4600/read --json"
        assert cluster.at_desk(read + """ '{"get": {"key": "/app/greeting"}}'""") == "401"
        nobody = "runuser -u nobody -- "
        assert cluster.members[0].execute(nobody + "aspen get /app/greeting")[0] == 4
        cluster.members[0].fail(nobody + "cat /etc/aspen-tls/node-key.pem", nobody + "ls /etc/credstore")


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
    with subtest("Prometheus scrapes all members with the guide's token and configuration"):
        member = cluster.members[0]
        [create_token] = blocks(MONITORING, "Prometheus and Grafana", "console")
        run_in(member, "/root", create_token.removeprefix("$ "))
        copy(member, "/root/aspen.token", cluster.desk, SECRETS)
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
        run_in(member, "/root", blocks(BACKUP, "Download with curl", "sh")[0])
        member.succeed("aspen del --prefix /app/", "aspen restore /root/download.aspen --replace")
        assert content(member) == before
    with subtest("the timer's service writes to another directory"):
        member.succeed("mkdir -p /mnt/backup/aspen")
        edit_unit(member, "systemctl edit aspen-backup.service", blocks(BACKUP, "Schedule backups", "ini")[0])
        run_in(member, "/root", blocks(BACKUP, "Schedule backups", "sh")[0])
        member.succeed("aspen backup --check /mnt/backup/aspen/aspen-*.backup")


def await_chain(member: Driver, value: str) -> None:
    """Writes a value, and waits until the chain has it."""
    member.succeed(f"aspen put /app/chained {value}")
    member.wait_until_succeeds(f"test $(aspen get /app/chained --backup /mnt/backup/aspen/) = {value}", WAIT_S)


def keep_chain(cluster: SecuredCluster) -> None:
    member = cluster.members[0]
    with subtest("the command writes a chain"):
        [follow] = blocks(CHAINS, "Write a chain", "sh")
        member.succeed(f"systemd-run --unit by-hand --setenv HOME=/root {follow}")
        await_chain(member, "by-hand")
        member.succeed("systemctl stop by-hand")
    with subtest("the service continues it, and the chain restores the newest state and an earlier one"):
        [service] = blocks(CHAINS, "Run it as a service", "sh")
        edit_unit(member, service, blocks(BACKUP, "Schedule backups", "ini")[0])
        revision = re.search(r"revision (\d+)", member.succeed("aspen put /app/chained earlier"))[1]
        earlier = content(member)
        await_chain(member, "newest")
        newest = content(member)
        run_in(member, "/root", blocks(CHAINS, "Check a chain", "sh")[0])
        # The chain would otherwise record the delete below.
        member.succeed("systemctl stop aspen-backup-follow")
        to_newest, to_revision, _ = blocks(CHAINS, "Restore a chain", "sh")[0].splitlines()
        for command, expected in ((to_newest, newest), (fill_in(to_revision, "160", revision), earlier)):
            member.succeed("aspen del --prefix /app/", fill_in(command, "aspen restore", "aspen restore --replace"))
            assert content(member) == expected
        member.succeed("systemctl start aspen-backup-follow")


def await_members(cluster: SecuredCluster) -> None:
    """Waits until the members are exactly the cluster's machines, and all vote."""
    for member in cluster.members:
        member.wait_until_succeeds("aspen doctor", WAIT_S)
    first = cluster.members[0]
    first.wait_until_succeeds(f"test $(aspen --json member list | grep -o node_id | wc -l) = {len(MEMBERS)}", WAIT_S)
    listed = json.loads(first.succeed("aspen --json member list"))
    assert sorted(entry["name"] for entry in listed if entry["role"] != "learner") == sorted(cluster.names), listed


def replace_machine(cluster: SecuredCluster) -> None:
    with subtest("a new machine replaces a dead one, and no write fails"), writing(cluster, "replace"):
        cluster.members[-1].crash()
        cluster.names[-1] = SPARE
        for member in cluster.members[:-1]:
            run_in(member, "/root", blocks(MEMBERSHIP, "Edit the list", "sh")[0])
        cluster.set_up([cluster.machines[SPARE]])
        await_members(cluster)


def recover(cluster: SecuredCluster) -> str:
    """Returns the ID of the new cluster."""
    with subtest("one survivor recovers the cluster with its keys and users, and the backups go on"):
        on_survivor, on_others, on_all = blocks(RECOVERY, "Recover under systemd", "sh")
        survivor, *others = cluster.members
        before = content(survivor)
        for member in others:
            member.succeed("systemctl stop aspen", "rm -r /var/lib/private/aspen/*")
        printed = run_in(survivor, "/root", on_survivor)
        follow_suggestions(survivor, printed)
        cluster_id = re.search(f"new cluster ({UUID})", printed)[1]
        for member in others:
            run_in(member, "/root", on_others)
        accept = fill_in(on_all, "NEW_CLUSTER_ID", cluster_id)
        run_in(survivor, "/root", fill_in(accept, "/var/lib/aspen-backup", "/mnt/backup/aspen"))
        for member in others:
            run_in(member, "/root", accept)
        await_members(cluster)
        for member in cluster.members:
            assert content(member) == before
        assert cluster.at_desk(cluster.login("app") + "etcdctl get --print-value-only /app/greeting") == "hello\n"
        survivor.wait_until_succeeds(f"ls /mnt/backup/aspen/chain-{cluster_id}*", WAIT_S)
    return cluster_id


def renew_certificates(cluster: SecuredCluster) -> None:
    with subtest("the members serve renewed certificates without a restart"):
        cluster.fill_directories()
        for member in cluster.members:
            before = invocation(member)
            cluster.run_in_copy(member, blocks(RECIPE, "Renew the certificates", "sh")[0])
            served = f"openssl s_client -connect {member.name}:4600 </dev/null | openssl x509"
            cluster.desk.wait_until_succeeds(f"{served} | cmp - {SECRETS}/{member.name}/node.pem", WAIT_S)
            assert invocation(member) == before


def require_certificates(cluster: SecuredCluster, cluster_id: str) -> None:
    with subtest("with client certificates, root's commands, the backups and the program work"):
        make, require, use = blocks(RECIPE, "Require client certificates", "sh")
        cluster.at_desk(make)
        for member in cluster.members:
            copy(cluster.desk, f"{SECRETS}/root.pem", member, "/root")
            run_in(member, "/root", require)
        for member in cluster.members:
            member.fail("aspen status")
            run_in(member, "/root", f"{use}aspen backup certified.aspen; systemctl start aspen-backup")
        without_password = cluster.login("app") + "unset ETCDCTL_USER; export ETCDCTL_{CERT,KEY}=app.pem\n"
        cluster.at_desk(without_password + "etcdctl put /app/certified yes")
        assert "permission denied" in cluster.at_desk(without_password + "! etcdctl put /other value 2>&1")
        read_chain = f"aspen get /app/certified --backup /mnt/backup/aspen/chain-{cluster_id}"
        cluster.members[0].wait_until_succeeds(read_chain, WAIT_S)


def check(machines: dict[str, Driver]) -> None:
    cluster = SecuredCluster(machines)
    undo(cluster)
    log_in(cluster)
    restart_and_upgrade(cluster)
    monitor(cluster)
    back_up(cluster)
    keep_chain(cluster)
    replace_machine(cluster)
    cluster_id = recover(cluster)
    renew_certificates(cluster)
    require_certificates(cluster, cluster_id)
