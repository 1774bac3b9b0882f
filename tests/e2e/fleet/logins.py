"""The scenario `logins` of tests/e2e/fleet/run.sh."""

import os
import secrets
import socket
import sys
from contextlib import suppress

from host import PATIENCE_S, Host, wait_for
from scenario import note, phase, run
from stores import Aspen

# Both are on the namespace's loopback interface. A node exempts 127.0.0.0/8 from the limits that are tested here.
FLEET_IP, FLOOD_IP = "192.0.2.1", "192.0.2.2"
# What a node allows an address from which no client has logged in.
UNAUTHENTICATED_MAX_COUNT = 256
FLOOD_COUNT = 2 * UNAUTHENTICATED_MAX_COUNT
FLOOD_PERIOD_S = 1
# This exceeds the timeouts of fleet.go, whose errors say more, and gRPC's longest pause before it connects again.
FLEET_TIMEOUT_S = 600
# A password gets etcd's hash from this cluster version on, which a new cluster reaches after a moment.
BCRYPT_VERSION = 3


class Flood:
    """Connections to one node, on which nothing is sent."""

    def __init__(self, address: str):
        ip, port = address.split(":")
        self.node = (ip, int(port))
        self.sockets: list[socket.socket] = []
        self.opened = 0
        # How many the node had left open at the last refill.
        self.kept = 0

    def refill(self) -> None:
        self.sockets = [connection for connection in self.sockets if is_open(connection) or connection.close()]
        self.kept = len(self.sockets)
        for _ in range(FLOOD_COUNT - self.kept):
            connection = socket.socket()
            connection.setblocking(False)
            connection.bind((FLOOD_IP, 0))
            with suppress(BlockingIOError):
                connection.connect(self.node)
            self.sockets.append(connection)
            self.opened += 1


def is_open(connection: socket.socket) -> bool:
    try:
        return bool(connection.recv(4096))
    except BlockingIOError:
        return True
    except OSError:
        return False


def enable_authentication(aspen: Aspen, password: str) -> None:
    wait_for("the cluster version", lambda: aspen.request(1, "/cluster")["cluster_version"] >= BCRYPT_VERSION)
    for path, body in {
        "user/add": {"name": "root", "password": password},
        "role/add": {"name": "root"},
        "user/grant": {"user": "root", "role": "root"},
        "enable": {},
    }.items():
        assert aspen.request(1, f"/v3/auth/{path}", body), f"/v3/auth/{path} failed"


def play() -> None:
    host, program, clients = Host(os.getpid()), sys.argv[1], int(sys.argv[2])

    def flood_until(what: str, condition, timeout_s: float = PATIENCE_S):
        def step():
            for running in programs:
                running.assert_running()
            for flood in floods:
                flood.refill()
            return condition()

        return wait_for(what, step, timeout_s, FLOOD_PERIOD_S)

    def is_flood_limited() -> bool:
        return all(flood.kept == UNAUTHENTICATED_MAX_COUNT for flood in floods)

    def is_fleet_connected() -> bool:
        listed = (host.run(f"ss -Htn state established src {address} dst {FLEET_IP}") for address in addresses)
        return all(len(connections.splitlines()) == clients for connections in listed)

    with phase("three nodes require a password"):
        for ip in FLEET_IP, FLOOD_IP:
            host.run(f"ip address add {ip}/32 dev lo")
        aspen = Aspen(host)
        programs, addresses = [*aspen.programs.values()], [*map(aspen.address, aspen.members)]
        os.environ["FLEET_PASSWORD"] = secrets.token_hex(16)
        enable_authentication(aspen, os.environ["FLEET_PASSWORD"])
        command = f"{program} -endpoints {aspen.urls()} -source {FLEET_IP}"
        anonymous = host.attempt(command).stderr
        assert "user name is empty" in anonymous, f"a client without a password was not refused as such: {anonymous}"
    with phase("a flood takes all connections that its address may have"):
        floods = [*map(Flood, addresses)]
        flood_until("the flood to reach its limit", is_flood_limited)
    with phase(f"{clients} clients from another address log in at once, put and get"):
        fleet = host.start("fleet", f"{command} -user root -clients {clients}")
        programs.append(fleet)
        note(flood_until("the clients", fleet.lines, FLEET_TIMEOUT_S)[0])
        note(f"the library logged {fleet.log.read_text().count('retrying of unary invoker failed')} failed attempts")
    with phase("each client has a connection to every node, and the flood is still limited"):
        flood_until("the spare connections", is_fleet_connected, FLEET_TIMEOUT_S)
        flood_until("the flood to be at its limit", is_flood_limited)
        note(f"the flood opened {sum(flood.opened for flood in floods)} connections")
        note(f"a node took at most {aspen.peak_memory_mb()} MB")


run(play)
