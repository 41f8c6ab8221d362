"""Lets threads sleep until a condition holds, instead of polling it."""

from __future__ import annotations

import threading
from collections.abc import Callable


class Waiters:
    """Unlike with `threading.Condition`, the notifying thread checks the conditions, so no waiter wakes in vain.

    Conditions must therefore be quick, and must not block. Methods may be called from any thread.
    """

    def __init__(self) -> None:
        self._conditions: dict[threading.Event, Callable[[], object]] = {}

    def wait_for(self, condition: Callable[[], object], timeout_seconds: float) -> bool:
        """Returns whether the condition holds, as soon as it does at a call of `notify`, or else after the timeout."""
        is_met = threading.Event()
        self._conditions[is_met] = condition
        try:
            if not condition():
                is_met.wait(timeout_seconds)
        finally:
            del self._conditions[is_met]
        return bool(condition())

    def notify(self) -> None:
        for is_met, condition in self._conditions.copy().items():
            if condition():
                is_met.set()
