"""Measures Aspen and etcd across three sites whose links are all alike. Clients use TLS and log in."""

import argparse
import contextlib
import itertools
import json
import multiprocessing
import os
import random
import shlex
import statistics
import subprocess
import sys
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import members
from host import Program, wait_for
from members import Members, keeping_logs
from scenario import print_logs, run
from secured import Aspen, Etcd
from testbed import Link, Site, Testbed

KINDS = ("put", "get", "renew")
# 32 clients then send up to 270 requests a second at each site: many overlap, and two cores are not the limit.
LATENCY_LOAD = "--pause-ms 100 --warm-up-ms 700"
VALUE_BYTES = 4096
# Real values shrink by up to this factor, so a link has room for more of them.
COMPRESSION_MAX_FACTOR = 4
# The goal for puts of real values: on links of this rate, this multiple of etcd's puts.
GOAL_MBIT_S, GOAL_RATIO = 20, 2.5
# Congestion control needs some tens of round trips to find the rate.
THROUGHPUT_WARM_UP_MS = 4000
# A failover's client begins a put at each interval, whether or not the earlier ones have ended.
RETRY_INTERVAL_MS = 50
RETRY_TIMEOUT_MS = 1000
# Clusters that run side by side start one after another.
STAGGER_S = 1


@dataclass(frozen=True)
class Cell:
    system: str
    link: Link
    round: int = 0

    @contextlib.contextmanager
    def cluster(self, name: str) -> Iterator[tuple[Testbed, Members]]:
        name = f"{name}{self.round}"
        directory = Path(f"{name}-{self.system}-{self.link.round_trip_ms:g}ms-{self.link.loss_percent:g}")
        directory.mkdir()
        with contextlib.chdir(directory), keeping_logs(OPTIONS.logs and OPTIONS.logs / directory):
            with contextlib.closing(Testbed(self.link)) as testbed:
                is_aspen = self.system == "aspen"
                store = Aspen(testbed.sites, OPTIONS.node_flags) if is_aspen else Etcd(testbed.sites, OPTIONS.etcd)
                try:
                    with store:
                        yield testbed, store
                except Exception:
                    with contextlib.redirect_stdout(sys.stderr):
                        print_logs()
                    raise


# The results of a cell for each row of its table.
Rows = dict[str, list[float]]


def result_of(load: Program) -> dict:
    wait_for(load.name, lambda: load.poll() is not None)
    assert load.returncode == 0, f"{load.name} has failed"
    return json.loads(load.lines()[0])


def failed_requests(name: str, results: list[dict]) -> Rows:
    return {f"{name}, failed requests": [sum(result["errors"] for result in results)]}


def latency(cell: Cell, sites: list[Site]) -> Rows:
    rows = {}
    for kinds in [KINDS] if OPTIONS.mixed else [[kind] for kind in KINDS]:
        flags = f"{LATENCY_LOAD} --clients {OPTIONS.clients} --duration-ms {OPTIONS.latency_s * 1000}"
        loads = {kind: [site.load(kind, f"measure {kind} {flags}") for site in sites] for kind in kinds}
        for kind in kinds:
            results = [result_of(load) for load in loads[kind]]
            assert all(result["median_ms"] for result in results), f"a site got no reply to any {kind}"
            for place, own in (("the leader", results[:1]), ("a follower", results[1:])):
                median_ms = statistics.mean(result["median_ms"] for result in own)
                rows[f"{kind} at {place}, round trips"] = [median_ms / cell.link.round_trip_ms]
                rows[f"{kind} at {place}, p99 ms"] = [max(result["p99_ms"] for result in own)]
            rows |= failed_requests(kind, results)
    return rows


def throughput(cell: Cell, leader: Site) -> Rows:
    limit_per_s = cell.link.mbit_s * 1e6 / 8 / VALUE_BYTES
    name, values = "puts of 4 KiB", f"--value-bytes {VALUE_BYTES}"
    if OPTIONS.values:
        name, values = "puts of real values", f"--values {shlex.quote(OPTIONS.values)}"
        limit_per_s *= COMPRESSION_MAX_FACTOR
    # Twice what fills the link, so that it stays full while lost packets are sent again.
    clients = 128 + round(2 * limit_per_s * cell.link.round_trip_ms / 1000)
    flags = f"--clients {clients} --warm-up-ms {THROUGHPUT_WARM_UP_MS} --duration-ms {OPTIONS.throughput_s * 1000}"
    result = result_of(leader.load("bulk", f"{values} measure put {flags}"))
    rows = {f"{name} a second": [result["per_s"]], f"{name}, median ms": [result["median_ms"] or 0]}
    return rows | failed_requests(name, [result])


def under_load(cell: Cell) -> Rows:
    rows = {}
    with cell.cluster("load") as (testbed, store):
        for site in testbed.sites:
            wait_for("a first write", lambda site=site: site.request("/v3/kv/put", {"key": "AA=="}))
        leader, term = store.leadership()
        if "latency" in OPTIONS.measure:
            rows |= latency(cell, [leader, *testbed.others(leader)])
        if "throughput" in OPTIONS.measure:
            rows |= throughput(cell, leader)
        rows["elections that interfered"] = [int(leader.status().get("raftTerm", term)) - term]
        rows["runs without BBR, which the kernel lacks"] = [isinstance(store, Etcd) and not store.uses_bbr()]
    return rows


def seconds_without_writes(testbed: Testbed, leader: Site) -> float:
    flags = f"--interval-ms {RETRY_INTERVAL_MS} --timeout-ms {RETRY_TIMEOUT_MS}"
    client = random.choice(testbed.others(leader)).load("retry", f"write {flags}")
    wait_for("a write", client.lines)
    # The cut falls at any point between two heartbeats.
    time.sleep(random.random())
    testbed.cut(leader)
    cut_at = time.time()

    def resumed_at() -> float | None:
        return next((write["at"] for write in map(json.loads, client.lines()) if write["sent"] > cut_at), None)

    seconds = wait_for("writes to resume", resumed_at, poll_s=members.POLL_S) - cut_at
    client.crash()
    testbed.heal(leader)
    return seconds


def failover(cell: Cell) -> Rows:
    with cell.cluster("failover") as (testbed, store):
        trials = [seconds_without_writes(testbed, store.steady_leader()) for _ in range(OPTIONS.trials)]
    return {"failover, seconds without writes": trials}


def attempt(measure: Callable[[Cell], Rows], cell: Cell, delay_s: float = 0) -> Rows:
    """A cell that fails does not cost the figures of the others."""
    time.sleep(delay_s)
    try:
        rows = measure(cell)
    except Exception:
        traceback.print_exc()
        rows = {"failed runs": [1]}
    print(cell, rows, file=sys.stderr)
    return rows


def spread(values: list[float]) -> str:
    """The median and the range."""
    if not values:
        return ""
    median, least, most = (f"{it(values):.{2 if max(values) < 100 else 0}f}" for it in (statistics.median, min, max))
    return f"{median} ({least}–{most})" if len(values) > 1 else median


def print_table(link: Link, results: list[tuple[Cell, Rows]]) -> None:
    table = defaultdict(lambda: {"aspen": [], "etcd": []})
    for cell, rows in results:
        for name in rows if cell.link == link else ():
            table[name][cell.system] += rows[name]
    title = f"{link.round_trip_ms:g} ms, {link.loss_percent:g} % loss, {link.mbit_s:g} Mbit/s"
    lines = [(title, "Aspen", "etcd", "Aspen / etcd"), ("---",) * 4]
    for name, row in table.items():
        aspen, etcd = row.values()
        ratios = [one / other for one, other in zip(aspen, etcd, strict=False) if other]
        goal = ""
        if ratios and (name, link.mbit_s) == ("puts of real values a second", GOAL_MBIT_S):
            goal = f", {'meets' if statistics.median(ratios) >= GOAL_RATIO else 'misses'} {GOAL_RATIO}"
        if any(aspen + etcd):
            lines.append((name, spread(aspen), spread(etcd), spread(ratios) + goal))
    print("", *("| {:<40} | {:<20} | {:<20} | {:<28} |".format(*line) for line in lines), sep="\n")


def play() -> None:
    for system in OPTIONS.system:
        program = OPTIONS.etcd if system == "etcd" else "aspen-node"
        print(subprocess.check_output([program, "--version"], text=True).splitlines()[0])
    grid = itertools.product(OPTIONS.round_trip, OPTIONS.loss)
    links = [Link(trip, OPTIONS.jitter, loss, OPTIONS.mbit) for trip, loss in grid]
    cells = [Cell(system, link) for link in links for system in OPTIONS.system]
    results = []
    if {"latency", "throughput"} & set(OPTIONS.measure):
        for number in range(OPTIONS.rounds):
            results += [(cell, attempt(under_load, replace(cell, round=number))) for cell in cells]
    if "failover" in OPTIONS.measure:
        # These clusters mostly wait, so they run side by side.
        with ProcessPoolExecutor(len(cells), multiprocessing.get_context("fork")) as pool:
            running = [pool.submit(attempt, failover, cell, at * STAGGER_S) for at, cell in enumerate(cells)]
            results += [(cell, rows.result()) for cell, rows in zip(cells, running, strict=True)]
    for link in links:
        print_table(link, results)
    sys.exit(any("failed runs" in rows for _, rows in results))


def parse_options() -> argparse.Namespace:
    parser = members.parser("scripts/bench/compare-etcd.sh --sites", __doc__)
    tables, systems = ["latency", "throughput", "failover"], ["aspen", "etcd"]
    parser.add_argument("--measure", nargs="+", choices=tables, default=tables, help="the tables")
    parser.add_argument("--system", nargs="+", choices=systems, default=systems, help="the stores")
    parser.add_argument("--round-trip", nargs="+", type=float, default=[20, 80, 150], help="in ms")
    parser.add_argument("--loss", nargs="+", type=float, default=[0, 0.5], help="in percent, in each direction")
    parser.add_argument("--jitter", type=float, default=0, help="in ms more or less, in each direction")
    parser.add_argument("--mbit", type=float, default=100, help="the rate of each link, in Mbit/s")
    parser.add_argument("--values", type=os.path.abspath, help="real values for the throughput, in base64 on each line")
    parser.add_argument("--rounds", type=int, default=1, help="alternating runs of the latency and the throughput")
    parser.add_argument("--trials", type=int, default=5, help="failovers in each cell")
    parser.add_argument("--clients", type=int, default=32, help="at each site, for the latency")
    parser.add_argument("--latency-s", type=int, default=3, help="the time for each kind of request")
    parser.add_argument("--throughput-s", type=int, default=8, help="the time after the warm-up")
    parser.add_argument("--mixed", action="store_true", help="send puts, gets and renewals at the same time")
    parser.add_argument("--etcd", default="etcd", help="the program")
    options = parser.parse_args()
    counts = options.rounds, options.trials, options.latency_s, options.throughput_s
    if min(*options.round_trip, options.mbit, *counts) <= 0:
        parser.error("round trips, the rate, rounds, trials and times must be above 0")
    if options.values and not os.path.isfile(options.values):
        parser.error(f"--values: there is no file {options.values}")
    return options


if __name__ == "__main__":
    OPTIONS = parse_options()
    run(play)
