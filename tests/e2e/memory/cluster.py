"""A cluster whose members run in control groups, and which returns to the same data for each seed."""

import shutil

from control_group import ControlGroup

from host import PATIENCE_S, Host
from stores import MeasuredAspen


class Cluster(MeasuredAspen):
    def __init__(self, host: Host, groups: dict[int, ControlGroup]):
        self.groups = groups
        super().__init__(host, len(groups))

    def command(self, member: int) -> str:
        return self.groups[member].confine(super().command(member))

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
