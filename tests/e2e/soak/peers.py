"""What happens on the peer port: a fourth member that comes and goes, leadership transfers, and unknown peers."""

import itertools
import json
import shlex
import shutil
from pathlib import Path

from activities import Activities
from host import Program
from sampler import metrics
from stores import DISK_RESERVE_BYTES, Aspen

# The fourth member has the ports of this number, whatever its ID is.
GUEST = 4
# scripts/tools/handshake-flood.rs generates this many keys at each start.
FLOOD_KEYS_COUNT = 100


class Peers:
    def __init__(self, cluster: Aspen, activities: Activities, settings: str):
        self.cluster, self.activities = cluster, activities
        self.guest: Program | None = None
        self.visits, self.starts = itertools.count(), itertools.count(1)
        self.leaders, self.flooded = itertools.cycle(cluster.members), itertools.cycle(cluster.members)
        Path("guest.toml").write_text(f"{settings}\nstorage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}\n")
        Path("ticket").touch(mode=0o600)

    def aspen(self, command: str) -> str:
        return self.cluster.host.run(f"aspen --addr {self.cluster.urls()} --timeout 60 {command}")

    def transfer_leadership(self) -> None:
        """The voters lead in turn, so that each quarter of the run has all of them in both roles."""
        self.aspen(f"member transfer-leader {next(self.leaders)}")

    def visit(self, stay_s: float) -> None:
        """A new member joins, votes and is removed. Every second one crashes, and every fourth does so as leader."""
        number, activities = next(self.visits), self.activities
        try:
            activities.insist("member: ticket", lambda: Path("ticket").write_text(self.aspen("ticket new")))
            node_id = self._start_guest()
            activities.count("member: join")
            if metrics(self.cluster.address(GUEST)).get("aspen_snapshot_received_bytes_total"):
                activities.count("member: join by a snapshot")
            activities.insist("member: promotion", lambda: self.aspen(f"member promote {node_id}"))
            activities.pause(stay_s / 3)
            if number % 4 == 1:
                activities.attempt("member: leadership", lambda: self.aspen(f"member transfer-leader {node_id}"))
            if number % 2 == 1:
                self.guest.crash()
                activities.pause(stay_s / 3)
                self._start_guest()
                activities.count("member: crash and restart")
            activities.pause(stay_s / 3)
            self.guest.assert_running()
        finally:
            self._dismiss_guest()

    def _start_guest(self) -> int:
        """Returns its node ID once it serves."""
        address = self.cluster.address(GUEST)
        flags = f"--config guest.toml --data-dir guest --http-addr {address} --iroh-addr {address}"
        command = f"aspen-node {flags} --learner --join-ticket-file ticket"
        self.guest = self.cluster.host.start(f"guest{next(self.starts):03}", command)

        def health() -> dict | None:
            return self.guest.assert_running() or self.cluster.request(GUEST, "/health")

        return self.activities.until("the fourth member to serve", health)["node_id"]

    def _dismiss_guest(self) -> None:
        def remove() -> None:
            # The list also has any member that an earlier failure left behind.
            for member in json.loads(self.aspen("--json member list")):
                if member["node_id"] not in self.cluster.members:
                    self.aspen(f"member remove {member['node_id']}")

        try:
            self.activities.insist("member: removal", remove)
        finally:
            if self.guest:
                self.guest.kill()
                self.guest.wait()
            shutil.rmtree("guest", ignore_errors=True)

    def flood(self, program: Path, rate: float) -> None:
        """Calls the next voter once with each of the program's new keys."""
        ticket = Path(f"aspen{next(self.flooded)}/endpoint").read_text().strip()
        command = shlex.join([str(program), ticket, str(rate), str(FLOOD_KEYS_COUNT / rate)])
        flood = self.cluster.host.start("flood", command)
        try:
            while flood.poll() is None:
                self.activities.pause(1)
            assert flood.returncode == 0, flood.log.read_text()
        finally:
            flood.kill()
            flood.wait()
