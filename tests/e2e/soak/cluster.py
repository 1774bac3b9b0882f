"""A cluster with TLS, a token and logins, whose members have a machine each."""

import base64
import json
import os
import re
import signal
import ssl
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Self

from host import PATIENCE_S, Program, wait_for
from lan import IPV4, PEER_PORT, Lan, Machine, assert_default_buffers, in_url
from preload import Preload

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
cluster_secret_file = "secret"
http_token_file = "token"
http_addr = "[::]:{CLIENT_PORT}"
tls_cert = "node.pem"
tls_key = "node-key.pem"
auth_enabled = true
log_filter = "{LOG_FILTER}"
storage_options.disk_reserve_bytes = 8388608
"""


class Refused(Exception):
    """A node has answered with an error."""


FAILURES = (Refused, OSError, HTTPException)


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def eventually(what: str, condition, timeout_s: float = PATIENCE_S):
    """Waits for a condition whose requests may fail meanwhile."""
    return wait_for(what, condition, timeout_s, POLL_S, ignoring=FAILURES)


def write_secret(name: str) -> str:
    Path(name).touch(mode=0o600)
    Path(name).write_text(os.urandom(24).hex())
    return Path(name).read_text()


def request(connection: HTTPConnection, token: str | None, path: str, body: dict | None = None) -> str:
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})
    data = None if body is None else json.dumps(body).encode()
    connection.request("GET" if body is None else "POST", path, data, headers)
    reply = connection.getresponse()
    text = reply.read().decode()
    if reply.status != 200:
        raise Refused(f"{path} at {connection.host}: status {reply.status}: {text[:300]}")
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
        self.threads_count = 4 if machine.number % 2 else 1
        self.program: Program | None = None

    def start(self, environment: str = "") -> None:
        flags = f"--config aspen.toml --data-dir {self.data} --threads {self.threads_count}"
        # Linux may divide CPU time among sessions. In one session, all members would get as much as one service does.
        self.program = self.host.start(self.name, f"setsid {self.preload.env} {environment} aspen-node {flags}")
        self._log_offset = 0
        self._peer_addresses: set[str] = set()

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.program.assert_running()
        self.program.send_signal(how)
        self.program.wait(PATIENCE_S)

    def switch_off(self) -> None:
        self.machine.unplug()
        self.stop()
        self.cluster.lan.forget_neighbours()

    def switch_on(self) -> None:
        self.machine.plug()
        self.start()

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

    def await_service(self, timeout_s: float = PATIENCE_S) -> None:
        eventually(f"{self.name} to serve", lambda: self.call("/v3/kv/range", {"key": b64("any")}), timeout_s)

    def lead(self) -> None:
        def leads() -> bool:
            health = self.call("/health")
            if health["role"] != "leader":
                self.call("/transfer-leader", {"to": health["node_id"]})
            return self.call("/health")["role"] == "leader"

        eventually(f"{self.name} to lead", leads)

    def peer_addresses(self) -> set[str]:
        """All addresses at which this process has had a path to a peer."""
        self.program.assert_running()
        with self.program.log.open("rb") as log:
            log.seek(self._log_offset)
            lines = log.read().rpartition(b"\n")[0]
        self._log_offset += len(lines)
        self._peer_addresses.update(OPENED_PATH.findall(lines.decode()))
        return self._peer_addresses


class Cluster:
    """Keeps its files in the working directory. It runs during a `with` block."""

    def __init__(self, size: int = 3, network=IPV4, settings: str = ""):
        self.lan = Lan(network)
        self.members = [Member(self, self.lan.add_machine()) for _ in range(size)]
        # The value of each write that `writes.py` has had acknowledged.
        self.acknowledged: dict[str, str] = {}
        self.token = write_secret("token")
        self.password = write_secret("password")
        write_secret("secret")
        self._make_certificates()
        hosts = json.dumps([f"{in_url(member.machine.address)}:{PEER_PORT}" for member in self.members])
        root = f'users.root.password_file = "{Path("password").resolve()}"'
        Path("aspen.toml").write_text(f"initial_cluster = {hosts}\n{root}\n{SETTINGS}{settings}")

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
        for member in self.members:
            member.start()
        self.await_voters()
        for member in self.members:
            assert_default_buffers(member.host)
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.members:
            member.program.kill()
            member.program.wait(PATIENCE_S)
        self.lan.remove()

    def without(self, *members: Member) -> list[Member]:
        return [member for member in self.members if member not in members]

    def await_voters(self) -> None:
        def all_vote() -> bool:
            states = [member.call("/health") for member in self.members]
            return all((state["voters"], state["learners"]) == (len(states), 0) for state in states)

        for member in self.members:
            member.await_service()
        eventually("all members to vote", all_vote)
