"""The clients of one group skip a node that has just refused one of them, but never for a first attempt."""

from __future__ import annotations

import queue
from pathlib import Path

import pytest

from splitbrain.harness.adapters.api import Node, NotDone, System, Unreachable
from splitbrain.harness.adapters.clients import threads
from splitbrain.harness.adapters.clients.threads import ClientGroup
from splitbrain.harness.cluster import OperationRequest
from splitbrain.harness.util.units import SECOND

NODES = [Node(f"n{number}", number, f"127.0.0.{number}", 1, Path()) for number in (1, 2, 3)]
TIMEOUT_SECONDS = 60


class Store(System):
    """Each node raises its errors in turn, and then serves."""

    def __init__(self, **errors):
        self.errors = errors

    def read(self, node, key):
        if self.errors.get(node.name):
            raise self.errors[node.name].pop(0)

    def write(self, node, key, value):
        self.read(node, key)


@pytest.fixture(autouse=True)
def refusals_never_expire(monkeypatch):
    monkeypatch.setattr(threads, "UNREACHABLE_SECONDS", 3600)
    monkeypatch.setattr(threads, "REFUSAL_SECONDS", 3600)


def make_client_group(store):
    completions = queue.SimpleQueue()
    group = ClientGroup(store, NODES, "n1", completions.put)

    def nodes_tried(f="read", prefer="", seconds=TIMEOUT_SECONDS):
        deadline_ns, value = seconds * SECOND, 1 if f == "write" else None
        group.start_client(iter([OperationRequest(0, "c0-1", f, "k", value, prefer, deadline_ns, deadline_ns)]))
        return [attempt.node for attempt in completions.get(timeout=2 * TIMEOUT_SECONDS).attempts]

    return group, nodes_tried


def test_an_unreachable_node_is_skipped_until_a_first_attempt_reaches_it():
    _, nodes_tried = make_client_group(Store(n1=[NotDone()] * 3, n2=[Unreachable("connect-failed")]))
    assert nodes_tried() == ["n1", "n2", "n3"]
    assert nodes_tried() == ["n1", "n3"]
    assert nodes_tried(prefer="n2") == ["n2"]
    assert nodes_tried() == ["n1", "n2"]


def test_each_operation_tries_every_node_once_but_does_not_repeat_a_recent_refusal():
    group, nodes_tried = make_client_group(Store(**{node.name: [NotDone()] * 2 for node in NODES}))
    assert nodes_tried(seconds=1) == nodes_tried(seconds=1) == ["n1", "n2", "n3"]
    assert group.recently_refusing_nodes(is_read=False) == set()
    assert nodes_tried(prefer="n2") == ["n2"]
    assert group.recently_refusing_nodes(is_read=True) == {"n1", "n3"}
