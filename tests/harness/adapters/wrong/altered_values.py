"""Wrong adapters that change keys or values on their way to the store."""

from __future__ import annotations

import struct

from right import Right

from splitbrain.harness.adapters.api import Node


class TruncatesTo32Bits(Right):
    """Stores each value as a 32-bit integer."""

    def write(self, node: Node, key: str, value: str) -> None:
        super().write(node, key, str(struct.unpack("i", struct.pack("I", int(value) & 0xFFFFFFFF))[0]))


class QuotesElements(Right):
    """Encodes elements as JSON, but does not decode them."""

    def append(self, node: Node, key: str, element: str) -> None:
        super().append(node, key, f'"{element}"')


class TruncatesKeys(Right):
    """Uses only the first two characters of a key."""

    def call(self, node: Node, action: str, key: str, **body: str):
        return super().call(node, action, key[:2], **body)
