"""What clients' connections may hold: bodies that wait are counted, bounded per connection and over all of them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, cast

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.raftnode import http_connections
from splitbrain.raftnode.answers import Asked, HttpAnswer
from splitbrain.raftnode.bodies import BODY_LIMIT
from splitbrain.raftnode.http_api import HEADER_LIMIT, Call
from splitbrain.raftnode.http_connections import ClientConnection, ConnectionTable, NodeHandlers, RequestReader


def put(size: int, sent: int | None = None) -> bytes:
    """A PUT with a body of `size` bytes, of which the first `sent` are there."""
    body = b'{"value":"' + b"x" * (size - 12) + b'"}'
    return b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n" % size + body[:sent]


@given(st.lists(st.integers(12, 400), min_size=1, max_size=6), st.integers(0, 400), st.integers(1, 97))
def test_what_a_reader_holds_is_the_bodies_that_are_here(sizes: list[int], rest: int, chunk: int) -> None:
    reader = RequestReader()
    stream = b"".join(put(size) for size in sizes) + put(401, rest)
    for start in range(0, len(stream), chunk):
        reader.feed(stream[start : start + chunk])
    assert reader.buffered_bytes == sum(sizes) + rest
    for size in sizes:
        call, _ = reader.pop_request()
        assert isinstance(call, Call)
        assert len(call.body) == size
    assert reader.buffered_bytes == rest


def test_pipelined_heads_that_are_cut_by_both_ends_of_a_chunk_are_no_big_head() -> None:
    """The bytes between belong to requests that were complete: only a head that goes on through whole chunks is big."""
    get = b"GET /kv/a HTTP/1.1\r\nhost: x\r\n\r\n"
    count = 2 * HEADER_LIMIT // len(get)
    stream = get * count
    reader = RequestReader()
    for part in (stream[:10], stream[10 : -len(get) - 10], stream[-len(get) - 10 :]):
        reader.feed(part)
    assert not reader.ended
    assert [type(call) for call, _ in reader.ready] == [Call] * count


def test_a_body_that_is_refused_is_not_held() -> None:
    reader = RequestReader()
    body = b"x" * (BODY_LIMIT + 1)
    reader.feed(b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n%x\r\n" % len(body) + body)
    assert reader.buffered_bytes == 0
    assert isinstance(reader.pop_request()[0], HttpAnswer)


def test_of_two_idempotency_keys_none_is_chosen() -> None:
    """Either could be the one of the request that is tried again."""
    reader = RequestReader()
    reader.feed(b"POST /sessions HTTP/1.1\r\nhost: x\r\nidempotency-key: s1:1\r\nIdempotency-Key: s1:2\r\n\r\n")
    call, _ = reader.pop_request()
    assert isinstance(call, Call)
    assert call.idempotency_key == b"s1:1, s1:2"


# --- what RFC 9110 and 9112 ask for ------------------------------------------------------------------------------------------

H2C = b"connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\nhttp2-settings: AAEAAEAAAAIAAAABAAMAAABkAAQBAAAAAAUAAEAA\r\n"
"""What every `HttpClient` of Java and `curl --http2` add to a request."""


def calls(*parts: bytes) -> list[tuple[Call | HttpAnswer, bool]]:
    """What a reader makes of these bytes, and whether the connection goes on after it."""
    reader = RequestReader()
    for part in parts:
        reader.feed(part)
    return list(reader.ready)


def refused(data: bytes) -> tuple[int, str]:
    ((answer, keep_alive),) = calls(data)
    assert isinstance(answer, HttpAnswer)
    assert not keep_alive
    return answer.status, msgspec.json.decode(answer.body)["code"]


@given(st.lists(st.sampled_from(["sized", "chunked", "none"]), min_size=1, max_size=4), st.integers(1, 400))
def test_who_offers_another_protocol_is_served_in_this_one(bodies: list[str], size: int) -> None:
    """RFC 9110, 7.8: a server may ignore the offer. The body belongs to the request, and the connection goes on."""
    stream, expected = b"", []
    for number, kind in enumerate(bodies):
        framing, body = {
            "sized": (b"content-length: 5\r\n", b"[%d,1]" % number),
            "chunked": (b"transfer-encoding: chunked\r\n", b"2\r\n[%d\r\n3\r\n,1]\r\n0\r\n\r\n" % number),
            "none": (b"", b""),
        }[kind]
        stream += b"PUT /kv/k HTTP/1.1\r\nhost: x\r\n" + H2C + b"idempotency-key: s1:1\r\n" + framing + b"\r\n" + body
        content = b"[%d,1]" % number if body else b""
        expected.append((Call("PUT", b"/kv/k", content, b"s1:1"), True))
    assert calls(*(stream[start : start + size] for start in range(0, len(stream), size))) == expected


def test_thousands_of_offers_at_once_are_all_declined() -> None:
    count = 3000
    assert len(calls((b"GET /kv/k HTTP/1.1\r\nhost: x\r\n" + H2C + b"\r\n") * count)) == count


def test_an_offer_with_a_body_whose_end_nobody_can_tell_is_refused() -> None:
    head = b"PUT /kv/k HTTP/1.1\r\nhost: x\r\n" + H2C + b"transfer-encoding: gzip\r\n\r\n"
    assert refused(head + b"[1]") == (400, "bad-http")


def test_trailers_change_nothing_of_what_is_asked() -> None:
    """RFC 9110, 6.5.1. Otherwise somebody behind a proxy could give a request another key or token."""
    trailers = b"idempotency-key: s9:9\r\nauthorization: Bearer other\r\n\r\n"
    head = b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
    assert calls(head + b"1\r\n1\r\n0\r\n" + trailers) == [(Call("PUT", b"/kv/k", b"1"), True)]


def test_a_trailer_that_never_ends_is_refused() -> None:
    head = b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
    ((answer, _),) = calls(head + b"1\r\n1\r\n0\r\nendless: ", *[b"x" * 1000] * 20)
    assert isinstance(answer, HttpAnswer)
    assert answer.status == 431


def test_a_long_body_in_chunks_that_end_anywhere_is_no_long_trailer() -> None:
    head = b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
    stream = head + (b"3e8\r\n" + b"x" * 1000 + b"\r\n") * 100 + b"0\r\n\r\n"
    for size in (1000, 1007, 1008, 5000):
        ((call, _),) = calls(*(stream[start : start + size] for start in range(0, len(stream), size)))
        assert isinstance(call, Call)
        assert len(call.body) == 100_000


@pytest.mark.parametrize("hosts", [b"", b"host: a\r\nhost: b\r\n", b"host: a b\r\n", b"host: a/b\r\n"])
def test_a_request_names_one_host(hosts: bytes) -> None:
    """RFC 9112, 3.2."""
    assert refused(b"GET /kv/k HTTP/1.1\r\n" + hosts + b"\r\n") == (400, "bad-http")


@pytest.mark.parametrize("host", [b"", b"x", b"x.example:80", b"[::1]:7001", b"10.0.0.1", b"a_b"])
def test_a_host_may_be_any(host: bytes) -> None:
    assert calls(b"GET /kv/k HTTP/1.1\r\nHost: " + host + b"\r\n\r\n") == [(Call("GET", b"/kv/k"), True)]


@pytest.mark.parametrize(
    "target,path",
    [
        (b"http://x/kv/a%2Fb?consistency=stale", b"/kv/a%2Fb?consistency=stale"),
        (b"HTTPS://x:1/health", b"/health"),
        (b"http://x", b"/"),
        (b"http://x?a", b"/?a"),
        (b"/kv/http://x/", b"/kv/http://x/"),
        (b"*", b"/*"),
    ],
)
def test_an_absolute_target_is_taken_by_its_path(target: bytes, path: bytes) -> None:
    """RFC 9112, 3.2.2: as clients send it to a proxy."""
    assert calls(b"GET " + target + b" HTTP/1.1\r\nhost: x\r\n\r\n") == [(Call("GET", path), True)]


@pytest.mark.parametrize("wish", [b"", b"connection: keep-alive\r\n", H2C])
def test_a_client_of_http_1_0_needs_no_host_and_gets_one_answer(wish: bytes) -> None:
    """It would wait for the end of the connection unless told that this goes on (RFC 9112, 9.3)."""
    assert calls(b"GET /kv/k HTTP/1.0\r\n" + wish + b"\r\n") == [(Call("GET", b"/kv/k"), False)]


def test_a_later_http_is_refused_by_its_version() -> None:
    assert refused(b"GET /kv/k HTTP/2.0\r\nhost: x\r\n\r\n") == (505, "bad-http")


def test_a_tunnel_is_refused() -> None:
    assert calls(b"CONNECT x:443 HTTP/1.1\r\nhost: x\r\n\r\nwhatever") == [(Call("CONNECT", b"/x:443"), False)]


class Wire:
    """A transport that notes what is done to it."""

    def __init__(self, connection: ClientConnection) -> None:
        self.connection = connection
        self.reading = True
        self.aborted = False
        self.written = b""

    def write(self, data: bytes) -> None:
        self.written += data

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def abort(self) -> None:
        if not self.aborted:
            self.aborted = True
            self.connection.connection_lost(None)


class Room:
    """A table, and a node behind the door that answers when it is told to."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.table = ConnectionTable(100)
        self.asked: list[tuple[Asked, ClientConnection]] = []
        self.door = NodeHandlers(
            submit_request=self.ask,
            cancel_request=lambda _: None,
            serve_local_request=self.page,
            auth_token=b"",
            record_response=lambda *_: None,
        )

    def ask(self, asked: Asked, connection: ClientConnection) -> int:
        self.asked.append((asked, connection))
        return len(self.asked)

    def page(self, page: Any) -> HttpAnswer:
        raise AssertionError(f"nobody asks for {page}")

    def connect(self) -> tuple[ClientConnection, Wire]:
        connection = ClientConnection(self.door, self.table, self.loop)
        wire = Wire(connection)
        connection.connection_made(cast("asyncio.Transport", wire))
        return connection, wire


@pytest.fixture
def room() -> Iterator[Room]:
    loop = asyncio.new_event_loop()
    yield Room(loop)
    loop.close()


def test_a_connection_whose_requests_wait_is_not_read_beyond_one_body(room: Room) -> None:
    """Thirty-two pipelined bodies of the largest size on each of thousands of connections would fill any memory."""
    connection, wire = room.connect()
    connection.data_received(put(BODY_LIMIT))
    assert wire.reading
    connection.data_received(put(BODY_LIMIT))
    assert wire.reading
    connection.data_received(put(BODY_LIMIT, 30))
    assert not wire.reading
    assert room.table.buffered_bytes == BODY_LIMIT + 30
    connection.answered(HttpAnswer(200, b"{}"))
    assert wire.reading
    assert len(room.asked) == 2
    assert room.table.buffered_bytes == 30
    connection.connection_lost(None)
    assert room.table.buffered_bytes == 0


def test_when_all_bodies_are_too_much_who_holds_most_must_go(room: Room, monkeypatch: pytest.MonkeyPatch) -> None:
    """Slow bodies on many connections end in closed connections, and the node keeps serving."""
    monkeypatch.setattr(http_connections, "MAX_BUFFERED_BYTES", 10_000)
    slow = [room.connect() for _ in range(5)]
    for number, (connection, _) in enumerate(slow):
        connection.data_received(put(5_000, 1_800 + number))
    assert not any(wire.aborted for _, wire in slow)
    honest, wire = room.connect()
    honest.data_received(put(1_500))
    assert [wire.aborted for _, wire in slow] == [False, False, False, False, True]
    assert room.table.evicted == 1
    assert len(room.asked) == 1
    assert not wire.aborted
    assert room.table.buffered_bytes == sum(1_800 + number for number in range(4))


def test_the_answer_to_a_head_has_the_length_of_the_body_and_no_body(room: Room) -> None:
    """RFC 9110, 9.3.2: a client would take the body for the next answer."""
    connection, wire = room.connect()
    connection.data_received(b"HEAD /kv/k HTTP/1.1\r\nhost: x\r\n\r\nGET /kv/k HTTP/1.1\r\nhost: x\r\n\r\n")
    connection.send_response(HttpAnswer(200, b"first"))
    assert wire.written.endswith(b"\r\ncontent-length: 5\r\n\r\n")
    connection.send_response(HttpAnswer(200, b"second"))
    assert wire.written.endswith(b"\r\ncontent-length: 6\r\n\r\nsecond")


def test_who_waits_for_consent_behind_another_request_gets_it_in_turn(room: Room) -> None:
    connection, wire = room.connect()
    connection.data_received(
        b"GET /kv/k HTTP/1.1\r\nhost: x\r\n\r\n" + put(20, 0).replace(b"\r\n\r\n", b"\r\nexpect: 100-continue\r\n\r\n")
    )
    assert wire.written == b""
    connection.send_response(HttpAnswer(200, b"{}"))
    assert wire.written.endswith(b"{}HTTP/1.1 100 Continue\r\n\r\n")
    connection.data_received(b'{"value":"12345678"}')
    assert len(room.asked) == 2
