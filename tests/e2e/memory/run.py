"""The scenario of tests/e2e/memory/run.sh, which describes its arguments."""

import argparse
import gc
import os
import random
import signal
import sys
from pathlib import Path

import dataset
from behaviours import BEHAVIOURS
from client import Client
from cluster import Cluster
from faults import FAULTS
from inspector import Inspector
from model import Model
from trial import run_trial

from control_group import ControlGroup
from host import Host
from scenario import phase, print_logs, run

# With Linux's default of megabytes for each socket, the kernel would hold the unread replies in the node's place.
SOCKET_BUFFERS_BYTES = "4096 65536 262144"


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/e2e/memory/run.sh", epilog=f"behaviours: {', '.join(BEHAVIOURS)}")
    parser.add_argument("--group", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--only", type=lambda text: list(dict.fromkeys(text.split(","))), default=[])
    parser.add_argument("--singly", action="store_true")
    parser.add_argument("--members", type=int, choices=[1, 3], default=3)
    parser.add_argument("--fault", choices=FAULTS)
    parser.add_argument("--seconds", type=positive, default=5)
    parser.add_argument("--keys", type=positive, default=100_000)
    for name, default in ("mib", 96), ("seeds", 3), ("first_seed", 1):
        parser.add_argument(name, type=positive, nargs="?", default=default)
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.only) - set(BEHAVIOURS):
        parser.error(f"no behaviour is named {min(unknown)}; --help lists them")
    if arguments.members == 1:
        if arguments.fault not in (None, "none"):
            parser.error("a fault needs three members")
        arguments.fault = "none"
    return arguments


def mixes(arguments: argparse.Namespace):
    """Yields seeds with the names of their behaviours."""
    for seed in range(arguments.first_seed, arguments.first_seed + arguments.seeds):
        if arguments.singly:
            yield from ((seed, [name]) for name in arguments.only or BEHAVIOURS)
        else:
            randomness = random.Random(seed)
            yield seed, arguments.only or randomness.sample(list(BEHAVIOURS), randomness.randint(3, 6))


def play_seed(cluster: Cluster, model: Model, seed: int, names: list[str], arguments: argparse.Namespace) -> None:
    # Consecutive seeds have all faults in turn.
    fault = arguments.fault or list(FAULTS)[seed % len(FAULTS)]
    with phase(f"seed {seed}: {','.join(names)}; fault: {fault}"):
        cluster.reset()
        leader = cluster.leader()
        victim = max(cluster.members, key=lambda member: member != leader)
        addresses = [cluster.address(member) for member in cluster.members if fault == "none" or member != victim]
        clients = [Client(name, seed, arguments.mib, addresses, model) for name in names]
        run_trial(cluster, clients, model, FAULTS[fault], victim, arguments.seconds)


def play() -> None:
    arguments, failed_seeds = parse_arguments(), set()
    # Collections among so many calls would stall the clients, so they run between the seeds.
    gc.disable()
    for name in "tcp_rmem", "tcp_wmem":
        Path("/proc/sys/net/ipv4", name).write_text(SOCKET_BUFFERS_BYTES)
    with phase(f"the dataset is loaded in {arguments.mib} MiB"):
        members = range(1, arguments.members + 1)
        groups = {member: ControlGroup(arguments.group / str(member), arguments.mib) for member in members}
        cluster = Cluster(Host(os.getpid()), groups)
        with Inspector(cluster, cluster.leader()) as etcd:
            fingerprints = dataset.load(etcd, arguments.keys)
        cluster.save()
    for seed, names in mixes(arguments):
        gc.collect()
        try:
            play_seed(cluster, Model(fingerprints), seed, names, arguments)
        except AssertionError as error:
            failed_seeds.add(seed)
            print(f"{'error:':14}{error}")
            # A member that has exited by itself has logged the reason.
            if any(program.poll() not in (None, -signal.SIGKILL) for program in cluster.programs.values()):
                print_logs()
    if failed_seeds:
        sys.exit(f"these seeds failed: {sorted(failed_seeds)}")


run(play)
