"""Tests HTTP parsing on client connections, and the limits on buffered bodies per connection and in total."""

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


def make_put(size: int, sent: int | None = None) -> bytes:
    """Returns a PUT request with a body of `size` bytes, truncated after the first `sent` bytes of the body."""
    body = b'{"value":"' + b"x" * (size - 12) + b'"}'
    return b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n" % size + body[:sent]


@pytest.mark.thorough
@given(st.lists(st.integers(12, 400), min_size=1, max_size=6), st.integers(0, 400), st.integers(1, 97))
def test_buffered_bytes_counts_complete_and_partial_bodies(sizes: list[int], partial_bytes: int, chunk: int) -> None:
    reader = RequestReader()
    stream = b"".join(make_put(size) for size in sizes) + make_put(401, partial_bytes)
    for start in range(0, len(stream), chunk):
        reader.feed(stream[start : start + chunk])
    assert reader.buffered_bytes == sum(sizes) + partial_bytes
    for size in sizes:
        call, _ = reader.pop_request()
        assert isinstance(call, Call)
        assert len(call.body) == size
    assert reader.buffered_bytes == partial_bytes


def test_pipelined_requests_do_not_count_as_one_large_header() -> None:
    """An input that starts and ends inside headers counts towards the limit only if they are the same request's."""
    get = b"GET /kv/a HTTP/1.1\r\nhost: x\r\n\r\n"
    count = 2 * HEADER_LIMIT // len(get)
    stream = get * count
    reader = RequestReader()
    for part in (stream[:10], stream[10 : -len(get) - 10], stream[-len(get) - 10 :]):
        reader.feed(part)
    assert not reader.is_finished
    assert [type(call) for call, _ in reader.queue] == [Call] * count


def test_rejected_body_is_not_buffered() -> None:
    reader = RequestReader()
    body = b"x" * (BODY_LIMIT + 1)
    reader.feed(b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n%x\r\n" % len(body) + body)
    assert reader.buffered_bytes == 0
    assert isinstance(reader.pop_request()[0], HttpAnswer)


def test_repeated_idempotency_keys_are_joined() -> None:
    """The server must not pick one of the keys, because either could belong to the request being retried."""
    reader = RequestReader()
    reader.feed(b"POST /sessions HTTP/1.1\r\nhost: x\r\nidempotency-key: s1:1\r\nIdempotency-Key: s1:2\r\n\r\n")
    call, _ = reader.pop_request()
    assert isinstance(call, Call)
    assert call.idempotency_key == b"s1:1, s1:2"


# --- Requirements of RFC 9110 and RFC 9112 ----------------------------------------------------------------------------

H2C_UPGRADE = (
    b"connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\n"
    b"http2-settings: AAEAAEAAAAIAAAABAAMAAABkAAQBAAAAAAUAAEAA\r\n"
)
"""The headers that Java's `HttpClient` and `curl --http2` add to every request."""


def parse_requests(*parts: bytes) -> list[tuple[Call | HttpAnswer, bool]]:
    """Feeds the parts to a new reader. Returns its requests or errors, each with its keep-alive flag."""
    reader = RequestReader()
    for part in parts:
        reader.feed(part)
    return list(reader.queue)


def parse_error(data: bytes) -> tuple[int, str]:
    ((response, keep_alive),) = parse_requests(data)
    assert isinstance(response, HttpAnswer)
    assert not keep_alive
    return response.status, msgspec.json.decode(response.body)["code"]


@given(st.lists(st.sampled_from(["sized", "chunked", "none"]), min_size=1, max_size=4), st.integers(1, 400))
def test_upgrade_requests_are_served_in_http_1_1(bodies: list[str], size: int) -> None:
    """RFC 9110, 7.8: a server may ignore Upgrade. The request keeps its body, and the connection stays open."""
    stream, expected = b"", []
    for number, kind in enumerate(bodies):
        framing, body = {
            "sized": (b"content-length: 5\r\n", b"[%d,1]" % number),
            "chunked": (b"transfer-encoding: chunked\r\n", b"2\r\n[%d\r\n3\r\n,1]\r\n0\r\n\r\n" % number),
            "none": (b"", b""),
        }[kind]
        stream += (
            b"PUT /kv/k HTTP/1.1\r\nhost: x\r\n" + H2C_UPGRADE + b"idempotency-key: s1:1\r\n" + framing + b"\r\n" + body
        )
        content = b""
        if body:
            content = b"[%d,1]" % number
        expected.append((Call("PUT", b"/kv/k", content, b"s1:1"), True))
    assert parse_requests(*(stream[start : start + size] for start in range(0, len(stream), size))) == expected


def test_thousands_of_pipelined_upgrade_requests_are_parsed() -> None:
    count = 3000
    assert len(parse_requests((b"GET /kv/k HTTP/1.1\r\nhost: x\r\n" + H2C_UPGRADE + b"\r\n") * count)) == count


def test_upgrade_request_with_an_unknown_body_length_is_rejected() -> None:
    head = b"PUT /kv/k HTTP/1.1\r\nhost: x\r\n" + H2C_UPGRADE + b"transfer-encoding: gzip\r\n\r\n"
    assert parse_error(head + b"[1]") == (400, "bad-http")


def test_trailers_are_ignored() -> None:
    """RFC 9110, 6.5.1. Otherwise a client behind a proxy could override a request's idempotency key or token."""
    trailers = b"idempotency-key: s9:9\r\nauthorization: Bearer other\r\n\r\n"
    head = b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
    assert parse_requests(head + b"1\r\n1\r\n0\r\n" + trailers) == [(Call("PUT", b"/kv/k", b"1"), True)]


def test_endless_trailer_is_rejected() -> None:
    head = b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
    ((response, _),) = parse_requests(head + b"1\r\n1\r\n0\r\nendless: ", *[b"x" * 1000] * 20)
    assert isinstance(response, HttpAnswer)
    assert response.status == 431


def test_long_chunked_body_does_not_count_as_a_trailer() -> None:
    head = b"PUT /kv/k HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
    stream = head + (b"3e8\r\n" + b"x" * 1000 + b"\r\n") * 100 + b"0\r\n\r\n"
    for size in (1000, 1007, 1008, 5000):
        ((call, _),) = parse_requests(*(stream[start : start + size] for start in range(0, len(stream), size)))
        assert isinstance(call, Call)
        assert len(call.body) == 100_000


@pytest.mark.parametrize("hosts", [b"", b"host: a\r\nhost: b\r\n", b"host: a b\r\n", b"host: a/b\r\n"])
def test_request_without_exactly_one_valid_host_is_rejected(hosts: bytes) -> None:
    """RFC 9112, 3.2."""
    assert parse_error(b"GET /kv/k HTTP/1.1\r\n" + hosts + b"\r\n") == (400, "bad-http")


@pytest.mark.parametrize("host", [b"", b"x", b"x.example:80", b"[::1]:7001", b"10.0.0.1", b"a_b"])
def test_any_well_formed_host_is_accepted(host: bytes) -> None:
    assert parse_requests(b"GET /kv/k HTTP/1.1\r\nHost: " + host + b"\r\n\r\n") == [(Call("GET", b"/kv/k"), True)]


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
def test_absolute_target_is_reduced_to_its_path(target: bytes, path: bytes) -> None:
    """RFC 9112, 3.2.2: clients send this form to a proxy."""
    assert parse_requests(b"GET " + target + b" HTTP/1.1\r\nhost: x\r\n\r\n") == [(Call("GET", path), True)]


@pytest.mark.parametrize("connection_header", [b"", b"connection: keep-alive\r\n", H2C_UPGRADE])
def test_http_1_0_needs_no_host_and_is_not_kept_alive(connection_header: bytes) -> None:
    """Without a keep-alive header in the response, such a client waits for the connection to close (RFC 9112, 9.3)."""
    assert parse_requests(b"GET /kv/k HTTP/1.0\r\n" + connection_header + b"\r\n") == [(Call("GET", b"/kv/k"), False)]


def test_http_2_is_rejected_with_505() -> None:
    assert parse_error(b"GET /kv/k HTTP/2.0\r\nhost: x\r\n\r\n") == (505, "bad-http")


def test_connect_request_ends_the_connection() -> None:
    assert parse_requests(b"CONNECT x:443 HTTP/1.1\r\nhost: x\r\n\r\nwhatever") == [(Call("CONNECT", b"/x:443"), False)]


class FakeTransport:
    """A transport that records how it is used."""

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


class FakeNode:
    """A connection table, and a node that records requests and leaves the responses to the test."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.table = ConnectionTable(100)
        self.submitted: list[tuple[Asked, ClientConnection]] = []
        self.handlers = NodeHandlers(
            submit_request=self.submit_request,
            cancel_request=lambda _: None,
            serve_request_without_consensus=self.serve_request_without_consensus,
            auth_token=b"",
            record_response_metrics=lambda *_: None,
        )

    def submit_request(self, asked: Asked, connection: ClientConnection) -> int:
        self.submitted.append((asked, connection))
        return len(self.submitted)

    def serve_request_without_consensus(self, request: Any) -> HttpAnswer:
        raise AssertionError(f"unexpected local request: {request}")

    def connect(self) -> tuple[ClientConnection, FakeTransport]:
        connection = ClientConnection(self.handlers, self.table, self.loop)
        transport = FakeTransport(connection)
        connection.connection_made(cast("asyncio.Transport", transport))
        return connection, transport


@pytest.fixture
def node() -> Iterator[FakeNode]:
    loop = asyncio.new_event_loop()
    yield FakeNode(loop)
    loop.close()


def test_reading_pauses_when_queued_bodies_exceed_the_body_limit(node: FakeNode) -> None:
    """Otherwise 32 pipelined maximum-size bodies on each of thousands of connections would exhaust the memory."""
    connection, transport = node.connect()
    connection.data_received(make_put(BODY_LIMIT))
    assert transport.reading
    connection.data_received(make_put(BODY_LIMIT))
    assert transport.reading
    connection.data_received(make_put(BODY_LIMIT, 30))
    assert not transport.reading
    assert node.table.buffered_bytes == BODY_LIMIT + 30
    connection.send_response(HttpAnswer(200, b"{}"))
    assert transport.reading
    assert len(node.submitted) == 2
    assert node.table.buffered_bytes == 30
    connection.connection_lost(None)
    assert node.table.buffered_bytes == 0


def test_largest_connection_is_evicted_when_the_total_buffer_is_full(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node closes connections with slow bodies and keeps serving other clients."""
    monkeypatch.setattr(http_connections, "MAX_BUFFERED_BYTES", 10_000)
    slow = [node.connect() for _ in range(5)]
    for number, (connection, _) in enumerate(slow):
        connection.data_received(make_put(5_000, 1_800 + number))
    assert not any(transport.aborted for _, transport in slow)
    fast_connection, transport = node.connect()
    fast_connection.data_received(make_put(1_500))
    assert [transport.aborted for _, transport in slow] == [False, False, False, False, True]
    assert node.table.evicted == 1
    assert len(node.submitted) == 1
    assert not transport.aborted
    assert node.table.buffered_bytes == sum(1_800 + number for number in range(4))


def test_head_response_has_a_content_length_but_no_body(node: FakeNode) -> None:
    """RFC 9110, 9.3.2: a client would mistake the body for the next response."""
    connection, transport = node.connect()
    connection.data_received(b"HEAD /kv/k HTTP/1.1\r\nhost: x\r\n\r\nGET /kv/k HTTP/1.1\r\nhost: x\r\n\r\n")
    connection.send_response(HttpAnswer(200, b"first"))
    assert transport.written.endswith(b"\r\ncontent-length: 5\r\n\r\n")
    connection.send_response(HttpAnswer(200, b"second"))
    assert transport.written.endswith(b"\r\ncontent-length: 6\r\n\r\nsecond")


def test_100_continue_is_sent_after_the_previous_response(node: FakeNode) -> None:
    connection, transport = node.connect()
    connection.data_received(
        b"GET /kv/k HTTP/1.1\r\nhost: x\r\n\r\n"
        + make_put(20, 0).replace(b"\r\n\r\n", b"\r\nexpect: 100-continue\r\n\r\n")
    )
    assert transport.written == b""
    connection.send_response(HttpAnswer(200, b"{}"))
    assert transport.written.endswith(b"{}HTTP/1.1 100 Continue\r\n\r\n")
    connection.data_received(b'{"value":"12345678"}')
    assert len(node.submitted) == 2
