"""The attempts of one operation, by a client of our own node against nodes that say what they are told."""

from __future__ import annotations

import queue
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import Node, NotDone
from splitbrain.harness.adapters.builtin.adapter import Splitbrain
from splitbrain.harness.adapters.client_group import ClientGroup
from splitbrain.harness.cluster import Completion, OperationAttempt, OperationRequest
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
PATIENCE = 10.0
MILLISECOND = 1_000_000


def known(nodes: ScriptedNodes) -> list[Node]:
    """The nodes as an adapter knows them."""
    return [Node(name, number, "127.0.0.1", nodes.ports[name], Path()) for number, name in enumerate(NODES, start=1)]


class Asking:
    """A client whose home is n1, asked one operation after the other."""

    def __init__(self, nodes: ScriptedNodes) -> None:
        self.ended: queue.Queue[Completion] = queue.Queue()
        self.requests: queue.Queue[OperationRequest] = queue.Queue()
        ClientGroup(Splitbrain(), known(nodes), "n1", self.ended.put).start_client(iter(self.requests.get, None))
        self.count = 0

    def ask(self, f: str, value: Any = None, **more: Any) -> tuple[OperationAttempt, ...]:
        """The attempts of one operation."""
        self.count += 1
        fields = {"worker": 0, "key": "k", "prefer": "", "deadline": 2000, "attempt_timeout": 300, **more}
        fields["deadline"] *= MILLISECOND
        fields["attempt_timeout"] *= MILLISECOND
        self.requests.put(OperationRequest(op=f"c-{self.count}", f=f, value=value, **fields))
        completion = self.ended.get(timeout=PATIENCE)
        assert completion.op == f"c-{self.count}"
        return completion.attempts


@pytest.fixture(scope="module")
def standing_nodes() -> Iterator[ScriptedNodes]:
    made = ScriptedNodes(NODES)
    yield made
    made.close()


@pytest.fixture
def nodes(standing_nodes: ScriptedNodes) -> ScriptedNodes:
    standing_nodes.reset()
    return standing_nodes


@pytest.fixture
def asking(nodes: ScriptedNodes) -> Asking:
    return Asking(nodes)


def always(reaction: Reaction) -> Callable[[ReceivedRequest], Reaction]:
    return lambda seen: reaction


def did_nothing(attempt: OperationAttempt) -> bool:
    """As `harness/driver/worker.py` has it."""
    return attempt.definite if attempt.status else not attempt.sent


def one_after_the_other(*reactions: Reaction) -> Callable[[ReceivedRequest], Reaction]:
    """The reactions in turn, whichever node is asked; the last one again and again."""
    rest = list(reactions)
    return lambda seen: rest.pop(0) if len(rest) > 1 else rest[0]


OK = HttpReply(200, {"index": 7})
NO_LEADER = error_reply(503, "no-leader", definite=True, Retry_After="1")


def test_a_redirect_is_followed_by_the_leaders_name_never_by_its_location(nodes: ScriptedNodes, asking: Asking) -> None:
    """A 307 names the leader's node id; the client goes there by its own link, never by the address in Location."""
    elsewhere = f"http://127.0.0.1:{nodes.ports['n2']}/kv/k"
    nodes.handlers["n1"] = always(error_reply(307, "not-leader", definite=True, Location=elsewhere, leader="n3"))
    nodes.handlers["n2"] = nodes.handlers["n3"] = always(OK)
    first, second = asking.ask("write", 4, prefer="n1")
    assert (first.node, first.error, did_nothing(first)) == ("n1", "not-leader", True)
    assert (second.node, second.status, second.error) == ("n3", 200, "")
    assert nodes.contacted_nodes() == ["n1", "n3"]
    # The next update goes to the leader at once; a read to the node beside which the client stands.
    assert [attempt.node for attempt in asking.ask("write", 5)] == ["n3"]
    nodes.handlers["n1"] = always(HttpReply(200, {"key": "k", "value": 5, "index": 8}))
    (read,) = asking.ask("read")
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
def test_every_attempt_of_one_operation_carries_the_same_key(
    nodes: ScriptedNodes,
    asking: Asking,
    first: Reaction,
    error: str,
    harmless: bool,  # noqa: FBT001 - a column of the table above
) -> None:
    """One operation is one invoke and one completion, however many attempts it took: attempts carry the same key."""
    nodes.handlers.update(dict.fromkeys(NODES, one_after_the_other(first, OK)))
    failed, answered = asking.ask("append", 9)
    assert failed.error.partition(":")[0] == error
    assert did_nothing(failed) is harmless
    assert answered.status == 200
    assert failed.node != answered.node
    assert nodes.idempotency_keys() == [f"s{nodes.sessions}:1"] * 2
    assert [(each.method, each.path, each.body) for each in nodes.requests] == [
        ("POST", "/kv/k/append", {"element": 9})
    ] * 2
    # "sequence grows by one per operation, retries keep it"
    asking.ask("write", 1)
    assert nodes.idempotency_keys()[2:] == [f"s{nodes.sessions}:2"]


def test_a_refused_connection_has_certainly_sent_nothing(nodes: ScriptedNodes, asking: Asking) -> None:
    """Of "a connection that broke after the request was sent is info": only what never left may be told apart from it."""
    nodes.handlers.update(dict.fromkeys(NODES, always(OK)))
    asking.ask("write", 0)  # opens a session
    nodes.stop_listening("n2")
    refusal, answered = asking.ask("write", 1, prefer="n2")
    assert (refusal.node, refusal.status, refusal.error, refusal.sent) == ("n2", 0, "connect-failed", False)
    assert (answered.node, answered.status, answered.sent) == ("n3", 200, True)
    assert nodes.contacted_nodes() == ["n1", "n3"]


@pytest.mark.parametrize(
    "f, value, says",
    [
        ("cas", [1, 2], error_reply(409, "cas-mismatch", definite=True)),
        ("cas", [1, 2], HttpReply(409, {"code": "cas-mismatch", "definite": True, "actual": 3})),
        ("append", 1, error_reply(409, "wrong-type", definite=True)),
        ("write", 1, error_reply(409, "sequence-passed", definite=False)),
        ("write", 1, error_reply(400, "bad-key", definite=True)),
        ("delete", None, error_reply(413, "too-large", definite=True)),
    ],
)
def test_an_answer_of_the_store_ends_the_operation(
    nodes: ScriptedNodes, asking: Asking, f: str, value: Any, says: HttpReply
) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always(says)))
    (attempt,) = asking.ask(f, value)
    assert (attempt.status, attempt.error, attempt.body) == (says.status, says.body["code"], says.body)
    assert attempt.definite is says.body["definite"]
    assert len(nodes.requests) == 1


def test_a_key_that_nobody_wrote_is_read_as_nothing(nodes: ScriptedNodes, asking: Asking) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always(error_reply(404, "key-not-found", definite=True))))
    (attempt,) = asking.ask("read")
    assert (attempt.status, attempt.body) == (200, {"value": None})


@pytest.mark.parametrize("f", ["read", "dequeue", "generate"])
def test_an_answer_without_what_it_is_about_cannot_be_read(nodes: ScriptedNodes, asking: Asking, f: str) -> None:
    """It must neither end the client nor be taken for a value; nobody knows what the node has done."""
    nodes.handlers.update(dict.fromkeys(NODES, always(OK)))
    for _ in range(2):
        (attempt,) = asking.ask(f)
        assert (attempt.error, did_nothing(attempt)) == ("unreadable", False)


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
def test_operations_in_the_nodes_http(
    nodes: ScriptedNodes, asking: Asking, f: str, value: Any, method: str, path: str, body: Any
) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always(OK)))
    asking.ask(f, value, key="a/b ü")
    (seen,) = nodes.requests
    assert (seen.method, seen.path, seen.body) == (method, path, body)
    assert bool(seen.key) == (f != "read")


@pytest.mark.measures
def test_attempts_go_on_until_the_deadline_and_not_after(nodes: ScriptedNodes, asking: Asking) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always(NoReply())))
    began = time.monotonic()
    attempts = asking.ask("write", 1, deadline=1000, attempt_timeout=200)
    assert 0.9 < time.monotonic() - began < 3
    assert {attempt.error for attempt in attempts} == {"timeout"}
    assert {attempt.node for attempt in attempts} == set(NODES)
    assert len(attempts) == len(nodes.requests), "nothing is sent that is not listed"


def test_refusals_are_not_answered_with_a_hail_of_requests(nodes: ScriptedNodes, asking: Asking) -> None:
    """A cluster without a leader is asked again after a growing pause."""
    nodes.handlers.update(dict.fromkeys(NODES, always(NO_LEADER)))
    attempts = asking.ask("write", 1, deadline=1000)
    assert 3 <= len(attempts) <= 20
    assert len(nodes.requests) <= len(attempts)  # the deadline may cut the last one off before a node reads it


def test_nodes_that_name_each_other_as_leader_are_not_asked_without_end(nodes: ScriptedNodes, asking: Asking) -> None:
    nodes.handlers["n1"] = always(error_reply(307, "not-leader", definite=True, leader="n2"))
    nodes.handlers["n2"] = always(error_reply(307, "not-leader", definite=True, leader="n1"))
    nodes.handlers["n3"] = always(OK)
    attempts = asking.ask("write", 1, prefer="n1")
    assert attempts[-1].node == "n3"
    assert len(attempts) <= 20


def test_a_leader_that_nobody_knows_is_another_node_asked(nodes: ScriptedNodes, asking: Asking) -> None:
    """A 307 that names a node outside of the cluster must not end the client."""
    nodes.handlers["n1"] = always(error_reply(307, "not-leader", definite=True, leader="n9"))
    nodes.handlers["n2"] = always(OK)
    assert [attempt.node for attempt in asking.ask("write", 1, prefer="n1")] == ["n1", "n2"]


def test_after_an_unknown_session_the_next_operation_has_a_new_one(nodes: ScriptedNodes, asking: Asking) -> None:
    nodes.handlers.update(dict.fromkeys(NODES, always(error_reply(409, "unknown-session", definite=False))))
    (attempt,) = asking.ask("write", 1)
    assert (attempt.error, attempt.definite) == ("unknown-session", False)
    nodes.handlers.update(dict.fromkeys(NODES, always(OK)))
    asking.ask("write", 2)
    before, after = nodes.idempotency_keys()
    assert after == f"s{nodes.sessions}:1"
    assert before.partition(":")[0] != after.partition(":")[0]


def test_a_node_that_gave_an_update_up_and_says_that_it_did_not_happen_is_believed(
    nodes: ScriptedNodes, asking: Asking
) -> None:
    """Another attempt could only end without an answer, and hide behind `info` what the node has promised."""
    nodes.handlers.update(dict.fromkeys(NODES, always(error_reply(504, "timeout", definite=True))))
    (given_up,) = asking.ask("write", 1)
    assert (given_up.error, given_up.definite) == ("timeout", True)
    assert len(asking.ask("read")) > 1


def test_an_operation_of_several_requests_never_asks_for_something_else_under_the_same_key(
    nodes: ScriptedNodes, asking: Asking
) -> None:
    """Somebody else was faster, so that the queue is read again. Then the leader changed: n3 is asked for the same."""
    changes = one_after_the_other(
        error_reply(409, "cas-mismatch", definite=True), error_reply(307, "not-leader", definite=True, leader="n3"), OK
    )

    def reacts(seen: ReceivedRequest) -> Reaction:
        return (
            HttpReply(200, {"key": "k", "value": [len(nodes.requests), 0]}) if seen.method == "GET" else changes(seen)
        )

    nodes.handlers.update(dict.fromkeys(NODES, reacts))
    *_, taken = asking.ask("dequeue")
    assert (taken.node, taken.status) == ("n3", 200)
    assert taken.body == {"value": 3}, "what the last look at the queue has shown"
    updates = [seen for seen in nodes.requests if seen.key]
    assert [seen.key for seen in updates] == [f"s{nodes.sessions}:{number}" for number in (1, 2, 2)]
    assert updates[1].body == updates[2].body


def test_a_session_is_opened_by_the_node_that_is_to_be_asked(nodes: ScriptedNodes, asking: Asking) -> None:
    nodes.handlers["/sessions"] = lambda seen: nodes.open_session()
    nodes.handlers["n2"] = always(OK)
    (answered,) = asking.ask("write", 1, prefer="n2")
    assert (answered.node, nodes.contacted_nodes()) == ("n2", ["n2", "n2"])


def test_without_a_session_nothing_is_asked(nodes: ScriptedNodes, asking: Asking) -> None:
    nodes.handlers["/sessions"] = always(NO_LEADER)
    attempts = asking.ask("write", 1, deadline=500)
    assert {(attempt.error, did_nothing(attempt)) for attempt in attempts} == {("no-leader", True)}
    assert {each.path for each in nodes.requests} == {"/sessions"}


def test_a_refused_transfer_is_none_though_the_refusal_names_a_leader(nodes: ScriptedNodes) -> None:
    refusal = {"code": "not-leader", "definite": True, "leader": "n2"}
    nodes.handlers["/leader/transfer"] = one_after_the_other(HttpReply(307, refusal), HttpReply(200, {"leader": "n2"}))
    node, *_ = known(nodes)
    with pytest.raises(NotDone, match="not-leader"):
        Splitbrain().hand_over(node, "n2")
    assert Splitbrain().hand_over(node, "n2") == "n2"
