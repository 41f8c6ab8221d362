"""Correct and wrong adapters for queues, which are stored as lists in the small store."""

from __future__ import annotations

import json
import socket
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone, System


class CorrectQueue(System):
    port = Right.port
    command, is_leader, call = Right.command, Right.is_leader, Right.call

    def enqueue(self, node: Node, key: str, element: str) -> None:
        self.call(node, "append", key, element=element)

    def dequeue(self, node: Node, key: str) -> Any:
        return self.call(node, "take", key).json["value"]


class ConfirmsDequeue(CorrectQueue):
    """This adapter is correct. The store puts a dequeued element back unless the client confirms it."""

    def dequeue(self, node: Node, key: str) -> Any:
        if node.name != "n1":
            raise NotDone("not the primary", leader="n1")
        with closing(HTTPConnection(node.host, node.port, timeout=node.seconds)) as connection:
            try:
                element = post_json(connection, f"/lend/{key}")["value"]
            except (OSError, HTTPException) as error:
                raise NotDone("not confirmed") from error
            post_json(connection, f"/confirm/{key}")
            return element


def post_json(connection: HTTPConnection, path: str) -> Any:
    connection.request("POST", path, "{}")
    return json.loads(connection.getresponse().read())


class IgnoresEnqueueResponse(CorrectQueue):
    """Does not wait for the store to confirm an enqueue."""

    def enqueue(self, node: Node, key: str, element: str) -> None:
        if node.name != "n1":
            raise NotDone("not the primary", leader="n1")
        body = json.dumps({"element": element})
        request = f"POST /append/{key} HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n{body}"
        with socket.create_connection((node.host, node.port), node.seconds) as stream:
            stream.sendall(request.encode())


class InventsElement(CorrectQueue):
    """Returns an element from an empty queue."""

    def dequeue(self, node: Node, key: str) -> Any:
        return super().dequeue(node, key) or "0"


class CorrectWorkQueue(CorrectQueue):
    """This adapter is correct. The store redelivers an element unless the client acknowledges it."""

    def receive(self, node: Node, key: str) -> Any:
        if node.name != "n1":
            raise NotDone("not the primary", leader="n1")
        connection = HTTPConnection(node.host, node.port, timeout=node.seconds)
        element = post_json(connection, f"/lend/{key}")["value"]
        return element and (element, lambda: post_json(connection, f"/confirm/{key}"))


class AcknowledgesAtOnce(CorrectWorkQueue):
    """Acknowledges inside `receive`, so the element is gone if the response to the acknowledgement is lost."""

    def receive(self, node: Node, key: str) -> Any:
        element, acknowledge = super().receive(node, key) or (None, None)
        if acknowledge:
            acknowledge()
        return element and (element, lambda: None)
