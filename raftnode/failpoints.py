"""Failpoints: named points in the storage code at which a test can make the node crash, stall or fail.

The points are where a crash is most likely to expose a bug: just before data is written, and between an fsync and the
acknowledgement that depends on it. Failpoints work only if the environment variable RAFTNODE_POINTS is set.
`POST /points` then arms a failpoint, which fires the nth time that it is reached.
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
# A failpoint that crashes the node waits this long before it kills the process. The delay helps tests to catch a node
# that sends a message before its data is on disk: the other threads keep running, so they have time to send that
# message.
CRASH_DELAY_SECONDS = 0.01
STALL_SECONDS = 0.5


def is_enabled() -> bool:
    """Checks whether the environment allows failpoints in this process."""
    return bool(os.environ.get(ENVIRONMENT_VARIABLE))


class Failpoints:
    """Tracks the failpoints that are armed and those that have fired in this process. It is thread-safe."""

    def __init__(self, *, enabled: bool) -> None:
        self._enabled = enabled
        self._armed: dict[str, PointBody] = {}
        self._fired: list[str] = []
        self._lock = threading.Lock()

    def handle_request(self, failpoint: PointBody | None) -> HttpAnswer:
        """Handles a request to /points, and responds with the failpoints that are armed or have fired.

        If `failpoint` is given, it is armed first, replacing any earlier failpoint of the same name.
        """
        if not self._enabled:
            message = "only nodes started with RAFTNODE_POINTS=1 have failpoints"
            return error_response(403, "no-points", message, definite=True)
        with self._lock:
            if failpoint is not None:
                self._armed[failpoint.point] = failpoint
            return success_response(Points(tuple(self._armed), tuple(self._fired)))

    def hit(self, point: str) -> None:
        """Signals that the code has reached the failpoint named `point`, and injects its fault if one is due.

        The fault is a pause, an OSError, or a crash of the node.
        """
        if not self._armed:
            return
        failpoint = self._count_failpoint_hit(point)
        if failpoint is None:
            return
        if failpoint.act == "stall":
            time.sleep(STALL_SECONDS)
        elif failpoint.act == "fail":
            raise OSError(errno.EIO, f"asked to fail at the point {point}")
        else:
            time.sleep(CRASH_DELAY_SECONDS)
            os.kill(os.getpid(), signal.SIGKILL)

    def _count_failpoint_hit(self, point: str) -> PointBody | None:
        """Counts one hit of the failpoint named `point`. Returns the failpoint if it should fire now, or else None.

        For example, a failpoint that was armed with `nth=3` fires on the third hit, and is then disarmed.
        """
        with self._lock:
            failpoint = self._armed.pop(point, None)
            if failpoint is None:
                return None
            if failpoint.nth == 1:
                self._fired.append(point)
                return failpoint
            self._armed[point] = msgspec.structs.replace(failpoint, nth=failpoint.nth - 1)
            return None
