"""Tests lost responses on both local networks: the server receives a request, but the client gets no response."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.harness.net.local_network import LocalNetwork, NamespaceNetwork, ProxyNetwork
from splitbrain.harness.net.network_fault_interface import FIRST_CLIENT_OCTET, FIRST_NODE_OCTET
from splitbrain.harness.util.errors import HostError
from tests.support.harness.real_time_polling import wait_until

ECHO_SERVER = """
import socket, sys, threading
def echo_connection(connection):
    while request := connection.recv(100):
        # The server responds before it logs, so a test that sees the log knows that the response was sent.
        connection.sendall(request)
        print(request.decode(), end="", flush=True)
with socket.create_server((sys.argv[1], 8000)) as server:
    print("listening", flush=True)
    while True:
        threading.Thread(target=echo_connection, args=(server.accept()[0],)).start()
"""
ECHO_CLIENT = """
import socket, sys
with socket.create_connection((sys.argv[1], 8000)) as connection:
    print("connected", flush=True)
    connection.sendall(sys.argv[2].encode() + b"\\n")
    try:
        print("received", connection.recv(100).decode(), end="", flush=True)
    except OSError as error:
        print(type(error).__name__, flush=True)
"""


class EchoFixture:
    """Runs an echo server on a local network, and starts a client for each request."""

    def __init__(self, folder: Path, network_class: type[LocalNetwork]) -> None:
        self._folder = folder
        with (folder / "daemon.log").open("wb") as error_log:
            self.daemon = network_class(error_log, lambda error: None)
        self.network = self.daemon.network
        self.server_address = self.daemon.address(FIRST_NODE_OCTET)
        self.client_address = self.daemon.address(FIRST_CLIENT_OCTET)
        self.response_pair = (self.server_address, self.client_address)
        self._start_script("server", self.server_address, ECHO_SERVER, self.server_address)
        wait_until(lambda: self.read_log("server"))

    def _start_script(self, log: str, address: str, script: str, *arguments: str) -> None:
        with (self._folder / log).open("ab") as output, open(os.devnull, "rb") as devnull:
            streams = (devnull.fileno(), output.fileno(), output.fileno())
            command = (sys.executable, "-I", "-S", "-c", script, *arguments)
            self.daemon.start(address, command, os.environ, self._folder, streams)

    def send_request(self, request: str) -> None:
        """Starts a client that sends `request`. The client's log is named after the request."""
        self._start_script(request, self.client_address, ECHO_CLIENT, self.server_address, request)

    def read_log(self, log: str) -> list[str]:
        return (self._folder / log).read_text().splitlines()


@pytest.fixture(params=[NamespaceNetwork, ProxyNetwork])
def echo(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[EchoFixture]:
    try:
        fixture = EchoFixture(tmp_path, request.param)
    except HostError as error:
        if "user namespace is allowed here" not in str(error):
            raise
        pytest.skip(str(error))
    yield fixture
    fixture.daemon.close()


def test_request_arrives_once_and_its_response_only_after_the_fault_ends(echo: EchoFixture) -> None:
    echo.network.drop_responses([echo.response_pair], 0)
    echo.send_request("first")
    wait_until(lambda: "first" in echo.read_log("server"))
    assert echo.read_log("first") == ["connected"]
    assert echo.network.stop_dropping_responses()[echo.response_pair] >= 1
    wait_until(lambda: echo.read_log("first") == ["connected", "received first"])
    assert echo.read_log("server").count("first") == 1


@pytest.mark.thorough
def test_connection_reset_reaches_the_client_while_responses_are_dropped(echo: EchoFixture) -> None:
    echo.network.drop_responses([echo.response_pair], 0)
    echo.send_request("second")
    wait_until(lambda: "second" in echo.read_log("server"))
    echo.network.reset_connections([echo.response_pair])
    wait_until(lambda: echo.read_log("second") == ["connected", "ConnectionResetError"])


@pytest.mark.thorough
def test_responses_to_other_addresses_are_not_dropped(echo: EchoFixture) -> None:
    echo.network.drop_responses([(echo.server_address, echo.daemon.address(FIRST_CLIENT_OCTET + 1))], 0)
    echo.send_request("third")
    wait_until(lambda: echo.read_log("third") == ["connected", "received third"])
    assert list(echo.network.stop_dropping_responses().values()) == [0]


@pytest.mark.thorough
def test_allowed_number_of_responses_passes_before_the_first_is_dropped(echo: EchoFixture) -> None:
    echo.network.drop_responses([echo.response_pair], 2)
    for request in ("allowed-1", "allowed-2"):
        echo.send_request(request)
        wait_until(lambda request=request: echo.read_log(request) == ["connected", f"received {request}"])
    echo.send_request("dropped")
    wait_until(lambda: "dropped" in echo.read_log("server"))
    assert echo.read_log("dropped") == ["connected"]
    assert echo.network.stop_dropping_responses()[echo.response_pair] >= 3
    wait_until(lambda: echo.read_log("dropped") == ["connected", "received dropped"])


def test_dropping_responses_twice_at_the_same_time_fails(echo: EchoFixture) -> None:
    echo.network.drop_responses([echo.response_pair], 0)
    with pytest.raises(HostError, match="responses are already being dropped"):
        echo.network.drop_responses([echo.response_pair], 0)
