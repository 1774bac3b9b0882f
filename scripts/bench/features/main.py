"""Runs the cases at three sizes, and prints a table for each group. scripts/bench/features.sh starts it."""

import argparse
import enum
import math
import sys
import time
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise

import scenario  # type: ignore[import-not-found]
from host import Host  # type: ignore[import-not-found]

from cases import ETCD_INTERFACES, GROUPS, Case, Group
from server import Server, aspen_command, etcd_command

GROWTH_EXIT_CODE = 3
FACTORS = (1, 10, 100)
# A case that only reads runs twice, so that caches are warm at every size, unless it takes longer than this.
REPEAT_WITHIN_S = 3
# A smaller CPU time counts as this much when growth is judged, because a timer of the node can double it.
NOISE_FLOOR_S = 0.005
# Growth may exceed n log n by this factor, because caches are missed. Quadratic growth does so by about 7.
GROWTH_TOLERANCE = 2


@dataclass(frozen=True, order=True)
class Cost:
    cpu_s: float
    wall_s: float


# A case that has failed has no cost.
Costs = dict[Case, Cost]


def run_once(server: Server, case: Case) -> Cost:
    cpu_before_s, began = server.cpu_s(), time.monotonic()
    found = case.run(server)
    wall_s = time.monotonic() - began
    if found != case.expected(server.n):
        raise ValueError(f"the answer counts {found} instead of {case.expected(server.n)}")
    if case.writes:
        server.stop()
    return Cost(server.cpu_s() - cpu_before_s, wall_s)


def measure(server: Server, case: Case) -> Cost:
    if server.program.poll() is not None:
        server.start()
    if case.prepare:
        revision = server.revision()
        case.prepare(server)
        if server.revision() != revision:
            server.stop()
            server.start()
    server.settle()
    runs = [run_once(server, case)]
    if not case.writes and runs[0].wall_s < REPEAT_WITHIN_S:
        runs.append(run_once(server, case))
    return min(runs)


def measure_all(command: list[str], group: Group, cases: list[Case], n: int) -> Costs:
    """Runs the cases on a fresh node. A failure is printed, and costs the other cases nothing."""
    costs = {}
    with closing(Server(command, n)) as server:
        for case in cases:
            try:
                costs[case] = measure(server, case)
            except Exception as error:
                print(f"{command[0]}: {title(group, case)} failed at {n}: {error!r:.500}", file=sys.stderr)
    return costs


def title(group: Group, case: Case) -> str:
    return f"{group.name}: {case.interface}: {case.name}"


def grows_too_fast(sizes: list[int], costs: list[Cost]) -> bool:
    def n_log_n(n: int) -> float:
        return n * math.log2(n + 1)

    return any(
        large.cpu_s > max(small.cpu_s, NOISE_FLOOR_S) * GROWTH_TOLERANCE * n_log_n(more) / n_log_n(fewer)
        for (fewer, small), (more, large) in pairwise(zip(sizes, costs, strict=True))
    )


class Verdict(enum.Enum):
    PASSED = enum.auto()
    STEEP = enum.auto()
    FAILED = enum.auto()


def row(case: Case, sizes: list[int], aspen: list[Costs], etcd: list[Costs]) -> tuple[list[str], Verdict]:
    """Returns the cells of a case, and its verdict."""
    costs = [each[case] for each in aspen if case in each]
    cells = [f"{each[case].cpu_s * 1e3:,.1f}" if case in each else "FAILED" for each in aspen]
    if len(costs) < len(sizes):
        return cells + [""] * (2 + len(etcd)), Verdict.FAILED
    is_steep = grows_too_fast(sizes, costs)
    cells += [f"{costs[-1].wall_s * 1e3:,.0f}", f"{costs[-1].cpu_s / costs[-2].cpu_s:.1f}{' STEEP' * is_steep}"]
    missing = "etcd failed" if case.interface in ETCD_INTERFACES else ""
    for cost, other in zip(costs, etcd, strict=False):
        cells.append(f"{cost.cpu_s / other[case].cpu_s:.2f}" if case in other else missing)
    return cells, Verdict.STEEP if is_steep else Verdict.PASSED


def report(group: Group, cases: list[Case], scale: float, etcd_program: str | None) -> dict[str, Verdict]:
    """Measures the cases and prints their table. Returns those that have not passed, by their titles."""
    sizes = [max(1, round(group.smallest * scale)) * factor for factor in FACTORS]
    shared = [case for case in cases if case.interface in ETCD_INTERFACES]
    aspen, etcd = [], []
    for n in sizes:
        aspen.append(measure_all(aspen_command(group.aspen_flags), group, cases, n))
        if etcd_program:
            etcd.append(measure_all(etcd_command(etcd_program), group, shared, n))
    heading = [group.name, *(f"CPU ms, {n:,}" for n in sizes), f"wall ms, {sizes[-1]:,}", "last growth"]
    heading += [f"/ etcd, {n:,}" for n in sizes if etcd]
    print(f"\n| {' | '.join(heading)} |\n|---|{'--:|' * (len(heading) - 1)}")
    flagged: dict[str, Verdict] = {}
    for case in cases:
        cells, verdict = row(case, sizes, aspen, etcd)
        print(f"| {case.interface}: {case.name} | {' | '.join(cells)} |")
        if verdict is not Verdict.PASSED:
            flagged[title(group, case)] = verdict
    return flagged


def main() -> None:
    parser = argparse.ArgumentParser("features.sh", description="Times each feature at three sizes.")
    parser.add_argument("--only", action="append", metavar="NAME", help='a part of "data: interface: name"')
    parser.add_argument("--scale", type=float, default=1, help="multiply all sizes by this")
    parser.add_argument("--etcd", metavar="PROGRAM", help="compare with this etcd; the script takes it from ETCD")
    arguments = parser.parse_args()
    if not 0 < arguments.scale < math.inf:
        parser.error("--scale must be a positive number")

    def is_selected(group: Group, case: Case) -> bool:
        return any(pattern in title(group, case) for pattern in arguments.only or [""])

    groups = [group for group in GROUPS if any(is_selected(group, case) for case in group.cases)]
    if not groups:
        parser.error("--only matches no case. scripts/bench/features/cases.py lists them")
    Host(1)
    flagged: dict[str, Verdict] = {}
    for group in groups:
        cases = group.cases[:1] + [case for case in group.cases[1:] if is_selected(group, case)]
        flagged |= report(group, cases, arguments.scale, arguments.etcd)
    if flagged:
        print("\nThese cases have failed, or grow faster than n log n:", *flagged, sep="\n", file=sys.stderr)
        sys.exit(1 if Verdict.FAILED in flagged.values() else GROWTH_EXIT_CODE)


scenario.run(main)
