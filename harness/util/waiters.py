"""Lets threads sleep until a condition holds, instead of polling it."""

from __future__ import annotations

import threading
from collections.abc import Callable


class Waiters:
    """Wakes each waiting thread when that thread's condition becomes true.

    Unlike with `threading.Condition`, the notifying thread evaluates the conditions, so there are no spurious wakeups.
    Conditions must therefore be quick, and must not block. Methods may be called from any thread.
    """

    def __init__(self) -> None:
        self._conditions: dict[threading.Event, Callable[[], object]] = {}

    def wait_for(self, condition: Callable[[], object], timeout_seconds: float) -> bool:
        """Blocks until `condition()` is true or the timeout expires. Returns the final value of the condition.

        While this method waits, the condition is evaluated only when another thread calls `notify`.
        """
        is_met = threading.Event()
        self._conditions[is_met] = condition
        try:
            if not condition():
                is_met.wait(timeout_seconds)
        finally:
            del self._conditions[is_met]
        return bool(condition())

    def notify(self) -> None:
        """Wakes the threads whose conditions are now true."""
        for is_met, condition in self._conditions.copy().items():
            if condition():
                is_met.set()
