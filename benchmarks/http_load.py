"""Generates closed-loop HTTP load: each connection sends its next request as soon as it has received a response.

The generator does as little as possible, so that the store is the bottleneck. Requests are encoded in advance, and only
the status and the length of a response are parsed.
"""

from __future__ import annotations

import asyncio
import http.client
import time
from collections.abc import Iterator, Sequence
from itertools import cycle
from typing import Any, cast

import msgspec
import uvloop

REQUEST_TIMEOUT_SECONDS = 5.0
_HEAD_END, _LENGTH = b"\r\n\r\n", b"content-length:"


class LoadResult(msgspec.Struct, frozen=True):
    """The throughput and the latencies, in seconds, of one load."""

    rate: float  # The rate counts responses per second.
    p50: float
    p99: float
    client: float  # This is the share of one core that the load generator used.


def encode_request(method: str, path: str, body: bytes = b"") -> bytes:
    return f"{method} {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body


def response_size(data: bytes | bytearray) -> int:
    """Returns the total length of the first response in `data`, or 0 if its header is still incomplete."""
    end = data.find(_HEAD_END)
    if end < 0:
        return 0
    head = data[:end].lower() + b"\r\n"
    start = head.index(_LENGTH) + len(_LENGTH)
    return end + len(_HEAD_END) + int(head[start : head.index(b"\r\n", start)])


class _Connection(asyncio.Protocol):
    def __init__(self, requests: Iterator[bytes], times: list[float], end: float) -> None:
        self.done = asyncio.get_running_loop().create_future()
        self._requests, self._times, self._end = requests, times, end
        self._response = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._send_request()

    def data_received(self, data: bytes) -> None:
        self._response = response = self._response + data if self._response else data
        size = response_size(response)
        if not size or len(response) < size:
            return
        if not response.startswith(b"HTTP/1.1 200"):
            self.done.set_exception(RuntimeError(f"a store under load responded {response[:200]!r}"))
            self._transport.abort()
            return
        now = time.perf_counter()
        self._times.append(now - self._sent_at)
        self._response = b""
        if now < self._end:
            self._send_request()
        else:
            self._transport.abort()

    def connection_lost(self, _error: Exception | None) -> None:
        if not self.done.done():
            self.done.set_result(None)

    def _send_request(self) -> None:
        self._sent_at = time.perf_counter()
        self._transport.write(next(self._requests))


def request_json(port: int, method: str, path: str, body: bytes = b"") -> tuple[int, Any]:
    """Sends one request on a new connection, and returns the status and the decoded body.

    Raises `OSError` if the connection fails or the response is not HTTP.
    """
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=REQUEST_TIMEOUT_SECONDS)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, msgspec.json.decode(response.read())
    except http.client.HTTPException as error:
        raise ConnectionError(f"port {port} does not speak HTTP") from error
    finally:
        connection.close()


async def _run_connections(port: int, requests: Sequence[bytes], connections: int, seconds: float) -> LoadResult:
    loop = asyncio.get_running_loop()
    times: list[float] = []
    request_cycle = cycle(requests)
    started, cpu_seconds = time.perf_counter(), time.process_time()
    end, clients = started + seconds, []
    for _ in range(connections):
        _, client = await loop.create_connection(lambda: _Connection(request_cycle, times, end), "127.0.0.1", port)
        clients.append(client)
    await asyncio.gather(*(client.done for client in clients))
    wall_seconds, cpu_seconds = time.perf_counter() - started, time.process_time() - cpu_seconds
    times.sort()
    return LoadResult(
        len(times) / wall_seconds, times[len(times) // 2], times[int(len(times) * 0.99)], cpu_seconds / wall_seconds
    )


def run_load(port: int, requests: Sequence[bytes], connections: int, seconds: float) -> LoadResult:
    """Sends the requests round-robin for `seconds`. Raises an error for any status other than 200."""
    return asyncio.Runner(loop_factory=uvloop.new_event_loop).run(
        _run_connections(port, requests, connections, seconds)
    )
