"""What scenarios use of the NixOS test driver, for any kind of host that can start, run a command and crash."""

import contextlib
import shlex
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path

# As in the NixOS test driver.
DEFAULT_TIMEOUT_S = 900
ENVIRONMENT = ("PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root")
SHELL = ("bash", "-euo", "pipefail", "-c")
# The exit code of a command that ran out of time, as with timeout(1).
TIMED_OUT = 124


class CommandFailed(AssertionError):
    """A command on a host did not do what the scenario says."""


def run(*words: str | Path) -> None:
    subprocess.run([str(word) for word in words], check=True)


@contextlib.contextmanager
def subtest(name: str) -> Iterator[None]:
    began = time.monotonic()
    try:
        yield
    except BaseException:
        print(f"  FAIL {time.monotonic() - began:6.1f} s  {name}", flush=True)
        raise
    print(f"  ok   {time.monotonic() - began:6.1f} s  {name}", flush=True)


class Driver(ABC):
    """A host that keeps its disk across crashes, as long as the scenario runs."""

    # The longest that a host takes to boot, on a busy machine.
    BOOT_TIMEOUT_S = 60
    POLL_S = 0.1
    # The number in the name of the host's first interface.
    FIRST_INTERFACE = 1

    def __init__(self, name: str, links: dict[str, str], network: str, layers: list[Path], state: Path):
        """`links` are its interfaces, each with the bridge that it is plugged into. `layers` is what is on its
        disk before the first start, and `state` a directory for what comes to it."""
        self.name = name
        self.links = links
        self.network = network
        self.layers = layers
        self.state = state
        self.errors = ""
        self.root = state / "root"
        self.process: subprocess.Popen | None = None
        for directory in ("upper", "work", "root"):
            (state / directory).mkdir(parents=True)
        self.console = state / "console"

    def has_file(self, path: str) -> bool:
        """Whether a file is on the disk of a host before its first start."""
        return any((layer / path.lstrip("/")).is_file() for layer in self.layers)

    def write_file(self, path: str, content: str | bytes, mode: int = 0o644) -> None:
        """Puts a file on the disk of a host that does not run."""
        assert self.process is None, f"{self.name} runs"
        file = self.state / "upper" / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        file.chmod(mode)

    def replace_file(self, path: str, content: str) -> None:
        """Replaces a file in one step, whether the container runs or not."""
        if self.process is None:
            self.write_file(path, content)
            return
        file = self.root / path.lstrip("/")
        draft = file.with_suffix(".draft")
        draft.write_text(content)
        draft.chmod(0o644)
        draft.replace(file)

    def link_file(self, path: str, target: str) -> None:
        """Puts a symbolic link on the disk of a host that does not run."""
        assert self.process is None, f"{self.name} runs"
        file = self.state / "upper" / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.symlink_to(target)

    def power_on(self) -> None:  # noqa: B027
        """Begins a boot that `start` then waits for. Hosts that boot slowly do this, so that several boot at once."""

    @abstractmethod
    def start(self) -> None:
        """Boots the host unless it runs, and waits until it is up."""

    @abstractmethod
    def execute(self, command: str, timeout: float | None = DEFAULT_TIMEOUT_S) -> tuple[int, str]:
        """The exit code and the standard output of a shell command on the host. Its standard error is in `errors`."""

    @abstractmethod
    def crash(self) -> None:
        """Ends everything on the host at once."""

    def _mount_root(self) -> None:
        lower = ":".join(str(layer) for layer in self.layers)
        options = f"lowerdir={lower},upperdir={self.state}/upper,workdir={self.state}/work"
        run("mount", "-t", "overlay", "overlay", "-o", options, self.root)

    def _plug_in(self) -> None:
        for inside, bridge in self.links.items():
            self._in_network("ip", "link", "set", self._outside(inside), "master", bridge, "up")

    def _outside(self, inside: str) -> str:
        """The end of a host's cable that is in a bridge. The name of an interface has 15 characters at most."""
        return f"{self.name[-10:]}-{inside}"

    def _in_network(self, *words: str) -> None:
        run("nsenter", f"--net=/run/netns/{self.network}", *words)

    def _await_boot(self) -> None:
        """Until all that belongs to a boot has been started, as well or not as it may be."""
        until = time.monotonic() + self.BOOT_TIMEOUT_S
        while (state := self.execute("systemctl is-system-running")[1].strip()) != "running":
            if state == "degraded":
                raise CommandFailed(f"{self.name} is degraded:\n{self.execute('systemctl --failed --no-legend')[1]}")
            if time.monotonic() >= until:
                raise CommandFailed(f"{self.name} is '{state}' {self.BOOT_TIMEOUT_S} s after its start")
            time.sleep(self.POLL_S)

    def succeed(self, *commands: str, timeout: float | None = DEFAULT_TIMEOUT_S) -> str:
        output = ""
        for command in commands:
            status, text = self.execute(command, timeout)
            if status != 0:
                raise CommandFailed(f"{self.name}: `{command}` failed with {status}:\n{text}{self.errors}")
            output += text
        return output

    def fail(self, *commands: str, timeout: float | None = DEFAULT_TIMEOUT_S) -> str:
        output = ""
        for command in commands:
            status, text = self.execute(command, timeout)
            if status == 0:
                raise CommandFailed(f"{self.name}: `{command}` succeeded, and should not:\n{text}")
            output += text
        return output

    def wait_until_succeeds(self, command: str, timeout: float = DEFAULT_TIMEOUT_S) -> str:
        until = time.monotonic() + timeout
        while True:
            status, text = self.execute(command, max(1, until - time.monotonic()))
            if status == 0:
                return text
            if time.monotonic() >= until:
                raise CommandFailed(
                    f"{self.name}: `{command}` did not succeed within {timeout} s; last:\n{text}{self.errors}"
                )
            time.sleep(self.POLL_S)

    def wait_until_fails(self, command: str, timeout: float = DEFAULT_TIMEOUT_S) -> str:
        return self.wait_until_succeeds(f"! ( {command} )", timeout)

    def wait_for_unit(self, unit: str, user: str | None = None, timeout: float = DEFAULT_TIMEOUT_S) -> None:
        assert user is None, "hosts have no sessions of users"
        name = shlex.quote(unit)
        until = time.monotonic() + timeout
        while True:
            state = self.execute(f"systemctl is-active {name}")[1].strip()
            if state == "active":
                return
            if state == "failed" or time.monotonic() >= until:
                journal = self.execute(f"journalctl --no-pager -n 50 -u {name}")[1]
                raise CommandFailed(f"{self.name}: unit {unit} is {state}, not active:\n{journal}")
            time.sleep(self.POLL_S)

    def wait_for_open_port(self, port: int, addr: str = "localhost", timeout: float = DEFAULT_TIMEOUT_S) -> None:
        self.wait_until_succeeds(f"bash -c 'exec 3<>/dev/tcp/{addr}/{port}'", timeout)

    def wait_for_file(self, path: str, timeout: float = DEFAULT_TIMEOUT_S) -> None:
        self.wait_until_succeeds(f"test -e {shlex.quote(path)}", timeout)

    def systemctl(self, query: str, user: str | None = None) -> tuple[int, str]:
        assert user is None, "hosts have no sessions of users"
        return self.execute(f"systemctl {query}")

    def block(self) -> None:
        """Pulls the host's cables."""
        self._set_cables("down")

    def unblock(self) -> None:
        self._set_cables("up")

    def _set_cables(self, state: str) -> None:
        for inside in self.links:
            self._in_network("ip", "link", "set", self._outside(inside), state)

    def journal(self) -> str:
        """All that the host has logged, for those who look for what went wrong."""
        if self.process is None:
            return self._console_text()
        return self.execute("journalctl --no-pager -o short-precise")[1]

    def _console_text(self) -> str:
        return self.console.read_text(errors="replace") if self.console.exists() else ""
