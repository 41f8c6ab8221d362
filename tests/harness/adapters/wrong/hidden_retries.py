"""Wrong adapters that retry updates by themselves, so that an update can take effect twice."""

from __future__ import annotations

import http.client
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone
from splitbrain.harness.adapters.stores.etcd import Etcd


class TriesThreeTimes(Right):
    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        for retries_left in (2, 1, 0):
            try:
                return super().call(node, action, key, **body)
            except OSError:
                if not retries_left:
                    raise
        raise AssertionError


class RetriesAfterReset(Right):
    """Retries at once if the connection was closed, as many HTTP libraries do."""

    def write(self, node: Node, key: str, value: str) -> None:
        try:
            super().write(node, key, value)
        except (ConnectionError, http.client.HTTPException):
            super().write(node, key, value)


class EtcdRetriesAnyError(Etcd):
    """Is meant to retry only after a conflicting update, but retries after any error."""

    def append(self, node: Node, key: str, element: str) -> None:
        for _ in range(5):
            try:
                return super().append(node, key, element)
            except OSError:
                continue
        raise NotDone("too many conflicting updates", final=True)
