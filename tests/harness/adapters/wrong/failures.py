"""Errors that mean "nobody knows" are called failures: what was written then seems to come from nowhere."""

from __future__ import annotations

import http.client
import json
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone


class Timeouts(Right):
    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        try:
            return super().call(node, what, key, **body)
        except TimeoutError as error:
            raise NotDone("timeout") from error


class BrokenConnections(Right):
    """Right about timeouts."""

    def append(self, node: Node, key: str, element: str) -> None:
        try:
            super().append(node, key, element)
        except (ConnectionError, http.client.HTTPException) as error:
            raise NotDone("the connection broke") from error


class RefusedSwaps(Right):
    """A connection for each operation, and whatever goes wrong with a compare-and-set is a refusal."""

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        try:
            connection = http.client.HTTPConnection(node.host, node.port, timeout=node.seconds)
            connection.request("POST", f"/cas/{key}", json.dumps({"expected": expected, "value": value}))
            answer = connection.getresponse()
            answer.read()
        except OSError:
            return False
        if answer.status == 421:
            raise NotDone("not the primary", leader="n1")
        return answer.status == 200
