"""Wrong adapters that hide errors from the harness."""

from __future__ import annotations

import contextlib
import json
import urllib.request

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone, http_request


class ReturnsNoneOnError(Right):
    """Reports a key as missing if the read fails."""

    def read(self, node: Node, key: str) -> str | None:
        try:
            return super().read(node, key)
        except OSError:
            return None


class IgnoresWriteErrors(Right):
    """Opens a connection for each write, and returns normally if the write fails."""

    def write(self, node: Node, key: str, value: str) -> None:
        if node.name != "n1":
            raise NotDone("not the primary", leader="n1")
        with contextlib.suppress(OSError):
            body = json.dumps({"value": value}).encode()
            urllib.request.urlopen(f"http://{node.address}/put/{key}", body, timeout=node.seconds).close()


class IgnoresHttpStatus(Right):
    """Ignores the response, although two of three nodes respond that they are not the primary."""

    def write(self, node: Node, key: str, value: str) -> None:
        http_request(node, "POST", f"/put/{key}", {"value": value})
