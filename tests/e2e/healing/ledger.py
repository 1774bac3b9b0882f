"""The load, and the record of it against which each member's own copy of the data is checked.

Each key is written once. A write without a reply may take effect or not, but all members must agree on that.
"""

import base64
import hashlib
import itertools
import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from host import PATIENCE_S, wait_for
from machine import Machine

WRITE_INTERVAL_S = 0.5
SMALL, LARGE = "small/", "large/"
VALUE_BYTES = {SMALL: 32, LARGE: 250_000}
PAGE_BYTES = 8 * 1024**2


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def read_locally(machine: Machine, key: str, **options: Any) -> Any:
    return machine.request("/v3/kv/range", {"key": encode(key.encode()), "serializable": True, **options}, 30)


def rows(machine: Machine, prefix: str, revision: int) -> Iterator[tuple[str, dict[str, str]]]:
    options = {"range_end": encode(prefix.encode() + b"\xff"), "limit": PAGE_BYTES // VALUE_BYTES[prefix]}
    key, page = prefix, {"more": True}
    while page.get("more"):
        read = partial(read_locally, machine, f"{key}\0", revision=revision, **options)
        page = wait_for(f"{machine.name} to serve revision {revision}", read)
        for row in page.get("kvs", []):
            key = base64.b64decode(row["key"]).decode()
            yield key, row


class Ledger:
    def __init__(self) -> None:
        self.numbers = itertools.count()
        self.digests: dict[str, bytes] = {}
        # The revisions of the writes that were acknowledged, or that a member has served.
        self.revisions: dict[str, int] = {}
        self.acknowledged_at: list[float] = []

    def write(self, machine: Machine, prefix: str = SMALL, timeout_s: float = 2) -> tuple[str, bytes] | None:
        """Returns the new key and its incompressible value if the write is acknowledged."""
        key, value = f"{prefix}{next(self.numbers):08}", os.urandom(VALUE_BYTES[prefix])
        self.digests[key] = hashlib.sha256(value).digest()
        reply = machine.request("/v3/kv/put", {"key": encode(key.encode()), "value": encode(value)}, timeout_s)
        if not reply:
            return None
        self.revisions[key] = int(reply["header"]["revision"])
        self.acknowledged_at.append(time.monotonic())
        return key, value

    def start_writer(self, machine: Machine) -> None:
        """Writes through a machine for as long as it exists, also while it is no member."""

        def keep_writing() -> None:
            while machine.directory.exists():
                self.write(machine)
                time.sleep(WRITE_INTERVAL_S)

        threading.Thread(target=keep_writing, daemon=True).start()

    def fill(self, machine: Machine, size_mib: int) -> None:
        def write(_: int) -> None:
            wait_for("a large write", lambda: self.write(machine, LARGE, PATIENCE_S))

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(write, range(size_mib * 1024**2 // VALUE_BYTES[LARGE] + 1)))

    def longest_pause_s(self, since: float) -> float:
        """The longest time in which no machine has acknowledged a write."""
        times = sorted([since, *(at for at in self.acknowledged_at if at > since), time.monotonic()])
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def check(self, machines: list[Machine], prefix: str) -> None:
        expected = {key: revision for key, revision in self.revisions.copy().items() if key.startswith(prefix)}
        copies: list[dict[str, int]] = []
        for machine in machines:
            held = {}
            for key, row in rows(machine, prefix, max(expected.values())):
                digest = hashlib.sha256(base64.b64decode(row["value"])).digest()
                assert digest == self.digests.get(key), f"{machine.name} has a value of {key} that was never written"
                assert row["version"] == "1", f"{machine.name} has applied the write of {key} more than once"
                held[key] = int(row["mod_revision"])
            lost = sorted(expected.items() - held.items())
            assert not lost, f"{machine.name} has lost {len(lost)} writes; the first keys and revisions: {lost[:5]}"
            copies.append(held)
            assert held == copies[0], f"{machine.name} and {machines[0].name} hold different writes"
        for key, revision in copies[0].items():
            self.revisions.setdefault(key, revision)
