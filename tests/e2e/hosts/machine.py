"""One Debian host under systemd-nspawn."""

import os
import signal
import subprocess
import time
from pathlib import Path

from driver import DEFAULT_TIMEOUT_S, ENVIRONMENT, SHELL, TIMED_OUT, CommandFailed, Driver, run

# With --keep-unit nspawn puts a host into the group `payload` below its own control group. On version 2 of control
# groups there would be one `payload` for all hosts, which the systemd of each takes for its own, so each nspawn gets a
# scope. Its name is a new one with each start: after a crash the old one may not be gone yet. Without systemd on this
# machine there are no scopes, and on version 1 they are not needed.
SCOPE = (
    ["systemd-run", "--scope", "--quiet", "--collect", "--property=Delegate=yes"]
    if Path("/run/systemd/system").is_dir() and Path("/sys/fs/cgroup/cgroup.controllers").exists()
    else []
)


class Machine(Driver):
    """A container. It shares this machine's kernel, so its unsynced writes survive a crash."""

    leader: int | None = None

    def start(self) -> None:
        if self.process is not None:
            return
        self._mount_root()
        console = self.console.open("ab")
        # Not by `ip netns exec`, which hides the control groups.
        self.process = subprocess.Popen(
            # The scope's command takes the place of systemd-run, as nspawn takes that of nsenter: it is one process.
            [
                *SCOPE,
                "nsenter",
                f"--net=/run/netns/{self.network}",
                "systemd-nspawn",
                "--quiet",
                f"--directory={self.root}",
                f"--machine={self.network}-{self.name}",
                f"--hostname={self.name}",
                "--register=no",
                "--keep-unit",
                "--boot",
                *(f"--network-veth-extra={self._outside(inside)}:{inside}" for inside in self.links),
                "--console=pipe",
            ],
            stdin=subprocess.DEVNULL,
            stdout=console,
            stderr=console,
            start_new_session=True,
        )
        console.close()
        self.leader = self._await_leader()
        self._plug_in()
        self._await_boot()

    def _await_leader(self) -> int:
        """The first process of the host, as this machine numbers it."""
        assert self.process is not None
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        until = time.monotonic() + self.BOOT_TIMEOUT_S
        while time.monotonic() < until:
            if self.process.poll() is not None:
                break
            numbers = children.read_text().split()
            if numbers and Path(f"/proc/{numbers[0]}/comm").read_text().strip() == "systemd":
                return int(numbers[0])
            time.sleep(self.POLL_S)
        raise CommandFailed(f"{self.name} did not boot:\n{self._console_text()}")

    def _nsenter(self) -> list[str]:
        assert self.leader is not None, f"{self.name} does not run"
        return ["nsenter", "-t", str(self.leader), *"-m -u -i -n -p -C -r -w --".split()]

    def execute(self, command: str, timeout: float | None = DEFAULT_TIMEOUT_S) -> tuple[int, str]:
        words = [*self._nsenter(), "env", "-i", *ENVIRONMENT, *SHELL, command]
        try:
            done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout)
        except subprocess.TimeoutExpired:
            return TIMED_OUT, ""
        self.errors = done.stderr.decode(errors="replace")
        return done.returncode, done.stdout.decode(errors="replace")

    def crash(self) -> None:
        if self.process is None:
            return
        if self.leader is not None:
            os.kill(self.leader, signal.SIGKILL)
        self._ended()

    def shutdown(self) -> None:
        if self.process is None:
            return
        self.execute("systemctl poweroff")
        self._ended()

    def reboot(self) -> None:
        self.shutdown()
        self.start()

    def _ended(self) -> None:
        assert self.process is not None
        try:
            self.process.wait(self.BOOT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self.process = self.leader = None
        run("umount", "--lazy", self.root)
