"""Measures what members use at the end of each year, and finds what keeps growing."""

import itertools
import re
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

from cluster import Member, eventually

KIB = 1024
# In these years the caches and the log fill.
WARM_UP_YEARS = 2
# Fewer years cannot distinguish growth from noise.
YEARS_MIN_COUNT = WARM_UP_YEARS + 5
# Closed connections, checkpoints and scrubs hold memory and files for a moment, so the least of these samples counts.
SAMPLES_COUNT = 8
SAMPLE_PAUSE_S = 1
# These labels have few values, but a rare one may first appear in any year.
BOUNDED_LABELS = re.compile(r'\b(le|status|grpc_code|code|result|kind|step)="[^"]*"')


def disk_kib(paths) -> float:
    total = 0
    for path in paths:
        with suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total / KIB


def outside_log(member: Member) -> list[Path]:
    return [path for path in member.data.rglob("*") if "raft-log" not in path.parts]


def process_count(member: Member, directory: str) -> int:
    return len(list(Path(f"/proc/{member.program.pid}/{directory}").iterdir()))


def anonymous_mib(member: Member) -> float:
    return int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{member.program.pid}/status").read_text())[1]) / KIB


def series_count(member: Member) -> int:
    lines = eventually("the metrics", lambda: member.text("/metrics")).splitlines()
    return len({BOUNDED_LABELS.sub("", line.rpartition(" ")[0]) for line in lines if not line.startswith("#")})


def sent_bytes(member: Member) -> int:
    return int(Path(f"/proc/{member.host.pid}/net/dev").read_text().partition("eth0:")[2].split()[8])


class Measure(NamedTuple):
    title: str
    # The growth in a year that noise, or a table that is still far from its limit, can explain.
    tolerance: int
    # How far two measurements of a member that does not grow can be apart.
    swing: int = 0


TRAFFIC = Measure("idle B/s", 300)
# The series of a removed member stay for half a minute.
SERIES = Measure("metrics", 3)
SAMPLED: dict[Measure, Callable[[Member], float]] = {
    # From one year to the next, the heap rises or falls by up to 5 MiB.
    Measure("heap KiB", 200, 6 * KIB): lambda member: member.preload.heap_bytes() / KIB,
    # This includes the free memory that the allocator keeps.
    Measure("anonymous MiB", 8): anonymous_mib,
    Measure("descriptors", 0): lambda member: process_count(member, "fd"),
    Measure("threads", 1): lambda member: process_count(member, "task"),
    Measure("log KiB", 1024): lambda member: disk_kib(member.data.glob("raft-log/*")),
    Measure("other disk KiB", 512): lambda member: disk_kib(outside_log(member)),
}
MEASURES = [*SAMPLED, SERIES, TRAFFIC]


def keeps_growing(values: list[int], tolerance: int, swing: int = 0) -> bool:
    """Whether the values rise in most years and overall. A cache that fills once, or a spike, is no such growth.

    >>> keeps_growing([10, 12, 14, 16, 18, 20], 1), keeps_growing([10, 12, 90, 16, 18, 20], 1)
    (True, True)
    >>> keeps_growing([10, 10, 10, 90, 90, 90], 1), keeps_growing([10, 12, 14, 10, 12, 14], 1)
    (False, False)
    >>> keeps_growing([10, 12, 14, 16], 1, swing=5), keeps_growing([10, 12, 14, 16], 1, swing=6)
    (True, False)
    """
    steps = [after - before for before, after in itertools.pairwise(values)]
    return median(steps) > tolerance and sum(steps) > max(tolerance * len(steps), swing)


class Growth:
    def __init__(self, members: list[Member]):
        self.members = members
        self.years = {(measure, member): [] for measure in MEASURES for member in members}

    def measure(self) -> None:
        """The cluster must be idle, and have the same leader each time."""
        for member in self.members:
            self.years[SERIES, member].append(series_count(member))
        samples = []
        began = time.monotonic()
        sent_before = {member: sent_bytes(member) for member in self.members}
        for _ in range(SAMPLES_COUNT):
            time.sleep(SAMPLE_PAUSE_S)
            samples.append({(each, member): read(member) for each, read in SAMPLED.items() for member in self.members})
        for key in samples[0]:
            self.years[key].append(round(min(sample[key] for sample in samples)))
        for member, before in sent_before.items():
            self.years[TRAFFIC, member].append(round((sent_bytes(member) - before) / (time.monotonic() - began)))

    def last_year(self, member: Member) -> str:
        return ", ".join(f"{measure.title} {self.years[measure, member][-1]}" for measure in MEASURES)

    def growing(self) -> list[str]:
        return [
            f"{measure.title} of {member.name}, by more than {measure.tolerance} a year: {values}"
            for (measure, member), values in self.years.items()
            if keeps_growing(values[WARM_UP_YEARS - 1 :], measure.tolerance, measure.swing)
        ]
