"""Chooses one of the TCP connections between two nodes, for a fault that delays only that connection."""

from __future__ import annotations

from collections.abc import Hashable

SAMPLED_MESSAGES = 12


class ConnectionPicker:
    """Guesses which TCP connection between two nodes carries replication traffic, so that a fault can delay it.

    The picker looks at the first few messages, and picks the connection with the largest message. The other connections
    most likely carry only heartbeats, which are small.
    """

    def __init__(self) -> None:
        self._sample: list[tuple[int, Hashable]] = []

    def sample_message(self, connection: Hashable, size_bytes: int) -> None:
        if size_bytes and len(self._sample) < SAMPLED_MESSAGES:
            self._sample.append((size_bytes, connection))

    def is_picked_connection(self, connection: Hashable) -> bool:
        if len(self._sample) < SAMPLED_MESSAGES:
            return False
        _, picked_connection = max(self._sample, key=lambda message: message[0])
        return picked_connection == connection
