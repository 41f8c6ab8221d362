"""An HTTP/1.1 connection that behaves like `http.client.HTTPConnection`, but uses less CPU time.

It saves time in two ways. It sends a request's headers and body in one write instead of two. It also parses a simple
response with one regular expression, whereas `http.client` uses Python's e-mail parser.

`http.client` still formats the request headers, which are then cached, and parses all unusual responses. So this
connection performs the same validation and raises the same exceptions.
"""

from __future__ import annotations

import io
import re
import select
import socket
from collections.abc import Callable, Mapping
from email.message import Message
from functools import lru_cache, partial
from http.client import HTTPConnection, HTTPResponse, IncompleteRead, parse_headers
from typing import Any, NamedTuple, cast

RECEIVE_BYTES = 16_384
CACHED_HEADS = 1024
# If a request has one of these headers, `http.client` does not add a Content-Length.
FRAMING_HEADERS = frozenset({"content-length", "transfer-encoding"})
IPV4_ADDRESS = re.compile(r"\d+\.\d+\.\d+\.\d+")

# PLAIN_HEAD matches the head of a response that has a body of known length and leaves the connection open.
_OTHER_HEADERS = rb"""
    (?: (?! content-length: | transfer-encoding: | connection:(?!\ keep-alive\r) ) [\w-]+ : [\t\ -~]* \r\n ){0,40}
"""
PLAIN_HEAD = re.compile(
    rb"(?-i:HTTP)/1\.1\ (?!204|304) (?P<status>[2-5]\d\d) (?:\ [\ -~]*)? \r\n"
    rb"(?P<headers> %s content-length:\ * (?P<length>\d{1,9}) \r\n %s \r\n)" % (_OTHER_HEADERS, _OTHER_HEADERS),
    re.IGNORECASE | re.VERBOSE,
)


class RawResponse(NamedTuple):
    status: int
    headers: Message | bytes
    """The headers, or their raw bytes. Parsing is deferred, because few adapters read headers."""
    content: bytes
    will_close: bool


def parse_headers_if_raw(headers: Message | bytes) -> Message:
    if isinstance(headers, bytes):
        return parse_headers(io.BytesIO(headers))
    return headers


class HttpConnection:
    """One connection, used by one thread. It never reconnects, repeats a request or follows a redirect."""

    def __init__(self, host: str, port: int, timeout_seconds: float) -> None:
        """Connects. Raises `OSError` if the connection fails."""
        self._host, self._port = host, port
        self._socket = _open_tcp_connection(host, port, timeout_seconds)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Use a non-blocking socket with poll(). Python's socket timeouts would cost two more system calls for each
        # request: one to set the timeout, and one to wait before the write.
        self._socket.setblocking(False)
        self._poller = select.poll()
        self._poller.register(self._socket, select.POLLIN)

    def exchange(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str], timeout_seconds: float
    ) -> RawResponse:
        """Sends a request and reads the whole response. The timeout applies to each wait for the server.

        Raises `OSError` or `HTTPException` on failure. The caller must then close the connection.
        """
        head = _render_head(self._host, self._port, method, path, tuple(headers.items()), has_body=body is not None)
        body = body or b""
        self._send_bytes((b"%d" % len(body)).join(head) + body, timeout_seconds)
        received = self._receive_bytes(timeout_seconds)
        plain = PLAIN_HEAD.match(received)
        if plain is None or method == "HEAD":
            return self._parse_with_http_client(method, received, timeout_seconds)
        content, length = received[plain.end() :], int(plain["length"])
        if len(content) != length:
            content = self._read_content(content, length, timeout_seconds)
        return RawResponse(int(plain["status"]), plain["headers"], content, will_close=False)

    def _send_bytes(self, data: bytes, timeout_seconds: float) -> None:
        try:
            sent = self._socket.send(data)
        except BlockingIOError:
            sent = 0
        if sent < len(data):
            self._socket.settimeout(timeout_seconds)
            self._socket.sendall(data[sent:])
            self._socket.setblocking(False)

    def _receive_bytes(self, timeout_seconds: float) -> bytes:
        if not self._poller.poll(max(0.0, timeout_seconds) * 1000):
            raise TimeoutError("timed out")
        return self._socket.recv(RECEIVE_BYTES)

    def _receive_with_quick_ack(self, timeout_seconds: float) -> bytes:
        # Acknowledge received data at once. Linux would otherwise delay the ACK for the first part of a response by 40
        # ms. A server that uses Nagle's algorithm waits for that ACK before it sends the rest.
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        return self._receive_bytes(timeout_seconds)

    def _read_content(self, received: bytes, length: int, timeout_seconds: float) -> bytes:
        stream = _ResponseStream(received, partial(self._receive_with_quick_ack, timeout_seconds))
        content = stream.makefile("rb").read(length)
        if len(content) < length:
            raise IncompleteRead(content, length - len(content))
        return content

    def _parse_with_http_client(self, method: str, received: bytes, timeout_seconds: float) -> RawResponse:
        stream = _ResponseStream(received, partial(self._receive_with_quick_ack, timeout_seconds))
        with HTTPResponse(cast("socket.socket", stream), method=method) as response:
            response.begin()
            return RawResponse(response.status, response.headers, response.read(), response.will_close)

    def close(self) -> None:
        self._socket.close()


def _open_tcp_connection(host: str, port: int, timeout_seconds: float) -> socket.socket:
    """Opens a TCP connection.

    An IPv4 address needs no name lookup, so this skips `getaddrinfo` for it. That saves CPU time during faults, when
    clients reconnect very often.
    """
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
    """A stream of an HTTP response's bytes. It first returns the bytes already received, and then reads the socket."""

    def __init__(self, received: bytes, receive_more: Callable[[], bytes]) -> None:
        self._receive_more = receive_more
        self._received = io.BytesIO(received)

    def makefile(self, _mode: str) -> io.BufferedReader:
        """Imitates `socket.makefile`, which is the only method that `HTTPResponse` calls on its socket."""
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if count := self._received.readinto(buffer):
            return count
        self._received = io.BytesIO(self._receive_more())
        return self._received.readinto(buffer)


class _RequestRecorder(HTTPConnection):
    """Records the bytes that `http.client` would send."""

    def __init__(self, host: str, port: int) -> None:
        super().__init__(host, port)
        self.writes: list[bytes] = []

    def send(self, data: Any) -> None:
        self.writes.append(data)


@lru_cache(CACHED_HEADS)
def _render_head(
    host: str, port: int, method: str, path: str, headers: tuple[tuple[str, str], ...], *, has_body: bool
) -> tuple[bytes, ...]:
    """Returns a request's start line and headers as two byte strings, with a gap for the Content-Length value.

    Returns a single byte string if the caller does not need to insert a length.
    """
    recorder = _RequestRecorder(host, port)
    recorder.request(method, path, b"" if has_body else None, dict(headers))
    head = recorder.writes[0]
    if not has_body or any(name.lower() in FRAMING_HEADERS for name, _ in headers):
        return (head,)
    before, _, after = head.partition(b"\r\nContent-Length: 0")
    return before + b"\r\nContent-Length: ", after
