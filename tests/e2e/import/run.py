"""The scenario of tests/e2e/import/run.sh."""

import os
import re
import signal
import sys
import time
from pathlib import Path
from urllib.request import urlopen

from etcd_grpc import NUMBER, Client, numbered, prefix
from host import PATIENCE_S, Host, Program, wait_for
from scenario import note, phase, run
from stores import Etcd, MeasuredAspen

MIB = 1024 * 1024
MEMORY_MAX_MB = 300
# Each prefix has a size of values and a share of the data. The largest values follow the smallest, which is the worst
# order for pages that are limited by keys.
KINDS = {b"/registry/events/": (1024, 1 / 4), b"/registry/large/": (MIB, 1 / 16), b"/registry/pods/": (8192, 11 / 16)}
# The changes that wait for the mirror after the second restart, as a share of the data.
BACKLOG_SHARE = 1 / 16
COMPARED_BYTES = 8 * MIB


class Source(Etcd):
    @staticmethod
    def address(member: int) -> str:
        return f"127.0.0.1:{4700 + member}"

    def sent_bytes(self) -> float:
        with urlopen(f"{self.urls()}/metrics", timeout=PATIENCE_S) as page:
            return float(re.search(r"^etcd_network_client_grpc_sent_bytes_total (\S+)", page.read().decode(), re.M)[1])

    def restart(self) -> None:
        self.programs[1].crash()
        self.start([1])


def peak_mb(program: Program) -> int:
    return int(Path(f"/proc/{program.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 // 10**6


def compare(old: Client, new: Client, counts: dict[bytes, int]) -> None:
    assert (new.revision(), new.count(b"/")) == (old.revision(), old.count(b"/")), "the revisions or counts differ"
    compared = 0
    for start, count in counts.items():
        step = COMPARED_BYTES // KINDS[start][0]
        for first in range(0, count, step):
            keys = {"key": numbered(start + NUMBER, first), "range_end": numbered(start + NUMBER, first + step)}
            expected, found = (client.call_retried("Range", **keys).kvs for client in (old, new))
            assert found == expected, f"the keys differ in {keys}"
            compared += len(found)
    assert compared == old.count(b"/"), f"only {compared} keys were compared"
    note(f"{compared} keys")


def play() -> None:
    host, mebibytes = Host(os.getpid()), int(sys.argv[1])
    counts = {start: max(1, int(mebibytes * MIB * share / size)) for start, (size, share) in KINDS.items()}

    def wait(what: str, condition) -> None:
        wait_for(what, lambda: importer.assert_running() or condition(), PATIENCE_S + 2 * mebibytes)

    def fill(start: bytes, count: int, lease: int = 0) -> None:
        old.fill(start + NUMBER, NUMBER + os.urandom(KINDS[start][0] - len(NUMBER)), count, lease)

    with phase(f"etcd is filled with {mebibytes} MiB"):
        etcd, aspen = Source(host, 1), MeasuredAspen(host, 1)
        old, new = Client(etcd.address(1)).connect(), Client(aspen.address(1)).connect()
        lease = old.call("LeaseGrant", TTL=86_400).ID
        for start, count in counts.items():
            fill(start, count, lease if b"events" in start else 0)
    with phase("all keys are copied, although etcd restarts"):
        halfway, began = etcd.sent_bytes() + mebibytes * MIB * 3 // 2, time.monotonic()
        importer = host.start("import", f"aspen --addr {aspen.urls()} import {etcd.urls()}")
        wait("the second pass over the keys", lambda: etcd.sent_bytes() > halfway)
        killed = time.monotonic()
        etcd.restart()
        down_s = time.monotonic() - killed
        wait("the copy", lambda: "mirroring changes" in importer.log.read_text())
        note(f"aspen import: {time.monotonic() - began:.1f} s, of which etcd was down for {down_s:.1f} s")
    with phase("the mirror catches up after another restart, within the memory limit"):
        importer.send_signal(signal.SIGSTOP)
        etcd.restart()
        for start, count in counts.items():
            fill(start, int(count * BACKLOG_SHARE))
        old.call_retried("DeleteRange", **prefix(b"/registry/events/00000"))
        importer.send_signal(signal.SIGCONT)
        wait("the mirror", lambda: new.revision() >= old.revision())
        peak = peak_mb(importer)
        note(f"aspen import: at most {peak} MB; the node: at most {aspen.peak_memory_mb()} MB")
        assert peak <= MEMORY_MAX_MB, f"the command took {peak} MB"
        importer.send_signal(signal.SIGINT)
        assert importer.wait(PATIENCE_S) == 0 and "warning" not in importer.log.read_text()
    with phase("all keys have the same values, revisions, versions and leases"):
        compare(old, new, counts)


run(play)
