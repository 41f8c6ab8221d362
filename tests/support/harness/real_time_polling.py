"""Waits in real time for conditions that other processes bring about."""

from __future__ import annotations

import time
from collections.abc import Callable

# Only a failing test waits this long, so the timeout is generous enough for a heavily loaded machine.
TIMEOUT_SECONDS = 120.0
POLL_INTERVAL_SECONDS = 0.01


def wait_until(condition: Callable[[], object]) -> None:
    """Polls until `condition` returns a true value, and fails the test after `TIMEOUT_SECONDS`."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"the condition did not hold within {TIMEOUT_SECONDS:g} s"
        time.sleep(POLL_INTERVAL_SECONDS)
