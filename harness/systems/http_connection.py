"""The HTTP/1.1 connection behind `ask`. It behaves like `http.client.HTTPConnection` at a fraction of the CPU time.

`http.client` sends the head and the body of a request separately, and parses every response's headers as an e-mail.
Here a request is one write, and a plain response with a Content-Length is recognized by one regular expression.
`http.client` still renders each distinct request head and parses every other response, so its checks and exceptions
apply unchanged.
"""

from __future__ import annotations

import io
import re
import socket
from collections.abc import Mapping
from email.message import Message
from functools import lru_cache
from http.client import HTTPConnection, HTTPResponse, IncompleteRead, parse_headers
from typing import Any, NamedTuple, cast

RECEIVE_BYTES = 16_384
CACHED_HEADS = 1024
IPV4_ADDRESS = re.compile(r"\d+\.\d+\.\d+\.\d+")

# The head of a response that has a body of known length and leaves the connection open.
_OTHER_HEADERS = rb"""
    (?: (?! content-length: | transfer-encoding: | connection:(?!\ keep-alive\r) ) [\w-]+ : [\t\ -~]* \r\n ){0,40}
"""
PLAIN_HEAD = re.compile(
    rb"(?-i:HTTP)/1\.1\ (?!204|304) (?P<status>[2-5]\d\d) (?:\ [\ -~]*)? \r\n"
    rb"(?P<headers> %s content-length:\ * (?P<length>\d{1,9}) \r\n %s \r\n)" % (_OTHER_HEADERS, _OTHER_HEADERS),
    re.IGNORECASE | re.VERBOSE,
)


class HttpResponse(NamedTuple):
    status: int
    headers: Message | bytes  # bytes: not parsed yet, because few adapters read them; see `parsed_headers`
    content: bytes
    will_close: bool


def parsed_headers(headers: Message | bytes) -> Message:
    if isinstance(headers, bytes):
        return parse_headers(io.BytesIO(headers))
    return headers


class HttpConnection:
    """One connection, used by one thread. It never reconnects, repeats a request or follows a redirect."""

    def __init__(self, host: str, port: int, timeout_seconds: float) -> None:
        """Connects. Raises `OSError`."""
        self._host, self._port = host, port
        self._socket = _connect(host, port, timeout_seconds)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def exchange(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str], timeout_seconds: float
    ) -> HttpResponse:
        """Sends a request and reads the whole response. The timeout applies to each wait for the server.

        Raises `OSError` or `HTTPException`; the connection must be closed then.
        """
        body_length = None if body is None else len(body)
        head = _render_head(self._host, self._port, method, path, body_length, tuple(headers.items()))
        self._socket.settimeout(timeout_seconds)
        self._socket.sendall(head + (body or b""))
        received = self._socket.recv(RECEIVE_BYTES)
        plain = PLAIN_HEAD.match(received)
        if plain is None or method == "HEAD":
            return self._read_any_response(method, received)
        content, length = received[plain.end() :], int(plain["length"])
        if len(content) != length:
            content = self._read_content(content, length)
        return HttpResponse(int(plain["status"]), plain["headers"], content, will_close=False)

    def _read_content(self, received: bytes, length: int) -> bytes:
        content = _ResponseStream(self._socket, received).makefile("rb").read(length)
        if len(content) < length:
            raise IncompleteRead(content, length - len(content))
        return content

    def _read_any_response(self, method: str, received: bytes) -> HttpResponse:
        stream = _ResponseStream(self._socket, received)
        with HTTPResponse(cast("socket.socket", stream), method=method) as response:
            response.begin()
            return HttpResponse(response.status, response.headers, response.read(), response.will_close)

    def close(self) -> None:
        self._socket.close()


def _connect(host: str, port: int, timeout_seconds: float) -> socket.socket:
    """Skips the resolver for an IPv4 address, since clients connect again and again while a node is down."""
    if not IPV4_ADDRESS.fullmatch(host):
        return socket.create_connection((host, port), timeout_seconds)
    connection = socket.socket()
    try:
        connection.settimeout(timeout_seconds)
        connection.connect((host, port))
    except BaseException:
        connection.close()
        raise
    return connection


class _ResponseStream(io.RawIOBase):
    """Yields the bytes of a response that have been received already, and then those from the socket."""

    def __init__(self, connection: socket.socket, received: bytes) -> None:
        self._socket = connection
        self._received = io.BytesIO(received)

    def makefile(self, _mode: str) -> io.BufferedReader:
        """This is all that `HTTPResponse` needs of a socket."""
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if count := self._received.readinto(buffer):
            return count
        # Linux would acknowledge the first part of a response 40 ms late, and many servers send the rest only then.
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        return self._socket.recv_into(buffer)


class _RequestRecorder(HTTPConnection):
    """Collects what `http.client` would send."""

    def __init__(self, host: str, port: int) -> None:
        super().__init__(host, port)
        self.writes: list[bytes] = []

    def send(self, data: Any) -> None:
        self.writes.append(data)


@lru_cache(CACHED_HEADS)
def _render_head(
    host: str, port: int, method: str, path: str, body_length: int | None, headers: tuple[tuple[str, str], ...]
) -> bytes:
    recorder = _RequestRecorder(host, port)
    body = None if body_length is None else bytes(body_length)
    recorder.request(method, path, body, dict(headers))
    return recorder.writes[0]
