"""A control group with a memory limit and no swap, in cgroup v1 or v2."""

import os
import signal
import threading
import time
from contextlib import suppress
from pathlib import Path

# The kernel records no peak of anonymous memory, so it is sampled.
SAMPLE_INTERVAL_S = 0.02
# A process that leaves less for its code rereads that from the disk for minutes, before the kernel kills it. The group
# kills it after this time instead.
CODE_MIN_MIB = 5
THRASHING_MAX_S = 3


class ControlGroup:
    def __init__(self, path: Path, limit_mib: int):
        """Creates the group, which run.sh removes."""
        path.mkdir()
        self.path, self.limit_mib = path, limit_mib
        self.is_v2 = (path / "memory.max").exists()
        (path / ("memory.max" if self.is_v2 else "memory.limit_in_bytes")).write_text(str(limit_mib << 20))
        # A kernel without swap lacks these files.
        for name, value in {"swap.max": 0, "swappiness": 0, "memsw.limit_in_bytes": limit_mib << 20}.items():
            if (file := path / f"memory.{name}").exists():
                file.write_text(str(value))
        self.reset()
        threading.Thread(target=self._sample, daemon=True).start()

    def confine(self, command: str) -> str:
        return f"sh -c 'echo 0 >\"$0\" && exec \"$@\"' '{self.path}/cgroup.procs' {command}"

    def reset(self) -> None:
        self.peak_mib, self.has_thrashed, self.earlier_kills_count = 0, False, self._kills_count()

    def assert_sufficient(self, name: str) -> None:
        assert self._kills_count() == self.earlier_kills_count, f"the kernel killed {name} for lack of memory"
        assert not self.has_thrashed, f"{name} stayed within {CODE_MIN_MIB} MiB of its limit for {THRASHING_MAX_S} s"

    def _kills_count(self) -> int:
        return self._read("memory.events" if self.is_v2 else "memory.oom_control", "oom_kill")

    def _read(self, file: str, name: str) -> int:
        words = (self.path / file).read_text().split()
        return int(words[words.index(name) + 1])

    def _sample(self) -> None:
        last_free = time.monotonic()
        while True:
            used_mib = self._read("memory.stat", "anon" if self.is_v2 else "rss") >> 20
            self.peak_mib = max(self.peak_mib, used_mib)
            if used_mib < self.limit_mib - CODE_MIN_MIB:
                last_free = time.monotonic()
            elif time.monotonic() - last_free > THRASHING_MAX_S:
                self.has_thrashed = True
                for pid in (self.path / "cgroup.procs").read_text().split():
                    with suppress(ProcessLookupError):
                        os.kill(int(pid), signal.SIGKILL)
            time.sleep(SAMPLE_INTERVAL_S)
