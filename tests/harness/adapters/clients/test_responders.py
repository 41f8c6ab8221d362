"""Reports name the node that really responded to a Python client, while histories and signatures stay as they were."""

from __future__ import annotations

import queue
import socket
from collections.abc import Sequence
from pathlib import Path

import pytest

from splitbrain.harness.adapters.api import Node, System, record_socket_connect_address
from splitbrain.harness.adapters.clients.responders import (
    RESPONDERS_FILE,
    get_actual_responding_node,
    get_node_recorded_in_history,
)
from splitbrain.harness.adapters.clients.threads import AdapterClient, ClientGroup
from splitbrain.harness.cluster import Completion, OperationRequest
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.counterexample import find_nonlinearizable_operation
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.util.units import SECOND
from tests.support.harness.run_file_edits import write_jsonl
from tests.support.harness.sample_run_folder import write_run_folder

NODES = [Node(f"n{number}", number, f"127.0.0.{number}", 8000, Path()) for number in (1, 2, 3)]


def find_nodes(system: System) -> tuple[str, str | None]:
    """Reads as a client of n1. Returns the node for the history, and its correction."""
    completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()
    request = OperationRequest(0, "c0-1", "read", "k", None, "", 60 * SECOND, 60 * SECOND)
    AdapterClient(ClientGroup(system, NODES, "n1", completions.put), iter([request]))
    attempts = completions.get(timeout=60).attempts
    return get_node_recorded_in_history(attempts[-1]), get_actual_responding_node(attempts)


class Library(System):
    """A client library that visibly connects to the given addresses."""

    def __init__(self, *addresses: tuple[str, int], connection: object = "connection") -> None:
        self.addresses = addresses
        self.connection = connection

    def connect(self, node: Node, nodes: Sequence[Node]) -> object:
        for address in self.addresses:
            record_socket_connect_address("socket.connect", (None, address))
        return self.connection

    def read(self, client: object, key: str) -> None:
        return None


class LibraryWithSessions(Library):
    tries_other_nodes = False


@pytest.mark.parametrize(
    "system, expected",
    [
        pytest.param(Library(("127.0.0.2", 8000)), ("n2", None), id="one connection"),
        pytest.param(Library(("127.0.0.1", 26379), ("127.0.0.2", 8000)), ("n2", None), id="sentinel"),
        pytest.param(Library(("127.0.0.2", 8000), ("127.0.0.3", 8000)), ("n3", ""), id="pool"),
        pytest.param(Library(("localhost", 8000)), ("n1", ""), id="not a node"),
        pytest.param(Library(), ("n1", ""), id="invisible connection"),
        pytest.param(LibraryWithSessions(), ("n1", None), id="session of one node"),
        pytest.param(Library(connection=NODES[2]), ("n1", "n3"), id="connect returns another node"),
    ],
)
def test_responder_is_corrected_outside_the_history(system: System, expected: tuple[str, str | None]) -> None:
    assert find_nodes(system) == expected


def test_peer_of_a_connection_that_python_did_not_see_is_the_responder() -> None:
    with socket.create_server(("127.0.0.2", 0)) as server, socket.create_connection(server.getsockname()) as connection:
        assert find_nodes(Library(connection=connection)) == ("n1", "n2")


@pytest.mark.parametrize("responder, sentence", [("n4", "n4"), ("", "an unnamed node")])
def test_report_uses_the_correction(tmp_path: Path, responder: str, sentence: str) -> None:
    folder = write_run_folder(tmp_path, violation=True)
    op_id = find_nonlinearizable_operation(read_run(folder)).invocation.op
    write_jsonl(folder / RESPONDERS_FILE, [{"op": op_id, "node": responder}])
    assert f"wrong response: {sentence}" in " ".join(tell_story(read_run(folder)).lines)
