"""The scenario of tests/e2e/s3/run.sh --follow: a cluster under load is destroyed, and comes back from its chains."""

import base64
import json
import os
import random
import re
import signal
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from host import PATIENCE_S, Host, Program, wait_for
from scenario import note, phase, run
from servers import BUCKET, TLS_PORT, Proxy, SeaweedFS, once
from stores import Aspen

ROOT = Path(__file__).resolve().parents[3]
CHAINS = f"s3://{BUCKET}/chains/"
BEHIND_MAX_S = 10
TIMES = 20
WRITERS, KEYS, WRITE_PAUSE_S = 4, 500, 0.01
# The load between two faults.
STAGE_S = 12
# A revision has the time of its batch, which may have begun a moment before the write was sent.
EARLY_MAX_S = 0.1


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@dataclass
class Write:
    """A transaction. Keys and values are in base64, and None deletes."""

    changes: dict[str, str | None]
    sent: float
    acknowledged: float = float("inf")
    revision: int | None = None


class Load:
    """Each writer has its own keys, so a restored state must be that after some number of each writer's writes."""

    def __init__(self, cluster: Aspen):
        self.cluster, self.stopped = cluster, threading.Event()
        self.logs: list[list[Write]] = [[] for _ in range(WRITERS)]

    def write(self, writer: int) -> None:
        counter, log = encode(f"{writer}/count"), self.logs[writer]
        while not self.stopped.wait(WRITE_PAUSE_S):
            first, second, deleted = (encode(f"{writer}/{key}") for key in random.sample(range(KEYS), 3))
            value = encode(uuid.uuid4().hex * 8)
            write = Write({counter: encode(str(len(log) + 1)), first: value, second: value, deleted: None}, time.time())
            # The comparison makes a retry harmless, and the read then returns the revision of the first attempt.
            txn = {
                "compare": [{"key": counter, "target": "VERSION", "version": len(log)}],
                "success": [
                    {"request_put": {"key": key, "value": new}} if new else {"request_delete_range": {"key": key}}
                    for key, new in write.changes.items()
                ],
                "failure": [{"request_range": {"key": counter}}],
            }
            log.append(write)
            while not (reply := self.cluster.request(writer % 3 + 1, "/v3/kv/txn", txn)):
                if self.stopped.wait(0.1):
                    return
            write.acknowledged = time.time()
            if reply.get("succeeded"):
                write.revision = int(reply["header"]["revision"])
            else:
                write.revision = int(reply["responses"][0]["response_range"]["kvs"][0]["mod_revision"])

    def check(self, restored: dict[str, str]) -> tuple[list[Write], list[Write]]:
        """Asserts that the keys equal the model's at one revision. Returns the writes up to it, and the later ones."""
        present, absent, model = [], [], {}
        for writer, log in enumerate(self.logs):
            count = int(base64.b64decode(restored.get(encode(f"{writer}/count"), encode("0"))))
            present += log[:count]
            absent += log[count:]
        for write in present:
            model.update(write.changes)
        assert restored == {key: value for key, value in model.items() if value}, "the keys differ from the model"
        last = max((write.revision or 0 for write in present), default=0)
        assert all(write.revision > last for write in absent if write.revision), "the keys are not of one revision"
        return present, absent

    def behind_s(self, revision: int, now: float) -> float:
        """The age of the oldest acknowledged write after a revision."""
        later = (write.acknowledged for log in self.logs for write in log if (write.revision or 0) > revision)
        return now - min(later, default=now)


class Scenario:
    def __init__(self):
        self.host = Host(os.getpid())
        self.store, self.proxy, self.cluster = SeaweedFS(self.host), Proxy(self.host), Aspen(self.host)
        self.host.run("age-keygen -o backup.key")
        Path("unit").mkdir()
        os.environ.update(
            ASPEN_ADDR=self.cluster.urls(),
            AWS_ENDPOINT_URL=f"https://127.0.0.1:{TLS_PORT}",
            AWS_CA_BUNDLE=str(Path("ca.pem").resolve()),
            AWS_ACCESS_KEY_ID="writer",
            AWS_SECRET_ACCESS_KEY="writer-secret",
            BACKUP_DIRECTORY="unit",
            BACKUP_S3_URL=CHAINS,
            BACKUP_RECIPIENTS=self.host.run("age-keygen -y backup.key"),
            BACKUP_FULL_EVERY="25s",
            BACKUP_KEEP="3",
        )
        self.load = Load(self.cluster)

    def follow(self, name: str) -> Program:
        """Runs the script of the systemd unit."""
        program = self.host.start(name, f"sh {ROOT}/nixos/units/aspen-backup.sh --follow")
        wait_for("a chain", lambda: program.assert_running() or program.lines())
        return program

    def stage(self) -> None:
        """Lets the load run, and checks all the time how far the store is behind."""
        until, worst_s = time.time() + STAGE_S + random.uniform(0, 3), 0.0
        while (now := time.time()) < until:
            ends = re.findall(r"\.(\d+)-\w+\.\w+\.changes", " ".join(self.store.keys("chains/")))
            worst_s = max(worst_s, self.load.behind_s(max(map(int, ends)), now))
            time.sleep(0.2)
        note(f"at most {worst_s:.1f} s behind")
        assert worst_s <= BEHIND_MAX_S

    def restore(self, flags: str = "") -> tuple[list[Write], list[Write]]:
        self.host.run(f"aspen restore {CHAINS} --identity backup.key --replace {flags}")
        reply = self.cluster.request(1, "/v3/kv/range", {"key": "AA==", "range_end": "AA=="})
        return self.load.check({kv["key"]: kv["value"] for kv in reply.get("kvs", [])})


def faults(s: Scenario) -> float:
    """Returns the time at which everything but the store was destroyed."""
    with phase("a chain begins under load"):
        first = s.follow("first")
        s.stage()
    with phase("the member that serves it hangs"):
        s.cluster.programs[1].send_signal(signal.SIGSTOP)
        s.stage()
        s.cluster.programs[1].send_signal(signal.SIGCONT)
    with phase("the leader is killed"):
        leader = s.cluster.leader()
        s.cluster.programs[leader].crash()
        s.stage()
        s.cluster.start([leader])
    with phase("the command is killed and restarted"):
        first.crash()
        second = s.follow("second")
        s.stage()
    with phase("a second copy runs"):
        third = s.follow("third")
        s.stage()
        third.terminate()
        assert third.wait(PATIENCE_S) == 0
    with phase("uploads are cut, corrupted and not answered"):
        kinds = ("cut request", "flip", "lose response")
        rules = [once(kind, lambda request: request.method == "PUT" and ".changes" in request.path) for kind in kinds]
        with s.proxy.injecting(lambda request: next(filter(None, (rule(request) for rule in rules)), None)):
            s.stage()
    with phase("retention deletes a chain, and then the command and all three nodes are destroyed"):
        wait_for("a deletion", lambda: any("deleted" in copy.out.read_text() for copy in (second, third)))
        s.stage()
        second.crash()
        destroyed = time.time()
        s.cluster.remove()
    return destroyed


def corrected_clock(s: Scenario) -> None:
    """One write gets a time in the future, which the cluster then records for all later ones."""
    s.cluster.remove()
    s.cluster = Aspen(s.host, 1)
    os.environ.update(ASPEN_ADDR=s.cluster.urls(), BACKUP_S3_URL="", BACKUP_DIRECTORY="clock", BACKUP_FULL_EVERY="1d")
    Path("clock").mkdir()
    follower = s.follow("clock")

    def write() -> None:
        reply = wait_for("a put", lambda: s.cluster.request(1, "/v3/kv/put", {"key": "AA=="}))
        stored = f"*.{int(reply['header']['revision']):012}-*.changes.age"
        wait_for("the put to be stored", lambda: list(Path("clock").glob(stored)))

    def is_trusted() -> bool:
        newest = json.loads(s.host.run("aspen --json backup --list clock"))[-1]["chain"]
        return (newest["to_ms"] / 1000 > time.time() + 1800) == ("FAKETIME" in s.cluster.program_of[1])

    library = next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"))
    for launcher in (f"env LD_PRELOAD={library} FAKETIME=+1h FAKETIME_DONT_FAKE_MONOTONIC=1", "env"):
        s.cluster.programs[1].crash()
        s.cluster.program_of[1] = f"{launcher} aspen-node"
        s.cluster.start([1])
        for _ in range(3):
            write()
        wait_for("the clock to be trusted", is_trusted)
        write()
    assert [line.split()[0] for line in follower.lines()] == ["started", "ended", "started"], follower.lines()


def play() -> None:
    with phase("the nodes and SeaweedFS start"):
        s = Scenario()
    with ThreadPoolExecutor(WRITERS) as pool:
        writers = pool.map(s.load.write, range(WRITERS))
        try:
            destroyed = faults(s)
        finally:
            s.load.stopped.set()
        list(writers)
    with phase(f"a new cluster has every write that was acknowledged more than {BEHIND_MAX_S} s before"):
        s.cluster = Aspen(s.host)
        present, absent = s.restore()
        lost_s = destroyed - min([destroyed, *(write.acknowledged for write in absent)])
        note(f"{len(present)} transactions are restored, and those of the last {lost_s:.1f} s are lost")
        assert present and lost_s <= BEHIND_MAX_S
    with phase(f"at {TIMES} random times, the restored keys equal those of the model"):
        listed = [entry["chain"] for entry in json.loads(s.host.run(f"aspen --json backup --list {CHAINS}"))]
        chains = [chain for chain in listed if chain["is_complete"]]
        seconds = range(chains[0]["from_ms"] // 1000 + 1, max(chain["to_ms"] for chain in chains) // 1000 + 1)
        note(f"{len(chains)} chains cover {len(seconds)} s")
        for second in random.sample(seconds, TIMES):
            at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(second))
            present, absent = s.restore(f"--at {at}")
            assert all(write.sent < second + EARLY_MAX_S for write in present), f"{at} has a later write"
            assert all(write.acknowledged > second - 1 for write in absent), f"{at} lacks an earlier write"
    with phase("a clock that is corrected costs one new chain"):
        corrected_clock(s)


run(play)
