"""A client within the node: it reads again and again, since a node that knows a leader may still be unable to serve."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from .answers import Asked, HttpAnswer
from .messages import Read

PROBE_INTERVAL_SECONDS = 1.0  # between two reads
RETRY_INTERVAL_SECONDS = 0.1  # the same until one is confirmed
NOTHING = Asked("pulse", Read(""), None, "")  # no key is empty


class ReadinessProbe:
    """Stands where the connections of clients stand: it has a question open, and is answered."""

    def __init__(self, ask: Callable[[Asked, ReadinessProbe], int]) -> None:
        self._ask = ask
        self.confirmed_at_ns = 0  # nanoseconds, monotonic; 0: no read was confirmed yet

    def send_probe(self) -> None:
        self._ask(NOTHING, self)

    def get_pending_request(self) -> Asked:
        return NOTHING

    def send_response(self, answer: HttpAnswer) -> None:
        confirmed = answer.status == 404
        if confirmed:
            self.confirmed_at_ns = time.monotonic_ns()
        asyncio.get_running_loop().call_later(
            PROBE_INTERVAL_SECONDS if confirmed else RETRY_INTERVAL_SECONDS, self.send_probe
        )

    def abort(self) -> None:
        """The node ends."""
