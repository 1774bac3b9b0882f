"""Lets clusters age, and checks that they then behave like new ones."""

import argparse
import doctest
import os
import shutil
from pathlib import Path

import growth
from addresses import cannot_dial, long_dead, moved, returns, temporary_ipv6, two_of_five
from clock_jump import clock_jump
from preload import build_preload
from scenario import run
from tunnel import connect
from years import years

SCENARIOS = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (years, moved, temporary_ipv6, two_of_five, connect, returns, cannot_dial, long_dead, clock_jump)
}
# `years` includes a member that moves, dies and returns. The costly rest runs only by name.
DEFAULT_SCENARIOS = ["years", "temporary-ipv6", "connect", "cannot-dial"]


def play(options: argparse.Namespace) -> None:
    assert not doctest.testmod(growth).failed, "the rule that finds growth is wrong"
    build_preload()
    for name in dict.fromkeys(options.scenarios or DEFAULT_SCENARIOS):
        print(f"{name}: {SCENARIOS[name].__doc__}")
        (Path.home() / name).mkdir()
        os.chdir(Path.home() / name)
        try:
            SCENARIOS[name](options)
        finally:
            if options.logs:
                (options.logs / name).mkdir(parents=True, exist_ok=True)
                for log in Path().glob("*.log"):
                    shutil.copy(log, options.logs / name)


def parse() -> argparse.Namespace:
    listed = "".join(f"\n  {name:16}{scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        "tests/e2e/soak/run.sh", None, __doc__, f"scenarios:{listed}", formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add("scenarios", nargs="*", metavar="SCENARIO", help=f"by default: {' '.join(DEFAULT_SCENARIOS)}")
    add("--years", type=int, default=growth.YEARS_MIN_COUNT, metavar="N", help="how many pass (%(default)s)")
    add("--addresses", type=int, default=40, metavar="N", help="how many a member has had (%(default)s; up to 1000)")
    add("--down-s", type=int, default=20, metavar="S", help="how long a member stays switched off (%(default)s)")
    add("--logs", type=lambda text: Path(text).resolve(), metavar="DIR", help="a directory to copy all logs to")
    options = parser.parse_intermixed_args()
    for name in set(options.scenarios) - SCENARIOS.keys():
        parser.error(f"no scenario is called {name}. Choose from: {', '.join(SCENARIOS)}")
    if not 1 <= options.addresses <= 1000:
        parser.error("--addresses must be from 1 to 1000")
    if options.years < 1:
        parser.error("--years must be 1 or more")
    return options


if __name__ == "__main__":
    OPTIONS = parse()
    run(lambda: play(OPTIONS))
