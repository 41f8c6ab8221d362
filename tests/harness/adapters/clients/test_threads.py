"""The clients of an adapter: hung operations, connections, retries, and the choice of the next node."""

from __future__ import annotations

import atexit
import itertools
import queue
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import (
    CasMismatch,
    Node,
    NotDone,
    OutcomeUnknown,
    RolledBack,
    System,
    close_http_connection,
    http_request,
    record_socket_connect_address,
)
from splitbrain.harness.adapters.clients.framing import encode_frame
from splitbrain.harness.adapters.clients.process import OperationDone
from splitbrain.harness.adapters.clients.threads import (
    FIRST_BACKOFF_SECONDS,
    AdapterClient,
    ClientGroup,
    time_out_overdue_operations_and_calls,
)
from splitbrain.harness.adapters.watch_api import Change
from splitbrain.harness.cluster import Completion, OperationRequest
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.generator import Op

TIMEOUT_SECONDS = 60
HANG_TIMEOUT_SECONDS = 0.5
# This socket reserves a port without listening, so every connection to that port is refused.
CLOSED_PORT = socket.socket()
CLOSED_PORT.bind(("127.0.0.1", 0))
atexit.register(CLOSED_PORT.close)
NODES = [Node(f"n{number}", number, *CLOSED_PORT.getsockname(), Path()) for number in (1, 2, 3)]


def make_request(number: int, key: str, seconds: float = 20, f: str = "read", value: Any = None) -> OperationRequest:
    timeout_ns = round(seconds * SECOND)
    return OperationRequest(0, f"c0-{number}", f, key, value, "", timeout_ns, timeout_ns)


def start_client(system: System, on_completion: Callable[[Completion], None]) -> Callable[[OperationRequest], None]:
    """Starts a client of n1 whose deadlines are enforced. Returns the function that submits a request to it."""
    group = ClientGroup(system, NODES, "n1", on_completion)
    requests: queue.SimpleQueue[OperationRequest] = queue.SimpleQueue()
    clients = {0: AdapterClient(group, iter(requests.get, None))}
    threading.Thread(target=time_out_overdue_operations_and_calls, args=(clients, group), daemon=True).start()
    return requests.put


def test_a_worker_continues_after_an_operation_that_never_returns() -> None:
    """The next request arrives as soon as the timeout is reported, and must not go to the hung client."""
    may_return = threading.Event()

    class Hangs(System):
        def read(self, node: Node, key: str) -> str:
            if key == "hangs":
                may_return.wait()
            return "7"

    completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()

    def on_completion(completion: Completion) -> None:
        if completion.op == "c0-1":
            submit(make_request(2, "answers"))
        completions.put(completion)

    submit = start_client(Hangs(), on_completion)
    submit(make_request(1, "hangs", HANG_TIMEOUT_SECONDS))
    first, second = completions.get(timeout=TIMEOUT_SECONDS), completions.get(timeout=TIMEOUT_SECONDS)
    may_return.set()
    assert [attempt.error for attempt in first.attempts] == ["timeout: the client did not return in time"]
    assert (second.op, [attempt.body for attempt in second.attempts]) == ("c0-2", [{"value": 7}])


def test_the_connection_of_an_abandoned_client_is_closed_when_it_returns() -> None:
    returns = threading.Event()
    disconnected: queue.SimpleQueue[Any] = queue.SimpleQueue()

    class Connected(System):
        def connect(self, node: Node, nodes: Sequence[Node]) -> str:
            return f"connection to {node.name}"

        def disconnect(self, client: str) -> None:
            disconnected.put(client)

        def read(self, client: str, key: str) -> None:
            returns.wait()

    completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()
    start_client(Connected(), completions.put)(make_request(1, "k", HANG_TIMEOUT_SECONDS))
    completions.get(timeout=TIMEOUT_SECONDS)
    assert disconnected.empty()
    returns.set()
    assert disconnected.get(timeout=TIMEOUT_SECONDS) == "connection to n1"


def test_a_client_tries_other_nodes_only_if_the_adapter_allows_it() -> None:
    def find_tried_nodes(*, tries_other_nodes: bool) -> set[str]:
        class Refuses(System):
            def read(self, node: Node, key: str) -> None:
                raise NotDone("not now")

        completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()
        system = Refuses()
        system.tries_other_nodes = tries_other_nodes
        start_client(system, completions.put)(make_request(1, "k", seconds=2.0))
        return {attempt.node for attempt in completions.get(timeout=TIMEOUT_SECONDS).attempts}

    assert find_tried_nodes(tries_other_nodes=False) == {"n1"}
    assert find_tried_nodes(tries_other_nodes=True) == {"n1", "n2", "n3"}


def run_in_sequence(system: System, requests: Sequence[OperationRequest]) -> list[Completion]:
    """Runs operations one after the other on a single client, and returns their completions."""
    completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()
    submit = start_client(system, completions.put)
    results = []
    for request in requests:
        submit(request)
        results.append(completions.get(timeout=TIMEOUT_SECONDS))
    return results


def test_a_client_that_may_not_try_other_nodes_ignores_a_redirect() -> None:
    class Redirects(System):
        tries_other_nodes = False

        def read(self, node: Node, key: str) -> None:
            raise NotDone("not mine", leader="n2")

    (completion,) = run_in_sequence(Redirects(), [make_request(1, "k", seconds=0.5)])
    assert {attempt.node for attempt in completion.attempts} == {"n1"}


def test_updates_leave_a_leader_that_stops_responding() -> None:
    class HasLeader(System):
        paused = False

        def write(self, node: Node, key: str, value: str) -> None:
            if node.name != "n2":
                raise NotDone("not mine", leader="n2")
            if self.paused:
                raise TimeoutError

    system = HasLeader()
    writes = [make_request(number, "k", seconds=5, f="write", value=number) for number in (1, 2, 3, 4)]
    completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()
    submit = start_client(system, completions.put)
    nodes = []
    for number, write in enumerate(writes):
        system.paused = number == 2
        submit(write)
        nodes.append([attempt.node for attempt in completions.get(timeout=TIMEOUT_SECONDS).attempts])
    assert nodes == [["n1", "n2"], ["n2"], ["n2"], ["n1", "n2"]]


@pytest.mark.parametrize("deduplicates_retries", [True, False])
def test_an_indeterminate_update_is_retried_only_if_the_store_deduplicates(*, deduplicates_retries: bool) -> None:
    numbers: list[int] = []

    class Indeterminate(System):
        def write(self, node: Node, key: str, value: str) -> None:
            numbers.append(node.operation)
            if key == "doubt":
                raise OutcomeUnknown("its number is too old")
            if numbers.count(node.operation) == 1:
                raise TimeoutError

    system = Indeterminate()
    system.deduplicates_retries = deduplicates_retries
    first, second = run_in_sequence(
        system, [make_request(1, "k", 5, "write", value=1), make_request(2, "doubt", 5, "write", value=2)]
    )
    assert [(attempt.status, attempt.sent) for attempt in first.attempts] == [(0, True), (200, True)][
        : 1 + deduplicates_retries
    ]
    assert numbers == ([1, 1, 2] if deduplicates_retries else [1, 2])
    assert [(attempt.status, attempt.definite) for attempt in second.attempts] == [(409, False)]


def test_a_cas_mismatch_records_the_actual_value() -> None:
    class ReportsMismatch(System):
        def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
            raise CasMismatch("7")

    (completion,) = run_in_sequence(ReportsMismatch(), [make_request(1, "k", 5, "cas", value=[1, 2])])
    assert [(attempt.error, attempt.body) for attempt in completion.attempts] == [("cas-mismatch", {"actual": 7})]


@pytest.mark.parametrize(
    "f, result, value",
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
def test_only_canonical_numbers_become_integers(f: str, result: Any, value: Any) -> None:
    """Every result must also be serializable, because otherwise its operation would never complete."""

    class ReturnsValue(System):
        def read(self, node: Node, key: str) -> Any:
            return result

        members = generate = read

    (completion,) = run_in_sequence(ReturnsValue(), [make_request(1, "k", f=f, seconds=5)])
    (attempt,) = completion.attempts
    assert attempt.body == {"value": value}
    assert type(attempt.body["value"]) is type(value)
    assert encode_frame(OperationDone(completion))


@pytest.mark.parametrize("result", [{"revision": 1 << 70}, OSError("half \ud800")])
def test_a_client_survives_a_result_that_cannot_be_serialized(result: Any) -> None:
    completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()

    def on_completion(completion: Completion) -> None:
        encode_frame(OperationDone(completion))  # The client daemon encodes each completion like this.
        completions.put(completion)

    class Unserializable(System):
        def write(self, node: Node, key: str, value: str) -> Any:
            if isinstance(result, Exception):
                raise result
            return result

    submit = start_client(Unserializable(), on_completion)
    for number in (1, 2):
        submit(make_request(number, "k", f="write", value=5, seconds=5))
        assert completions.get(timeout=TIMEOUT_SECONDS).op == f"c0-{number}"


@pytest.mark.parametrize("status, succeeds", [(421, False), (404, True)])
def test_a_read_of_none_succeeds_only_after_a_not_found_status(
    monkeypatch: pytest.MonkeyPatch, status: int, *, succeeds: bool
) -> None:
    """`.json.get("value")` is None for an error response too. Taking that for a missing key would blame the store."""

    class Refuses(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"{}")

        def log_message(self, *_: object) -> None:
            """Turns off the access log."""

    class Careless(System):
        def read(self, node: Node, key: str) -> Any:
            return http_request(node, "GET", "/").json.get("value")

    with HTTPServer(("127.0.0.1", 0), Refuses) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setattr(
            sys.modules[__name__], "NODES", [replace(node, port=server.server_address[1]) for node in NODES]
        )
        (completion,) = run_in_sequence(Careless(), [make_request(1, "k", seconds=1)])
        server.shutdown()
    assert (completion.attempts[0].status == 200) is succeeds
    assert ("mistook a response with status 421 for a value" in completion.attempts[0].error) is not succeeds


def test_a_failed_connect_in_the_adapters_own_thread_is_indeterminate() -> None:
    """One replica is down, but another thread may have sent the write to another replica."""

    class Leaderless(System):
        def write(self, node: Node, key: str, value: str) -> None:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(http_request, node, "PUT", f"/{key}", value).result()

    (completion,) = run_in_sequence(Leaderless(), [make_request(1, "k", f="write", value=5, seconds=5)])
    assert [(attempt.error, attempt.sent) for attempt in completion.attempts] == [("connect-failed", True)]


def test_an_error_response_that_an_async_method_ignores_is_not_a_success(monkeypatch: pytest.MonkeyPatch) -> None:
    class Refuses(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(503)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            """Turns off the access log."""

    class IgnoresResponse(System):
        async def write(self, node: Node, key: str, value: str) -> None:
            http_request(node, "GET", "/")

    with HTTPServer(("127.0.0.1", 0), Refuses) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        here = [replace(node, port=server.server_address[1]) for node in NODES]
        monkeypatch.setattr(sys.modules[__name__], "NODES", here)
        (completion,) = run_in_sequence(IgnoresResponse(), [make_request(1, "k", f="write", value=5, seconds=20)])
        server.shutdown()
    (attempt,) = completion.attempts
    assert attempt.status == 0
    assert "ignored a response with status 503" in attempt.error


NODES_ON_SEPARATE_HOSTS = [Node(f"n{number}", number, f"10.0.0.{number}", 8000, Path()) for number in (1, 2, 3)]


@pytest.mark.parametrize("leader", ["n3", "10.0.0.3:8000", "10.0.0.3:7000", "10.0.0.3", "http://10.0.0.3:8000/k?a=//b"])
def test_a_client_follows_a_redirect_without_backing_off(monkeypatch: pytest.MonkeyPatch, leader: str) -> None:
    monkeypatch.setattr(sys.modules[__name__], "NODES", NODES_ON_SEPARATE_HOSTS)

    class Redirects(System):
        def write(self, node: Node, key: str, value: str) -> None:
            if node.name != "n3":
                raise NotDone("not mine", leader=leader)

    (completion,) = run_in_sequence(Redirects(), [make_request(1, "k", 20, "write", value=1)])
    assert ([attempt.node for attempt in completion.attempts], completion.waited_ns) == (["n1", "n3"], 0)


def test_a_watch_returns_the_events_of_its_stream() -> None:
    class Feed(System):
        def watch_changes(self, node: Node, prefix: str, revision: int) -> Iterator[Change]:
            yield Change(3, "k", "7")

    request = make_request(1, "k", f="watch-changes", value={"watcher": 0, "until": 3})
    (completion,) = run_in_sequence(Feed(), [request])
    assert [attempt.body["value"]["events"] for attempt in completion.attempts] == [[[3, "k", 7]]]


def test_an_address_that_several_nodes_share_resolves_to_none() -> None:
    group = ClientGroup(System(), [replace(node, port=node.number) for node in NODES], "n1", print)
    assert group.resolve_node("127.0.0.1:2") == "n2"
    for address in ("127.0.0.1", "127.0.0.1:9", "", "n4"):
        assert group.resolve_node(address) is None


@pytest.mark.parametrize(
    "redirect, leader, excluded, expected",
    [
        (None, None, {"n2"}, "n3"),
        (None, None, {"n2", "n3"}, "n1"),
        (None, None, {"n1", "n2", "n3"}, None),
        (None, "n1", {"n2"}, "n1"),
        ("n1", "n3", {"n2"}, "n1"),
    ],
)
def test_a_retry_prefers_the_redirect_then_the_leader_and_then_the_next_node(
    redirect: str | None, leader: str | None, excluded: set[str], expected: str | None
) -> None:
    group = ClientGroup(System(), NODES, "n2", print)
    group.leader = leader
    assert group.choose_next_node("n2", redirect, excluded) == expected


def test_a_client_backs_off_only_after_every_node_has_refused() -> None:
    class ElectsSlowly(System):
        call_count = 0

        def write(self, node: Node, key: str, value: str) -> None:
            self.call_count += 1
            if self.call_count < 5:
                raise NotDone("not the leader")

    (completion,) = run_in_sequence(ElectsSlowly(), [make_request(1, "k", 20, "write", value=1)])
    assert [attempt.node for attempt in completion.attempts[:3]] == ["n1", "n2", "n3"]
    assert len(completion.attempts) == 5
    assert round(FIRST_BACKOFF_SECONDS * SECOND) <= completion.waited_ns


def test_a_refused_read_goes_to_the_leader_that_an_update_has_found() -> None:
    class HasLeader(System):
        def write(self, node: Node, key: str, value: str) -> None:
            if node.name != "n3":
                raise NotDone("not the leader")

        def read(self, node: Node, key: str) -> None:
            self.write(node, key, "")

    completions = run_in_sequence(
        HasLeader(), [make_request(1, "k", 20, "write", value=1), make_request(2, "k", 20), make_request(3, "k", 20)]
    )
    assert [[attempt.node for attempt in completion.attempts] for completion in completions[1:]] == [["n1", "n3"]] * 2


def test_a_hang_after_a_redirect_is_attributed_to_the_second_node() -> None:
    may_return = threading.Event()

    class Hangs(System):
        def write(self, node: Node, key: str, value: str) -> None:
            if node.name == "n1":
                raise NotDone("not mine", leader="n2")
            may_return.wait()

    (completion,) = run_in_sequence(Hangs(), [make_request(1, "k", HANG_TIMEOUT_SECONDS, f="write", value=1)])
    may_return.set()
    assert [(attempt.node, attempt.sent) for attempt in completion.attempts] == [("n1", False), ("n2", True)]


def test_the_serving_node_is_recorded_if_the_library_finds_it_by_itself(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A sentinel names the primary, and a library may connect to that primary only during the first operation."""
    monkeypatch.setattr(sys.modules[__name__], "NODES", NODES_ON_SEPARATE_HOSTS)

    class FindsPrimaryItself(System):
        connected = False

        def connect(self, node: Node, nodes: Sequence[Node]) -> object:
            record_socket_connect_address("socket.connect", (None, (node.host, 26379)))
            return object()

        def read(self, client: object, key: str) -> None:
            if not self.connected:
                record_socket_connect_address("socket.connect", (None, ("10.0.0.2", 8000)))
            self.connected = True

    completions = run_in_sequence(FindsPrimaryItself(), [make_request(1, "k", 20), make_request(2, "k", 20)])
    assert [(attempt.node, attempt.served_by) for completion in completions for attempt in completion.attempts] == [
        ("n1", "n2")
    ] * 2


def test_a_response_in_two_parts_is_not_slowed_by_a_delayed_ack() -> None:
    """With Nagle's algorithm, the server sends the second part only after an ACK, which Linux may delay by 40 ms."""

    class TwoPartHandler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"{}")

        def log_message(self, *_: object) -> None:
            """Turns off the access log."""

    class NoDelayHandler(TwoPartHandler):
        disable_nagle_algorithm = True

    def measure_fastest_request(handler: type[TwoPartHandler]) -> float:
        with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:  # This server keeps the connection open.
            threading.Thread(target=server.serve_forever, daemon=True).start()
            node = replace(NODES[0], port=server.server_address[1], seconds=20.0)
            times = []
            for _ in range(20):
                http_request(node, "GET", "/")
                times.append(time.monotonic())
            close_http_connection(node)
            server.shutdown()
        return min(later - earlier for earlier, later in itertools.pairwise(times[5:]))

    assert measure_fastest_request(TwoPartHandler) < measure_fastest_request(NoDelayHandler) + 0.03


@pytest.mark.parametrize("error, definite", [(NotDone("not the leader"), True), (ConnectionRefusedError(), False)])
def test_a_refusal_in_connect_is_definite_but_a_refused_connection_is_not(error: Exception, *, definite: bool) -> None:
    """A replica that responds "not the leader" is alive, so it must not be reported as a silent node."""

    class Refuses(System):
        def connect(self, node: Node, nodes: Sequence[Node]) -> Node:
            if node.name != "n2":
                raise error
            return node

        def read(self, node: Node, key: str) -> str:
            return "7"

    (completion,) = run_in_sequence(Refuses(), [make_request(1, "k", seconds=5.0)])
    assert [(attempt.node, attempt.definite) for attempt in completion.attempts if attempt.error] == [("n1", definite)]


def test_a_live_standby_refuses_definitely_but_a_dead_node_does_not() -> None:
    """Only the leader listens at the port that `connect` uses. `System.port` shows which nodes are alive."""
    with socket.create_server(("127.0.0.1", 0)) as alive, socket.create_server(("127.0.0.1", 0)) as gone:
        ports = [alive.getsockname()[1], gone.getsockname()[1]]
        gone.close()

        class Refuses(System):
            def connect(self, node: Node, nodes: Sequence[Node]) -> Node:
                raise ConnectionRefusedError

            def read(self, node: Node, key: str) -> str:
                return "7"

        completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()
        nodes = [Node(f"n{number}", number, "127.0.0.1", port, Path()) for number, port in enumerate(ports, start=1)]
        AdapterClient(ClientGroup(Refuses(), nodes, "n1", completions.put), iter([make_request(1, "k", seconds=0.5)]))
        attempts = completions.get(timeout=TIMEOUT_SECONDS).attempts
    assert {(attempt.node, attempt.definite) for attempt in attempts} == {("n1", True), ("n2", False)}


def test_a_received_element_counts_as_acknowledged_only_if_the_store_confirms() -> None:
    """An element can be redelivered if its acknowledgement fails, has an unknown outcome, or hangs."""
    may_return = threading.Event()

    def raise_not_done() -> None:
        raise NotDone("not the leader")

    def raise_outcome_unknown() -> None:
        raise OutcomeUnknown("RabbitMQ does not answer acknowledgements")

    async def acknowledge_async() -> None:
        """Succeeds, like the acknowledgement in an async library."""

    acknowledge = {
        "1": lambda: None,
        "2": acknowledge_async,
        "3": raise_not_done,
        "4": raise_outcome_unknown,
        "5": lambda: False,
        "6": may_return.wait,
    }

    class Queue(System):
        def receive(self, node: Node, key: str) -> Any:
            return None if key == "0" else (key, acknowledge[key])

    requests = [make_request(number, str(number), f="receive") for number in range(6)]
    requests.append(make_request(6, "6", HANG_TIMEOUT_SECONDS, f="receive"))
    completions = run_in_sequence(Queue(), requests)
    may_return.set()
    values = [
        next(attempt.body["value"] for attempt in completion.attempts if attempt.status == 200)
        for completion in completions
    ]
    assert values == [None, 1, 2, *({"unacknowledged": number} for number in (3, 4, 5, 6))]


def test_a_rolled_back_transaction_fails_without_a_retry() -> None:
    """The adapter also learns whether the keys hold lists, which it cannot see in a read-only transaction."""
    lists_arguments = []

    class Tables(System):
        def transact(self, node: Node, steps: Any, lists: object) -> Any:
            lists_arguments.append(lists)
            if len(lists_arguments) == 3:
                raise RolledBack("deadlock")
            return steps

    class Values(System):
        def transact(self, node: Node, steps: Any) -> Any:
            return steps

    ops = [Op(name, "txn", "txn", [["r", "t1", None]]) for name in ("txn-list-append", "txn-rw-register", "multi")]
    for system in (Tables(), Values()):
        worker, requests = Worker(0, 1), []
        for op in ops:
            worker.begin_operation(op)
            requests.append(build_request(worker, "", SECOND, SECOND))
            worker.open_op = None
        completions = run_in_sequence(system, requests)
        outcomes = [
            classify_completion(op, completion)[0].type for op, completion in zip(ops, completions, strict=True)
        ]
        assert outcomes == ["ok", "ok", "fail" if isinstance(system, Tables) else "ok"]
        assert [len(completion.attempts) for completion in completions] == [1, 1, 1]
    assert lists_arguments == [True, False, False]


def test_execute_steps_uses_the_methods_for_single_keys() -> None:
    class Store(System):
        def __init__(self) -> None:
            self.values: dict[str, Any] = {}

        def read(self, client: Any, key: str) -> Any:
            return self.values.get(key)

        def write(self, client: Any, key: str, value: str) -> None:
            self.values[key] = value

        def append(self, client: Any, key: str, element: str) -> None:
            self.values[key] = [*self.elements(client, key), element]

        def elements(self, client: Any, key: str) -> Any:
            return self.values.get(key, [])

    steps = [("r", "a", None), ("append", "a", "1"), ("r", "a", None)]
    assert Store().execute_steps(None, steps, lists=True) == [("r", "a", []), ("append", "a", "1"), ("r", "a", ["1"])]
    steps = [("r", "b", None), ("w", "b", "2"), ("r", "b", None)]
    assert Store().execute_steps(None, steps, lists=False) == [("r", "b", None), ("w", "b", "2"), ("r", "b", "2")]
