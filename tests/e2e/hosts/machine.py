"""One Debian host under systemd-nspawn."""

import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path

from driver import DEFAULT_TIMEOUT_S, ENVIRONMENT, SHELL, TIMED_OUT, CommandFailed, Driver, run

# With --keep-unit nspawn puts a host into the group `payload` below its own control group. On version 2 of control
# groups there would be one `payload` for all hosts, which the systemd of each takes for its own, so each nspawn gets a
# scope. Its name is a new one with each start: after a crash the old one may not be gone yet. Without systemd on this
# machine there are no scopes. For version 1, see `version_1_groups`.
SCOPE = (
    ["systemd-run", "--scope", "--quiet", "--collect", "--property=Delegate=yes"]
    if Path("/run/systemd/system").is_dir() and Path("/sys/fs/cgroup/cgroup.controllers").exists()
    else []
)


def version_1_groups(name: str) -> list[Path]:
    """Control groups for one host, below those of this process, in the hierarchies in which systemd tracks services.
    In shared ones, a host that stops a service removes the group in which another host is starting it."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    mounts = {"name=systemd": "systemd", "": "unified"}
    parents = [Path(f"/sys/fs/cgroup/{mount}{own[key]}") for key, mount in mounts.items() if key in own]
    return [parent / name for parent in parents if os.access(parent, os.W_OK)]


class Machine(Driver):
    """A container. It shares this machine's kernel, so its unsynced writes survive a crash."""

    leader: int | None = None
    is_booting = False

    def start(self) -> None:
        self.power_on()
        if self.is_booting:
            self._await_boot()
            self.is_booting = False

    def power_on(self) -> None:
        if self.process is not None:
            return
        self._mount_root()
        self.groups = version_1_groups(f"{self.network}-{self.name}")
        enter_groups = []
        for group in self.groups:
            group.mkdir(exist_ok=True)
            enter_groups += ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(group)]
        console = self.console.open("ab")
        # Not by `ip netns exec`, which hides the control groups.
        self.process = subprocess.Popen(
            # The scope's command takes the place of systemd-run, as nspawn takes that of nsenter: it is one process.
            [
                *SCOPE,
                *enter_groups,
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
        self.is_booting = True

    def _await_leader(self) -> int:
        """The first process of the host, as this machine numbers it."""
        assert self.process is not None
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        until = time.monotonic() + self.BOOT_TIMEOUT_S
        while time.monotonic() < until:
            if self.process.poll() is not None:
                break
            numbers = children.read_text().split()
            # The first child of systemd-nspawn starts the host, and then ends.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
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
        for group in self.groups:
            subprocess.run(["find", group, "-type", "d", "-delete"], check=False)
        run("umount", "--lazy", self.root)
