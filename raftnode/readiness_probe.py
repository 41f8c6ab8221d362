"""Tests whether a node is ready to serve clients, by sending it periodic linearizable reads.

Just checking that the node knows a leader would be unreliable, because its requests could still fail.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from .answers import Asked, HttpAnswer
from .messages import Read

PROBE_INTERVAL_SECONDS = 1.0  # the delay before the next probe after a successful read
RETRY_INTERVAL_SECONDS = 0.1  # the delay before the next probe after a failed read
# The probe is a linearizable read of the empty key. Clients cannot write that key, so a successful probe always gets
# "404 Not Found".
PROBE_REQUEST = Asked("pulse", Read(""), None, "")


class ReadinessProbe:
    """Tests whether this node can serve clients, by periodically sending it a linearizable read."""

    def __init__(self, submit_request: Callable[[Asked, ReadinessProbe], int]) -> None:
        self._submit_request = submit_request
        self.confirmed_at_ns = 0  # the monotonic time of the last confirmed read, or 0 before the first one

    def send_probe(self) -> None:
        self._submit_request(PROBE_REQUEST, self)

    def get_pending_request(self) -> Asked:
        return PROBE_REQUEST

    def send_response(self, response: HttpAnswer) -> None:
        """Records whether the test read succeeded, and schedules the next one.

        The server treats the probe like a client connection, so it delivers the read's response by calling this method.
        """
        delay_seconds = RETRY_INTERVAL_SECONDS
        if response.status == 404:
            self.confirmed_at_ns = time.monotonic_ns()
            delay_seconds = PROBE_INTERVAL_SECONDS
        asyncio.get_running_loop().call_later(delay_seconds, self.send_probe)

    def abort(self) -> None:
        """Does nothing. The server calls this while stopping, and the probe has no connection to close."""
