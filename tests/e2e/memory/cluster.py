"""A cluster whose members run in control groups, and which returns to the same data for each seed."""

import shutil
from pathlib import Path

from control_group import ControlGroup
from host import PATIENCE_S, Host
from stores import MeasuredAspen

SLOW_SYNCS_SOURCE = Path(__file__).parents[2] / "it/membership/slow_syncs.c"
SLOW_SYNCS_LIBRARY = "./slow-syncs.so"
SYNC_DELAY_MS = 2500


class Cluster(MeasuredAspen):
    def __init__(self, host: Host, groups: dict[int, ControlGroup]):
        self.groups = groups
        host.run(f"cc -shared -fPIC -DDELAY_MS={SYNC_DELAY_MS} -o {SLOW_SYNCS_LIBRARY} '{SLOW_SYNCS_SOURCE}'")
        super().__init__(host, len(groups))

    def command(self, member: int) -> str:
        variables = f"LD_PRELOAD={SLOW_SYNCS_LIBRARY} SLOW_WHILE={self.slow_disk_file(member)}"
        return self.groups[member].confine(f"env {variables} {super().command(member)}")

    @staticmethod
    def slow_disk_file(member: int) -> Path:
        """While this file exists, each sync of the member is delayed."""
        return Path(f"slow{member}")

    def save(self) -> None:
        """Stops the members, and keeps their data for `reset`."""
        for program in self.programs.values():
            program.terminate()
        for member, program in self.programs.items():
            assert program.wait(PATIENCE_S) == 0, f"member {member} has exited with {program.returncode}"
            shutil.move(f"aspen{member}", f"saved{member}")

    def reset(self) -> None:
        self.remove()
        for member in self.members:
            shutil.copytree(f"saved{member}", f"aspen{member}")
            self.groups[member].reset()
            self.slow_disk_file(member).unlink(missing_ok=True)
        self.start(self.members)

    def restart(self) -> None:
        """Kills the members, so that they must apply the end of their logs again within their limits."""
        for program in self.programs.values():
            program.crash()
        self.start(self.members)

    def assert_running(self) -> None:
        for member, group in self.groups.items():
            group.assert_sufficient(f"member {member}")
            self.programs[member].assert_running()
