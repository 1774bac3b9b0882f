"""Patroni keeps its primary while another client writes in bulk through its member, whose links are narrow."""

import time

import members
from host import PATIENCE_S
from leaders import Patroni
from members import Aspen, keeping_logs
from scenario import note, phase, run
from testbed import Link, Testbed
from writers import Writers, stored

MIB = 1024 * 1024
VALUE_BYTES = 200_000
# The writes may take this many times what the link needs for the data.
SLOWDOWN_MAX = 3
PAUSE_MAX_S = 5


def play() -> None:
    count = OPTIONS.mib * MIB // VALUE_BYTES
    megabits = count * VALUE_BYTES * 8 / 1e6
    testbed = Testbed(Link(2))
    home, *others = testbed.sites
    for site in others:
        testbed.set(home, site, Link(OPTIONS.round_trip, mbit_s=OPTIONS.mbit))
    with keeping_logs(OPTIONS.logs), Aspen(testbed.sites, OPTIONS.node_flags) as cluster:
        with phase(f"Patroni becomes the primary at the {OPTIONS.member}'s site"):
            cluster.lead_from(home if OPTIONS.member == "leader" else others[0])
            patroni = Patroni(home)
            leadership = cluster.leadership()
            writers = Writers([home])
        with phase(f"{OPTIONS.mib} MiB are written there over {OPTIONS.mbit:g} Mbit/s, without an error"):
            began = time.monotonic()
            fill = home.load("bulk", f"--value-bytes {VALUE_BYTES} fill {count}")
            assert fill.wait(PATIENCE_S + SLOWDOWN_MAX * megabits / OPTIONS.mbit) == 0, "a write has failed"
            note(f"{megabits / (time.monotonic() - began):.1f} Mbit/s of values")
        with phase("Patroni has kept its primary, and small writes went on without an election"):
            patroni.assert_leads()
            writers.verify(testbed.sites, PAUSE_MAX_S)
            assert cluster.leadership() == leadership, "there was an election"
            assert len(stored(leadership[0], "bulk")) == count, "keys are missing"


if __name__ == "__main__":
    parser = members.parser("tests/e2e/across-sites/run.sh bulk", __doc__)
    parser.add_argument("--mib", type=int, default=2048, help="the size of the data")
    parser.add_argument("--mbit", type=float, default=20, help="the rate of the member's links, in Mbit/s")
    parser.add_argument("--round-trip", type=float, default=40, help="of those links, in ms")
    parser.add_argument("--member", choices=("follower", "leader"), default="follower", help="the member's role")
    OPTIONS = parser.parse_args()
    run(play)
