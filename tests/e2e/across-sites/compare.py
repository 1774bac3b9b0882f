"""Measures Aspen and etcd across three sites whose links are all alike."""

import argparse
import contextlib
import itertools
import json
import multiprocessing
import random
import statistics
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import members
from host import Program, wait_for
from members import Aspen, Etcd, Members, keeping_logs
from scenario import print_logs, run
from testbed import Link, Site, Testbed

KINDS = ("put", "get", "renew")
# 32 clients then send up to 270 requests a second at each site: many overlap, and two cores are not the limit.
LATENCY_LOAD = "--pause-ms 100 --warm-up-ms 700"
VALUE_BYTES = 4096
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

    def __str__(self) -> str:
        return f"{self.link.round_trip_ms:4g} ms {self.link.loss_percent:4g} %  {self.system:<6}"

    @contextlib.contextmanager
    def cluster(self, name: str) -> Iterator[tuple[Testbed, Members]]:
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


# The rows that a cell adds to each table.
Rows = dict[str, list[str]]


def result_of(load: Program) -> dict:
    wait_for(load.name, lambda: load.poll() is not None)
    assert load.returncode == 0, f"{load.name} has failed"
    return json.loads(load.lines()[0])


def errors_in(results: list[dict]) -> str:
    count = sum(result["errors"] for result in results)
    return f"  ({count} errors)" if count else ""


def latency(cell: Cell, sites: list[Site]) -> list[str]:
    def column(result: dict) -> str:
        if (median := result["median_ms"]) is None:
            return f"{'no reply':>22}"
        return f"{median:9.1f} {median / cell.link.round_trip_ms:5.2f} {result['p99_ms']:6.0f}"

    rows = []
    for kinds in [KINDS] if OPTIONS.mixed else [[kind] for kind in KINDS]:
        flags = f"{LATENCY_LOAD} --clients {OPTIONS.clients} --duration-ms {OPTIONS.latency_s * 1000}"
        loads = {kind: [site.load(kind, f"measure {kind} {flags}") for site in sites] for kind in kinds}
        for kind in kinds:
            results = [result_of(load) for load in loads[kind]]
            rows.append(f"{kind:<6}{''.join(map(column, results))}{errors_in(results)}")
    return rows


def throughput(cell: Cell, leader: Site) -> list[str]:
    limit_per_s = cell.link.mbit_s * 1e6 / 8 / VALUE_BYTES
    # Twice what fills the link, so that it stays full while lost packets are sent again.
    clients = 128 + round(2 * limit_per_s * cell.link.round_trip_ms / 1000)
    flags = f"--clients {clients} --warm-up-ms {THROUGHPUT_WARM_UP_MS} --duration-ms {OPTIONS.throughput_s * 1000}"
    result = result_of(leader.load("bulk", f"--value-bytes {VALUE_BYTES} measure put {flags}"))
    share = result["per_s"] / limit_per_s
    return [f"{result['per_s']:7.0f} {share:12.2f} {clients:10} {result['median_ms'] or 0:10.0f}{errors_in([result])}"]


def under_load(cell: Cell) -> Rows:
    rows = {}
    with cell.cluster("load") as (testbed, store):
        for site in testbed.sites:
            wait_for("a first write", lambda site=site: site.request("/v3/kv/put", {"key": "AA=="}))
        leader, term = store.leadership()
        if "latency" in OPTIONS.measure:
            rows["latency"] = latency(cell, [leader, *testbed.others(leader)])
        if "throughput" in OPTIONS.measure:
            rows["throughput"] = throughput(cell, leader)
        remark = "" if int(leader.status().get("raftTerm", term)) == term else "  (an election interfered)"
        if isinstance(store, Etcd) and not store.uses_bbr():
            remark += "  (without BBR, which the kernel lacks)"
    return {table: [row + remark for row in rows[table]] for table in rows}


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
    return {"failover": [f"{statistics.median(trials):7.2f}   {' '.join(f'{trial:.2f}' for trial in trials)}"]}


def attempt(measure: Callable[[Cell], Rows], cell: Cell, delay_s: float = 0) -> Rows:
    """A cell that fails does not cost the figures of the others."""
    time.sleep(delay_s)
    try:
        rows = measure(cell)
    except Exception as error:
        traceback.print_exc()
        rows = {"failed": [f"{measure.__name__}: {error}"]}
    for table in rows:
        print(*(f"{table:<11}{cell}{row}" for row in rows[table]), sep="\n", file=sys.stderr)
    return rows


def print_tables(results: list[tuple[Cell, Rows]]) -> None:
    cell_head = f"{'trip':>7} {'loss':>6}  {'':6}"
    heads = {
        "latency": f"Latency with {OPTIONS.clients} clients a site: the median in ms and in round trips, and p99 in ms"
        f"\n{cell_head}{'':6}{'at the leader':>22}{'at one follower':>22}{'at the other':>22}",
        "throughput": f"Puts of 4 KiB at the leader's site, on links of {OPTIONS.mbit:g} Mbit/s"
        f"\n{cell_head}  per s  of the link  in flight  median ms",
        "failover": f"Seconds without writes after the leader's machine goes silent\n{cell_head} median   trials",
        "failed": "Failed",
    }
    for table, head in heads.items():
        if lines := [f"{cell}{row}" for cell, rows in results for row in rows.get(table, [])]:
            print("", head, *lines, sep="\n")


def play() -> None:
    for system in OPTIONS.system:
        program = OPTIONS.etcd if system == "etcd" else "aspen-node"
        print(subprocess.check_output([program, "--version"], text=True).splitlines()[0])
    grid = itertools.product(OPTIONS.round_trip, OPTIONS.loss, OPTIONS.system)
    cells = [Cell(system, Link(trip, OPTIONS.jitter, loss, OPTIONS.mbit)) for trip, loss, system in grid]
    results = []
    if {"latency", "throughput"} & set(OPTIONS.measure):
        results += [(cell, attempt(under_load, cell)) for cell in cells]
    if "failover" in OPTIONS.measure:
        # These clusters mostly wait, so they run side by side.
        with ProcessPoolExecutor(len(cells), multiprocessing.get_context("fork")) as pool:
            running = [pool.submit(attempt, failover, cell, at * STAGGER_S) for at, cell in enumerate(cells)]
            results += [(cell, rows.result()) for cell, rows in zip(cells, running, strict=True)]
    print_tables(results)
    sys.exit(any("failed" in rows for _, rows in results))


def parse_options() -> argparse.Namespace:
    parser = members.parser("scripts/bench/compare-etcd.sh --sites", __doc__)
    tables, systems = ["latency", "throughput", "failover"], ["aspen", "etcd"]
    parser.add_argument("--measure", nargs="+", choices=tables, default=tables, help="the tables")
    parser.add_argument("--system", nargs="+", choices=systems, default=systems, help="the stores")
    parser.add_argument("--round-trip", nargs="+", type=float, default=[20, 80, 150], help="in ms")
    parser.add_argument("--loss", nargs="+", type=float, default=[0, 0.5], help="in percent, in each direction")
    parser.add_argument("--jitter", type=float, default=0, help="in ms more or less, in each direction")
    parser.add_argument("--mbit", type=float, default=100, help="the rate of each link, in Mbit/s")
    parser.add_argument("--trials", type=int, default=5, help="failovers in each cell")
    parser.add_argument("--clients", type=int, default=32, help="at each site, for the latency")
    parser.add_argument("--latency-s", type=int, default=3, help="the time for each kind of request")
    parser.add_argument("--throughput-s", type=int, default=8, help="the time after the warm-up")
    parser.add_argument("--mixed", action="store_true", help="send puts, gets and renewals at the same time")
    parser.add_argument("--etcd", default="etcd", help="the program")
    options = parser.parse_args()
    if min(*options.round_trip, options.mbit, options.trials, options.latency_s, options.throughput_s) <= 0:
        parser.error("round trips, the rate, trials and times must be above 0")
    return options


if __name__ == "__main__":
    OPTIONS = parse_options()
    run(play)
