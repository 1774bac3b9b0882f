"""Repeats actions at fixed rates, and counts their outcomes. A failed action never ends the run."""

import threading
import time
from collections import Counter
from collections.abc import Callable

import grpc

# After a stall an activity makes up for this much time, so that the average rate holds without a long burst.
CATCH_UP_MAX_S = 10
# A join on a busy machine takes minutes at worst.
STEP_TIMEOUT_S = 600
STEP_POLL_S = 1


class Stopped(Exception):
    """The run ended during an action."""


class Activities:
    def __init__(self):
        self.stopping = threading.Event()
        self.threads: list[threading.Thread] = []
        self.lock = threading.Lock()
        self.done: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.last_error: dict[str, str] = {}

    def count(self, name: str) -> None:
        with self.lock:
            self.done[name] += 1

    def count_failure(self, name: str, error: Exception) -> None:
        text = f"{error.code().name}: {error.details()}" if isinstance(error, grpc.Call) else repr(error)
        with self.lock, open("failures.log", "a") as log:
            self.failed[name] += 1
            self.last_error[name] = text
            print(time.strftime("%FT%TZ", time.gmtime()), name, text, file=log)

    def attempt(self, name: str, action: Callable[[], object]) -> bool:
        try:
            action()
        except Stopped:
            return False
        except Exception as error:
            self.count_failure(name, error)
            return False
        self.count(name)
        return True

    def repeat(self, name: str, period_s: float, action: Callable[[], object], delay_s: float = 0) -> None:
        def loop() -> None:
            due = time.monotonic() + delay_s
            while not self.stopping.wait(max(0, due - time.monotonic())):
                self.attempt(name, action)
                due = max(due + period_s, time.monotonic() - CATCH_UP_MAX_S)

        self.threads.append(threading.Thread(target=loop, name=name, daemon=True))
        self.threads[-1].start()

    def pause(self, seconds: float) -> None:
        if self.stopping.wait(seconds):
            raise Stopped

    def until(self, what: str, condition):
        """Returns the first true result of the condition."""
        deadline = time.monotonic() + STEP_TIMEOUT_S
        while not (result := condition()):
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited {STEP_TIMEOUT_S} s for {what}")
            self.pause(STEP_POLL_S)
        return result

    def insist(self, name: str, action: Callable[[], object]) -> None:
        self.until(name, lambda: self.attempt(name, action))

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join(STEP_TIMEOUT_S)

    def rows(self) -> list[list[object]]:
        with self.lock:
            names = sorted({*self.done, *self.failed})
            return [[name, self.done[name], self.failed[name], self.last_error.get(name, "")[:120]] for name in names]
