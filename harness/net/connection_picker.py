"""Chooses which of the connections between two nodes a fault delays."""

from __future__ import annotations

from collections.abc import Hashable

SAMPLED_MESSAGES = 12  # before one connection is chosen to be held


class ConnectionPicker:
    """Picks the connection with the largest message in a sample. It replicates data, while others send heartbeats."""

    def __init__(self) -> None:
        self._sample: list[tuple[int, Hashable]] = []

    def observe(self, connection: Hashable, size_bytes: int) -> None:
        if size_bytes and len(self._sample) < SAMPLED_MESSAGES:
            self._sample.append((size_bytes, connection))

    def is_picked(self, connection: Hashable) -> bool:
        if len(self._sample) < SAMPLED_MESSAGES:
            return False
        return max(self._sample, key=lambda message: message[0])[1] == connection
