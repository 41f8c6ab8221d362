"""Queues that are lists of the small store."""

from __future__ import annotations

import json
import socket
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone, System


class Confirmed(System):
    """Is not wrong."""

    port = Right.port
    command, leads, call = Right.command, Right.leads, Right.call

    def enqueue(self, node: Node, key: str, element: str) -> None:
        self.call(node, "append", key, element=element)

    def dequeue(self, node: Node, key: str) -> Any:
        return self.call(node, "take", key).json["value"]


class HandsOut(Confirmed):
    """Is not wrong: an element that was handed out comes back, unless its client confirms it."""

    def dequeue(self, node: Node, key: str) -> Any:
        if node.name != "n1":
            raise NotDone("not the primary", leader="n1")
        with closing(HTTPConnection(node.host, node.port, timeout=node.seconds)) as connection:
            try:
                element = tell(connection, f"/lend/{key}")["value"]
            except (OSError, HTTPException) as error:
                raise NotDone("not confirmed") from error
            tell(connection, f"/confirm/{key}")
            return element


def tell(connection: HTTPConnection, path: str) -> Any:
    connection.request("POST", path, "{}")
    return json.loads(connection.getresponse().read())


class Unconfirmed(Confirmed):
    """Does not wait until the store says that it has the element."""

    def enqueue(self, node: Node, key: str, element: str) -> None:
        if node.name != "n1":
            raise NotDone("not the primary", leader="n1")
        body = json.dumps({"element": element})
        request = f"POST /append/{key} HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n{body}"
        with socket.create_connection((node.host, node.port), node.seconds) as stream:
            stream.sendall(request.encode())


class Newest(Confirmed):
    """Says that an empty queue has an element."""

    def dequeue(self, node: Node, key: str) -> Any:
        return super().dequeue(node, key) or "0"


class Delivers(Confirmed):
    """Is not wrong: what is received comes again, unless its client acknowledges it."""

    def receive(self, node: Node, key: str) -> Any:
        if node.name != "n1":
            raise NotDone("not the primary", leader="n1")
        connection = HTTPConnection(node.host, node.port, timeout=node.seconds)
        element = tell(connection, f"/lend/{key}")["value"]
        return element and (element, lambda: tell(connection, f"/confirm/{key}"))


class AcknowledgesAtOnce(Delivers):
    """Loses an element if the answer to its acknowledgement is lost: nobody has it, and it does not come again."""

    def receive(self, node: Node, key: str) -> Any:
        element, acknowledge = super().receive(node, key) or (None, None)
        if acknowledge:
            acknowledge()
        return element and (element, lambda: None)
