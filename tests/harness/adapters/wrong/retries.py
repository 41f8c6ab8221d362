"""Clients that try again behind the back of the harness: one write takes effect twice."""

from __future__ import annotations

import http.client
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone
from splitbrain.harness.adapters.stores.etcd import Etcd


class Three(Right):
    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        for left in (2, 1, 0):
            try:
                return super().call(node, what, key, **body)
            except OSError:
                if not left:
                    raise
        raise AssertionError


class AfterABreak(Right):
    """As many HTTP libraries do: only if the connection was closed, and at once."""

    def write(self, node: Node, key: str, value: str) -> None:
        try:
            super().write(node, key, value)
        except (ConnectionError, http.client.HTTPException):
            super().write(node, key, value)


class InALoop(Etcd):
    """Means to try again only if others were quicker."""

    def append(self, node: Node, key: str, element: str) -> None:
        for _ in range(5):
            try:
                return super().append(node, key, element)
            except OSError:
                continue
        raise NotDone("others were quicker each time", final=True)
