"""A client program's responses become attempts, and no misbehaviour of the program becomes a definite result."""

from __future__ import annotations

import itertools
import json
import queue
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import Node, System
from splitbrain.harness.adapters.client_program import session
from splitbrain.harness.adapters.client_program.client_program_config import ClientProgram
from splitbrain.harness.adapters.clients.responders import get_node_recorded_in_history
from splitbrain.harness.adapters.clients.threads import AdapterClient, ClientGroup
from splitbrain.harness.cluster import Completion, OperationRequest
from splitbrain.harness.driver.worker import classify_completion
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.generator import Op
from tests.support.harness.local_clusters import eventually, is_running

TIMEOUT_SECONDS = 60
SHORT_SECONDS = 0.3
NODES = [Node(f"n{number}", number, f"127.0.0.{number}", 8000, Path(), role="app") for number in (1, 2, 3)]


class Scripted(System):
    settings = {"flush": 1}  # noqa: RUF012
    client = ClientProgram(
        [sys.executable, "-I", "-S", "scripted_program.py"],
        operations=["read", "write", "cas", "append", "transact", "transfer", "receive", "cash_out"],
        arguments=lambda self, node, nodes: [self.settings["flush"], node.name, nodes[-1].address],
    )

    def total(self, node: Node, key: str) -> int:
        return 7


class Client:
    """One client of n1, which runs operations one after the other."""

    def __init__(self) -> None:
        self.violations: list[str] = []
        self.requests: queue.SimpleQueue[OperationRequest | None] = queue.SimpleQueue()
        self._completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()
        self._numbers = itertools.count(1)
        group = ClientGroup(Scripted(), NODES, "n1", self._completions.put, self.violations.append)
        AdapterClient(group, iter(self.requests.get, None))

    def run(self, f: str, key: str, value: Any = None, seconds: float = TIMEOUT_SECONDS) -> Completion:
        timeout_ns = round(seconds * SECOND)
        self.requests.put(OperationRequest(0, f"c0-{next(self._numbers)}", f, key, value, "", timeout_ns, timeout_ns))
        return self._completions.get(timeout=2 * TIMEOUT_SECONDS)

    def write(self, key: str, seconds: float = TIMEOUT_SECONDS) -> tuple[str, Completion]:
        """Returns the type that the history would record for a write, and its completion."""
        completion = self.run("write", key, 5, seconds)
        return classify_completion(Op("register", "write", key, 5), completion)[0].type, completion

    def describe_program(self) -> dict[str, Any]:
        return json.loads(self.run("read", "describe").attempts[-1].body["value"])


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.chdir(tmp_path)
    client = Client()
    yield client
    client.requests.put(None)


def respond(**fields: Any) -> str:
    return f"respond:{json.dumps(fields)}"


def test_program_is_told_its_node_and_all_nodes(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:9")
    program = client.describe_program()
    nodes = program["hello"].pop("nodes")
    assert program["hello"] == {"protocol": 1, "client": "c0", "node": "n1", "settings": {"flush": 1}}
    assert len(nodes) == 3
    assert nodes[1] == {"name": "n2", "role": "app", "host": "127.0.0.2", "port": 8000, "address": "127.0.0.2:8000"}
    assert program["arguments"] == ["1", "n1", "127.0.0.3:8000"]
    assert program["proxy"] is None


@pytest.mark.parametrize(
    "f, value, expected",
    [
        ("read", None, {"f": "read", "value": None, "node": "n1", "address": "127.0.0.1:8000", "operation": 1}),
        ("write", 5, {"value": "5"}),
        ("write", "x" * 500_000, {"value": "x" * 500_000}),
        ("cas", [1, 2], {"value": ["1", "2"]}),
        ("add", 3, {"f": "append", "value": "3"}),
        ("transact", [["w", "a", 1], ["r", "b", None]], {"value": [["w", "a", "1"], ["r", "b", None]], "lists": False}),
        ("transfer", {"from": "a", "to": "b", "amount": 2}, {"value": {"from": "a", "to": "b", "amount": 2}}),
        ("cash-out", {"amount": 2, "tags": [True]}, {"f": "cash_out", "value": {"amount": 2, "tags": [True]}}),
        ("cash-out", [2, "eur"], {"value": [2, "eur"]}),
    ],
    ids=range(9),
)
def test_arguments_arrive_as_json(client: Client, f: str, value: Any, expected: dict[str, Any]) -> None:
    client.run(f, "k", value)
    (request,) = client.describe_program()["requests"]
    assert {name: request[name] for name in expected} == expected
    assert 0 < request["timeout_ms"] <= TIMEOUT_SECONDS * 1000


def test_one_process_serves_all_outcomes(client: Client) -> None:
    pid = client.describe_program()["pid"]
    assert client.write("k")[0] == "ok"
    assert client.write(respond(type="fail", error="too little", final=True))[0] == "fail"
    outcome, completion = client.write(respond(type="info", error="status 504"))
    assert (outcome, [attempt.error for attempt in completion.attempts]) == ("info", ["status 504"])
    assert client.run("read", respond(value="12")).attempts[0].body == {"value": 12}
    assert client.run("cas", respond(value=False), [1, 2]).attempts[0].error == "cas-refused"
    assert client.describe_program()["pid"] == pid
    assert client.violations == []


def test_refusal_is_retried_at_the_named_leader(client: Client) -> None:
    outcome, completion = client.write("refuse-at:127.0.0.3:8000")
    assert (outcome, [attempt.node for attempt in completion.attempts]) == ("ok", ["n1", "n3"])
    assert completion.attempts[0].was_redirected


def test_unreachable_node_does_not_count_as_responding(client: Client) -> None:
    client.describe_program()
    _, completion = client.write(respond(type="fail", unreachable=True), SHORT_SECONDS)
    assert not any(attempt.was_redirected for attempt in completion.attempts)


@pytest.mark.parametrize("named, node", [("n2", "n2"), ("http://127.0.0.3:8000/", "n3"), (None, ""), ("db:1", "")])
def test_history_names_only_the_node_that_the_program_names(client: Client, named: str | None, node: str) -> None:
    client.write(respond(node="n1"))
    assert get_node_recorded_in_history(client.write(respond(node=named))[1].attempts[-1]) == node


def test_other_operations_use_the_methods_of_the_adapter(client: Client) -> None:
    assert client.run("total", "k").attempts[0].body == {"value": 7}


def test_received_element_is_acknowledged(client: Client) -> None:
    assert client.run("receive", respond(value="4")).attempts[-1].body == {"value": 4}
    requests = client.describe_program()["requests"]
    assert [(request["f"], request["value"]) for request in requests] == [("receive", None), ("acknowledge", "4")]


def test_receiver_that_the_adapter_check_loses_is_killed(client: Client) -> None:
    pid = client.describe_program()["pid"]
    assert client.run("receive", respond(value="4"), value=True).attempts[-1].body == {"value": {"unacknowledged": 4}}
    eventually(lambda: not is_running(pid), "the end of the program")


def test_crash_is_indeterminate_and_the_program_starts_again(client: Client, tmp_path: Path) -> None:
    outcome, completion = client.write("crash")
    (attempt,) = completion.attempts
    assert outcome == "info"
    assert attempt.adapter_error.startswith("the client program (see clients/c0.log) ")
    assert client.write("k")[0] == "ok"
    assert client.violations == []
    assert (tmp_path / "clients/c0.log").read_text() == "out of cheese\n"


@pytest.mark.parametrize(
    "key, message",
    [
        ("print:connecting...", "wrote 'connecting...', which is not JSON"),
        ('print:{"level": "info"}', "which is not a response"),
        (respond(val="5"), "unknown field `val`"),
        (respond(type="done"), "'done'"),
        (respond(id=9), "responded to request 1 with the id 9"),
        (respond(error="timeout"), 'has both "ok" and an error'),
        (respond(value=False), "write of the client program returned False"),
    ],
)
def test_invalid_response_is_indeterminate_and_reported(client: Client, key: str, message: str) -> None:
    assert client.write(key)[0] == "info"
    (violation,) = client.violations
    assert message in violation


@pytest.mark.parametrize("line, message", [("Welcome", "as its first line"), ('{"protocol": 2}', "uses version 2")])
def test_wrong_first_line_is_reported(client: Client, monkeypatch: pytest.MonkeyPatch, line: str, message: str) -> None:
    monkeypatch.setenv("FIRST_LINE", line)
    eventually(lambda: client.write("k", SHORT_SECONDS)[0] == "fail" and bool(client.violations), "the report")
    assert message in client.violations[0]


def test_slow_start_sends_nothing_and_is_not_interrupted(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("START_WHEN_EXISTS", str(tmp_path / "start"))
    outcome, completion = client.write("k", SHORT_SECONDS)
    assert (outcome, completion.attempts[0].adapter_error) == ("fail", None)
    monkeypatch.setattr(session, "START_TIMEOUT_SECONDS", 0)
    assert "has not written and flushed" in client.write("k", SHORT_SECONDS)[1].attempts[0].adapter_error
    (tmp_path / "start").touch()
    assert client.describe_program()["requests"] == []


def test_late_response_is_not_taken_for_the_next_one(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "HANG_SECONDS", TIMEOUT_SECONDS)
    pid = client.describe_program()["pid"]
    assert client.write(f"await:{tmp_path / 'respond'}", SHORT_SECONDS)[0] == "info"
    assert client.write("k", SHORT_SECONDS)[0] == "fail"
    (tmp_path / "respond").touch()
    program = client.describe_program()
    assert (program["pid"], len(program["requests"]), client.violations) == (pid, 2, [])


def test_hung_program_is_killed_with_its_children(client: Client, tmp_path: Path) -> None:
    client.describe_program()
    pid_file = tmp_path / "pids"
    assert client.write(f"hang:{pid_file}", SHORT_SECONDS)[0] == "info"
    eventually(lambda: pid_file.exists() and bool(pid_file.read_text()), "the start of the child")
    assert client.write("k")[0] == "ok"
    eventually(lambda: not any(is_running(int(pid)) for pid in pid_file.read_text().split()), "the end of both")
