"""Builds preload.c, and controls that library in a program through a shared file."""

import mmap
import struct
import subprocess
from pathlib import Path

from host import wait_for

DAY_S = 24 * 60 * 60
LIBRARY = Path.home() / "preload.so"
# The fields of `struct shared`.
DATE_AHEAD_S, MONOTONIC_AHEAD_S, HEAP_BYTES = range(3)


def build_preload() -> None:
    source = Path(__file__).with_name("preload.c")
    subprocess.run(["cc", "-O1", "-Wall", "-shared", "-fPIC", "-o", LIBRARY, source], check=True)


class Preload:
    def __init__(self, name: str):
        path = Path(f"{name}.shared").resolve()
        path.write_bytes(struct.pack("3q", 0, 0, -1))
        with path.open("r+b") as file:
            self.fields = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        # The beginning of the command that starts the program.
        self.env = f"env LD_PRELOAD={LIBRARY} SOAK_SHARED={path}"

    def advance_date(self, days: int) -> None:
        self.fields[DATE_AHEAD_S] += days * DAY_S

    def advance_monotonic_clock(self, days: int) -> None:
        self.fields[MONOTONIC_AHEAD_S] += days * DAY_S

    def heap_bytes(self) -> int:
        """What the program has allocated and not freed. Resident memory would hide a leak of less than megabytes."""
        self.fields[HEAP_BYTES] = 0
        return wait_for("the size of a heap", lambda: self.fields[HEAP_BYTES])
