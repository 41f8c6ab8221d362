"""Clients' connections: bytes in, parsed calls to the node, answers out, and the limits that keep the node serving.

One protocol object per connection, and no task per request: the object itself is what waits for the answer. What a call
means is in `http_api.py`, what an answer says in `answers.py`.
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

SLOW_SECONDS = 10.0  # for a whole request to arrive from its first byte on, and for an answer to be taken
IDLE_SECONDS = 75.0  # a connection without a request
LINGER_SECONDS = 2.0  # after an error that closes: the rest of what the client sends is read and thrown away so long
PIPELINE_LIMIT = 32  # if more requests wait on one connection, or bodies of more than BODY_LIMIT, it is not read
BACKLOG = 1024  # new connections that may wait
ACCEPTED_AT_ONCE = 4  # new connections that one turn of the loop takes; each costs a lone one an accept in vain
MAX_BUFFERED_BYTES = 256 * 1024 * 1024  # bytes of bodies that wait on all connections together, whole or not

_HEADS = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode()
    for status in HTTPStatus
    if status.value >= 200
}
_HEEDED = frozenset((b"idempotency-key", b"authorization", b"content-length", b"expect", b"host"))
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
_AUTHORITY = re.compile(rb"\Ahttps?://[^/?]*", re.IGNORECASE)  # that an absolute target begins with (RFC 9112, 3.2.2)
_HOST = re.compile(rb"[\w.~%!$&'()*+,;=:\[\]-]*")  # the characters that it may have (RFC 3986, 3.2.2)


def heeded(fields: Iterable[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    """The headers that mean something here, by their names. Several of one name are one list (RFC 9110, 5.3)."""
    found: dict[bytes, bytes] = {}
    for name, value in fields:
        lowered = name.lower()
        if lowered in _HEEDED:
            found[lowered] = value if lowered not in found else found[lowered] + b", " + value
    return found


def encode_common_headers(membership: int) -> bytes:
    """The headers that every answer has for now. `membership`: the log index of the configuration that this node goes by."""
    return b"date: %b\r\ncache-control: no-store\r\nx-raft-members: %d\r\n" % (
        formatdate(usegmt=True).encode(),
        membership,
    )


def response(answer: HttpAnswer, common: bytes, *, keep_alive: bool, with_body: bool) -> bytes:
    """The bytes of an answer; `common` are the headers that every answer has."""
    more = "" if keep_alive else "connection: close\r\n"
    for name, value in answer.headers:
        more += f"{name}: {value}\r\n"
    head, kind, body = _HEADS[answer.status], answer.content_type.encode(), answer.body
    return b"%bcontent-type: %b\r\ncontent-length: %d\r\n%b%b\r\n%b" % (
        *(head, kind, len(body), common, more.encode("latin-1")),
        body if with_body else b"",
    )


class RequestReader:
    """Cuts a stream of bytes into calls, by httptools, and enforces the limits of size.

    `ready` fills with complete calls, each with whether the connection may go on after it, in order. What is no HTTP or
    over a limit becomes an answer in that queue, the last one: `ended` is true from then on and more bytes are ignored.
    """

    def __init__(self) -> None:
        self._parser = httptools.HttpRequestParser(self)
        self.ready: deque[tuple[Call | HttpAnswer, bool]] = deque()
        self.buffered_bytes = 0  # bytes of bodies that are here, whole or not
        self.begun = False  # a request has begun and is not complete
        self.in_head = False  # ... and its headers are not complete
        self.ended = False
        self.wants_continue = False  # the client waits for our consent before it sends the body
        self.on_message_begin()
        self.begun = self.in_head = self._in_fields = False

    def feed(self, data: bytes) -> None:
        if self.ended:
            return
        self._goes_on = self._in_fields  # the headers or trailers that are incomplete now began before this chunk
        self._parse(data)
        if self._in_fields and self._goes_on:
            # A single header that never ends is seen by no callback.
            self._head_fed += len(data)
            self._check_head()

    def _parse(self, data: bytes | memoryview) -> None:
        try:
            while data and not self.ended:
                data = self._parse_to_offer(data)
        except httptools.HttpParserError as error:
            self._refuse(400, "bad-http", f"this is not HTTP/1.1: {error}")

    def _parse_to_offer(self, data: bytes | memoryview) -> bytes | memoryview:
        """Reads up to the next offer of another protocol, and declines it; returns what stands behind it."""
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade as offer:
            if not self.ended:
                self._decline_offer()
            return memoryview(data)[offer.args[0] :]
        return b""

    def _decline_offer(self) -> None:
        """Goes on in HTTP/1.1 with a client that offers another protocol (RFC 9110, 7.8).

        The parser has stopped behind the headers and would pass over the body, so a new one reads them without the offer.
        """
        line = b"%b %b HTTP/%b\r\n" % (
            self._parser.get_method(),
            self._target,
            self._parser.get_http_version().encode(),
        )
        fields = b"".join(b"%b: %b\r\n" % field for field in self._fields if field[0].lower() != b"upgrade")
        self._parser = httptools.HttpRequestParser(self)
        self._parser.feed_data(line + fields + b"\r\n")

    @property
    def waits(self) -> bool:
        """Whether there is something to do for the connection: a call, a consent, or its end."""
        return bool(self.ready) or self.wants_continue or self.ended

    def pop_request(self) -> tuple[Call | HttpAnswer, bool]:
        """The first of `ready`, which must not be empty."""
        call, keep_alive = self.ready.popleft()
        if isinstance(call, Call):
            self.buffered_bytes -= len(call.body)
        return call, keep_alive

    def _refuse(self, status: int, code: str, message: str) -> None:
        if not self.ended:
            self.ended = True
            self.ready.append((error_response(status, code, message, definite=True), False))

    def _check_head(self) -> None:
        if max(self._head_size, self._head_fed) > HEADER_LIMIT:
            self._refuse(431, "headers-too-large", f"path and headers can have at most {HEADER_LIMIT} bytes together")

    # What httptools calls, in this order; after a refusal it goes on to the end of its chunk, in vain.

    def on_message_begin(self) -> None:
        self.begun = self.in_head = self._in_fields = True
        self._goes_on = False
        self._target = b""
        self._fields: list[tuple[bytes, bytes]] = []  # the headers
        self._body: list[bytes] = []
        self._size = 0
        self._head_size = 0  # what the callbacks have seen of path and headers, in bytes
        self._head_fed = 0  # what came in whole chunks while they were incomplete

    def on_url(self, part: bytes) -> None:
        self._target += part
        self._head_size += len(part)
        if self._head_size > HEADER_LIMIT:
            self._check_head()

    def on_header(self, name: bytes, value: bytes) -> None:
        self._head_size += len(name) + len(value)
        if self._head_size > HEADER_LIMIT:
            self._check_head()
        if self.in_head:  # a trailer changes nothing of what is asked (RFC 9110, 6.5.1)
            self._fields.append((name, value))

    def on_headers_complete(self) -> None:
        self.in_head = self._in_fields = False
        self._heeded = told = heeded(self._fields)
        version = self._parser.get_http_version()
        self._lasting = version == "1.1"  # a client of HTTP/1.0 would need to be told that the connection goes on
        if version == "2.0":
            self._refuse(505, "bad-http", "this node speaks HTTP/1.1")
        elif self._lasting and not _HOST.fullmatch(told.get(b"host", b" ")):
            self._refuse(400, "bad-http", "a request must have one header Host, with a host and optionally a port")
        elif len(length := told.get(b"content-length", b"0")) > 18 or int(length) > BODY_LIMIT:
            self._refuse_body()
        self.wants_continue = self._lasting and not self.ended and told.get(b"expect", b"").lower() == b"100-continue"

    def on_chunk_header(self) -> None:
        self._in_fields = True  # if this is the last chunk, trailers follow

    def on_body(self, part: bytes) -> None:
        self._in_fields = self._goes_on = False
        self._size += len(part)
        if self._size > BODY_LIMIT:
            self._refuse_body()
        else:
            self.buffered_bytes += len(part)
            self._body.append(part)

    def _refuse_body(self) -> None:
        self.buffered_bytes -= sum(map(len, self._body))
        self._body.clear()
        self._refuse(413, "too-large", f"a body can have at most {BODY_LIMIT} bytes")

    def on_message_complete(self) -> None:
        self.begun = self.wants_continue = self._in_fields = False
        method = self._parser.get_method().decode()
        if self.ended or (self._parser.should_upgrade() and method != "CONNECT"):
            return
        target = self._target
        if not target.startswith(b"/"):
            target = b"/" + _AUTHORITY.sub(b"", target).removeprefix(b"/")
        told = self._heeded
        call = Call(method, target, b"".join(self._body), told.get(b"idempotency-key"), told.get(b"authorization", b""))
        keep_alive = self._lasting and self._parser.should_keep_alive() and method != "CONNECT"
        self.ready.append((call, keep_alive))
        self.ended = not keep_alive


@dataclass(frozen=True, slots=True)
class NodeHandlers:
    """What connections may ask of their node."""

    submit_request: Callable[[Asked, ClientConnection], int]  # takes a question in; the token that names it
    cancel_request: Callable[[int], None]  # nobody waits behind this token any more
    serve_local_request: Callable[[LocalRequest], HttpAnswer]
    auth_token: bytes  # that clients must bring; b"": none
    record_response: Callable[
        [str, int, float], None
    ]  # (route, status) of an answer, and the seconds since its request came


class ConnectionTable:
    """All open connections of clients, oldest first, and the limits of time and number."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.evicted = 0  # closed to make room
        self.buffered_bytes = 0  # bytes of bodies on all open connections
        self.common = b""  # the headers that every answer has
        self._open: dict[ClientConnection, None] = {}

    def __len__(self) -> int:
        return len(self._open)

    def add(self, connection: ClientConnection) -> None:
        """Makes room by closing the oldest connection that nobody waits on; the newcomer goes if there is none."""
        self._open[connection] = None
        if len(self._open) > self.limit:
            self.evicted += 1
            victim = next((one for one in self._open if one.may_be_closed()), connection)
            self.remove(victim)
            victim.abort()

    def remove(self, connection: ClientConnection) -> None:
        if connection in self._open:
            del self._open[connection]
            self.buffered_bytes -= connection.held

    def hold(self, connection: ClientConnection, change: int) -> None:
        """So many more bytes wait on this connection. Where all together are too many, whoever has the most must go."""
        if connection not in self._open:
            return
        self.buffered_bytes += change
        if change > 0 and self.buffered_bytes > MAX_BUFFERED_BYTES:
            self.evicted += 1
            victim = max(self._open, key=lambda one: one.held)
            self.remove(victim)
            victim.abort()

    def sweep(self, now: float) -> None:
        """Closes whoever is too slow; `now` by the loop's clock, in seconds."""
        for connection in [one for one in self._open if one.overdue(now)]:
            connection.abort()

    def abort_all(self) -> None:
        for connection in list(self._open):
            connection.abort()


class ClientConnection(asyncio.Protocol):
    """One connection. Requests on it are answered one after the other, in their order."""

    def __init__(self, door: NodeHandlers, table: ConnectionTable, loop: asyncio.AbstractEventLoop) -> None:
        self._door = door
        self._table = table
        self._loop = loop
        self._reader = RequestReader()
        self.held = 0  # bytes of bodies here, as the table counts them
        self._transport: asyncio.Transport | None = None  # None before the connection is made and after it is lost
        self._token = 0  # of the question under way; 0 = none
        self._asked: Asked | None = None
        self._keep_alive = True  # after the question under way
        self._with_body = True  # its answer; that to a HEAD has none (RFC 9110, 9.3.2)
        self._no_more = False  # the client has closed its side
        self._draining = False  # our side is closed; the rest of the other's is thrown away
        self._write_blocked = False
        self._paused = False  # too much is waiting here: reading stops until some of it is answered
        self._since = loop.time()  # when the present wait began: for a request, for its rest, or for a reader

    # --- what the loop calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._table.add(self)

    def connection_lost(self, _error: Exception | None) -> None:
        self._transport = None
        self._table.remove(self)
        if self._token:
            self._door.cancel_request(self._token)
            self._token = 0

    def data_received(self, data: bytes) -> None:
        if self._draining or self._transport is None:
            return
        reader = self._reader
        if not reader.begun:
            self._since = self._loop.time()
        reader.feed(data)
        self._count_held()
        if not self._token and reader.waits:
            self._go_on()
        if reader.ready and self._holds_too_much() and not self._draining:
            self._paused = True
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        self._no_more = True
        return bool(self._token or self._reader.ready)  # True: our side stays open until these are answered

    def pause_writing(self) -> None:
        self._write_blocked = True
        self._since = self._loop.time()

    def resume_writing(self) -> None:
        self._write_blocked = False
        self._since = self._loop.time()
        self._go_on()

    # --- what the node and the table call

    def send_response(self, answer: HttpAnswer) -> None:
        """The answer to the question under way."""
        asked = self._asked
        assert asked is not None, "an answer without a question"
        self._token = 0
        self._asked = None
        self._answer(asked.route, answer)
        if self._transport is not None and (self._reader.waits or self._no_more):
            self._go_on()

    def get_pending_request(self) -> Asked | None:
        return self._asked

    def may_be_closed(self) -> bool:
        return not self._token

    def overdue(self, now: float) -> bool:
        waited = now - self._since
        if self._draining:
            return waited > LINGER_SECONDS
        if self._write_blocked:
            return waited > SLOW_SECONDS
        if self._token:
            return False
        return waited > (SLOW_SECONDS if self._reader.begun else IDLE_SECONDS)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    # --- one call after the other

    def _count_held(self) -> None:
        if change := self._reader.buffered_bytes - self.held:
            self.held += change
            self._table.hold(self, change)

    def _holds_too_much(self) -> bool:
        return len(self._reader.ready) > PIPELINE_LIMIT or self._reader.buffered_bytes > BODY_LIMIT

    def _read(self, call: Call) -> Asked | LocalRequest | HttpAnswer:
        return check_authorization(call.target, call.authorization, self._door.auth_token) or read_call(call)

    def _go_on(self) -> None:
        ready = self._reader.ready
        while ready and not self._token and not self._write_blocked and self._transport is not None:
            call, self._keep_alive = self._reader.pop_request()
            result = self._read(call) if isinstance(call, Call) else call
            self._with_body = not isinstance(call, Call) or call.method != "HEAD"
            if isinstance(result, Asked):
                self._asked = result
                self._token = self._door.submit_request(result, self)
                break
            route = result.name if isinstance(result, LocalRequest) else "refused"
            answer = self._door.serve_local_request(result) if isinstance(result, LocalRequest) else result
            self._answer(route, answer)
        self._count_held()
        if self._transport is None or self._draining:
            return
        if self._reader.wants_continue and not ready and not self._token:
            self._reader.wants_continue = False
            self._transport.write(_CONTINUE)
        if not ready and not self._token and (self._no_more or self._reader.ended):
            self._transport.close()
        elif self._paused and not self._holds_too_much():
            self._paused = False
            self._transport.resume_reading()

    def _answer(self, route: str, answer: HttpAnswer) -> None:
        """Writes an answer. While it was waited for, `_since` was when its request came, or the one before was answered."""
        now = self._loop.time()
        self._door.record_response(route, answer.status, now - self._since)
        self._since = now
        if self._transport is None:
            return
        common = self._table.common
        self._transport.write(response(answer, common, keep_alive=self._keep_alive, with_body=self._with_body))
        if not self._keep_alive:
            # Closing with bytes unread would reset the connection, and the answer with it: only our side ends here.
            self._draining = True
            self._reader.ready.clear()
            if not self._transport.can_write_eof():  # TLS ends both sides at once
                self._transport.close()
                return
            self._transport.write_eof()
            if self._paused:
                self._transport.resume_reading()


async def listen_for_clients(
    make: Callable[[], ClientConnection], address: tuple[str, int], secured: Mapping[str, Any]
) -> list[asyncio.Server]:
    """Opens the clients' port. Raises OSError if it cannot be had.

    libuv accepts one connection of a listening socket in each turn (its pull request 3696), and a turn takes milliseconds
    under load: of a few hundred new clients the last ones would wait for a second. So it is given the socket several times.
    """
    loop = asyncio.get_running_loop()
    first = await loop.create_server(make, *address, backlog=BACKLOG, reuse_address=True, **secured)
    again = [socket.socket(fileno=os.dup(each.fileno())) for each in first.sockets for _ in range(ACCEPTED_AT_ONCE - 1)]
    return [first, *[await loop.create_server(make, sock=each, backlog=BACKLOG, **secured) for each in again]]
