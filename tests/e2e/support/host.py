"""A host, which is a network namespace, and the programs that run on it."""

import os
import shlex
import subprocess
import time
from pathlib import Path

# The limit of every wait, with much to spare for busy machines.
PATIENCE_S = 120
POLL_S = 0.05


def wait_for(what: str, condition, timeout_s: float = PATIENCE_S, poll_s: float = POLL_S, ignoring=()):
    """Returns the first true result of the condition. The exceptions in `ignoring` count as a false result."""
    until = time.monotonic() + timeout_s
    while True:
        error = None
        try:
            if result := condition():
                return result
        except ignoring as ignored:
            error = ignored
        if time.monotonic() >= until:
            raise AssertionError(f"waited {timeout_s} s for {what}") from error
        time.sleep(poll_s)


class Program(subprocess.Popen):
    """A program in the background. It writes NAME.out and NAME.log in the working directory."""

    def __init__(self, name: str, words: list[str]):
        self.name, self.out, self.log = name, Path(f"{name}.out"), Path(f"{name}.log")
        with self.out.open("w") as out, self.log.open("w") as log:
            super().__init__(words, stdin=subprocess.DEVNULL, stdout=out, stderr=log)

    def lines(self) -> list[str]:
        """The complete lines of its output so far."""
        return self.out.read_text().split("\n")[:-1]

    def assert_running(self) -> None:
        assert self.poll() is None, f"{self.name} has exited with {self.returncode}"

    def crash(self) -> None:
        self.assert_running()
        self.kill()
        self.wait(PATIENCE_S)


class Host:
    def __init__(self, pid: int):
        """The network namespace of this process."""
        self.pid = pid
        self.run("ip link set lo up")

    @classmethod
    def new(cls) -> "Host":
        pid = subprocess.Popen(["unshare", "--net", "sleep", "infinity"]).pid
        wait_for("a new namespace", lambda: not os.path.samefile(f"/proc/{pid}/ns/net", "/proc/self/ns/net"))
        return cls(pid)

    def _words(self, command: str) -> list[str]:
        return ["nsenter", f"--target={self.pid}", "--net", *shlex.split(command)]

    def attempt(self, command: str, stdin: str = "") -> subprocess.CompletedProcess:
        return subprocess.run(self._words(command), input=stdin, capture_output=True, text=True, timeout=PATIENCE_S)

    def succeeds(self, command: str) -> bool:
        return self.attempt(command).returncode == 0

    def run(self, command: str, stdin: str = "") -> str:
        done = self.attempt(command, stdin)
        assert done.returncode == 0, f"`{command}` exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def start(self, name: str, command: str) -> Program:
        return Program(name, self._words(command))
