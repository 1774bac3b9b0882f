"""Prints the samples of tests/e2e/soak/run.sh as Markdown tables, and finds growth in them."""

import argparse
import csv
from collections.abc import Callable
from statistics import median
from typing import NamedTuple

MIB = 1024 * 1024
# The last quarter may exceed the second by this share, plus the slack of the measure.
TOLERANCE = 0.1

Samples = list[dict[str, int]]


class Measure(NamedTuple):
    title: str
    column: str
    unit: int
    summary: Callable
    # In the measure's unit. A measure without slack is only shown.
    slack: int | None = None

    def of(self, samples: Samples, node: int) -> float | None:
        values = [sample[self.column] for sample in samples if sample["node"] == node]
        return self.summary(values) / self.unit if values else None

    def cell(self, samples: Samples, nodes: list[int]) -> str:
        values = (self.of(samples, node) for node in nodes)
        return " / ".join("-" if value is None else f"{value:.{0 if self.unit == 1 else 1}f}" for value in values)


# A median ignores bursts. Files grow until a snapshot or a compaction, so their peaks are compared.
MEASURES = [
    # It includes the pages of the binary, which the kernel evicts and loads as other programs need memory.
    Measure("resident MiB", "resident_bytes", MIB, median),
    Measure("anonymous MiB", "anonymous_bytes", MIB, median, 4),
    Measure("descriptors", "descriptors", 1, median, 4),
    Measure("threads", "threads", 1, median),
    # The log grows by segments of 16 MiB.
    Measure("log MiB", "log_bytes", MIB, max, 16),
    Measure("state MiB", "state_bytes", MIB, max, 16),
    Measure("snapshots MiB", "snapshots_bytes", MIB, max, 16),
]


def print_table(titles: list[str], rows: list[list]) -> None:
    lines = ("| " + " | ".join(str(cell).replace("|", "/") for cell in row) + " |" for row in (titles, *rows))
    print("", next(lines), "|---" * len(titles) + "|", *lines, "", sep="\n")


def nodes_of(samples: Samples) -> list[int]:
    return sorted({sample["node"] for sample in samples})


def split(samples: Samples, count: int) -> list[Samples]:
    """Divides the samples into periods of equal length."""
    length_s = samples[-1]["second"] + 1
    return [[sample for sample in samples if sample["second"] * count // length_s == part] for part in range(count)]


def growth(samples: Samples) -> list[str]:
    """Describes each measure that exceeds its tolerance."""
    _, second, _, last = split(samples, 4)
    found = []
    for measure in (measure for measure in MEASURES if measure.slack is not None):
        for node in nodes_of(samples):
            before, after = measure.of(second, node), measure.of(last, node)
            if before is None or after is None:
                found.append(f"{measure.title} of node {node}: a quarter has no samples")
            elif after > before * (1 + TOLERANCE) + measure.slack:
                found.append(f"{measure.title} of node {node}: {before:.1f}, then {after:.1f}")
    return found


def print_samples(samples: Samples) -> None:
    if not samples:
        return
    nodes, minutes = nodes_of(samples), samples[-1]["second"] / 60
    titles = [measure.title for measure in MEASURES]

    def cells(period: Samples) -> list[str]:
        return [measure.cell(period, nodes) for measure in MEASURES]

    def highest(period: Samples, column: str) -> int:
        return max((sample.get(column, 0) for sample in period), default=0)

    print(f"\nEach cell has the nodes {' / '.join(map(str, nodes))}: the peak for files, and otherwise the median.")
    rows = [
        [f"{minutes * tenth / 10:.1f}", f"{highest(period, 'log_index'):,}", highest(period, "term"), *cells(period)]
        for tenth, period in enumerate(split(samples, 10), 1)
    ]
    print_table(["until minute", "log index", "term", *titles], rows)
    _, second, _, last = split(samples, 4)
    allowed = ["" if measure.slack is None else f"{TOLERANCE:.0%} + {measure.slack}" for measure in MEASURES]
    print_table(["quarter", *titles], [["second", *cells(second)], ["last", *cells(last)], ["tolerance", *allowed]])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=argparse.FileType(), help="the file of --samples")
    lines = csv.DictReader(parser.parse_args().file)
    read = [{column: int(value) for column, value in line.items() if value} for line in lines]
    if not read:
        parser.error("the file has no samples")
    print_samples(read)
    for text in growth(read):
        print("above the tolerance:", text)
