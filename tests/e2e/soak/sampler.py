"""Samples what the voters use, and appends each sample to a CSV file at once."""

import csv
import os
import time
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from urllib.request import urlopen

from stores import Aspen

# A node that is slower has no metrics in that sample.
METRICS_TIMEOUT_S = 5
METRICS = {
    "term": "aspen_raft_term",
    "log_index": "aspen_raft_last_log_index",
    "snapshot_index": "aspen_raft_snapshot_index",
    "watchers": "aspen_watchers",
    "leases": "aspen_store_leases",
    "rejected_peers": "aspen_transport_rejected_total",
}
FILES = {"log_bytes": "raft-log", "state_bytes": "state.redb", "snapshots_bytes": "snapshots"}
COLUMNS = ["second", "node", "resident_bytes", "anonymous_bytes", "descriptors", "threads", *FILES, "cpu_ms", *METRICS]


def metrics(address: str) -> dict[str, int]:
    """A node's metrics without labels, or none if it does not respond."""
    try:
        with urlopen(f"http://{address}/metrics", timeout=METRICS_TIMEOUT_S) as reply:
            lines = [line.split() for line in reply.read().decode().splitlines() if line.startswith("aspen_")]
    except (OSError, HTTPException):
        return {}
    return {words[0]: int(words[1]) for words in lines if words[1].isdigit()}


def allocated_bytes(path: Path) -> int:
    total = 0
    for file in path.iterdir() if path.is_dir() else [path]:
        with suppress(FileNotFoundError):
            total += file.stat().st_blocks * 512
    return total


def cpu_ms(pid: int | str) -> int:
    """The CPU time of a process, and of the children that it has waited for."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) * 1000 // os.sysconf("SC_CLK_TCK")


def namespace_cpu_ms() -> int:
    total = 0
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            total += cpu_ms(pid)
    return total


class Sampler:
    def __init__(self, cluster: Aspen, path: Path):
        self.cluster, self.began = cluster, time.monotonic()
        self.samples: list[dict[str, int]] = []
        self.writer = csv.DictWriter(path.open("w", buffering=1, newline=""), COLUMNS, lineterminator="\n")
        self.writer.writeheader()

    def sample(self) -> None:
        for member, program in self.cluster.programs.items():
            status = dict(line.split(":", 1) for line in Path(f"/proc/{program.pid}/status").read_text().splitlines())
            sample = {
                "second": round(time.monotonic() - self.began),
                "node": member,
                "resident_bytes": int(status["VmRSS"].split()[0]) * 1024,
                "anonymous_bytes": int(status["RssAnon"].split()[0]) * 1024,
                "descriptors": len(os.listdir(f"/proc/{program.pid}/fd")),
                "threads": int(status["Threads"]),
                "cpu_ms": cpu_ms(program.pid),
            }
            sample |= {column: allocated_bytes(Path(f"aspen{member}", name)) for column, name in FILES.items()}
            reported = metrics(self.cluster.address(member))
            sample |= {column: reported[name] for column, name in METRICS.items() if name in reported}
            self.samples.append(sample)
            self.writer.writerow(sample)
