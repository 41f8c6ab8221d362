"""Fake HTTP nodes that respond as a test prescribes: with a reply, with silence, or by closing the connection."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import msgspec

Headers = dict[str, str]


class ReceivedRequest(msgspec.Struct, frozen=True):
    """A request that a node has received."""

    node: str
    method: str
    path: str
    key: str  # This is the header Idempotency-Key, or "" if the request has none.
    body: Any


class HttpReply(msgspec.Struct, frozen=True):
    """The node sends this response."""

    status: int
    body: Any
    headers: Headers = {}


class NoReply(msgspec.Struct, frozen=True):
    """The node reads the request and never responds."""


class CloseConnection(msgspec.Struct, frozen=True):
    """The node sends `partial_response`, and then closes the connection."""

    partial_response: bytes = b""


Reaction = HttpReply | NoReply | CloseConnection
RequestHandler = Callable[[ReceivedRequest], Reaction]


def error_reply(status: int, code: str, *, definite: bool, leader: str = "", **headers: str) -> HttpReply:
    """Returns an error response in the format of the built-in store."""
    leader_field = {"leader": leader} if leader else {}
    return HttpReply(
        status,
        {"code": code, "message": "as told", "definite": definite, **leader_field},
        {name.replace("_", "-"): value for name, value in headers.items()},
    )


class ScriptedNodes:
    """Runs the nodes in a background thread. Every node opens sessions, unless `handlers` has "/sessions"."""

    def __init__(self, nodes: tuple[str, ...]) -> None:
        self.nodes = nodes
        self.requests: list[ReceivedRequest] = []  # Requests that open a session by default are not listed.
        self.sessions = 0
        self.handlers: dict[str, RequestHandler] = {}
        self.ports: dict[str, int] = {}
        self._servers: dict[str, asyncio.Server] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        for node in nodes:
            self._run_on_loop(self._listen(node))

    def open_session(self) -> HttpReply:
        self.sessions += 1
        return HttpReply(200, {"session": f"s{self.sessions}"})

    def reset(self) -> None:
        """Forgets all requests and handlers, and makes all nodes listen again."""
        self.requests.clear()
        self.handlers.clear()
        for node in self.nodes:
            if not self._servers[node].is_serving():
                self._run_on_loop(self._listen(node))

    def close(self) -> None:
        for node in self.nodes:
            self.stop_listening(node)
        self._run_on_loop(self._cancel_connections())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def stop_listening(self, node: str) -> None:
        """Makes the node refuse new connections."""
        self._run_on_loop(self._close_server(node))

    def idempotency_keys(self) -> list[str]:
        return [request.key for request in self.requests]

    def contacted_nodes(self) -> list[str]:
        """Returns the node of each request, in order."""
        return [request.node for request in self.requests]

    def _run_on_loop(self, coroutine: Any) -> None:
        asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(10)

    async def _listen(self, node: str) -> None:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.current_task()
            assert task is not None
            self._tasks.add(task)
            try:
                await self._serve_connection(node, reader, writer)
            except (asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError):
                pass
            finally:
                writer.transport.abort()
                self._tasks.discard(task)

        server = await asyncio.start_server(serve, "127.0.0.1", self.ports.get(node, 0))
        self._servers[node] = server
        self.ports[node] = server.sockets[0].getsockname()[1]

    async def _close_server(self, node: str) -> None:
        self._servers[node].close()

    async def _cancel_connections(self) -> None:
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve_connection(self, node: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            request_line, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            method, path, _ = request_line.split(" ")
            headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
            data = await reader.readexactly(int(headers.get("content-length", "0")))
            body = msgspec.json.decode(data) if data else None
            request = ReceivedRequest(node, method, path, headers.get("idempotency-key", ""), body)
            if path == "/sessions" and path not in self.handlers:
                reaction: Reaction = self.open_session()
            else:
                self.requests.append(request)
                reaction = self.handlers[path if path in self.handlers else node](request)
            match reaction:
                case NoReply():
                    await reader.read()
                    return
                case CloseConnection():
                    writer.write(reaction.partial_response)
                    await writer.drain()
                    writer.close()
                    return
                case HttpReply():
                    writer.write(_encode_reply(reaction))


def _encode_reply(reply: HttpReply) -> bytes:
    body = reply.body if isinstance(reply.body, bytes) else msgspec.json.encode(reply.body)
    headers = {"content-type": "application/json", "content-length": str(len(body)), **reply.headers}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"HTTP/1.1 {reply.status} As told\r\n{lines}\r\n".encode() + body
