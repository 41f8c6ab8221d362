"""Values that come back as something else."""

from __future__ import annotations

import struct

from right import Right

from splitbrain.harness.adapters.api import Node


class Numbers(Right):
    """A value is a number of 32 bits, as far as this author knows."""

    def write(self, node: Node, key: str, value: str) -> None:
        super().write(node, key, str(struct.unpack("i", struct.pack("I", int(value) & 0xFFFFFFFF))[0]))


class Quoted(Right):
    """Elements are stored as JSON, and returned as they are stored."""

    def append(self, node: Node, key: str, element: str) -> None:
        super().append(node, key, f'"{element}"')


class Short(Right):
    """Keys are cut to a length."""

    def call(self, node: Node, what: str, key: str, **body: str):
        return super().call(node, what, key[:2], **body)
