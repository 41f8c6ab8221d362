"""`HttpConnection` must send, return and raise exactly what `http.client` does."""

from __future__ import annotations

import http.client
import socket
import threading
from contextlib import closing, contextmanager

import pytest

from splitbrain.harness.adapters.http_connection import PLAIN_HEAD, HttpConnection, parse_headers_if_raw

TIMEOUT_SECONDS = 20
OK = b"HTTP/1.1 200 OK\r\n"
LARGE = b"x" * 100_000
PLAIN = {
    "plain": OK + b"Content-Type: text/plain\r\nContent-Length: 2\r\nX-Leader: n2\r\n\r\nhi",
    "error": b"HTTP/1.1 421 Misdirected Request\r\ncontent-length:2\r\n\r\nno",
    "redirect": b"HTTP/1.1 307\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n",
    "keep-alive": OK + b"Connection: keep-alive\r\nContent-Length: 2\r\n\r\nhi",
    "large": OK + b"Content-Length: %d\r\n\r\n" % len(LARGE) + LARGE,
    "short body": OK + b"Content-Length: 5\r\n\r\nhi",
    "long body": OK + b"Content-Length: 1\r\n\r\nhi",
}
UNUSUAL = {
    "close": OK + b"Content-Length: 2\r\nConnection: Close\r\n\r\nhi",
    "keep-alive and close": OK + b"Connection: keep-alive, close\r\nContent-Length: 2\r\n\r\nhi",
    "chunked": OK + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nA: b\r\n\r\n",
    "torn chunk": OK + b"Transfer-Encoding: chunked\r\n\r\n5\r\nhi",
    "no length": OK + b"\r\nhi",
    "two lengths": OK + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nhi",
    "bad length": OK + b"Content-Length: many\r\n\r\nhi",
    "folded": OK + b"A: b\r\n c\r\nContent-Length: 2\r\n\r\nhi",
    "no content": b"HTTP/1.1 204 No Content\r\nContent-Length: 2\r\n\r\n",
    "continue": b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 2\r\n\r\nhi",
    "HTTP/1.0": b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nhi",
    "lower case": b"http/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi",
    "too many headers": OK + b"A: b\r\n" * 200 + b"Content-Length: 2\r\n\r\nhi",
    "torn head": OK + b"Content-Len",
    "no HTTP": b"-ERR unknown command\r\n",
    "nothing": b"",
}


@contextmanager
def serve_twice(response, requests):
    """Sends the response to each of two connections, and collects everything that they sent."""

    def serve():
        for _ in range(2):
            connection, _ = listener.accept()
            with connection:
                request = connection.recv(1024)
                if request:
                    connection.sendall(response)
                    connection.shutdown(socket.SHUT_WR)
                requests.append(request + b"".join(iter(lambda peer=connection: peer.recv(1024), b"")))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield listener.getsockname()
        thread.join(TIMEOUT_SECONDS)


def exchange_with_http_client(address, *request):
    with closing(http.client.HTTPConnection(*address, timeout=TIMEOUT_SECONDS)) as connection:
        connection.connect()
        connection.request(*request)
        with connection.getresponse() as response:
            return response.status, response.headers.items(), response.read(), response.will_close


def exchange_with_http_connection(address, *request):
    with closing(HttpConnection(*address, TIMEOUT_SECONDS)) as connection:
        response = connection.exchange(*request, TIMEOUT_SECONDS)
        return response.status, parse_headers_if_raw(response.headers).items(), response.content, response.will_close


def assert_same_behaviour(response, *request):
    requests, outcomes = [], []
    with serve_twice(response, requests) as address:
        for exchange in (exchange_with_http_client, exchange_with_http_connection):
            try:
                outcomes.append(exchange(address, *request))
            except (http.client.HTTPException, ValueError) as error:
                outcomes.append(repr(error))
    assert outcomes[1] == outcomes[0]
    assert requests[1] == requests[0]


@pytest.mark.parametrize("name", [*PLAIN, *UNUSUAL])
def test_a_response_is_read_as_by_http_client(name):
    response = (PLAIN | UNUSUAL)[name]
    assert (PLAIN_HEAD.match(response) is not None) == (name in PLAIN)
    assert_same_behaviour(response, "GET", "/", None, {})


def test_the_response_to_head_has_no_body():
    assert_same_behaviour(OK + b"Content-Length: 2\r\n\r\n", "HEAD", "/", None, {})


@pytest.mark.parametrize(
    "request_parts",
    [
        ("POST", "/do", b"{}", {"Content-Type": "application/json"}),
        ("POST", "/do", b"[1, 2, 3, 4]", {"Content-Type": "application/json"}),
        ("PUT", "/do", b"ab", {"Content-Length": "2"}),
        ("PUT", "/do", b"0\r\n\r\n", {"Transfer-Encoding": "chunked"}),
        ("POST", "", None, {}),
        ("DELETE", "/key?x=1", b"", {"host": "other", "content-length": "0"}),
        ("GET", "/a b", None, {}),
        ("GET", "/", None, {"A": "b\r\nC: d"}),
    ],
)
def test_a_request_is_sent_or_refused_as_by_http_client(request_parts):
    assert_same_behaviour(PLAIN["plain"], *request_parts)


def test_a_body_that_is_larger_than_the_socket_buffers_is_sent_whole():
    assert_same_behaviour(PLAIN["plain"], "POST", "/", bytes(8_000_000), {})


def test_a_silent_server_causes_a_timeout():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        closing(HttpConnection(*listener.getsockname(), 3600)) as connection,
        pytest.raises(TimeoutError),
    ):
        connection.exchange("GET", "/", None, {}, 0.01)
