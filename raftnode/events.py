"""Encodes a node's protocol events, such as elections, votes, appends, truncations and commits, as JSON lines.

Each line is an object {"v", "t", "node", "kind", ...}, where `t` is the host's monotonic clock in nanoseconds.

The server writes all lines from one iteration of its event loop in one call. So several nodes can share a file without
mixing up their lines.

An event is written before its effects reach the disk or a peer. So `kill -9` cannot lose an event whose effects are
visible to others. There is one exception: if the output is a pipe and that pipe is full, events can be lost.

Most events come from the Raft logic. The server adds `ready`, `torn-tail` and `stopping`, and `event_log_writer.py`
adds warnings about missing lines.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

VERSION = 1


class EventLog:
    """Buffers event lines until the caller takes them for writing."""

    __slots__ = ("_encoder", "_lines", "_node")

    def __init__(self, node: str) -> None:
        self._node = node
        self._encoder = msgspec.json.Encoder()
        self._lines: list[bytes] = []

    def add(self, kind: str, fields: Mapping[str, Any], now: int) -> None:
        """Buffers one event. `now` is in nanoseconds."""
        self._lines.append(self._encoder.encode({"v": VERSION, "t": now, "node": self._node, "kind": kind, **fields}))

    def take(self) -> bytes:
        """Returns the buffered lines, each ending in a newline, and clears the buffer."""
        if not self._lines:
            return b""
        self._lines.append(b"")
        text = b"\n".join(self._lines)
        self._lines.clear()
        return text
