"""Return values of adapters are validated and normalized, and ignored HTTP errors are noticed."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import (
    HttpResponse,
    Node,
    get_http_error_ignored_by_adapter,
    http_request,
    start_operation_trace,
)
from splitbrain.harness.adapters.clients.results import (
    convert_numeric_strings_to_ints,
    convert_result_to_history_format,
    explain_invalid_return_value,
)

TRANSACTION = [["r", "t1", None], ["append", "t2", 6]]


def make_generator() -> Iterator[int]:
    yield 1


@pytest.mark.parametrize(
    "f, result",
    [
        *(("read", result) for result in (None, "5", b"5", 5, "")),
        *(("elements", result) for result in (None, [], ["1", b"2", 3], ("1",))),
        *(("cas", result) for result in (True, False)),
        *(("write", result) for result in (None, True, "OK", object())),
        ("read_pair", [1, 2]),
        *(("members", result) for result in (None, [], {"1", b"2"}, ["1", 2])),
        *(("total", result) for result in (0, "-5", b"12", "1765000000000000000")),
        *(("generate", result) for result in ("a-1", b"x", 1 << 70)),
        ("transact", [["r", "t1", ["5"]], ("append", b"t2", "6")]),
        ("delete", False),  # Some libraries return False if the key did not exist.
        ("balances", {f"account-{number}": "20" for number in range(5)}),
    ],
)
def test_a_valid_result_is_accepted(f: str, result: Any) -> None:
    assert explain_invalid_return_value(f, result, TRANSACTION) is None


@pytest.mark.parametrize(
    "f, result, expected",
    [
        ("read", ("5", 1), "returned ('5', 1); it must return one value"),
        ("read", True, "returned True; it must return one value"),
        ("read", 5.0, "returned 5.0; it must return one value"),
        ("elements", "1,2", "returned '1,2'; it must return a list"),
        ("elements", [["1"]], "returned [['1']]; it must return a list"),
        ("cas", None, "returned None; it must return True if it took place"),
        ("cas", 0, "returned 0; it must return True if it took place"),
        ("append", False, "returned False; it must raise NotDone"),
        ("members", "1,2", "returned '1,2'; it must return a list or a set"),
        ("total", "7.0", "returned '7.0'; it must return a whole number"),
        ("total", None, "returned None; it must return a whole number"),
        ("generate", None, "returned None; it must return an identifier"),
        ("transact", None, "returned None; it must return the steps"),
        ("transact", [["r", "t1", None]], "but was asked for the steps"),
        ("transact", [["r", "t1", None], ["append", "t3", 6]], "but was asked for the steps"),
        ("total", "1" * 20, "it must return a whole number of 64 bits"),
        ("balances", {"account-0": 100}, "it must return a dict with a whole number for each of account-0, "),
        ("cas-pair", None, "returned None; it must return True if it took place"),
        ("add", False, "returned False; it must raise NotDone"),
        *((f, False, "returned False; it must raise NotDone") for f in ("acquire-again", "release-fenced")),
        ("write", make_generator(), "returned a generator"),
        ("read", {"value": "5" * 100}, "55...; it must return one value"),
    ],
)
def test_an_invalid_result_gets_a_message_with_advice(f: str, result: Any, expected: str) -> None:
    assert expected in explain_invalid_return_value(f, result, TRANSACTION)


@pytest.mark.parametrize(
    "f, result, expected",
    [
        ("read", b"5", 5),
        ("read", "007", "007"),
        ("total", "007", 7),
        ("acquire-fenced", b"1765000000000000000", 1765000000000000000),
        ("balances", {b"account-0": "100"}, {"account-0": 100}),
        ("generate", "12", "12"),
        ("transact", [["r", "t1", ["5"]], ["append", "t2", None]], [["r", "t1", [5]], ["append", "t2", 6]]),
    ],
)
def test_a_result_is_normalized_according_to_its_operation(f: str, result: Any, expected: Any) -> None:
    assert convert_result_to_history_format(f, result, TRANSACTION) == expected


class StatusFromPathHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(int(self.path[1:]))
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *_: object) -> None:
        """Turns off the access log."""


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with HTTPServer(("127.0.0.1", 0), StatusFromPathHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield Node("n1", 1, "127.0.0.1", server.server_address[1], Path(), seconds=20)
        server.shutdown()


def test_an_error_response_counts_as_ignored_until_the_adapter_reads_it(node: Node) -> None:
    def read_status(response: HttpResponse) -> int:
        return response.status

    start_operation_trace()
    assert get_http_error_ignored_by_adapter() == 0
    http_request(node, "GET", "/503")
    assert get_http_error_ignored_by_adapter() == 503
    for read_part in (read_status, lambda response: response.json, lambda response: response.content):
        start_operation_trace()
        read_part(http_request(node, "GET", "/503"))
        assert get_http_error_ignored_by_adapter() == 0
    http_request(node, "GET", "/404")
    http_request(node, "GET", "/200")
    assert get_http_error_ignored_by_adapter() == 0


@pytest.mark.parametrize(
    "elements", [[], ["1", "-20", "0"], ["1,2"], ["1", ""], ["007"], [" 1"], ["1", b"2", 3], ["9" * 19], ["1", "x"]]
)
def test_a_list_is_converted_like_each_of_its_elements(elements):
    assert convert_numeric_strings_to_ints(elements) == [
        convert_numeric_strings_to_ints(element) for element in elements
    ]
