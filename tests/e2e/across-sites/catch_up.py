"""A new member at a fourth site catches up over slow links while writes go on. Its links are cut once meanwhile."""

import time
from pathlib import Path

import members
from host import PATIENCE_S, wait_for
from members import Aspen, keeping_logs
from scenario import note, phase, run
from stores import DISK_RESERVE_BYTES
from testbed import Link, Testbed
from writers import Writers, stored

MIB = 1024 * 1024
VALUE_BYTES = 64 * 1024
# The log keeps 5,000 entries behind a snapshot. After more small writes than that, only the snapshot has the data.
SMALL_WRITES_COUNT = 5_100
# A transfer that starts again takes 1.6 times the data, and one that continues takes it once, with headers.
CUT_AT_SHARE = 0.6
RECEIVED_MAX_SHARE = 1.35
# The transfer may take this many times what the link needs for the data.
SLOWDOWN_MAX = 4
PAUSE_MAX_S = 5
# The exit code of `aspen node snapshot` if the node has not finished yet. The transfer then begins later.
STILL_RUNNING = 4


def play() -> None:
    size = OPTIONS.mib * MIB
    count = size // VALUE_BYTES
    limit_s = PATIENCE_S + SLOWDOWN_MAX * size * 8 / (OPTIONS.mbit * 1e6)
    testbed = Testbed(Link(2), count=4)
    *founders, new = testbed.sites
    for site in founders:
        testbed.set(site, new, Link(OPTIONS.round_trip, loss_percent=OPTIONS.loss, mbit_s=OPTIONS.mbit))
    with keeping_logs(OPTIONS.logs), Aspen(founders, OPTIONS.node_flags) as cluster:
        with phase(f"three voters store {OPTIONS.mib} MiB of random bytes, and the leader takes a snapshot"):
            leader, _ = cluster.leadership()
            for name, value_bytes, keys in (("data", VALUE_BYTES, count), ("small", 1, SMALL_WRITES_COUNT)):
                fill = leader.load(name, f"--value-bytes {value_bytes} fill {keys}")
                assert fill.wait(limit_s) == 0, "the data was not stored"
            filled = leader.revision()
            for site in founders:
                wait_for("the data at each voter", lambda site=site: site.revision() >= filled, poll_s=1)
            taken = leader.host.attempt(f"aspen --timeout 100 node snapshot {leader.number}")
            assert taken.returncode in (0, STILL_RUNNING), taken.stderr
            leadership = cluster.leadership()
            writers = Writers(founders)

        def await_progress(what: str, condition) -> None:
            wait_for(what, lambda: cluster.programs[new].assert_running() or condition(), limit_s, poll_s=1)

        with phase(f"a new member receives {CUT_AT_SHARE:.0%} of them at {OPTIONS.mbit:g} Mbit/s"):
            Path("ticket").touch(mode=0o600)
            Path("ticket").write_text(leader.host.run("aspen ticket new"))
            Path("new.toml").write_text(f"storage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}\n")
            flags = f"--config new.toml --data-dir aspen4 --join-ticket-file ticket {OPTIONS.node_flags}"
            cluster.programs[new] = new.host.start("aspen4", f"aspen-node {flags}")
            await_progress("the transfer", lambda: testbed.received_bytes(new) >= CUT_AT_SHARE * size)
        with phase(f"its links are cut for {OPTIONS.cut_s:g} s"):
            testbed.cut(new)
            assert new.revision() <= 1, "the cut interrupts no snapshot: the new member has applied writes"
            time.sleep(OPTIONS.cut_s)
            testbed.heal(new)
        with phase("it catches up"):
            await_progress("the new member to catch up", lambda: new.revision() >= filled)
            received = testbed.received_bytes(new)
        with phase("writes went on without an election, and each member has all keys"):
            writers.verify(testbed.sites, PAUSE_MAX_S)
            assert cluster.leadership() == leadership, "there was an election"
            data = stored(new, "data")
            assert len(data) == count and data == stored(leader, "data"), "the new member has other keys"
        with phase("the transfer continued where it was cut"):
            note(f"{received / MIB:.0f} MiB arrived at the new site, which is {received / size:.2f} times the data")
            assert received <= RECEIVED_MAX_SHARE * size, "data was sent twice"


if __name__ == "__main__":
    parser = members.parser("tests/e2e/across-sites/run.sh catch-up", __doc__)
    parser.add_argument("--mib", type=int, default=1024, help="the size of the data")
    parser.add_argument("--mbit", type=float, default=20, help="the rate of the new member's links, in Mbit/s")
    parser.add_argument("--round-trip", type=float, default=80, help="of those links, in ms")
    parser.add_argument("--loss", type=float, default=0, help="on those links, in percent")
    parser.add_argument("--cut-s", type=float, default=45, help="the default is long enough to end all connections")
    OPTIONS = parser.parse_args()
    run(play)
