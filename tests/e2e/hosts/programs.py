"""The scenario `programs`: programs that were written for etcd use the secured cluster.

Patroni has a client token. While it runs, authentication is turned on, and three clients log in as the user `shop`,
with a password: etcdctl and npm's etcd3 speak gRPC, and Patroni's library speaks to the JSON gateway.
"""

import json
import shlex

from driver import Driver, subtest
from machines import Host
from manual import blocks
from patroni import API_PORT, POSTGRES_PORT, Patroni
from secured import DESK, MEMBERS, WAIT_S, SecuredCluster, fresh_hosts, restart, run_in, write

PASSWORD = "only-for-this-test"
ROWS_COUNT = 1000
ALL_ROWS = "SELECT count(*), md5(string_agg(id || item, ',' ORDER BY id)) FROM orders"
# Patroni restarts PostgreSQL to demote it.
PRIMARY_STATE = "SELECT pg_postmaster_start_time(), pg_is_in_recovery(), timeline_id FROM pg_control_checkpoint()"
DROP_UDP = "table ip cut { chain input { type filter hook input priority filter; ip saddr %s ip protocol udp drop; }; }"
IS_READY = "curl -fsS http://127.0.0.1:2381/readyz"

# Each client writes once, waits for the file `login-ended`, and writes again.
AWAIT_END = "until [ -e login-ended ]; do sleep 0.1; done"
ETCDCTL = f"etcdctl lock --ttl 3600 /app/lock -- sh -c 'touch etcdctl-began; {AWAIT_END}'"
ETCD3 = f"""\
const {{ execSync }} = require("child_process");
const {{ Etcd3 }} = require("/opt/clients/node_modules/etcd3");
const [username, password] = process.env.ETCDCTL_USER.split(":");
const client = new Etcd3({{
  hosts: process.env.ETCDCTL_ENDPOINTS.split(","),
  credentials: {{ rootCertificate: require("fs").readFileSync("app/ca.pem") }},
  auth: {{ username, password }},
}});
(async () => {{
  await client.put("/app/etcd3").value("before");
  execSync("touch etcd3-began; {AWAIT_END}");
  await client.put("/app/etcd3").value("after");
  client.close();
}})();
"""
GATEWAY = f"""\
import os
from patroni.dcs.etcd3 import Etcd3
username, password = os.environ["ETCDCTL_USER"].split(":")
hosts = os.environ["ETCDCTL_ENDPOINTS"].replace("https://", "")
store = Etcd3(dict(
    hosts=hosts, use_proxies=True, protocol="https", cacert="app/ca.pem", retry_timeout={WAIT_S},
    username=username, password=password, namespace="/app/", scope="gateway", name="desk", patronictl=True,
))
assert store.set_config_value("before")
os.system("touch gateway-began; {AWAIT_END}")
assert store.set_config_value("after")
"""
CLIENTS = {"etcdctl": ETCDCTL, "etcd3": "node /root/etcd3.js", "gateway": "python3 /root/gateway.py"}


def hosts() -> dict[str, Host]:
    return fresh_hosts((*MEMBERS, DESK), (POSTGRES_PORT, API_PORT))


def add_rows(primary: Patroni) -> None:
    primary.sql(f"INSERT INTO orders (item) SELECT md5(random()::text) FROM generate_series(1, {ROWS_COUNT})")


def drop_peer_traffic(receiver: Driver, sender: Driver) -> None:
    """Members use UDP among themselves, so clients still reach both."""
    address = receiver.succeed(f"getent ahostsv4 {sender.name}").split()[0]
    receiver.succeed(f"nft '{DROP_UDP % address}'")


def check_cut_off(cluster: SecuredCluster, member: Driver, primary: Patroni) -> None:
    member.wait_until_succeeds(IS_READY, WAIT_S)
    for peer in cluster.members:
        if peer is not member:
            drop_peer_traffic(member, peer)
            drop_peer_traffic(peer, member)
    member.wait_until_fails(IS_READY, WAIT_S)
    # The second wait begins when the member already refuses gRPC calls.
    primary.await_renewal()
    primary.await_renewal()
    member.fail(IS_READY)
    for host in cluster.members:
        host.succeed("nft delete table ip cut")
    member.wait_until_succeeds(IS_READY, WAIT_S)


def post(cluster: SecuredCluster, member: str, path: str, body: dict[str, str], token: str = "") -> dict:
    header = f"--header 'authorization: {token}'" if token else ""
    url = f"https://{member}:4600/v3/{path}"
    data = shlex.quote(json.dumps(body))
    return json.loads(cluster.at_desk(f"curl -sS --http1.1 --cacert app/ca.pem {header} {url} -d {data}"))


def end_logins(cluster: SecuredCluster) -> None:
    """Sets the program's password again, and checks that this has ended a login on every member."""
    token = post(cluster, MEMBERS[0], "auth/authenticate", {"name": "shop", "password": PASSWORD})["token"]
    key = {"key": "L2FwcC9h"}  # /app/a
    assert "header" in post(cluster, MEMBERS[0], "kv/range", key, token)
    cluster.members[0].succeed(f"echo {PASSWORD} | aspen user passwd shop --new-password-file -")
    for member in MEMBERS:
        refusal = post(cluster, member, "kv/range", key, token)
        assert refusal.get("message") == "etcdserver: invalid auth token", refusal


def enable_logins(member: Driver) -> None:
    member.succeed("aspen role add shop", "aspen role grant-permission shop readwrite --prefix /app/")
    for user in ("root", "shop"):
        member.succeed(f"echo {PASSWORD} | aspen user add {user} --new-password-file -")
        member.succeed(f"aspen user grant-role {user} {user}")
    member.succeed("aspen auth enable")


def check_logins(cluster: SecuredCluster) -> None:
    with subtest("three clients log in, and their logins end"):
        enable_logins(cluster.members[0])
        write(cluster.desk, "/root/etcd3.js", ETCD3)
        write(cluster.desk, "/root/gateway.py", GATEWAY)
        for client, command in CLIENTS.items():
            cluster.start_at_desk(client, f"{cluster.login()}ETCDCTL_USER=shop:{PASSWORD} {command}")
            cluster.await_at_desk(client, f"test -e {client}-began")
        assert "/app/lock/" in cluster.members[0].succeed("aspen --json range --prefix /app/lock/")
        end_logins(cluster)
        cluster.at_desk("touch login-ended")
    with subtest("etcdctl logs in again, and releases its lock"):
        cluster.finish_at_desk("etcdctl")
        assert "/app/lock/" not in cluster.members[0].succeed("aspen --json range --prefix /app/lock/")
    with subtest("etcd3 logs in again, and writes"):
        cluster.finish_at_desk("etcd3")
        assert cluster.members[0].succeed("aspen get /app/etcd3") == "after"
    with subtest("so does the client of the gateway"):
        cluster.finish_at_desk("gateway")
        assert cluster.members[0].succeed("aspen get /app/gateway/config") == "after"


def check_tunnel(cluster: SecuredCluster) -> None:
    with subtest("a program that asks for the status before it logs in, as RabbitMQ does, needs a tunnel"):
        assert "version" not in post(cluster, MEMBERS[0], "maintenance/status", {})
        cluster.at_desk("umask 077; ssh root@berlin aspen client add broker --prefix /broker/ >ticket")
        cluster.start_at_desk("tunnel", "exec aspen connect --ticket-file ticket --listen 127.0.0.1:2379")
        cluster.await_at_desk("tunnel", "etcdctl endpoint status")
        cluster.desk.succeed("systemctl stop tunnel")


def check(machines: dict[str, Driver]) -> None:
    cluster = SecuredCluster(machines)
    check_tunnel(cluster)
    with subtest("Patroni starts a primary and a synchronous standby"):
        run_in(cluster.members[0], "/root", blocks("etcd.md", "Patroni", "sh")[0])
        ca, token = (cluster.members[0].succeed(f"cat /root/patroni/{file}") for file in ("ca.pem", "token"))
        primary = Patroni(cluster.members[0], ca, token)
        primary.await_role("primary")
        standby = Patroni(cluster.members[1], ca, token)
        standby.await_role("sync")
        primary.sql("CREATE TABLE orders (id serial PRIMARY KEY, item text)")
        state = primary.sql(PRIMARY_STATE)
    with subtest("it keeps its primary through a rolling restart of Aspen"):
        for member in cluster.members:
            restart(member)
            primary.await_renewal()
            add_rows(primary)
        assert primary.sql(PRIMARY_STATE) == state
    with subtest("it keeps its primary while each member in turn is cut off from its peers"):
        for member in cluster.members:
            check_cut_off(cluster, member, primary)
            assert primary.sql(PRIMARY_STATE) == state
    check_logins(cluster)
    with subtest("a setting of Patroni reaches both databases through the store"):
        change = json.dumps({"postgresql": {"parameters": {"work_mem": "7MB"}}})
        primary.host.succeed(f"curl -fsS -X PATCH -d '{change}' http://127.0.0.1:{API_PORT}/config")
        for patroni in (primary, standby):
            patroni.await_result("SHOW work_mem", "7MB")
    with subtest("the standby takes over with all rows when the primary's machine dies, and a member with it"):
        assert primary.sql(PRIMARY_STATE) == state
        standby.await_role("sync")
        add_rows(primary)
        rows = primary.sql(ALL_ROWS)
        assert rows.startswith(f"{(len(MEMBERS) + 1) * ROWS_COUNT}|"), rows
        primary.host.crash()
        standby.await_result("SELECT pg_is_in_recovery()", "f")
        assert standby.sql(ALL_ROWS) == rows
        add_rows(standby)
        leader = cluster.members[2].succeed(f"aspen --timeout {WAIT_S} get /service/shop/leader")
        assert leader == standby.host.name, leader
