"""Small requests beside large ones. They have a process of their own, so the client of the large ones delays none."""

import multiprocessing
import random
import time
from itertools import count
from multiprocessing.connection import Connection
from typing import Any, Self

import grpc

from etcd_grpc import NUMBER, Client, numbered
from host import PATIENCE_S

PAUSE_S = 0.005


def write(client: Client, number: int, changed: tuple[bytes, int] | None) -> None:
    """Writes a key of its own, or overwrites, deletes and adds keys in the `changed` prefix."""
    if changed is None:
        client.call("Put", key=b"bystander", value=b"%d" % number)
        return
    key = numbered(changed[0] + NUMBER, random.randrange(changed[1]))
    if number % 3 == 0:
        client.call("DeleteRange", key=key)
    else:
        client.call("Put", key=key if number % 3 == 1 else key + b"-added", value=b"changed")


def serve(address: str, reads: bool, changed: tuple[bytes, int] | None, parent: Connection) -> None:
    client, waits_s, errors = Client(address).connect(), [], []
    parent.send("connected")
    began = None
    for number in count():
        # The wait of a request that fails lasts until a later one succeeds.
        began = began or time.monotonic()
        try:
            if reads and number % 2:
                client.call("Range", key=b"bystander")
            else:
                write(client, number, changed)
            waits_s.append(time.monotonic() - began)
            began = None
        except grpc.RpcError as error:
            errors.append(f"{error.code().name}: {error.details()}")
        if parent.poll(PAUSE_S) and (began is None or time.monotonic() - began > PATIENCE_S):
            break
    parent.send((sorted(waits_s), errors))


class Bystander:
    """Sends one request at a time during a `with` block."""

    def __init__(self, address: str, *, reads: bool = False, changed: tuple[bytes, int] | None = None):
        self.arguments = (address, reads, changed)
        self.waits_s: list[float] = []
        self.errors: list[str] = []

    def __enter__(self) -> Self:
        # gRPC does not survive a fork.
        context = multiprocessing.get_context("spawn")
        self.child, parent = context.Pipe()
        self.process = context.Process(target=serve, args=(*self.arguments, parent), daemon=True)
        self.process.start()
        parent.close()
        self._receive()
        return self

    def __exit__(self, *_: object) -> None:
        self.child.send("stop")
        self.waits_s, self.errors = self._receive()
        self.process.join()

    def _receive(self) -> Any:
        assert self.child.poll(3 * PATIENCE_S), "the process of the small requests does not answer"
        return self.child.recv()

    def __str__(self) -> str:
        failed = f"; {len(self.errors)} failed, the first with {self.errors[0]}" if self.errors else ""
        if not self.waits_s:
            return f"none succeeded{failed}"
        median, p99 = (1000 * self.waits_s[int(share * len(self.waits_s))] for share in (0.5, 0.99))
        longest = 1000 * self.waits_s[-1]
        return f"{len(self.waits_s)}, median {median:.1f} ms, p99 {p99:.1f} ms, longest {longest:.0f} ms{failed}"
