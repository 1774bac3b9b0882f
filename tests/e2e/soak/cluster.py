"""A cluster with TLS, a token and logins, whose members have a machine each."""

import base64
import json
import re
import signal
import ssl
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Self

import stores
from host import PATIENCE_S, Host, Program, wait_for
from lan import IPV4, PEER_PORT, Lan, Machine, assert_default_buffers, in_url
from preload import Preload
from stores import threads_flag, write_initial_cluster, write_secret

CLIENT_PORT = 4600
# It is longer than the node's own timeout for a read or a write.
REQUEST_TIMEOUT_S = 20
POLL_S = 0.2
# On a disk of this size, the log has small segments, and soon reaches its final size. The disk is in memory, so that
# other programs cannot delay its syncs.
DISK_MIB = 64
# With this event, iroh logs each address of a peer that it adds to those that it remembers.
LOG_FILTER = "info,iroh::_events::path::open=debug"
OPENED_PATH = re.compile(rf"network_path=Ip\((?:\S+->)?\[?([0-9a-f.:]+?)\]?:{PEER_PORT}\)")

SETTINGS = f"""
http_token_file = "token"
http_addr = "[::]:{CLIENT_PORT}"
tls_cert = "node.pem"
tls_key = "node-key.pem"
auth_enabled = true
log_filter = "{LOG_FILTER}"
storage_options.disk_reserve_bytes = 8388608
"""


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def eventually(what: str, condition, timeout_s: float = PATIENCE_S):
    """Waits for a condition whose requests may fail meanwhile."""
    return wait_for(what, condition, timeout_s, POLL_S, ignoring=(OSError, HTTPException))


def request(connection: HTTPConnection, token: str | None, path: str, body: dict | None = None) -> str:
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})
    data = None if body is None else json.dumps(body).encode()
    connection.request("GET" if body is None else "POST", path, data, headers)
    reply = connection.getresponse()
    text = reply.read().decode()
    if reply.status != 200:
        raise HTTPException(f"{path} at {connection.host}: status {reply.status}: {text[:300]}")
    return text


class Member:
    def __init__(self, cluster: "Cluster", machine: Machine):
        self.cluster = cluster
        self.machine = machine
        self.host = machine.host
        self.name = f"member{machine.number}"
        self.data = Path(self.name, "data")
        self.data.parent.mkdir()
        self.host.run(f"mount --types tmpfs --options size={DISK_MIB}m,mode=700 tmpfs {self.data.parent}")
        self.preload = Preload(self.name)
        # The member has these from its next start on.
        self.threads_flag = threads_flag(machine.number)
        self.environment = ""

    @property
    def program(self) -> Program:
        return self.cluster.programs[self]

    def switch_off(self) -> None:
        self.machine.unplug()
        self.cluster.stop(self, signal.SIGKILL)
        self.cluster.lan.forget_neighbours()

    def switch_on(self) -> None:
        self.machine.plug()
        self.cluster.launch(self)

    def connect(self, source: str | None = None) -> HTTPSConnection:
        self.program.assert_running()
        options = {"timeout": REQUEST_TIMEOUT_S, "context": self.cluster.tls, "source_address": source and (source, 0)}
        return HTTPSConnection(self.machine.address, CLIENT_PORT, **options)

    def text(self, path: str, body: dict | None = None) -> str:
        with closing(self.connect()) as connection:
            return request(connection, self.cluster.token, path, body)

    def call(self, path: str, body: dict | None = None) -> dict:
        return json.loads(self.text(path, body))

    def aspen(self, command: str) -> str:
        flags = f"--addr https://127.0.0.1:{CLIENT_PORT} --ca-cert ca.pem --token-file token --timeout 60"
        return self.host.run(f"{self.preload.env} HOME={Path.cwd()} aspen {flags} {command}")

    def node_id(self) -> int:
        return eventually(f"the ID of {self.name}", lambda: self.call("/health")["node_id"])

    def lead(self) -> None:
        def leads() -> bool:
            health = self.call("/health")
            if health["role"] != "leader":
                self.call("/transfer-leader", {"to": health["node_id"]})
            return self.call("/health")["role"] == "leader"

        eventually(f"{self.name} to lead", leads)

    def forget_log(self) -> None:
        self._log_offset = 0
        self._peer_addresses: set[str] = set()

    def peer_addresses(self) -> set[str]:
        """All addresses at which this process has had a path to a peer."""
        self.program.assert_running()
        with self.program.log.open("rb") as log:
            log.seek(self._log_offset)
            lines = log.read().rpartition(b"\n")[0]
        self._log_offset += len(lines)
        self._peer_addresses.update(OPENED_PATH.findall(lines.decode()))
        return self._peer_addresses


class Cluster(stores.Cluster[Member]):
    """Keeps its files in the working directory. It runs during a `with` block."""

    def __init__(self, size: int = 3, network=IPV4, settings: str = ""):
        self.lan = Lan(network)
        super().__init__(Member(self, self.lan.add_machine()) for _ in range(size))
        # The value of each write that `writes.py` has had acknowledged.
        self.acknowledged: dict[str, str] = {}
        self.token = write_secret("token")
        self.password = write_secret("password")
        write_secret("secret")
        self._make_certificates()
        addresses = [f"{in_url(member.machine.address)}:{PEER_PORT}" for member in self.members]
        root = f'users.root.password_file = "{Path("password").resolve()}"'
        write_initial_cluster(addresses, f"{root}\n{SETTINGS}{settings}")

    def _make_certificates(self) -> None:
        openssl = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 36500"
        self.lan.host.run(f"{openssl} -subj /CN=CA -addext keyUsage=keyCertSign -keyout ca-key.pem -out ca.pem")
        self.lan.host.run(
            f"{openssl} -subj /CN=node -CA ca.pem -CAkey ca-key.pem -keyout node-key.pem -out node.pem "
            "-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost,IP:127.0.0.1"
        )
        self.tls = ssl.create_default_context(cafile="ca.pem")
        # The members change their addresses.
        self.tls.check_hostname = False

    def __enter__(self) -> Self:
        self.start(self.members)
        self.await_voters()
        for member in self.members:
            assert_default_buffers(member.host)
        return self

    def __exit__(self, *_: object) -> None:
        self.remove()
        self.lan.remove()

    def host_of(self, member: Member) -> Host:
        return member.host

    def name_of(self, member: Member) -> str:
        return member.name

    def command(self, member: Member) -> str:
        flags = f"--config aspen.toml --data-dir {member.data} {member.threads_flag}"
        # Linux may divide CPU time among sessions. In one session, all members would get as much as one service does.
        return f"setsid {member.preload.env} {member.environment} aspen-node {flags}"

    def _serves(self, member: Member) -> bool:
        return bool(member.call("/v3/kv/range", {"key": b64("any")}))

    def launch(self, member: Member) -> None:
        super().launch(member)
        member.forget_log()

    def without(self, *members: Member) -> list[Member]:
        return [member for member in self.members if member not in members]

    def await_voters(self) -> None:
        def all_vote() -> bool:
            states = [member.call("/health") for member in self.members]
            return all((state["voters"], state["learners"]) == (len(states), 0) for state in states)

        for member in self.members:
            self.await_service(member)
        eventually("all members to vote", all_vote)
