"""A machine with its key, settings and disk, and a node that is run as nixos/units/aspen.service runs it."""

import json
import mmap
import shutil
import signal
import subprocess
import time
from contextlib import closing
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from scenario import note
from sites import Site
from stores import DISK_RESERVE_BYTES, threads_flag

# These are the unit's values.
RESTART_DELAYS_S = (1, 2, 4, 8, 15, 30)
STOP_TIMEOUT_S = 60
NOT_RESTARTED = (0, 2, -signal.SIGHUP, -signal.SIGINT, -signal.SIGTERM, -signal.SIGPIPE)


class Machine:
    def __init__(self, number: int, site: Site):
        self.number, self.site, self.name = number, site, f"{'public' if site.is_public else 'nat'}{number}"
        self.directory, self.log = Path(self.name), Path(f"{self.name}.log")
        self.data, self.older_copy = self.directory / "data", self.directory / "older-copy"
        self.process: subprocess.Popen[bytes] | None = None
        self.restarts, self.restart_at = 0, 0.0
        self.relay = ""
        self.directory.mkdir()
        self.generate_key()

    def record(self, action: str) -> None:
        for path in (self.log, Path("events.log")):
            with path.open("a") as log:
                print(f"{datetime.now(UTC):%FT%T.%fZ} TEST {self.name}: {action}", file=log)

    def generate_key(self) -> None:
        (self.directory / "key").unlink(missing_ok=True)
        shutil.rmtree(self.older_copy, ignore_errors=True)
        self.key = self.site.host.run(f"aspen-node keygen --out {self.directory}/key")
        self.record(f"gets the key {self.key}")

    def configure(self, declared: list["Machine"]) -> None:
        self.relay = next(f"http://{it.site.address}:4602" for it in declared if it.site.is_public)
        lines = ['bootstrap = "static"', "healing_backoff_s = 0", f'iroh_relay = "{self.relay}"']
        lines.append(f"storage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}")
        if self.site.is_public:
            lines.append('serve_relay = "0.0.0.0:4602"')
        for peer in declared:
            lines += ["[[peers]]", f"node_id = {peer.number}", f'name = "{peer.name}"', f'public_key = "{peer.key}"']
            lines.append(f'relay_url = "{self.relay}"')
            if peer.site.is_public:
                lines.append(f'addresses = ["{peer.site.address}:4601"]')
        (self.directory / "next.toml").write_text("\n".join(lines))
        (self.directory / "next.toml").replace(self.directory / "aspen.toml")
        self.record(f"gets the list {', '.join(peer.name for peer in declared)} and the relay {self.relay}")

    def start(self, restarts: int = 0) -> None:
        self.record("starts")
        self.restarts, self.restart_at = restarts, 0.0
        command = (
            f"nsenter --target={self.site.host.pid} --net aspen-node --config {self.directory}/aspen.toml"
            f" --data-dir {self.data} --secret-key-file {self.directory}/key {threads_flag(self.number)}"
        )
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command.split(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def send(self, number: signal.Signals) -> None:
        assert self.process, f"{self.name} is switched off"
        self.record(f"gets {number.name}")
        self.process.send_signal(number)

    def takes_reload(self) -> bool:
        """systemd defers a reload until the program can take it."""
        assert self.process, f"{self.name} is switched off"
        if self.process.poll() is not None:
            return False
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        masks = (int(status.partition(field)[2].split()[0], 16) for field in ("SigBlk:", "SigCgt:"))
        return any(mask & 1 << (signal.SIGHUP - 1) for mask in masks)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        if self.process:
            self.send(number)
            self.process.wait(STOP_TIMEOUT_S)
            self.process = None

    def crash(self) -> None:
        self.stop(signal.SIGKILL)

    def supervise(self) -> None:
        if not self.process or (code := self.process.poll()) is None:
            return
        assert code not in NOT_RESTARTED, f"{self.name} has exited with {code}, so its unit would not restart it"
        if not self.restart_at:
            note(f"{self.name} exited with {code}")
            self.restart_at = time.monotonic() + RESTART_DELAYS_S[min(self.restarts, len(RESTART_DELAYS_S) - 1)]
        elif time.monotonic() >= self.restart_at:
            self.start(self.restarts + 1)

    def wipe(self) -> None:
        self.record("loses its data directory")
        shutil.rmtree(self.data)

    def flip_bit(self, files: str, value: bytes, bit: int) -> None:
        """Flips a bit of a stored value. Free pages may hold copies that look like the live one, so all get it."""
        is_found = False
        for path in self.data.glob(files):
            with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as content:
                while (offset := content.find(value)) >= 0:
                    content[offset + bit // 8] ^= 1 << bit % 8
                    self.record(f"a bit flips at offset {offset + bit // 8} of {path}")
                    is_found = True
        assert is_found, f"{self.data}/{files} lacks a value that the node has served"

    def request(self, path: str, body: dict[str, Any] | None = None, timeout_s: float = 2) -> Any:
        """Sends a GET, or a POST if there is a body. Returns the reply's JSON, or None after any failure."""
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
        try:
            with closing(HTTPConnection("127.0.0.1", 4600)) as connection:
                connection.sock = self.site.connect(connection.port, timeout_s)
                connection.request(method, path, data, {"content-type": "application/json"})
                reply = connection.getresponse()
                return json.load(reply) if reply.status == 200 else None
        except (OSError, HTTPException):
            return None

    def listens(self) -> bool:
        return self.request("/version") is not None
