"""Random events on three sites, after each of which the cluster must heal by itself.

A seed fixes the kinds of the events and all draws. Which machine leads, and all timing, differ between runs.
"""

import argparse
import itertools
import os
import shutil
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import NamedTuple

from events import KINDS, Event
from fleet import Fleet
from host import PATIENCE_S, Host
from ledger import LARGE, SMALL
from routers import GATEWAY, add_switch
from scenario import note, phase, run


class Times(NamedTuple):
    """The first two count from the last step of an event. The pause of writes may begin at its first step."""

    voting_s: float
    healthy_s: float
    pause_s: float


def sequence(kinds: list[str], random: Random) -> Iterator[str]:
    """Shuffles the kinds again and again, so that all are equally frequent. Growing and shrinking alternate."""
    resizes = itertools.cycle(("grow", "shrink"))
    while True:
        for kind in random.sample(kinds, len(kinds)):
            yield next(resizes) if kind in ("grow", "shrink") else kind


def play_event(fleet: Fleet, number: int, kind: str, options: argparse.Namespace) -> Times:
    random, leader = Random(f"{options.seed}/{number}"), fleet.leader()
    victims = {
        "any": fleet.declared,
        "leader": [leader],
        "public": [machine for machine in fleet.declared if machine.site.is_public],
        "nat": [machine for machine in fleet.declared if not machine.site.is_public],
    }
    victim = random.choice(victims[options.victim])
    target = "" if kind in ("grow", "shrink", "halfway") else f" on {victim.name}"
    title = f"event {number}: {kind}{target}, while {leader.name} leads {len(fleet.declared)} voters"
    with phase(title):
        victim.record(title)
        began = time.monotonic()
        KINDS[kind](Event(fleet, victim, random))
        ended = time.monotonic()
        fleet.await_voters()
        voting_s = time.monotonic() - ended
        fleet.await_health()
        times = Times(voting_s, time.monotonic() - ended, fleet.ledger.longest_pause_s(began))
        note("all vote after {:.1f} s, healthy after {:.1f} s, writes paused for {:.1f} s".format(*times))
        fleet.ledger.check(fleet.declared, SMALL)
        for machine in fleet.machines:
            assert b"panicked" not in machine.log.read_bytes(), f"{machine.name} has panicked"
            if options.data_mib:
                # Two more copies on each machine would fill the disk that they all share.
                shutil.rmtree(machine.data / "set-aside", ignore_errors=True)
        fleet.remove_undeclared()
    return times


def print_times(times: dict[str, list[Times]]) -> None:
    print(f"\n{'median / longest':<16}{'events':>8}{'all vote':>18}{'healthy':>18}{'pause of writes':>18}")
    for kind, rows in sorted(times.items()):
        cells = (f"{statistics.median(column):.1f} / {max(column):4.1f} s" for column in zip(*rows, strict=True))
        print(f"{kind:<16}{len(rows):>8}{''.join(f'{cell:>18}' for cell in cells)}")


def play_events(fleet: Fleet, options: argparse.Namespace) -> None:
    with phase(f"three sites form a cluster; the seed is {options.seed}"):
        for machine in fleet.declared:
            machine.configure(fleet.declared)
            machine.start()
        fleet.await_health()
    if options.data_mib:
        with phase(f"it takes {options.data_mib} MiB"):
            fleet.ledger.fill(fleet.leader(), options.data_mib)
            fleet.await_health()
    times: dict[str, list[Times]] = defaultdict(list)
    kinds = sequence(options.only or list(KINDS), Random(options.seed))
    for number, kind in enumerate(itertools.islice(kinds, options.events), 1):
        times[kind].append(play_event(fleet, number, kind, options))
    with phase("exactly the declared machines vote, and each has every acknowledged write"):
        fleet.await_health()
        note(f"{len(fleet.ledger.acknowledged_at)} of {len(fleet.ledger.digests)} writes were acknowledged")
        for prefix in (SMALL, LARGE) if options.data_mib else (SMALL,):
            fleet.ledger.check(fleet.declared, prefix)
    print_times(times)


def play(options: argparse.Namespace) -> None:
    internet = Host(os.getpid())
    add_switch(internet, GATEWAY)
    fleet, logs = Fleet(internet, options.timeout_s + options.data_mib / 2), options.logs
    try:
        play_events(fleet, options)
    except BaseException:
        logs = logs or Path(tempfile.mkdtemp(prefix="aspen-healing-", dir=Path.home().parent))
        fleet.print_diagnoses()
        raise
    finally:
        if logs:
            logs.mkdir(parents=True, exist_ok=True)
            for log in list(Path().glob("*.log")):
                shutil.move(log, logs / log.name)
            print(f"The logs are in {logs}. events.log lists what happened to each machine.")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/e2e/healing/run.sh", description=__doc__)
    add = parser.add_argument
    add("--events", type=int, default=100, help="the number of events (default: 100)")
    add("--seed", type=int, default=Random().randrange(10**6), help="the seed (default: a random one)")
    add("--only", action="append", choices=KINDS, help="only this kind; may be repeated")
    add("--victim", choices=("any", "leader", "public", "nat"), default="any", help="the machines that events hit")
    add("--data-mib", type=int, default=0, help="incompressible data to write first")
    add("--timeout-s", type=float, default=PATIENCE_S, help="the limit of each wait; each MiB adds half a second")
    add("--logs", type=lambda path: Path(path).resolve(), help="a directory for the logs; a failure always keeps them")
    return parser.parse_args()


if __name__ == "__main__":
    OPTIONS = parse_options()
    run(lambda: play(OPTIONS))
