"""A program that writes through the tunnel on a host's loopback, and notes what was acknowledged, and when."""

import base64
import ctypes
import http.client
import itertools
import json
import threading
import time
from dataclasses import dataclass

from driver import Driver
from machine import Machine

PREFIX = "/app/written/"
TUNNEL = "127.0.0.1:2379"
WRITE_INTERVAL_S = 0.2
# A write that hangs for longer is given up, so this also bounds the error of a measured pause.
WRITE_TIMEOUT_S = 2
CLONE_NEWNET = 0x40000000


@dataclass(frozen=True)
class Write:
    key: str
    revision: int
    sent_at: float
    acknowledged_at: float


def enter_network(pid: int | None) -> None:
    """Moves only the calling thread into the network namespace of a process."""
    with open(f"/proc/{pid}/ns/net") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "setns has failed")


def put(key: str) -> int | None:
    """Returns the revision of the write if it was acknowledged."""
    connection = http.client.HTTPConnection(TUNNEL, timeout=WRITE_TIMEOUT_S)
    try:
        connection.request("POST", "/v3/kv/put", json.dumps({"key": base64.b64encode(key.encode()).decode()}))
        reply = connection.getresponse()
        return int(json.load(reply)["header"]["revision"]) if reply.status == 200 else None
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


class TunnelWriter(threading.Thread):
    """It runs outside the host, so that its notes survive a crash. It tries each key once, because a failed write
    may have taken effect. Stop it before the host boots again, because it keeps the old interfaces alive."""

    def __init__(self, machine: Driver, name: str):
        super().__init__(name=name, daemon=True)
        assert isinstance(machine, Machine), "only a container has a network namespace"
        self.machine = machine
        self.sent: list[str] = []
        self.acknowledged: list[Write] = []
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        enter_network(self.machine.leader)
        for number in itertools.count():
            key, sent_at = f"{PREFIX}{self.name}/{number}", time.monotonic()
            self.sent.append(key)
            if revision := put(key):
                self.acknowledged.append(Write(key, revision, sent_at, time.monotonic()))
            if self.stopping.wait(WRITE_INTERVAL_S):
                return

    def first_after(self, moment: float) -> float | None:
        """When the first write that was sent after this moment was acknowledged."""
        return next((write.acknowledged_at for write in self.acknowledged if write.sent_at > moment), None)

    def stop(self) -> None:
        self.stopping.set()
        self.join()
