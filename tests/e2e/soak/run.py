"""Runs three voters under a light, steady load, and shows whether their memory, descriptors and files stay flat."""

import argparse
import os
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import report
from activities import STEP_TIMEOUT_S, Activities
from clients import TIMEOUT_S, Clients
from etcd_grpc import Client, retried
from history import History
from host import Host, wait_for
from peers import FLOOD_KEYS_COUNT, Peers
from sampler import Sampler, metrics, namespace_cpu_ms
from scenario import note, phase, run
from stores import Aspen

# The log keeps 5,000 entries behind a snapshot. After more writes, even the first new member needs a snapshot.
FIRST_WRITES_COUNT = 5_100
# The default of raft.snapshot_every_entries. The log grows until it has been purged after that many entries.
SNAPSHOT_EVERY_COUNT = 20_000
# Writes that are sent together share syncs and wake-ups, and take a fraction of the CPU time.
BURST_COUNT = 64
SAMPLE_EVERY_MAX_S = 10
SAMPLES_MIN_COUNT = 40
LIST_EVERY_S = 20
COMPACT_EVERY_S = 60
# Fewer heartbeats leave more CPU time to other programs, and longer timeouts tolerate a busy machine.
SETTINGS = 'network_profile = "wan"'


class Soak:
    def __init__(self, cluster: Aspen):
        self.cluster, self.activities = cluster, Activities()
        self.clients, self.peers = Clients(cluster, OPTIONS.keys), Peers(cluster, self.activities, SETTINGS)
        self.histories = {
            member: History(Client(cluster.address(member), TIMEOUT_S), self.activities) for member in cluster.members
        }
        self.next_compaction = 1

    def purge_logs(self) -> None:
        def write(_: int) -> None:
            retried(lambda: self.clients.put_small(self.clients.any()))

        with ThreadPoolExecutor(32) as writers:
            list(writers.map(write, range(FIRST_WRITES_COUNT)))
        self.await_watches()
        for member in self.cluster.members:
            self.activities.insist("first snapshot", lambda member=member: self.peers.aspen(f"node snapshot {member}"))

    def compact(self) -> None:
        """Compacts up to what the long-lived watches had seen at the previous call, so that they can always resume."""
        revision = self.next_compaction
        self.next_compaction = min(history.revision for history in self.histories.values())
        self.clients.compact(revision)

    def start_activities(self) -> None:
        clients, peers, repeat = self.clients, self.peers, self.activities.repeat
        repeat("burst of writes", BURST_COUNT / OPTIONS.writes, lambda: clients.write_objects(BURST_COUNT))
        repeat("get", 1 / OPTIONS.gets, clients.get)
        repeat("list", LIST_EVERY_S, clients.list_objects)
        repeat("compaction", COMPACT_EVERY_S, self.compact)
        visitors = {
            "lease: renewed and abandoned": clients.abandon_lease,
            "lease: renewed and revoked": clients.revoke_lease,
            "watch: canceled": clients.cancel_watch,
            "connection: gRPC, closed with a watch": clients.visit_by_grpc,
            "connection: gRPC, reset with a watch": clients.reset_grpc_watch,
            "connection: HTTP, closed": clients.visit_by_http,
            "connection: HTTP, reset with a watch": clients.reset_http_watch,
            "connection: HTTP, reset in a write": clients.reset_http_write,
        }
        for number, (name, action) in enumerate(visitors.items()):
            repeat(name, len(visitors) / OPTIONS.visitors, action, number / OPTIONS.visitors)
        repeat("leadership transfer", OPTIONS.transfer_s, peers.transfer_leadership, OPTIONS.transfer_s / 2)
        repeat("member: whole visit", OPTIONS.member_s, lambda: peers.visit(OPTIONS.member_s / 3))
        if OPTIONS.flood:
            name, period_s = f"handshakes of {FLOOD_KEYS_COUNT} unknown keys", FLOOD_KEYS_COUNT / OPTIONS.flood_rate
            repeat(name, period_s, lambda: peers.flood(OPTIONS.flood, OPTIONS.flood_rate))

    def load(self, sampler: Sampler) -> None:
        length_s, cpu_before_ms = OPTIONS.minutes * 60, namespace_cpu_ms()
        self.activities.repeat("sample", min(SAMPLE_EVERY_MAX_S, length_s / SAMPLES_MIN_COUNT), sampler.sample)
        self.start_activities()
        try:
            while time.monotonic() < sampler.began + length_s:
                time.sleep(1)
                for program in self.cluster.programs.values():
                    program.assert_running()
        finally:
            self.activities.stopping.set()
            share = (namespace_cpu_ms() - cpu_before_ms) / 1000 / (time.monotonic() - sampler.began)
            note(f"nodes and clients used {share:.1%} of one core")
        self.activities.stop()

    def await_watches(self) -> None:
        def caught_up() -> bool:
            revision = self.clients.any().revision()
            return all(history.errors or history.revision == revision for history in self.histories.values())

        wait_for("the watches to reach the last revision", caught_up, STEP_TIMEOUT_S, 1)

    def verify_writes(self) -> None:
        # An expiry is a write too.
        client = self.clients.any()
        wait_for("all leases to expire", lambda: not client.call_retried("LeaseLeases").leases, STEP_TIMEOUT_S, 1)
        self.await_watches()
        for member, history in self.histories.items():
            history.verify(self.clients.acknowledged)
            note(f"node {member}: {len(self.clients.acknowledged):,} writes in {len(history.changes):,} revisions")

    def verify_activities(self) -> None:
        for address in self.clients.addresses:
            what = f"only the long-lived watch to remain at {address}"
            wait_for(what, lambda address=address: metrics(address).get("aspen_watchers") == 1, poll_s=1)
        never = [name for name, done, *_ in self.activities.rows() if not done]
        assert not never, f"these actions never succeeded: {never}"


def verify_growth(samples: report.Samples) -> None:
    if OPTIONS.minutes * 60 / 4 * OPTIONS.writes < SNAPSHOT_EVERY_COUNT:
        print(f"Growth is not checked: a quarter has fewer than the {SNAPSHOT_EVERY_COUNT:,} writes that fill the log.")
        return
    with phase("memory, descriptors and files did not grow from the second quarter to the last"):
        grown = report.growth(samples)
        assert not grown, f"above the tolerance: {'; '.join(grown)}"


def soak(cluster: Aspen) -> None:
    with phase("three voters purge their logs for the first time"):
        scenario = Soak(cluster)
        scenario.purge_logs()
    sampler = Sampler(cluster, OPTIONS.samples or Path("samples.csv"))
    try:
        with phase(f"clients and members come and go for {OPTIONS.minutes:g} minutes"):
            scenario.load(sampler)
    finally:
        report.print_samples(list(sampler.samples))
        report.print_table(["action", "done", "failed", "last error"], scenario.activities.rows())
    with phase("each voter has every acknowledged write, and its watch saw every revision in order"):
        scenario.verify_writes()
    with phase("no watch is left over, and each kind of action has succeeded"):
        scenario.verify_activities()
    verify_growth(sampler.samples)


def play() -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    try:
        soak(Aspen(Host(os.getpid()), settings=SETTINGS))
    finally:
        if OPTIONS.logs:
            OPTIONS.logs.mkdir(parents=True, exist_ok=True)
            for log in Path().glob("*.log"):
                shutil.copy(log, OPTIONS.logs)


def positive(text: str) -> float:
    if not float(text) > 0:
        raise argparse.ArgumentTypeError(f"{text} is not greater than 0")
    return float(text)


def absolute(text: str) -> Path:
    return Path(text).resolve()


if __name__ == "__main__":
    formatter = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser("tests/e2e/soak/run.sh", None, __doc__, formatter_class=formatter)
    parser.add_argument("--minutes", type=positive, default=120, help="the length of the run")
    parser.add_argument("--samples", type=absolute, help="a new CSV file, to which each sample is appended at once")
    parser.add_argument("--logs", type=absolute, help="a directory to copy all logs to")
    parser.add_argument("--keys", type=int, default=500, help="the number of objects")
    parser.add_argument("--writes", type=positive, default=18, help="writes of objects a second")
    parser.add_argument("--gets", type=positive, default=1, help="gets a second")
    parser.add_argument("--visitors", type=positive, default=0.5, help="new connections, leases and watches a second")
    parser.add_argument("--member-s", type=positive, default=180, help="the time between two new members")
    parser.add_argument("--transfer-s", type=positive, default=100, help="the time between two leadership transfers")
    parser.add_argument("--flood", type=absolute, help="the example handshake-flood, to call with unknown keys")
    parser.add_argument("--flood-rate", type=positive, default=0.5, help="its handshakes a second")
    OPTIONS = parser.parse_args()
    if OPTIONS.keys < BURST_COUNT:
        parser.error(f"--keys must be {BURST_COUNT} or greater")
    if OPTIONS.samples and (OPTIONS.samples.exists() or not OPTIONS.samples.parent.is_dir()):
        parser.error(f"cannot create {OPTIONS.samples}; give --samples a new file in an existing directory")
    if OPTIONS.flood and not os.access(OPTIONS.flood, os.X_OK):
        parser.error(f"cannot run {OPTIONS.flood}; build it with `cargo build --release --example handshake-flood`")
    run(play)
