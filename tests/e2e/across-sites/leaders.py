"""A Kubernetes controller manager and Patroni keep their leadership while each other site dies in turn.

Site 1 is public and serves the relay, and the others are behind ordinary routers. Both programs use the member at their
own site, and have their default deadlines of 10 s.
"""

import base64
import itertools
import json
import time
from pathlib import Path

import members
from api_server import ApiServer
from host import wait_for
from members import Aspen, keeping_logs
from scenario import note, phase, run
from testbed import Link, Site, Testbed, await_path
from writers import TIMEOUT_MS, Writers

# Longer than Patroni's lease of 30 s, so that a lease that is no longer renewed expires.
DEAD_S = 35
# A member that has restarted may use the relay for about a minute.
DIRECT_PATH_MAX_S = 240
# PostgreSQL refuses to run as root. In this namespace root's files belong to `nobody`.
UNPRIVILEGED = "unshare --map-user=nobody"


class ControllerManager:
    name = "the controller manager"
    lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"

    def __init__(self, site: Site):
        self.server = ApiServer(site.host, "--etcd-servers http://127.0.0.1:4600 --advertise-address 192.0.2.1")
        self.server.write_kubeconfig(Path("kubeconfig"))
        self.program = site.host.start("manager", "kube-controller-manager --kubeconfig kubeconfig --secure-port 0")
        self.tenure = wait_for("the controller manager to lead", self._tenure, poll_s=1)

    def _tenure(self) -> tuple[str, str] | None:
        # It exits when it loses its leadership.
        self.program.assert_running()
        spec = json.loads(self.server.request(self.lease) or "{}").get("spec")
        return spec and (spec["holderIdentity"], spec["acquireTime"])

    def assert_leads(self) -> None:
        assert self._tenure() == self.tenure, "the controller manager's lease has changed hands"
        name = f"at-{time.time_ns()}"
        assert self.server.request("/api/v1/namespaces", {"metadata": {"name": name}}), "the API server does not write"
        account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
        wait_for("the controllers to fill a new namespace", lambda: self.server.request(account), poll_s=1)


class Patroni:
    name = "Patroni"

    def __init__(self, site: Site):
        self.site = site
        settings = {
            "scope": "sites",
            "name": "primary",
            "etcd3": {"host": "127.0.0.1:4600"},
            "restapi": {"listen": "127.0.0.1:8008", "connect_address": f"{site.own_address}:8008"},
            # With the default of 10 s between its rounds, Patroni would sleep through most failovers.
            "bootstrap": {"dcs": {"loop_wait": 1}, "initdb": ["no-sync", {"auth": "trust"}]},
            "postgresql": {
                "listen": "127.0.0.1:5432",
                "connect_address": f"{site.own_address}:5432",
                "data_dir": str(Path("postgres").resolve()),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
            "watchdog": {"mode": "off"},
        }
        Path("patroni.yml").write_text(json.dumps(settings))
        self.program = site.host.start("patroni", f"{UNPRIVILEGED} patroni patroni.yml")
        self.tenure = wait_for("Patroni to lead", self._tenure, poll_s=1)

    def _tenure(self) -> tuple[str, str] | None:
        """When the leader key was created, and when PostgreSQL started. A demotion restarts it."""
        self.program.assert_running()
        key = base64.b64encode(b"/service/sites/leader").decode()
        kvs = self.site.request("/v3/kv/range", {"key": key}).get("kvs")
        # Only a primary can give a transaction an ID.
        query = "select pg_postmaster_start_time() where txid_current() > 0"
        started = self.site.host.attempt(f"psql -h 127.0.0.1 -U postgres -Atc '{query}'").stdout
        return (kvs[0]["create_revision"], started) if kvs and started else None

    def assert_leads(self) -> None:
        assert self._tenure() == self.tenure, "Patroni has lost its leader key, or has demoted PostgreSQL"


def play() -> None:
    testbed = Testbed(Link(OPTIONS.round_trip, loss_percent=OPTIONS.loss), behind_nat=(2, 3), here=OPTIONS.site)
    sites = testbed.sites
    home = sites[OPTIONS.site - 1]
    with keeping_logs(OPTIONS.logs), Aspen(sites, OPTIONS.node_flags, relay=sites[0]) as cluster:
        with phase(f"the controller manager and Patroni become leaders at site {home.number}"):
            cluster.lead_from(home)
            programs = [Patroni(home), ControllerManager(home)]
        others = testbed.others(home)
        # Each site dies once as the leader's, and once while the other remote site leads.
        for victim, leader in itertools.product(others, others):
            with phase(f"all paths are direct, and site {leader.number} leads"):
                for pair in itertools.combinations(sites, 2):
                    await_path(*pair, "direct", DIRECT_PATH_MAX_S)
                cluster.lead_from(leader)
                assert cluster.steady_leader() is leader, "the leadership has moved by itself"
            relay = ", which serves the relay," if victim is cluster.relay else ""
            with phase(f"site {victim.number}{relay} is dead for {DEAD_S} s"):
                writers = Writers([home])
                testbed.cut(victim)
                cluster.programs[victim].crash()
                time.sleep(DEAD_S)
                for program in programs:
                    program.assert_leads()
                    note(f"{program.name} still leads")
                writers.verify(testbed.others(victim), TIMEOUT_MS / 1000)
            testbed.heal(victim)
            cluster.start(victim)
        with phase("both still lead after the last site has returned"):
            cluster.steady_leader()
            for program in programs:
                program.assert_leads()


if __name__ == "__main__":
    parser = members.parser("tests/e2e/across-sites/run.sh leaders", __doc__)
    parser.add_argument("--site", type=int, choices=(1, 2, 3), default=2, help="where both programs run")
    parser.add_argument("--round-trip", type=float, default=80, help="in ms")
    parser.add_argument("--loss", type=float, default=0, help="in percent, in each direction")
    OPTIONS = parser.parse_args()
    run(play)
