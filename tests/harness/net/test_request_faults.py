"""Tests each kind of request fault on both local networks, by what the two ends of a real connection see."""

import os
import socket
import sys
from random import Random

import pytest

from splitbrain.harness.net.local_network import NamespaceNetwork, ProxyNetwork
from splitbrain.harness.net.request_faults import (
    LATE_DATA,
    MIN_MESSAGES_BEFORE_LATE_DATA,
    FaultyConnection,
    Message,
    RequestFault,
    RequestFaultSettings,
)
from splitbrain.harness.util.errors import HostError
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS, wait_until

# Evaluates each line of its input, and prints the result.
PUPPET = """
import select, socket, sys
for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(type(error).__name__, flush=True)
"""
RESET = "ConnectionResetError"
HAS_INPUT = "bool(select.select([peer], [], [], 0.05)[0])"
UNTIL_STOPPED_SECONDS = 1e6


class Endpoints:
    def __init__(self, daemon, folder):
        self.network, self.streams = daemon.network, []
        self.pair = daemon.address(101), daemon.address(11)
        self.client, self.server = (self._start_puppet(daemon, address, folder) for address in self.pair)
        self.server(f"(listener := socket.create_server(('{self.pair[1]}', 8000)))")

    def _start_puppet(self, daemon, address, folder):
        ours, theirs = socket.socketpair()
        with ours, theirs:
            daemon.start(address, (sys.executable, "-ISc", PUPPET), os.environ, folder, (theirs.fileno(),) * 3)
            ours.settimeout(TIMEOUT_SECONDS)
            stream = ours.makefile("rw")
        self.streams.append(stream)

        def evaluate(expression):
            print(expression, file=stream, flush=True)
            return stream.readline().strip()

        return evaluate

    def send_under_fault(self, kind, request="b'put'", pair=None):
        """The connection is older than the fault, as a pooled one is."""
        self.client(f"(peer := socket.create_connection(('{self.pair[1]}', 8000)))")
        self.server("(peer := listener.accept()[0])")
        self.network.start_request_fault([pair or self.pair], "f", RequestFaultSettings(kind, 1, UNTIL_STOPPED_SECONDS))
        self.client(f"peer.sendall({request})")

    def await_hit(self):
        wait_until(lambda: self.network.count_faulty_requests("f")["hit"])

    def stop_fault(self):
        wait_until(lambda: self.network.stop_request_fault("f"))


@pytest.fixture(scope="module", params=[NamespaceNetwork, ProxyNetwork])
def ends(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("requests")
    with (folder / "daemon.log").open("wb") as log:
        try:
            daemon = request.param(log, lambda _error: None)
        except HostError as error:
            pytest.skip(str(error))
    endpoints = Endpoints(daemon, folder)
    yield endpoints
    for stream in endpoints.streams:
        stream.close()
    daemon.close()


def test_disconnect_resets_both_ends_after_the_request_has_arrived(ends):
    ends.send_under_fault("disconnect")
    assert ends.server("peer.recv(9)") == "b'put'"
    assert ends.server("peer.recv(9)") == ends.client("peer.recv(9)") == RESET
    assert ends.network.stop_request_fault("f") == {"requests": 1, "hit": 1}


def test_truncated_request_arrives_in_part(ends):
    ends.send_under_fault("truncated", "b'x' * 5001")
    assert 0 < int(ends.server("peer.recv(5001, socket.MSG_WAITALL).count(b'x')")) < 5001
    assert ends.server("peer.recv(9)") == ends.client("peer.recv(9)") == RESET
    ends.stop_fault()


def test_lost_response_does_not_arrive_after_the_fault_either(ends):
    ends.send_under_fault("lost-response")
    assert ends.server("peer.recv(9), peer.send(b'ok')") == "(b'put', 2)"
    ends.await_hit()
    ends.stop_fault()
    assert ends.client("peer.recv(9)") == ends.server("peer.recv(9)") == RESET


def test_late_request_arrives_once_between_the_reset_and_the_end_of_the_fault(ends):
    ends.send_under_fault("late")
    assert ends.client("peer.recv(9)") == RESET
    ends.client("peer.close()")
    assert ends.server(HAS_INPUT) == "False"
    ends.stop_fault()
    assert ends.server("peer.recv(9)") == "b'put'"
    assert ends.server("peer.recv(9)") == RESET


def test_slow_reader_blocks_the_server_and_loses_nothing(ends):
    ends.send_under_fault("slow-reader")
    ends.server("peer.recv(9), peer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 50_000), peer.settimeout(0.2)")
    ends.server("(sizes := [])")
    assert ends.server("[sizes.append(peer.send(bytes(50_000))) for _ in range(1000)]") == "TimeoutError"
    ends.server("peer.close()")
    assert ends.client(HAS_INPUT) == "False"
    ends.stop_fault()
    assert ends.client("len(peer.makefile('rb').read())") == ends.server("sum(sizes)")


def test_connection_in_the_other_direction_is_spared(ends):
    ends.send_under_fault("late", pair=ends.pair[::-1])
    ends.server("peer.send(peer.recv(9))")
    assert ends.client("peer.recv(9)") == "b'put'"
    assert ends.network.stop_request_fault("f") == {"requests": 0, "hit": 0}


@pytest.mark.parametrize("has_sender_opened", [True, False])
def test_late_data_arrives_after_that_of_the_next_connection(ends, has_sender_opened):
    sender, receiver = (ends.client, ends.server) if has_sender_opened else (ends.server, ends.client)

    def connect(name):
        ends.client(f"({name} := socket.create_connection(('{ends.pair[1]}', 8000)))")
        ends.server(f"({name} := listener.accept()[0])")

    def transfer(name, data):
        sender(f"{name}.sendall({data})")
        assert receiver(f"{name}.recv(9)") == str(data)

    connect("peer")
    pair = ends.pair if has_sender_opened else ends.pair[::-1]
    ends.network.start_request_fault([pair], "f", RequestFaultSettings(LATE_DATA, 1, UNTIL_STOPPED_SECONDS))
    for data in (*[b"entry"] * MIN_MESSAGES_BEFORE_LATE_DATA, b"beat"):
        transfer("peer", data)
    sender("peer.sendall(b'older')")
    assert sender("peer.recv(9)") == RESET
    sender("peer.close()")
    connect("successor")
    for _ in range(2 * MIN_MESSAGES_BEFORE_LATE_DATA):
        transfer("successor", b"newer")
    assert receiver(HAS_INPUT) == "False"
    ends.stop_fault()
    assert receiver("peer.recv(9)") == "b'older'"
    assert receiver("peer.recv(9)") == RESET
    transfer("successor", b"newest")


def test_disconnects_spread_over_the_latency_and_spare_requests_that_have_their_response():
    now, timers, resets = [0.0], [], []
    settings = RequestFaultSettings("disconnect", 0.5, 1)
    fault = RequestFault(settings, Random(1), lambda: now[0], lambda *timer: timers.append(timer))
    connection = FaultyConnection(fault, lambda: resets.append("client"), lambda: resets.append("server"))
    message = Message(1, lambda _size: None)
    fault.hit_count = 1  # Until the first hit, every request is chosen.
    for _ in range(100):
        connection.handle_client_message(message)
        now[0] += 4
        connection.handle_server_message(message)
    assert {int(seconds) for seconds, _ in timers} == {0, 1, 2, 3}
    fault.settings = settings._replace(share=1)
    fault.latencies.clear()
    connection.handle_client_message(message)
    connection.handle_server_message(message)
    assert not fault.latencies, "a response that wins the race is no fair sample"
    connection.handle_client_message(message)
    for _, action in timers[:-1]:
        action()
    assert not resets
    timers[-1][1]()
    assert resets == ["client", "server"]
