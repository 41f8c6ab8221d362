"""Clients of an adapter: what becomes of operations that do not return, of their connections, and who is asked next."""

from __future__ import annotations

import atexit
import itertools
import queue
import socket
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import Differs, Doubt, Node, NotDone, RolledBack, System, ask, record_connect_event
from splitbrain.harness.adapters.client_daemon import OperationDone
from splitbrain.harness.adapters.client_group import (
    FIRST_BACKOFF_SECONDS,
    AdapterClient,
    ClientGroup,
    enforce_deadlines,
)
from splitbrain.harness.adapters.message_framing import encode_frame
from splitbrain.harness.cluster import NANOSECONDS, Completion, OperationRequest
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.workloads.generator import Op

WAIT_SECONDS = 60
NOBODY = socket.socket()
"""It holds a port, and does not listen: whoever connects is refused."""
NOBODY.bind(("127.0.0.1", 0))
atexit.register(NOBODY.close)
NODES = [Node(f"n{number}", number, *NOBODY.getsockname(), Path()) for number in (1, 2, 3)]


def request(number: int, key: str, seconds: float = 0.1, f: str = "read", value: Any = None) -> OperationRequest:
    time = round(seconds * NANOSECONDS)
    return OperationRequest(0, f"c0-{number}", f, key, value, "", time, time)


def client_of(system: System, done: Callable[[Completion], None]) -> Callable[[OperationRequest], None]:
    """Starts one client beside n1, whose time is kept. Returns the function that gives it a request."""
    home = ClientGroup(system, NODES, "n1", done)
    requests: queue.SimpleQueue[OperationRequest] = queue.SimpleQueue()
    clients = {0: AdapterClient(home, iter(requests.get, None))}
    threading.Thread(target=enforce_deadlines, args=(clients, home), daemon=True).start()
    return requests.put


def test_a_worker_goes_on_after_an_operation_that_never_returned() -> None:
    """The next operation is asked for as soon as the end of the last one is heard, and must not go to the client that hangs."""
    forever = threading.Event()

    class Hangs(System):
        def read(self, node: Node, key: str) -> str:
            if key == "hangs":
                forever.wait()
            return "7"

    ended: queue.SimpleQueue[Completion] = queue.SimpleQueue()

    def done(completion: Completion) -> None:
        if completion.op == "c0-1":
            submit(request(2, "answers"))
        ended.put(completion)

    submit = client_of(Hangs(), done)
    submit(request(1, "hangs"))
    first, second = ended.get(timeout=WAIT_SECONDS), ended.get(timeout=WAIT_SECONDS)
    forever.set()
    assert [attempt.error for attempt in first.attempts] == ["timeout: the client did not return in time"]
    assert (second.op, [attempt.body for attempt in second.attempts]) == ("c0-2", [{"value": 7}])


def test_the_connection_of_a_client_that_was_given_up_is_ended_once_it_returns() -> None:
    returns = threading.Event()
    disconnected: queue.SimpleQueue[Any] = queue.SimpleQueue()

    class Connected(System):
        def connect(self, node: Node, nodes: Sequence[Node]) -> str:
            return f"connection to {node.name}"

        def disconnect(self, client: str) -> None:
            disconnected.put(client)

        def read(self, client: str, key: str) -> None:
            returns.wait()

    ended: queue.SimpleQueue[Completion] = queue.SimpleQueue()
    client_of(Connected(), ended.put)(request(1, "k"))
    ended.get(timeout=WAIT_SECONDS)
    assert disconnected.empty()
    returns.set()
    assert disconnected.get(timeout=WAIT_SECONDS) == "connection to n1"


def test_a_client_whose_session_belongs_to_its_node_asks_no_other() -> None:
    def asked(moves: bool) -> set[str]:  # noqa: FBT001 - what this is about
        class Refuses(System):
            def read(self, node: Node, key: str) -> None:
                raise NotDone("not now")

        ended: queue.SimpleQueue[Completion] = queue.SimpleQueue()
        system = Refuses()
        system.moves = moves
        client_of(system, ended.put)(request(1, "k", seconds=2.0))
        return {attempt.node for attempt in ended.get(timeout=WAIT_SECONDS).attempts}

    assert asked(moves=False) == {"n1"}
    assert asked(moves=True) == {"n1", "n2", "n3"}


def asked_one_by_one(system: System, requests: Sequence[OperationRequest]) -> list[Completion]:
    """What comes of operations of one client."""
    ended: queue.SimpleQueue[Completion] = queue.SimpleQueue()
    submit = client_of(system, ended.put)
    found = []
    for each in requests:
        submit(each)
        found.append(ended.get(timeout=WAIT_SECONDS))
    return found


def test_a_client_whose_session_belongs_to_its_node_does_not_follow_a_leaders_name() -> None:
    class Refers(System):
        moves = False

        def read(self, node: Node, key: str) -> None:
            raise NotDone("not mine", leader="n2")

    (completion,) = asked_one_by_one(Refers(), [request(1, "k", seconds=0.5)])
    assert {attempt.node for attempt in completion.attempts} == {"n1"}


def test_updates_do_not_stay_with_a_leader_that_answers_no_more() -> None:
    class Led(System):
        paused = False

        def write(self, node: Node, key: str, value: str) -> None:
            if node.name != "n2":
                raise NotDone("not mine", leader="n2")
            if self.paused:
                raise TimeoutError

    system = Led()
    writes = [request(number, "k", seconds=5, f="write", value=number) for number in (1, 2, 3, 4)]
    ended: queue.SimpleQueue[Completion] = queue.SimpleQueue()
    submit = client_of(system, ended.put)
    nodes = []
    for number, each in enumerate(writes):
        system.paused = number == 2
        submit(each)
        nodes.append([attempt.node for attempt in ended.get(timeout=WAIT_SECONDS).attempts])
    assert nodes == [["n1", "n2"], ["n2"], ["n2"], ["n1", "n2"]]


@pytest.mark.parametrize("repeats", [True, False])
def test_an_update_of_unknown_outcome_is_tried_again_only_where_the_store_knows_it(*, repeats: bool) -> None:
    numbers: list[int] = []

    class Unsure(System):
        def write(self, node: Node, key: str, value: str) -> None:
            numbers.append(node.operation)
            if key == "doubt":
                raise Doubt("its number is too old")
            if numbers.count(node.operation) == 1:
                raise TimeoutError

    system = Unsure()
    system.repeats = repeats
    first, second = asked_one_by_one(
        system, [request(1, "k", 5, "write", value=1), request(2, "doubt", 5, "write", value=2)]
    )
    assert [(each.status, each.sent) for each in first.attempts] == [(0, True), (200, True)][: 1 + repeats]
    assert numbers == [1, 1, 2] if repeats else [1, 2]
    assert [(each.status, each.definite) for each in second.attempts] == [(409, False)]


def test_a_store_may_say_which_value_it_met() -> None:
    class Says(System):
        def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
            raise Differs("7")

    (completion,) = asked_one_by_one(Says(), [request(1, "k", 5, "cas", value=[1, 2])])
    assert [(each.error, each.body) for each in completion.attempts] == [("cas-mismatch", {"actual": 7})]


@pytest.mark.parametrize(
    "f, found, value",
    [
        ("read", "12", 12),
        ("read", b"-7 ", -7),
        ("read", "007", "007"),
        ("read", "1_2", "1_2"),
        ("read", 1 << 70, str(1 << 70)),
        ("read", "half \ud800", "half ?"),
        ("members", {"3"}, [3]),
        ("generate", "0_12", "0_12"),
        ("generate", "12", "12"),
        ("generate", 12, 12),
        ("generate", b"012", "012"),
    ],
)
def test_values_are_numbers_only_where_they_are_written_as_such(f: str, found: Any, value: Any) -> None:
    """And all can be written down: an operation whose answer could not would never end."""

    class Answers(System):
        def read(self, node: Node, key: str) -> Any:
            return found

        members = generate = read

    (completion,) = asked_one_by_one(Answers(), [request(1, "k", f=f, seconds=5)])
    (attempt,) = completion.attempts
    assert attempt.body == {"value": value}
    assert type(attempt.body["value"]) is type(value)
    assert encode_frame(OperationDone(completion))


@pytest.mark.parametrize("found", [{"revision": 1 << 70}, OSError("half \ud800")])
def test_an_answer_that_cannot_be_handed_on_costs_no_client(found: Any) -> None:
    ended: queue.SimpleQueue[Completion] = queue.SimpleQueue()

    def done(completion: Completion) -> None:
        encode_frame(OperationDone(completion))  # as it crosses the pipe
        ended.put(completion)

    class Odd(System):
        def write(self, node: Node, key: str, value: str) -> Any:
            if isinstance(found, Exception):
                raise found
            return found

    submit = client_of(Odd(), done)
    for number in (1, 2):
        submit(request(number, "k", f="write", value=5, seconds=5))
        assert ended.get(timeout=WAIT_SECONDS).op == f"c0-{number}"


@pytest.mark.parametrize("status, answered", [(421, False), (404, True)])
def test_nothing_is_read_only_where_a_store_says_that_nothing_is_there(
    monkeypatch: pytest.MonkeyPatch, status: int, *, answered: bool
) -> None:
    """`ask(...).json.get("value")` of a refusal is None, as where nothing was written: that would accuse a correct store."""

    class Refuses(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"{}")

        def log_message(self, *_: object) -> None:
            """Says nothing."""

    class Careless(System):
        def read(self, node: Node, key: str) -> Any:
            return ask(node, "GET", "/").json.get("value")

    with HTTPServer(("127.0.0.1", 0), Refuses) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setattr(
            sys.modules[__name__], "NODES", [replace(node, port=server.server_address[1]) for node in NODES]
        )
        (completion,) = asked_one_by_one(Careless(), [request(1, "k", seconds=1)])
        server.shutdown()
    assert (completion.attempts[0].status == 200) is answered
    assert ("took an answer with status 421 for a value" in completion.attempts[0].error) is not answered


def test_what_an_adapter_sends_in_threads_of_its_own_may_have_happened() -> None:
    """One of two replicas is gone; nobody knows whether the other one has the write."""

    class Leaderless(System):
        def write(self, node: Node, key: str, value: str) -> None:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(ask, node, "PUT", f"/{key}", value).result()

    (completion,) = asked_one_by_one(Leaderless(), [request(1, "k", f="write", value=5, seconds=5)])
    assert [(attempt.error, attempt.sent) for attempt in completion.attempts] == [("connect-failed", True)]


def test_an_error_that_an_async_method_has_not_looked_at_is_no_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    class Refuses(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(503)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            """Says nothing."""

    class Overlooks(System):
        async def write(self, node: Node, key: str, value: str) -> None:
            ask(node, "GET", "/")

    with HTTPServer(("127.0.0.1", 0), Refuses) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        here = [replace(node, port=server.server_address[1]) for node in NODES]
        monkeypatch.setattr(sys.modules[__name__], "NODES", here)
        (completion,) = asked_one_by_one(Overlooks(), [request(1, "k", f="write", value=5, seconds=20)])
        server.shutdown()
    (attempt,) = completion.attempts
    assert attempt.status == 0
    assert "did not look at an answer with status 503" in attempt.error


APART = [Node(f"n{number}", number, f"10.0.0.{number}", 8000, Path()) for number in (1, 2, 3)]


@pytest.mark.parametrize("leader", ["n3", "10.0.0.3:8000", "10.0.0.3:7000", "10.0.0.3", "http://10.0.0.3:8000/k?a=//b"])
def test_a_client_that_is_told_who_leads_goes_there_at_once(monkeypatch: pytest.MonkeyPatch, leader: str) -> None:
    monkeypatch.setattr(sys.modules[__name__], "NODES", APART)

    class Refers(System):
        def write(self, node: Node, key: str, value: str) -> None:
            if node.name != "n3":
                raise NotDone("not mine", leader=leader)

    (completion,) = asked_one_by_one(Refers(), [request(1, "k", 20, "write", value=1)])
    assert ([each.node for each in completion.attempts], completion.waited_ns) == (["n1", "n3"], 0)


def test_an_address_that_several_nodes_share_names_none_of_them() -> None:
    home = ClientGroup(System(), [replace(node, port=node.number) for node in NODES], "n1", print)
    assert [home.resolve_node(told) for told in ("127.0.0.1", "127.0.0.1:9", "127.0.0.1:2", "", "n4")] == [
        "",
        "",
        "n2",
        "",
        "",
    ]


def test_a_client_waits_only_when_every_node_has_refused_and_that_is_recorded() -> None:
    class Elects(System):
        asked = 0

        def write(self, node: Node, key: str, value: str) -> None:
            self.asked += 1
            if self.asked < 5:
                raise NotDone("not the leader")

    (completion,) = asked_one_by_one(Elects(), [request(1, "k", 20, "write", value=1)])
    assert [each.node for each in completion.attempts[:3]] == ["n1", "n2", "n3"]
    assert len(completion.attempts) == 5
    assert round(FIRST_BACKOFF_SECONDS * NANOSECONDS) <= completion.waited_ns


def test_reads_that_their_node_refuses_go_to_the_leader_that_updates_have_found() -> None:
    class Led(System):
        def write(self, node: Node, key: str, value: str) -> None:
            if node.name != "n3":
                raise NotDone("not the leader")

        def read(self, node: Node, key: str) -> None:
            self.write(node, key, "")

    found = asked_one_by_one(Led(), [request(1, "k", 20, "write", value=1), request(2, "k", 20), request(3, "k", 20)])
    assert [[each.node for each in completion.attempts] for completion in found[1:]] == [["n1", "n3"]] * 2


def test_an_operation_that_hangs_after_its_client_has_moved_on_hangs_there() -> None:
    forever = threading.Event()

    class Hangs(System):
        def write(self, node: Node, key: str, value: str) -> None:
            if node.name == "n1":
                raise NotDone("not mine", leader="n2")
            forever.wait()

    (completion,) = asked_one_by_one(Hangs(), [request(1, "k", f="write", value=1)])
    forever.set()
    assert [(each.node, each.sent) for each in completion.attempts] == [("n1", False), ("n2", True)]


def test_the_node_that_answered_is_told_where_the_client_looks_for_it_by_itself(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """As through a sentinel, which names the primary; a library may connect as late as for the first operation."""
    monkeypatch.setattr(sys.modules[__name__], "NODES", APART)

    class Looks(System):
        connected = False

        def connect(self, node: Node, nodes: Sequence[Node]) -> object:
            record_connect_event("socket.connect", (None, (node.host, 26379)))
            return object()

        def read(self, client: object, key: str) -> None:
            if not self.connected:
                record_connect_event("socket.connect", (None, ("10.0.0.2", 8000)))
            self.connected = True

    found = asked_one_by_one(Looks(), [request(1, "k", 20), request(2, "k", 20)])
    assert [(each.node, each.served_by) for completion in found for each in completion.attempts] == [("n1", "n2")] * 2


def test_a_server_that_writes_its_answer_in_two_parts_is_not_kept_waiting() -> None:
    """It sends the second one when the first is confirmed, unless it asks not to: for that a kernel takes 40 ms."""

    class InParts(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"{}")

        def log_message(self, *_: object) -> None:
            """Says nothing."""

    class AtOnce(InParts):
        disable_nagle_algorithm = True

    def shortest(handler: type[InParts]) -> float:
        with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:  # the connection stays open
            threading.Thread(target=server.serve_forever, daemon=True).start()
            node = replace(NODES[0], port=server.server_address[1], seconds=20.0)
            moments = []
            for _ in range(20):
                ask(node, "GET", "/")
                moments.append(time.monotonic())
            server.shutdown()
        return min(later - earlier for earlier, later in itertools.pairwise(moments[5:]))

    assert shortest(InParts) < shortest(AtOnce) + 0.03


@pytest.mark.parametrize("error, definite", [(NotDone("not the leader"), True), (ConnectionRefusedError(), False)])
def test_a_node_that_refuses_connections_with_a_reason_is_no_silent_one(error: Exception, *, definite: bool) -> None:
    """Drivers ask a replica at once whether it leads: by its answer it serves, and its silence is no violation."""

    class Refuses(System):
        def connect(self, node: Node, nodes: Sequence[Node]) -> Node:
            if node.name != "n2":
                raise error
            return node

        def read(self, node: Node, key: str) -> str:
            return "7"

    (done,) = asked_one_by_one(Refuses(), [request(1, "k", seconds=5.0)])
    assert [(each.node, each.definite) for each in done.attempts if each.error] == [("n1", definite)]


def test_a_replica_that_lets_no_clients_in_is_there_and_one_that_is_gone_is_not() -> None:
    """Only the leader listens at the port of clients; the other one shows which nodes live."""
    with socket.create_server(("127.0.0.1", 0)) as alive, socket.create_server(("127.0.0.1", 0)) as gone:
        ports = [alive.getsockname()[1], gone.getsockname()[1]]
        gone.close()

        class Refuses(System):
            def connect(self, node: Node, nodes: Sequence[Node]) -> Node:
                raise ConnectionRefusedError

            def read(self, node: Node, key: str) -> str:
                return "7"

        ended: queue.SimpleQueue[Completion] = queue.SimpleQueue()
        nodes = [Node(f"n{place}", place, "127.0.0.1", port, Path()) for place, port in enumerate(ports, start=1)]
        AdapterClient(ClientGroup(Refuses(), nodes, "n1", ended.put), iter([request(1, "k", seconds=0.5)]))
        attempts = ended.get(timeout=WAIT_SECONDS).attempts
    assert {(each.node, each.definite) for each in attempts} == {("n1", True), ("n2", False)}


def test_what_was_received_counts_as_acknowledged_only_if_the_store_has_said_so() -> None:
    """An element whose acknowledgement may be lost can come again, even where the client hangs; one that is wrong ends nothing."""
    forever = threading.Event()

    def refuses() -> None:
        raise NotDone("not the leader")

    def doubts() -> None:
        raise Doubt("RabbitMQ does not answer acknowledgements")

    async def later() -> None:
        """As most libraries do it."""

    acknowledge = {"1": lambda: None, "2": later, "3": refuses, "4": doubts, "5": lambda: False, "6": forever.wait}

    class Queue(System):
        def receive(self, node: Node, key: str) -> Any:
            return None if key == "0" else (key, acknowledge[key])

    asked = [request(number, str(number), f="receive") for number in range(7)]
    found = asked_one_by_one(Queue(), asked)
    forever.set()
    answers = [next(each.body["value"] for each in completion.attempts if each.status == 200) for completion in found]
    assert answers == [None, 1, 2, *({"unacknowledged": number} for number in (3, 4, 5, 6))]


def test_a_transaction_that_was_rolled_back_has_failed_and_is_not_tried_again() -> None:
    """Its adapter can tell keys with lists from those with values, even where a transaction only reads."""
    told = []

    class Tables(System):
        def transact(self, node: Node, steps: Any, lists: bool) -> Any:  # noqa: FBT001 - as it is called
            told.append(lists)
            if len(told) == 3:
                raise RolledBack("deadlock")
            return steps

    class Values(System):
        def transact(self, node: Node, steps: Any) -> Any:
            return steps

    asked = [Op(name, "txn", "txn", [["r", "t1", None]]) for name in ("txn-list-append", "txn-rw-register", "multi")]
    for system in (Tables(), Values()):
        worker, requests = Worker(0, 1), []
        for op in asked:
            worker.begin_operation(op)
            requests.append(build_request(worker, "", NANOSECONDS, NANOSECONDS))
            worker.open_op = None
        done = asked_one_by_one(system, requests)
        became = [classify_completion(op, completion)[0].type for op, completion in zip(asked, done, strict=True)]
        assert became == ["ok", "ok", "fail" if isinstance(system, Tables) else "ok"]
        assert [len(completion.attempts) for completion in done] == [1, 1, 1]
    assert told == [True, False, False]


def test_steps_are_done_by_the_methods_for_single_keys() -> None:
    class Store(System):
        def __init__(self) -> None:
            self.held: dict[str, Any] = {}

        def read(self, client: Any, key: str) -> Any:
            return self.held.get(key)

        def write(self, client: Any, key: str, value: str) -> None:
            self.held[key] = value

        def append(self, client: Any, key: str, element: str) -> None:
            self.held[key] = [*self.elements(client, key), element]

        def elements(self, client: Any, key: str) -> Any:
            return self.held.get(key, [])

    steps = [("r", "a", None), ("append", "a", "1"), ("r", "a", None)]
    assert Store().one_by_one(None, steps, lists=True) == [("r", "a", []), ("append", "a", "1"), ("r", "a", ["1"])]
    steps = [("r", "b", None), ("w", "b", "2"), ("r", "b", None)]
    assert Store().one_by_one(None, steps, lists=False) == [("r", "b", None), ("w", "b", "2"), ("r", "b", "2")]
