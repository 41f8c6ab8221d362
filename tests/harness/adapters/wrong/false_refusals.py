"""Wrong adapters that report an unknown outcome as a definite failure, so that a write seems to come from nowhere."""

from __future__ import annotations

import http.client
import json
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone


class RefusesOnTimeout(Right):
    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        try:
            return super().call(node, action, key, **body)
        except TimeoutError as error:
            raise NotDone("timeout") from error


class RefusesOnReset(Right):
    """Handles timeouts correctly, but raises NotDone if the connection breaks."""

    def append(self, node: Node, key: str, element: str) -> None:
        try:
            super().append(node, key, element)
        except (ConnectionError, http.client.HTTPException) as error:
            raise NotDone("the connection broke") from error


class FailsCasOnAnyError(Right):
    """Opens a connection for each compare-and-set, and returns False after any error."""

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        try:
            connection = http.client.HTTPConnection(node.host, node.port, timeout=node.seconds)
            connection.request("POST", f"/cas/{key}", json.dumps({"expected": expected, "value": value}))
            response = connection.getresponse()
            response.read()
        except OSError:
            return False
        if response.status == 421:
            raise NotDone("not the primary", leader="n1")
        return response.status == 200
