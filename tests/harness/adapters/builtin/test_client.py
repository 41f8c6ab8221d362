"""Tests the client of the built-in store against nodes with scripted responses."""

from __future__ import annotations

import queue
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import Node, NotDone
from splitbrain.harness.adapters.builtin.adapter import Splitbrain
from splitbrain.harness.adapters.clients.threads import ClientGroup
from splitbrain.harness.cluster import Completion, OperationAttempt, OperationRequest
from splitbrain.harness.util.units import MILLISECOND
from tests.support.harness.scripted_nodes import (
    CloseConnection,
    HttpReply,
    NoReply,
    Reaction,
    ReceivedRequest,
    ScriptedNodes,
    error_reply,
)

NODES = ("n1", "n2", "n3")
TIMEOUT_SECONDS = 60.0


def list_adapter_nodes(nodes: ScriptedNodes) -> list[Node]:
    """Returns the scripted nodes as the `Node` objects that an adapter receives."""
    return [Node(name, number, "127.0.0.1", nodes.ports[name], Path()) for number, name in enumerate(NODES, start=1)]


class SequentialClient:
    """A client with the home node n1, which performs one operation at a time."""

    def __init__(self, nodes: ScriptedNodes) -> None:
        self.completions: queue.Queue[Completion] = queue.Queue()
        self.requests: queue.Queue[OperationRequest] = queue.Queue()
        ClientGroup(Splitbrain(), list_adapter_nodes(nodes), "n1", self.completions.put).start_client(
            iter(self.requests.get, None)
        )
        self.count = 0

    def perform(
        self,
        f: str,
        value: Any = None,
        *,
        key: str = "k",
        prefer: str = "",
        deadline_ms: int = 10_000,
        attempt_timeout_ms: int = 2_000,
    ) -> tuple[OperationAttempt, ...]:
        """Performs an operation, and returns its attempts."""
        self.count += 1
        deadline_ns, attempt_timeout_ns = deadline_ms * MILLISECOND, attempt_timeout_ms * MILLISECOND
        self.requests.put(
            OperationRequest(0, f"c-{self.count}", f, key, value, prefer, deadline_ns, attempt_timeout_ns)
        )
        completion = self.completions.get(timeout=TIMEOUT_SECONDS)
        assert completion.op == f"c-{self.count}"
        return completion.attempts


@pytest.fixture(scope="module")
def shared_nodes() -> Iterator[ScriptedNodes]:
    scripted = ScriptedNodes(NODES)
    yield scripted
    scripted.close()


@pytest.fixture
def nodes(shared_nodes: ScriptedNodes) -> ScriptedNodes:
    shared_nodes.reset()
    return shared_nodes


@pytest.fixture
def client(nodes: ScriptedNodes) -> SequentialClient:
    return SequentialClient(nodes)


def always_react(reaction: Reaction) -> Callable[[ReceivedRequest], Reaction]:
    return lambda request: reaction


def certainly_had_no_effect(attempt: OperationAttempt) -> bool:
    """Applies the same rule as `harness/driver/worker.py`."""
    return attempt.definite if attempt.status else not attempt.sent


def react_in_order(*reactions: Reaction) -> Callable[[ReceivedRequest], Reaction]:
    """Returns a handler that uses the reactions in order across all nodes, and then repeats the last one."""
    remaining = list(reactions)
    return lambda request: remaining.pop(0) if len(remaining) > 1 else remaining[0]


OK = HttpReply(200, {"index": 7})
NO_LEADER = error_reply(503, "no-leader", definite=True, Retry_After="1")


def test_redirect_is_followed_by_leader_name_and_not_by_location(
    nodes: ScriptedNodes, client: SequentialClient
) -> None:
    """The client must reach the leader over its own link, so that partitions apply to it."""
    location = f"http://127.0.0.1:{nodes.ports['n2']}/kv/k"
    nodes.handlers["n1"] = always_react(error_reply(307, "not-leader", definite=True, Location=location, leader="n3"))
    nodes.handlers["n2"] = nodes.handlers["n3"] = always_react(OK)
    first, second = client.perform("write", 4, prefer="n1")
    assert (first.node, first.error, certainly_had_no_effect(first)) == ("n1", "not-leader", True)
    assert (second.node, second.status, second.error) == ("n3", 200, "")
    assert nodes.contacted_nodes() == ["n1", "n3"]
    # The next update goes straight to the leader, whereas a read goes to the client's home node.
    assert [attempt.node for attempt in client.perform("write", 5)] == ["n3"]
    nodes.handlers["n1"] = always_react(HttpReply(200, {"key": "k", "value": 5, "index": 8}))
    (read,) = client.perform("read")
    assert (read.node, read.body) == ("n1", {"value": 5})


@pytest.mark.parametrize(
    "first, error, harmless",
    [
        (NO_LEADER, "no-leader", True),
        (error_reply(504, "timeout", definite=False), "timeout", False),
        (error_reply(503, "overwritten", definite=True), "overwritten", True),
        (NoReply(), "timeout", False),
        (CloseConnection(), "broken", False),
        (CloseConnection(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{"), "broken", False),
        (HttpReply(200, b"not JSON"), "unreadable", False),
    ],
)
def test_all_attempts_of_an_operation_carry_the_same_idempotency_key(
    nodes: ScriptedNodes,
    client: SequentialClient,
    first: Reaction,
    error: str,
    harmless: bool,  # noqa: FBT001 - a column of the table above
) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, react_in_order(first, OK)))
    failed, succeeded = client.perform("append", 9)
    assert failed.error.partition(":")[0] == error
    assert certainly_had_no_effect(failed) is harmless
    assert succeeded.status == 200
    assert failed.node != succeeded.node
    assert nodes.idempotency_keys() == [f"s{nodes.sessions}:1"] * 2
    assert [(request.method, request.path, request.body) for request in nodes.requests] == [
        ("POST", "/kv/k/append", {"element": 9})
    ] * 2
    # The next operation gets the next sequence number.
    client.perform("write", 1)
    assert nodes.idempotency_keys()[2:] == [f"s{nodes.sessions}:2"]


def test_refused_connection_is_marked_as_not_sent(nodes: ScriptedNodes, client: SequentialClient) -> None:
    """Only a request that never left may be a definite failure. A connection that breaks later gives `info`."""
    nodes.handlers.update(dict.fromkeys(NODES, always_react(OK)))
    client.perform("write", 0)  # This update opens a session.
    nodes.stop_listening("n2")
    rejection, succeeded = client.perform("write", 1, prefer="n2")
    assert (rejection.node, rejection.status, rejection.error, rejection.sent) == ("n2", 0, "connect-failed", False)
    assert (succeeded.node, succeeded.status, succeeded.sent) == ("n3", 200, True)
    assert nodes.contacted_nodes() == ["n1", "n3"]


@pytest.mark.parametrize(
    "f, value, reply",
    [
        ("cas", [1, 2], error_reply(409, "cas-mismatch", definite=True)),
        ("cas", [1, 2], HttpReply(409, {"code": "cas-mismatch", "definite": True, "actual": 3})),
        ("append", 1, error_reply(409, "wrong-type", definite=True)),
        ("write", 1, error_reply(409, "sequence-passed", definite=False)),
        ("write", 1, error_reply(400, "bad-key", definite=True)),
        ("delete", None, error_reply(413, "too-large", definite=True)),
    ],
)
def test_final_error_response_ends_the_operation(
    nodes: ScriptedNodes, client: SequentialClient, f: str, value: Any, reply: HttpReply
) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always_react(reply)))
    (attempt,) = client.perform(f, value)
    assert (attempt.status, attempt.error, attempt.body) == (reply.status, reply.body["code"], reply.body)
    assert attempt.definite is reply.body["definite"]
    assert len(nodes.requests) == 1


def test_missing_key_is_read_as_none(nodes: ScriptedNodes, client: SequentialClient) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always_react(error_reply(404, "key-not-found", definite=True))))
    (attempt,) = client.perform("read")
    assert (attempt.status, attempt.body) == (200, {"value": None})


@pytest.mark.parametrize("f", ["read", "dequeue", "generate"])
def test_response_without_its_required_value_is_unreadable(
    nodes: ScriptedNodes, client: SequentialClient, f: str
) -> None:
    """Such a response must neither crash the client nor be mistaken for a value. Its effect is unknown."""
    nodes.handlers.update(dict.fromkeys(NODES, always_react(OK)))
    for _ in range(2):
        (attempt,) = client.perform(f)
        assert (attempt.error, certainly_had_no_effect(attempt)) == ("unreadable", False)


@pytest.mark.parametrize(
    "f, value, method, path, body",
    [
        ("read", None, "GET", "/kv/a%2Fb%20%C3%BC", None),
        ("write", 8, "PUT", "/kv/a%2Fb%20%C3%BC", {"value": 8}),
        ("delete", None, "DELETE", "/kv/a%2Fb%20%C3%BC", None),
        ("cas", [1, 2], "POST", "/kv/a%2Fb%20%C3%BC/cas", {"expect": 1, "value": 2}),
        ("append", 3, "POST", "/kv/a%2Fb%20%C3%BC/append", {"element": 3}),
    ],
)
def test_operations_map_to_http_requests(
    nodes: ScriptedNodes, client: SequentialClient, f: str, value: Any, method: str, path: str, body: Any
) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always_react(OK)))
    client.perform(f, value, key="a/b ü")
    (request,) = nodes.requests
    assert (request.method, request.path, request.body) == (method, path, body)
    assert bool(request.key) == (f != "read")


def test_attempts_continue_until_the_deadline(nodes: ScriptedNodes, client: SequentialClient) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always_react(NoReply())))
    started_at = time.monotonic()
    attempts = client.perform("write", 1, deadline_ms=3000, attempt_timeout_ms=200)
    assert time.monotonic() - started_at > 2.9
    assert len(attempts) <= 3000 / 200 + 1
    assert {attempt.error for attempt in attempts} == {"timeout"}
    assert {attempt.node for attempt in attempts} == set(NODES)
    assert len(attempts) >= len(nodes.requests), "every request must be listed as an attempt"


def test_client_backs_off_while_there_is_no_leader(nodes: ScriptedNodes, client: SequentialClient) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always_react(NO_LEADER)))
    attempts = client.perform("write", 1, deadline_ms=1000)
    assert 3 <= len(attempts) <= 20
    assert len(nodes.requests) <= len(attempts)  # The deadline may abort the last attempt before it arrives.


def test_redirect_cycle_does_not_trap_the_client(nodes: ScriptedNodes, client: SequentialClient) -> None:
    nodes.handlers["n1"] = always_react(error_reply(307, "not-leader", definite=True, leader="n2"))
    nodes.handlers["n2"] = always_react(error_reply(307, "not-leader", definite=True, leader="n1"))
    nodes.handlers["n3"] = always_react(OK)
    attempts = client.perform("write", 1, prefer="n1")
    assert attempts[-1].node == "n3"
    assert len(attempts) <= 20


def test_redirect_to_an_unknown_node_tries_another_node(nodes: ScriptedNodes, client: SequentialClient) -> None:
    nodes.handlers["n1"] = always_react(error_reply(307, "not-leader", definite=True, leader="n9"))
    nodes.handlers["n2"] = always_react(OK)
    assert [attempt.node for attempt in client.perform("write", 1, prefer="n1")] == ["n1", "n2"]


def test_unknown_session_makes_the_next_update_open_a_new_session(
    nodes: ScriptedNodes, client: SequentialClient
) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always_react(error_reply(409, "unknown-session", definite=False))))
    (attempt,) = client.perform("write", 1)
    assert (attempt.error, attempt.definite) == ("unknown-session", False)
    nodes.handlers.update(dict.fromkeys(NODES, always_react(OK)))
    client.perform("write", 2)
    before, after = nodes.idempotency_keys()
    assert after == f"s{nodes.sessions}:1"
    assert before.partition(":")[0] != after.partition(":")[0]


def test_definite_timeout_of_an_update_is_not_retried(nodes: ScriptedNodes, client: SequentialClient) -> None:
    """A retry could time out and make the operation `info`, which would hide the node's claim from the checker."""
    nodes.handlers.update(dict.fromkeys(NODES, always_react(error_reply(504, "timeout", definite=True))))
    (given_up,) = client.perform("write", 1)
    assert (given_up.error, given_up.definite) == ("timeout", True)
    assert len(client.perform("read", deadline_ms=2000)) > 1


def test_idempotency_key_is_never_reused_for_a_different_request(
    nodes: ScriptedNodes, client: SequentialClient
) -> None:
    """The first cas loses a race, so the queue is read again. The second cas is redirected, and resent to n3."""
    changes = react_in_order(
        error_reply(409, "cas-mismatch", definite=True), error_reply(307, "not-leader", definite=True, leader="n3"), OK
    )

    def react_to_request(request: ReceivedRequest) -> Reaction:
        return (
            HttpReply(200, {"key": "k", "value": [len(nodes.requests), 0]})
            if request.method == "GET"
            else changes(request)
        )

    nodes.handlers.update(dict.fromkeys(NODES, react_to_request))
    *_, taken = client.perform("dequeue")
    assert (taken.node, taken.status) == ("n3", 200)
    assert taken.body == {"value": 3}, "the element comes from the latest read"
    updates = [request for request in nodes.requests if request.key]
    assert [request.key for request in updates] == [f"s{nodes.sessions}:{number}" for number in (1, 2, 2)]
    assert updates[1].body == updates[2].body


def test_session_is_opened_at_the_preferred_node(nodes: ScriptedNodes, client: SequentialClient) -> None:
    nodes.handlers["/sessions"] = lambda request: nodes.open_session()
    nodes.handlers["n2"] = always_react(OK)
    (succeeded,) = client.perform("write", 1, prefer="n2")
    assert (succeeded.node, nodes.contacted_nodes()) == ("n2", ["n2", "n2"])


def test_no_update_is_sent_without_a_session(nodes: ScriptedNodes, client: SequentialClient) -> None:
    nodes.handlers["/sessions"] = always_react(NO_LEADER)
    attempts = client.perform("write", 1, deadline_ms=500)
    assert {(attempt.error, certainly_had_no_effect(attempt)) for attempt in attempts} == {("no-leader", True)}
    assert {request.path for request in nodes.requests} == {"/sessions"}


def test_rejected_leadership_transfer_raises_not_done(nodes: ScriptedNodes) -> None:
    rejection = {"code": "not-leader", "definite": True, "leader": "n2"}
    nodes.handlers["/leader/transfer"] = react_in_order(HttpReply(307, rejection), HttpReply(200, {"leader": "n2"}))
    node, *_ = list_adapter_nodes(nodes)
    with pytest.raises(NotDone, match="not-leader"):
        Splitbrain().transfer_leadership(node, "n2")
    assert Splitbrain().transfer_leadership(node, "n2") == "n2"
