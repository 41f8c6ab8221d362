"""Client connections: parses HTTP requests, passes them to the node, writes responses, and enforces resource limits.

Each connection is one asyncio protocol object, which also tracks the pending request, so there is no task per request.
`http_api.py` interprets the requests, and `answers.py` builds the responses.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from email.utils import formatdate
from http import HTTPStatus
from typing import Any, cast

import httptools

from .access import check_authorization
from .answers import Asked, HttpAnswer, error_response
from .bodies import BODY_LIMIT
from .http_api import HEADER_LIMIT, Call, LocalRequest, read_call

# The time that a client has to finish sending a request, or to finish reading a response.
SLOW_CLIENT_TIMEOUT_SECONDS = 10.0
IDLE_TIMEOUT_SECONDS = 75.0
# How long a closing connection keeps reading and discarding input after it has sent its last response.
LINGER_SECONDS = 2.0
# The maximum number of queued requests per connection. Above this, the server stops reading from the connection.
MAX_PIPELINED_REQUESTS = 32
# This limits the total size of the complete and partial request bodies on all connections.
MAX_BUFFERED_BYTES = 256 * 1024 * 1024
MAX_CONTENT_LENGTH_DIGITS = 18
BACKLOG = 1024
# To accept new clients faster, the node listens on this many copies of its socket. That helps because the event loop
# accepts only one connection per socket in each iteration. Keep the number low: a single new client makes the loop call
# `accept` on every copy, and only one call succeeds.
ACCEPTS_PER_ITERATION = 4

_STATUS_LINES = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode()
    for status in HTTPStatus
    if status.value >= 200
}
_RELEVANT_HEADERS = frozenset((b"idempotency-key", b"authorization", b"content-length", b"expect", b"host"))
_CONTINUE_RESPONSE = b"HTTP/1.1 100 Continue\r\n\r\n"
# This matches the "http://host" prefix of a request target in absolute form (RFC 9112, 3.2.2).
_SCHEME_AND_AUTHORITY = re.compile(rb"\Ahttps?://[^/?]*", re.IGNORECASE)
_VALID_HOST = re.compile(rb"[\w.~%!$&'()*+,;=:\[\]-]*")  # the characters allowed in a Host header (RFC 3986, 3.2.2)


def select_supported_request_headers(fields: Iterable[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    """Returns the headers that the server uses, by lowercase name. Repeated headers are joined (RFC 9110, 5.3)."""
    headers: dict[bytes, bytes] = {}
    for name, value in fields:
        name = name.lower()
        if name not in _RELEVANT_HEADERS:
            continue
        if name in headers:
            headers[name] += b", " + value
        else:
            headers[name] = value
    return headers


def encode_common_headers(configuration_index: int) -> bytes:
    """Encodes the headers that every response includes: Date, Cache-Control and X-Raft-Members.

    X-Raft-Members is the log index of the current cluster configuration. It lets clients notice membership changes.
    """
    date = formatdate(usegmt=True).encode()
    return b"date: %b\r\ncache-control: no-store\r\nx-raft-members: %d\r\n" % (date, configuration_index)


def encode_response(response: HttpAnswer, common_headers: bytes, *, keep_alive: bool, with_body: bool) -> bytes:
    extra_headers = ""
    if not keep_alive:
        extra_headers = "connection: close\r\n"
    for name, value in response.headers:
        extra_headers += f"{name}: {value}\r\n"
    body = b""
    if with_body:
        body = response.body
    return b"%bcontent-type: %b\r\ncontent-length: %d\r\n%b%b\r\n%b" % (
        _STATUS_LINES[response.status],
        response.content_type.encode(),
        len(response.body),
        common_headers,
        extra_headers.encode("latin-1"),
        body,
    )


class RequestReader:
    """Parses a byte stream into HTTP requests with httptools, and enforces the size limits.

    Each complete request is appended to `queue` as (request, keep-alive flag). For invalid or oversized input, an error
    response is appended instead. The reader then sets `is_finished` and ignores further input.
    """

    def __init__(self) -> None:
        self._parser = httptools.HttpRequestParser(self)
        self.queue: deque[tuple[Call | HttpAnswer, bool]] = deque()
        self.buffered_bytes = 0  # the total size of the request bodies that this reader has buffered
        self.is_finished = False
        self.expects_continue = False  # the client waits for "100 Continue" before it sends the body
        self.on_message_begin()  # initializes the per-request state
        self.in_request = False  # a request has started and is not complete
        self._in_headers = False
        self._in_fields = False  # True while the parser is in the headers or the trailers.

    def feed(self, data: bytes) -> None:
        if self.is_finished:
            return
        self._fields_span_feed = self._in_fields
        self._parse(data)
        if self._in_fields and self._fields_span_feed:
            # Enforce the header size limit even if a client sends one endless header. The parser reports only complete
            # headers, so count the raw bytes instead. All of `data` counts, because the parser was inside the headers
            # both before and after parsing it.
            self._fed_header_bytes += len(data)
            self._check_header_size()

    def _parse(self, data: bytes | memoryview) -> None:
        try:
            while data and not self.is_finished:
                data = self._parse_until_upgrade(data)
        except httptools.HttpParserError as error:
            self._reject(400, "bad-http", f"this is not HTTP/1.1: {error}")

    def _parse_until_upgrade(self, data: bytes | memoryview) -> bytes | memoryview:
        """Feeds `data` to the HTTP parser, and returns the bytes that it has not parsed yet.

        The parser stops early at a request to switch protocols (an Upgrade header). The node does not support that, so
        it treats the request as ordinary HTTP, and the caller continues with the returned bytes.
        """
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            if not self.is_finished:
                self._ignore_upgrade()
            return memoryview(data)[upgrade.args[0] :]
        return b""

    def _ignore_upgrade(self) -> None:
        """Ignores a client's offer to switch protocols, and handles its request as plain HTTP/1.1 (RFC 9110, 7.8).

        When the parser sees an Upgrade header, it stops after the headers and skips the body. So this method feeds the
        headers to a new parser again, without the Upgrade header.
        """
        request_line = b"%b %b HTTP/%b\r\n" % (
            self._parser.get_method(),
            self._target,
            self._parser.get_http_version().encode(),
        )
        fields = b"".join(b"%b: %b\r\n" % (name, value) for name, value in self._fields if name.lower() != b"upgrade")
        self._parser = httptools.HttpRequestParser(self)
        self._parser.feed_data(request_line + fields + b"\r\n")

    @property
    def has_work(self) -> bool:
        """Checks whether the connection must handle a request, send "100 Continue", or close."""
        return bool(self.queue) or self.expects_continue or self.is_finished

    def pop_request(self) -> tuple[Call | HttpAnswer, bool]:
        """Removes and returns the first item of `queue`, which must not be empty."""
        call, keep_alive = self.queue.popleft()
        if isinstance(call, Call):
            self.buffered_bytes -= len(call.body)
        return call, keep_alive

    def _reject(self, status: int, code: str, message: str) -> None:
        if not self.is_finished:
            self.is_finished = True
            self.queue.append((error_response(status, code, message, definite=True), False))

    def _check_header_size(self) -> None:
        if max(self._parsed_header_bytes, self._fed_header_bytes) > HEADER_LIMIT:
            self._reject(431, "headers-too-large", f"path and headers can have at most {HEADER_LIMIT} bytes together")

    def _reject_large_body(self) -> None:
        self.buffered_bytes -= sum(map(len, self._body_parts))
        self._body_parts.clear()
        self._reject(413, "too-large", f"a body can have at most {BODY_LIMIT} bytes")

    # The httptools parser calls the following methods in this order, even for a request that was already rejected.

    def on_message_begin(self) -> None:
        self.in_request = self._in_headers = self._in_fields = True
        # True if the headers (or trailers) that are being parsed are spread over more than one read from the socket.
        self._fields_span_feed = False
        self._target = b""
        self._fields: list[tuple[bytes, bytes]] = []
        self._body_parts: list[bytes] = []
        self._body_bytes = 0
        self._parsed_header_bytes = 0  # the total size of the URL and the headers parsed so far
        # Counts raw bytes of HTTP headers or trailers as they arrive, so that even an unfinished header can hit the
        # size limit. The count may be too low: it skips the socket reads in which the headers begin or end, because
        # those reads may also contain body data.
        self._fed_header_bytes = 0

    def on_url(self, part: bytes) -> None:
        self._target += part
        self._parsed_header_bytes += len(part)
        if self._parsed_header_bytes > HEADER_LIMIT:
            self._check_header_size()

    def on_header(self, name: bytes, value: bytes) -> None:
        self._parsed_header_bytes += len(name) + len(value)
        if self._parsed_header_bytes > HEADER_LIMIT:
            self._check_header_size()
        if self._in_headers:  # ignore HTTP trailers, which must not be treated as headers (RFC 9110, 6.5.1)
            self._fields.append((name, value))

    def on_headers_complete(self) -> None:
        self._in_headers = self._in_fields = False
        self._headers = headers = select_supported_request_headers(self._fields)
        version = self._parser.get_http_version()
        # Only HTTP/1.1 connections are kept open after a response. An HTTP/1.0 client would need the response header
        # "Connection: keep-alive", which this server does not send.
        self._is_http_1_1 = version == "1.1"
        content_length = headers.get(b"content-length", b"0")
        if version == "2.0":
            self._reject(505, "bad-http", "this node speaks HTTP/1.1")
        elif self._is_http_1_1 and (b"host" not in headers or not _VALID_HOST.fullmatch(headers[b"host"])):
            self._reject(400, "bad-http", "a request must have one header Host, with a host and optionally a port")
        elif len(content_length) > MAX_CONTENT_LENGTH_DIGITS or int(content_length) > BODY_LIMIT:
            self._reject_large_body()
        self.expects_continue = (
            self._is_http_1_1 and not self.is_finished and headers.get(b"expect", b"").lower() == b"100-continue"
        )

    def on_chunk_header(self) -> None:
        # The last chunk of a body may be followed by HTTP trailers, which count towards the header size limit. The
        # parser does not say which chunk is the last, so assume that this one is. If body data follows after all,
        # `on_body` resets `_in_fields`.
        self._in_fields = True

    def on_body(self, part: bytes) -> None:
        self._in_fields = self._fields_span_feed = False
        self._body_bytes += len(part)
        if self._body_bytes > BODY_LIMIT:
            self._reject_large_body()
        else:
            self.buffered_bytes += len(part)
            self._body_parts.append(part)

    def on_message_complete(self) -> None:
        self.in_request = self.expects_continue = self._in_fields = False
        method = self._parser.get_method().decode()
        if self.is_finished:
            return
        if self._parser.should_upgrade() and method != "CONNECT":
            # The client wants to switch protocols, which this server does not support. `_ignore_upgrade` will parse the
            # request again without its Upgrade header. The request is queued then, so do not queue it now.
            return
        target = self._target
        if not target.startswith(b"/"):
            target = b"/" + _SCHEME_AND_AUTHORITY.sub(b"", target).removeprefix(b"/")
        headers = self._headers
        body = b"".join(self._body_parts)
        call = Call(method, target, body, headers.get(b"idempotency-key"), headers.get(b"authorization", b""))
        keep_alive = self._is_http_1_1 and self._parser.should_keep_alive() and method != "CONNECT"
        self.queue.append((call, keep_alive))
        self.is_finished = not keep_alive


@dataclass(frozen=True, slots=True)
class NodeHandlers:
    """The callbacks and settings that the node gives to its HTTP connections, for example to submit a request."""

    submit_request: Callable[[Asked, ClientConnection], int]  # Submits a request, and returns its nonzero id.
    cancel_request: Callable[[int], None]  # takes the id of a request whose client has disconnected
    serve_request_without_consensus: Callable[[LocalRequest], HttpAnswer]
    auth_token: bytes  # The bearer token that clients must send, or b"" if authentication is off.
    # Called after each response with the name of the route, the HTTP status, and the latency in seconds.
    record_response_metrics: Callable[[str, int, float], None]


class ConnectionTable:
    """Tracks the open client connections, oldest first, and limits their number, their memory and their idle time."""

    def __init__(self, max_connections: int) -> None:
        self.max_connections = max_connections
        # The number of connections that were closed to stay within the connection limit or the memory limit.
        self.evicted = 0
        self.buffered_bytes = 0  # the size of the request bodies on all open connections
        self.common_headers = b""  # the encoded headers that every response includes
        self._open: dict[ClientConnection, None] = {}

    def __len__(self) -> int:
        return len(self._open)

    def add(self, connection: ClientConnection) -> None:
        """Registers a new connection. If there are too many, closes the oldest one that is not waiting for a response.

        If all older connections are waiting for a response, the new connection is closed instead.
        """
        self._open[connection] = None
        if len(self._open) > self.max_connections:
            self._evict(next((candidate for candidate in self._open if candidate.can_be_evicted()), connection))

    def remove(self, connection: ClientConnection) -> None:
        if connection in self._open:
            del self._open[connection]
            self.buffered_bytes -= connection.buffered_bytes

    def add_buffered_bytes(self, connection: ClientConnection, delta: int) -> None:
        """Adds `delta` to the total size of the buffered request bodies.

        If the total grows beyond `MAX_BUFFERED_BYTES`, closes the connection with the largest buffer.
        """
        if connection not in self._open:
            return
        self.buffered_bytes += delta
        if delta > 0 and self.buffered_bytes > MAX_BUFFERED_BYTES:
            self._evict(max(self._open, key=lambda candidate: candidate.buffered_bytes))

    def _evict(self, connection: ClientConnection) -> None:
        self.evicted += 1
        self.remove(connection)
        connection.abort()

    def close_timed_out(self, now_seconds: float) -> None:
        """Closes idle and slow connections. `now_seconds` is the time of the event loop's clock."""
        timed_out = [connection for connection in self._open if connection.has_timed_out(now_seconds)]
        for connection in timed_out:
            connection.abort()

    def abort_all(self) -> None:
        for connection in list(self._open):
            connection.abort()


class ClientConnection(asyncio.Protocol):
    """One client's connection. Its requests are handled one at a time, in order."""

    def __init__(self, handlers: NodeHandlers, table: ConnectionTable, loop: asyncio.AbstractEventLoop) -> None:
        self._handlers = handlers
        self._table = table
        self._loop = loop
        self._reader = RequestReader()
        self.buffered_bytes = 0  # this connection's share of `ConnectionTable.buffered_bytes`
        self._transport: asyncio.Transport | None = None  # None before the connection is made and after it is lost
        self._pending_token = 0  # the id of the request that awaits a response, or 0 if there is none
        self._pending_request: Asked | None = None
        self._keep_alive = True  # whether the connection stays open after the current response
        self._with_body = True  # false while responding to a HEAD request (RFC 9110, 9.3.2)
        self._received_eof = False
        self._is_draining = False  # the write side is closed, and further input is discarded
        self._is_write_blocked = False
        self._is_read_paused = False  # True while the socket is not read, because too much input is queued
        # The time at which the server began to wait for the client to send or read data. The idle and slow-client
        # timeouts are measured from this time.
        self._waiting_since = loop.time()

    # --- Called by the event loop -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._table.add(self)

    def connection_lost(self, _error: Exception | None) -> None:
        self._transport = None
        self._table.remove(self)
        if self._pending_token:
            self._handlers.cancel_request(self._pending_token)
            self._pending_token = 0

    def data_received(self, data: bytes) -> None:
        if self._is_draining or self._transport is None:
            return
        reader = self._reader
        if not reader.in_request:
            self._waiting_since = self._loop.time()
        reader.feed(data)
        self._report_buffered_bytes()
        if not self._pending_token and reader.has_work:
            self._process_requests()
        if reader.queue and self._is_queue_full() and not self._is_draining:
            self._is_read_paused = True
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        self._received_eof = True
        # The client has stopped sending, but may still be reading. Returning True makes asyncio keep the socket open
        # for the remaining responses.
        return bool(self._pending_token or self._reader.queue)

    def pause_writing(self) -> None:
        self._is_write_blocked = True
        self._waiting_since = self._loop.time()

    def resume_writing(self) -> None:
        self._is_write_blocked = False
        self._waiting_since = self._loop.time()
        self._process_requests()

    # --- Called by the node and the connection table ------------------------------------------------------------------

    def send_response(self, response: HttpAnswer) -> None:
        """Sends the response to the pending request, and continues with the next request."""
        asked = self._pending_request
        assert asked is not None, "an answer without a question"
        self._pending_token = 0
        self._pending_request = None
        self._write_response(asked.route, response)
        if self._transport is not None and (self._reader.has_work or self._received_eof):
            self._process_requests()

    def get_pending_request(self) -> Asked | None:
        return self._pending_request

    def can_be_evicted(self) -> bool:
        return not self._pending_token

    def has_timed_out(self, now_seconds: float) -> bool:
        waited_seconds = now_seconds - self._waiting_since
        if self._is_draining:
            return waited_seconds > LINGER_SECONDS
        if self._is_write_blocked:
            return waited_seconds > SLOW_CLIENT_TIMEOUT_SECONDS
        if self._pending_token:
            # Keep the connection open while the node is working on the client's request. That work has its own timeout.
            return False
        if self._reader.in_request:
            return waited_seconds > SLOW_CLIENT_TIMEOUT_SECONDS
        return waited_seconds > IDLE_TIMEOUT_SECONDS

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    # --- Handling requests --------------------------------------------------------------------------------------------

    def _report_buffered_bytes(self) -> None:
        delta = self._reader.buffered_bytes - self.buffered_bytes
        if delta:
            self.buffered_bytes += delta
            self._table.add_buffered_bytes(self, delta)

    def _is_queue_full(self) -> bool:
        return len(self._reader.queue) > MAX_PIPELINED_REQUESTS or self._reader.buffered_bytes > BODY_LIMIT

    def _handle_http_request(self, call: Call) -> None:
        """Submits a request to the Raft logic, or responds at once if it is invalid or needs no consensus."""
        self._with_body = call.method != "HEAD"
        result = check_authorization(call.target, call.authorization, self._handlers.auth_token) or read_call(call)
        if isinstance(result, Asked):
            self._pending_request = result
            self._pending_token = self._handlers.submit_request(result, self)
        elif isinstance(result, LocalRequest):
            self._write_response(result.name, self._handlers.serve_request_without_consensus(result))
        else:
            self._write_response("refused", result)

    def _process_requests(self) -> None:
        """Handles queued requests in order, until one has to wait for Raft or the socket's send buffer is full.

        Afterwards, sends "100 Continue", closes the connection or resumes reading, as needed.
        """
        queue = self._reader.queue
        while queue and not self._pending_token and not self._is_write_blocked and self._transport is not None:
            call_or_error, self._keep_alive = self._reader.pop_request()
            if isinstance(call_or_error, Call):
                self._handle_http_request(call_or_error)
            else:
                self._with_body = True
                self._write_response("refused", call_or_error)
        self._report_buffered_bytes()
        if self._transport is None or self._is_draining:
            return
        is_idle = not queue and not self._pending_token
        if is_idle and self._reader.expects_continue:
            self._reader.expects_continue = False
            self._transport.write(_CONTINUE_RESPONSE)
        if is_idle and (self._received_eof or self._reader.is_finished):
            self._transport.close()
        elif self._is_read_paused and not self._is_queue_full():
            self._is_read_paused = False
            self._transport.resume_reading()

    def _write_response(self, route: str, response: HttpAnswer) -> None:
        """Writes a response and records its latency.

        The latency of a pipelined request is measured from the previous response on the same connection.
        """
        now = self._loop.time()
        self._handlers.record_response_metrics(route, response.status, now - self._waiting_since)
        self._waiting_since = now
        if self._transport is None:
            return
        headers = self._table.common_headers
        self._transport.write(
            encode_response(response, headers, keep_alive=self._keep_alive, with_body=self._with_body)
        )
        if not self._keep_alive:
            # Close only the write side. Fully closing a socket that has unread input sends a TCP reset, and the client
            # might then lose the response.
            self._is_draining = True
            self._reader.queue.clear()
            if not self._transport.can_write_eof():  # TLS does not support half-closed connections
                self._transport.close()
                return
            self._transport.write_eof()
            if self._is_read_paused:
                self._transport.resume_reading()


async def listen_for_clients(
    make_connection: Callable[[], ClientConnection], address: tuple[str, int], tls_options: Mapping[str, Any]
) -> list[asyncio.Server]:
    """Opens the client port. Raises OSError if it cannot be bound.

    libuv accepts only one connection per listening socket in each loop iteration (libuv pull request 3696), and under
    load an iteration takes milliseconds. If a few hundred clients connected at once, the last ones would wait for a
    second. To accept more per iteration, this function listens on several duplicates of the socket.
    """
    loop = asyncio.get_running_loop()
    first = await loop.create_server(make_connection, *address, backlog=BACKLOG, reuse_address=True, **tls_options)
    servers = [first]
    for listener in first.sockets:
        for _ in range(ACCEPTS_PER_ITERATION - 1):
            duplicate = socket.socket(fileno=os.dup(listener.fileno()))
            servers.append(await loop.create_server(make_connection, sock=duplicate, backlog=BACKLOG, **tls_options))
    return servers
