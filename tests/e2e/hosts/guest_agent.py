"""The client of QEMU's guest agent. It uses a virtio serial port, so commands also reach a guest that is cut off."""

import base64
import json
import math
import socket
import time
from typing import Any

# Each poll takes CPU time from the guest, so the pauses grow while a program runs.
FIRST_POLL_S = 0.1
LONGEST_POLL_S = 1
# The agent replies at once, even while a command runs. A guest that takes this long has hung.
REPLY_TIMEOUT_S = 60


class GuestAgent:
    """One JSON line is a request, and the next line its reply. Methods raise OSError if the guest is gone or hangs."""

    def __init__(self, port: socket.socket):
        self.port = port
        self.replies = port.makefile("rb")

    def await_start(self, timeout: float) -> None:
        # QEMU holds the request until the agent opens the port.
        self._call("guest-ping", {}, timeout)

    def execute(self, words: list[str], environment: list[str], timeout: float | None) -> tuple[int, str, str] | None:
        """The exit code, standard output and standard error of a program, or None if it still runs at the timeout."""
        until = time.monotonic() + (math.inf if timeout is None else timeout)
        program = {"path": words[0], "arg": words[1:], "env": environment, "capture-output": True}
        started = self._call("guest-exec", program)
        pause = FIRST_POLL_S
        while not (status := self._call("guest-exec-status", {"pid": started["pid"]}))["exited"]:
            if time.monotonic() >= until:
                return None
            time.sleep(pause)
            pause = min(pause * 1.5, LONGEST_POLL_S)
        if status.get("out-truncated"):
            raise OSError("the output is larger than the guest agent returns")
        code = status["exitcode"] if "exitcode" in status else 128 + status["signal"]
        output, errors = (base64.b64decode(status.get(name, "")) for name in ("out-data", "err-data"))
        return code, output.decode(errors="replace"), errors.decode(errors="replace")

    def close(self) -> None:
        self.replies.close()
        self.port.close()

    def _call(self, command: str, arguments: dict[str, Any], timeout: float = REPLY_TIMEOUT_S) -> dict[str, Any]:
        self.port.settimeout(timeout)
        self.port.sendall(json.dumps({"execute": command, "arguments": arguments}).encode() + b"\n")
        line = self.replies.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("QEMU has exited")
        reply = json.loads(line)
        if "error" in reply:
            raise OSError(f"{command}: {reply['error']['desc']}")
        return reply["return"]
