"""Errors that nobody hears of."""

from __future__ import annotations

import contextlib
import json
import urllib.request

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone, ask


class Nothing(Right):
    """What cannot be read is not there."""

    def read(self, node: Node, key: str) -> str | None:
        try:
            return super().read(node, key)
        except OSError:
            return None


class Best(Right):
    """Writes as well as it can, over a connection for each operation."""

    def write(self, node: Node, key: str, value: str) -> None:
        if node.name != "n1":
            raise NotDone("not the primary", leader="n1")
        with contextlib.suppress(OSError):
            body = json.dumps({"value": value}).encode()
            urllib.request.urlopen(f"http://{node.address}/put/{key}", body, timeout=node.seconds).close()


class Status(Right):
    """Does not look at what the node answers: two of three say that they are not the primary."""

    def write(self, node: Node, key: str, value: str) -> None:
        ask(node, "POST", f"/put/{key}", {"value": value})
