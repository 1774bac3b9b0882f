"""Waits for conditions."""

import time

# Only a failing test waits this long, so it can be generous to busy machines.
TIMEOUT_S = 60
INTERVAL_S = 0.05


def until(what, condition, ignoring=()):
    """Returns the first true result of `condition`."""
    deadline, error = time.monotonic() + TIMEOUT_S, None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except ignoring as ignored:
            error = ignored
        time.sleep(INTERVAL_S)
    raise AssertionError(f"waited {TIMEOUT_S} s in vain for {what}") from error
