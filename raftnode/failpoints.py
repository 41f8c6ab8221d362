"""Named points in a node's work at which a test can have it crash, stall or fail.

They lie where a crash is most telling: between a promise and the disk, and between the disk and whoever waits for it. A node has them only if
its environment says so (`RAFTNODE_POINTS`); then `POST /points` sets one off at its nth pass from now on.
"""

from __future__ import annotations

import errno
import os
import signal
import threading
import time

import msgspec

from .answers import HttpAnswer, error_response, success_response
from .bodies import PointBody, Points

ENVIRONMENT_VARIABLE = "RAFTNODE_POINTS"
LEAVING_SECONDS = 0.01  # from a point to the crash there: what other threads are doing goes on for a moment
STALL_SECONDS = 0.5


def are_asked_for() -> bool:
    """Whether this process may be set off."""
    return bool(os.environ.get(ENVIRONMENT_VARIABLE))


class Failpoints:
    """What has been set off, and what has come of it in this life. Methods may be called from any thread."""

    def __init__(self, *, allowed: bool) -> None:
        self._allowed = allowed
        self._orders: dict[str, PointBody] = {}
        self._sprung: list[str] = []
        self._lock = threading.Lock()

    def answer(self, order: PointBody | None) -> HttpAnswer:
        """Takes an order, if there is one, in the place of an earlier one for the same point; says what waits and what has sprung."""
        if not self._allowed:
            return error_response(
                403, "no-points", "only nodes started with RAFTNODE_POINTS=1 have points", definite=True
            )
        with self._lock:
            if order is not None:
                self._orders[order.point] = order
            return success_response(Points(tuple(self._orders), tuple(self._sprung)))

    def passes(self, point: str) -> None:
        """The node's work has come to a point. Raises OSError where it is to fail there."""
        order = self._due(point) if self._orders else None
        if order is None:
            return
        if order.act == "stall":
            time.sleep(STALL_SECONDS)
        elif order.act == "fail":
            raise OSError(errno.EIO, f"asked to fail at the point {point}")
        else:
            time.sleep(LEAVING_SECONDS)
            os.kill(os.getpid(), signal.SIGKILL)

    def _due(self, point: str) -> PointBody | None:
        with self._lock:
            order = self._orders.pop(point, None)
            if order is None or order.nth == 1:
                self._sprung += [point] if order else []
                return order
            self._orders[point] = msgspec.structs.replace(order, nth=order.nth - 1)
            return None
