"""The scenario `jobs`: runs the commands of docs/jobs.md on the members of the secured cluster."""

import json
import re
from pathlib import Path

from driver import Driver, subtest
from machines import Host
from manual import fill_in
from secured import DESK, MEMBERS, WAIT_S, SecuredCluster, fresh_hosts, run_in

PAGE = Path(__file__).parents[3] / "docs/jobs.md"
EXAMPLE_CLUSTER_ID = "7ab6271e-ca92-46c2-865a-39464a5ce2dd"

# By default, systemd may itself signal the first step of the cleanup, so only the second one must succeed.
WORKER = """\
#!/bin/sh
log() { echo "$(date +%s%N) $1" >>/var/log/worker; }
trap 'sleep 0.2; log signal; sleep 1 && log cleaned; exit' TERM
(log began; exec sleep infinity) &
wait
"""
INVOICES = "#!/bin/sh\necho sent >>/var/log/invoices\n"
WEB_UNIT = "[Service]\nExecStart=python3 -m http.server --directory /usr/share/doc 8080\n"
NGINX_UNIT = "[Service]\nExecStart=tail -f /dev/null\nExecReload=cp /etc/upstreams.conf /run/upstreams.loaded\n"
APP_UNIT = "[Service]\nExecStart=tail -f /dev/null\nExecReload=cp /etc/app.conf /run/app.loaded\n"


def hosts() -> dict[str, Host]:
    fresh = fresh_hosts((*MEMBERS, DESK))
    for host in fresh.values():
        host.files |= {"/usr/local/bin/worker": WORKER, "/etc/systemd/system/app.service": APP_UNIT}
        host.files |= {"/usr/local/bin/send-invoices": INVOICES, "/etc/systemd/system/web.service": WEB_UNIT}
        host.files |= {"/etc/systemd/system/nginx.service": NGINX_UNIT}
    return fresh


def events(machines: list[Driver]) -> list[str]:
    """What the workers have logged, in its order. The hosts share one clock."""
    logs = {host.name: host.execute("cat /var/log/worker")[1].splitlines() for host in machines}
    timed = sorted((*line.split(), name) for name, lines in logs.items() for line in lines)
    return [f"{name} {event}" for _, event, name in timed]


def await_queue(member: Driver, count: int) -> None:
    queue = "aspen range --prefix /app/worker.lock/ --keys-only"
    member.wait_until_succeeds(f"test $({queue} | wc -l) = {count}", WAIT_S)


def await_start(host: Driver, count: int) -> None:
    host.wait_until_succeeds(f"test $(grep -c began /var/log/worker) = {count}", WAIT_S)


def stop_cleanly(host: Driver, unit: str) -> None:
    host.succeed(f"systemctl stop {unit}", timeout=WAIT_S)
    assert host.execute(f"systemctl is-active {unit}")[1] == "inactive\n", f"{unit} has failed"


def run_once(cluster: SecuredCluster, crontab: str) -> None:
    with subtest("the line of the crontab runs the job on one of three machines, and prints nothing"):
        for member in cluster.members:
            member.succeed("mkdir -p /etc/cron.d; touch /var/log/invoices", crontab)
            assert member.succeed("cut -d ' ' -f 7- /etc/cron.d/invoices | sh 2>&1") == ""
        assert [member.succeed("cat /var/log/invoices") for member in cluster.members] == ["sent\n", "", ""]


def follow_services(cluster: SecuredCluster, announce: str, render: str, watch_unit: str) -> None:
    """The desk is the load balancer, and each member also runs a web server."""

    def await_upstreams(members: list[Driver]) -> None:
        expected = "".join(f"server {member.name}:8080;" for member in members)
        cluster.desk.wait_until_succeeds(f"""test "$(tr -d '\\n' </run/upstreams.loaded)" = '{expected}'""", WAIT_S)

    members = cluster.members
    unit = watch_unit[watch_unit.index("cat >/etc/systemd") :].replace("render-config", "render-upstreams")
    cluster.desk.succeed("systemctl start nginx", render, fill_in(unit, "/app/config", "--prefix /app/web/"))
    with subtest("the list of upstreams follows a kill of each service"):
        for member in members:
            member.succeed("systemctl start web", announce)
        for member in members:
            await_upstreams(members)
            member.succeed("systemctl kill --signal=KILL web")
            await_upstreams([other for other in members if other is not member])
            member.succeed("systemctl start web")
        await_upstreams(members)
    with subtest("it follows the death of the leader's machine, and its return"):
        status = json.loads(members[0].succeed("aspen --json member list"))
        [leader] = [cluster.machines[entry["name"]] for entry in status if entry["role"] == "leader"]
        leader.crash()
        await_upstreams([other for other in members if other is not leader])
        leader.start()
        leader.succeed("systemctl start web")
        await_upstreams(members)
    with subtest("it stays through a lost quorum, and then drops the service that has died meanwhile"):
        members[1].succeed("systemctl stop aspen")
        members[2].succeed("systemctl stop aspen web")
        has_noticed = "journalctl -u render-upstreams -n 1 | grep -E 'still trying|lost the cluster'"
        cluster.desk.wait_until_succeeds(has_noticed, WAIT_S)
        await_upstreams(members)
        for member in members:
            member.succeed("systemctl start aspen")
        await_upstreams(members[:2])
    with subtest("a stop takes the key at once"):
        stop_cleanly(members[0], "announce-web")
        members[0].fail(f"aspen get /app/web/{members[0].name}")


def check(machines: dict[str, Driver]) -> None:
    cluster = SecuredCluster(machines)
    berlin, paris, rome = cluster.members
    berlin.succeed("aspen put /app/config first")
    cluster_id = json.loads(berlin.succeed("aspen --json status"))["cluster_id"]
    found = re.findall(r"```sh systemd\n(.*?)```", PAGE.read_text(), re.DOTALL)
    settings, crontab, lock_unit, announce, render, watch_unit = found
    for member in cluster.members:
        cluster.at_desk(f"scp -rp app root@{member.name}:")
        run_in(member, "/root", settings.replace(EXAMPLE_CLUSTER_ID, cluster_id))
    cluster.at_desk(settings.replace(EXAMPLE_CLUSTER_ID, cluster_id))
    run_once(cluster, crontab)

    with subtest("the watch's unit keeps the file up to date, and stops without a failure"):
        rome.succeed("systemctl start app", watch_unit)
        rome.wait_until_succeeds("grep -x first /run/app.loaded", WAIT_S)
        berlin.succeed("aspen put /app/config second")
        rome.wait_until_succeeds("grep -x second /run/app.loaded", WAIT_S)
        stop_cleanly(rome, "render-config")

    with subtest("the lock's unit hands over after its worker has cleaned up"):
        berlin.succeed(lock_unit)
        await_start(berlin, 1)
        paris.succeed(lock_unit)
        await_queue(berlin, 2)
        stop_cleanly(berlin, "worker")
        await_start(paris, 1)
        seen = events([berlin, paris])
        assert seen == ["berlin began", "berlin signal", "berlin cleaned", "paris began"], seen

    with subtest("no process of the worker outlives a killed aspen, and the unit takes the lock again"):
        step = paris.wait_until_succeeds("pgrep -xf 'sleep infinity'", WAIT_S).strip()
        paris.succeed("systemctl kill --kill-whom=main --signal=KILL worker")
        await_start(paris, 2)
        paris.fail(f"test -e /proc/{step}")
        stop_cleanly(paris, "worker")

    with subtest("a worker cleans up once if systemd signals all of its processes"):
        rome.succeed(lock_unit.replace("KillMode=mixed", "KillMode=control-group"))
        await_start(rome, 1)
        rome.wait_until_succeeds("pgrep --parent $(systemctl show -P MainPID worker) -x sh", WAIT_S)
        stop_cleanly(rome, "worker")
        seen = events([rome])
        assert seen == ["rome began", "rome signal", "rome cleaned"], seen

    follow_services(cluster, announce, render, watch_unit)
