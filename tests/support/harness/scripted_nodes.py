"""A node that only speaks HTTP and says what a test has told it to say, or nothing, or breaks off."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import msgspec

Headers = dict[str, str]


class ReceivedRequest(msgspec.Struct, frozen=True):
    """One request, as it arrived."""

    node: str
    method: str
    path: str
    key: str  # the Idempotency-Key, "" where there was none
    body: Any


class HttpReply(msgspec.Struct, frozen=True):
    """An answer."""

    status: int
    body: Any
    headers: Headers = {}


class NoReply(msgspec.Struct, frozen=True):
    """The request is taken, and never answered."""


class CloseConnection(msgspec.Struct, frozen=True):
    """The connection is closed instead of an answer."""

    partial_response: bytes = b""  # sent before


Reaction = HttpReply | NoReply | CloseConnection
React = Callable[[ReceivedRequest], Reaction]


def error_reply(status: int, code: str, *, definite: bool, leader: str = "", **headers: str) -> HttpReply:
    """An error in the node's own form."""
    named = {"leader": leader} if leader else {}
    return HttpReply(
        status,
        {"code": code, "message": "as told", "definite": definite, **named},
        {name.replace("_", "-"): value for name, value in headers.items()},
    )


class ScriptedNodes:
    """Some nodes in a thread of their own. Sessions are opened by all of them unless a test says otherwise."""

    def __init__(self, nodes: tuple[str, ...]) -> None:
        self.nodes = nodes
        self.requests: list[ReceivedRequest] = []  # of operations, in the order in which they came
        self.sessions = 0
        self.handlers: dict[str, React] = {}
        self.ports: dict[str, int] = {}
        self._servers: dict[str, asyncio.Server] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        for node in nodes:
            self._do(self._listen(node))

    def open_session(self) -> HttpReply:
        self.sessions += 1
        return HttpReply(200, {"session": f"s{self.sessions}"})

    def reset(self) -> None:
        """Nobody has asked yet, and nothing was told; all listen."""
        self.requests.clear()
        self.handlers.clear()
        for node in self.nodes:
            if not self._servers[node].is_serving():
                self._do(self._listen(node))

    def close(self) -> None:
        for node in self.nodes:
            self.stop_listening(node)
        self._do(self._end())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def stop_listening(self, node: str) -> None:
        """From now on connections to this node are refused."""
        self._do(self._stop(node))

    def idempotency_keys(self) -> list[str]:
        return [each.key for each in self.requests]

    def contacted_nodes(self) -> list[str]:
        """Which nodes were asked, in order."""
        return [each.node for each in self.requests]

    def _do(self, what: Any) -> None:
        asyncio.run_coroutine_threadsafe(what, self._loop).result(10)

    async def _listen(self, node: str) -> None:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.current_task()
            assert task is not None
            self._tasks.add(task)
            try:
                await self._serve(node, reader, writer)
            except (asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError):
                pass
            finally:
                writer.transport.abort()
                self._tasks.discard(task)

        server = await asyncio.start_server(serve, "127.0.0.1", self.ports.get(node, 0))
        self._servers[node] = server
        self.ports[node] = server.sockets[0].getsockname()[1]

    async def _stop(self, node: str) -> None:
        self._servers[node].close()

    async def _end(self) -> None:
        under_way = list(self._tasks)
        for task in under_way:
            task.cancel()
        await asyncio.gather(*under_way, return_exceptions=True)

    async def _serve(self, node: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            method, path, _ = first.split(" ")
            headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
            data = await reader.readexactly(int(headers.get("content-length", "0")))
            body = msgspec.json.decode(data) if data else None
            seen = ReceivedRequest(node, method, path, headers.get("idempotency-key", ""), body)
            if path == "/sessions" and path not in self.handlers:
                reaction: Reaction = self.open_session()
            else:
                self.requests.append(seen)
                reaction = self.handlers[path if path in self.handlers else node](seen)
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
                    writer.write(_bytes_of(reaction))


def _bytes_of(says: HttpReply) -> bytes:
    body = says.body if isinstance(says.body, bytes) else msgspec.json.encode(says.body)
    headers = {"content-type": "application/json", "content-length": str(len(body)), **says.headers}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"HTTP/1.1 {says.status} As told\r\n{lines}\r\n".encode() + body
