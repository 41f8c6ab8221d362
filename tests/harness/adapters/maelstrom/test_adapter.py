"""Maelstrom programs are started, queried and partitioned like any store, and get the right verdicts."""

from __future__ import annotations

import json
import shlex
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import Node, NotDone, Unreachable
from splitbrain.harness.adapters.catalog import find_adapter, find_and_set_up_adapter, inspect_code_under_test
from splitbrain.harness.adapters.clients.results import (
    convert_result_to_history_format,
    explain_invalid_return_value,
)
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.adapters.maelstrom.adapter import Maelstrom, build_grid_topology, encode_json_as_int_or_string
from splitbrain.harness.adapters.maelstrom.node import MessageLog
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.reanalysis import reanalyze_run
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from tests.support.sampling import tiered_params

PROGRAM = Path(__file__).with_name("maelstrom_program.py")
START_SECONDS = 30.0
RESPONSE_TIMEOUT_SECONDS = 20.0


class MaelstromCluster:
    """A few nodes on loopback addresses, and the adapter that sends them requests."""

    def __init__(self, folder: Path, command: str, workload: str, count: int, **settings: Any) -> None:
        self.adapter = Maelstrom()
        self.adapter.settings = {
            **self.adapter.settings,
            **settings,
            "arguments": shlex.split(command),
            "workloads": [workload],
            "cluster": "local",
            "seed": 1,
        }
        self.adapter.settings = {**self.adapter.settings, **self.adapter.prepare()}
        with socket.create_server(("127.0.93.1", 0)) as free:
            port = free.getsockname()[1]
        self.nodes = [
            Node(
                f"n{number}",
                number,
                f"127.0.93.{number}",
                port,
                folder / "nodes" / f"n{number}" / "data",
                RESPONSE_TIMEOUT_SECONDS,
                f"c{number}",
            )
            for number in range(1, count + 1)
        ]
        for node in self.nodes:
            node.data.mkdir(parents=True)
        self.processes = [self.start(node) for node in self.nodes]

    def start(self, node: Node) -> subprocess.Popen[bytes]:
        """Starts a node with its output in files, as a real cluster does."""
        argv = list(map(str, self.adapter.command(node, self.nodes)))
        with (
            (node.data.parent / "stdout.log").open("ab") as output,
            (node.data.parent / "stderr.log").open("ab") as errors,
        ):
            return subprocess.Popen(argv, cwd=node.data, stdin=subprocess.DEVNULL, stdout=output, stderr=errors)

    def await_listening(self) -> MaelstromCluster:
        """Waits until every node accepts clients."""
        deadline = time.monotonic() + START_SECONDS
        for node in self.nodes:
            while True:
                try:
                    socket.create_connection((node.host, node.port)).close()
                    break
                except OSError:
                    assert time.monotonic() < deadline, self.read_stderr(node)
                    time.sleep(0.02)
        return self

    def read_stderr(self, node: Node) -> str:
        return (node.data.parent / "stderr.log").read_text()

    def close(self) -> None:
        for connection in self.adapter.connections.values():
            connection.close()
        self.adapter.connections.clear()
        for server in self.adapter.services.servers if self.adapter.services else ():
            server.shutdown()
            server.server_close()
        for process in self.processes:
            process.kill()
            process.wait()


StartCluster = Callable[..., MaelstromCluster]


@pytest.fixture
def start_cluster(tmp_path: Path) -> Iterator[StartCluster]:
    """Returns a function that starts nodes of the test program, or of a command with an absolute path."""
    clusters: list[MaelstromCluster] = []

    def start_one_cluster(workload: str, program: str, count: int = 2, **settings: Any) -> MaelstromCluster:
        test_program = f"{sys.executable} {PROGRAM} {program}"
        command = program if program.startswith("/") else test_program
        clusters.append(MaelstromCluster(tmp_path / str(len(clusters)), command, workload, count, **settings))
        return clusters[-1]

    yield start_one_cluster
    for cluster in clusters:
        cluster.close()


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + RESPONSE_TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.parametrize("program", tiered_params(["lin-kv", "lin-kv borrowed", "proxy"], gate=["lin-kv", "proxy"]))
def test_registers_are_read_written_and_compared_at_any_node(program: str, start_cluster: StartCluster) -> None:
    cluster = start_cluster("register", program).await_listening()
    store, (one, two) = cluster.adapter, cluster.nodes
    store.begin(cluster.nodes)
    assert store.read(two, "r1") is None
    assert store.cas(two, "r1", "4", "5") is False
    store.write(two, "r1", "4")
    assert store.read(one, "r1") == 4
    assert store.cas(one, "r1", "3", "5") is False
    assert store.cas(two, "r1", "4", "5") is True
    assert (store.read(one, "r1"), store.read(one, "r2")) == (5, None)


def test_a_poll_continues_at_the_clients_offset_or_else_at_the_committed_one(start_cluster: StartCluster) -> None:
    cluster = start_cluster("kafka", "kafka").await_listening()
    store, (one, two) = cluster.adapter, cluster.nodes
    store.begin(cluster.nodes)
    assert [store.send(two, "log3", str(message)) for message in range(10, 20)] == [[at, at + 10] for at in range(10)]
    assert store.poll(one, "log3") == [[at, at + 10] for at in range(5)]
    assert store.poll(two, "log3") == [[at, at + 10] for at in range(5, 10)]
    assert store.poll(two, "log3") == []
    assert store.poll(one, "log3", "0") == [[at, at + 10] for at in range(10)]
    with ThreadPoolExecutor(1) as another:
        assert another.submit(store.poll, one, "log3").result() == [[9, 19]]
        another.submit(lambda: [connection.close() for connection in store.connections.values()]).result()


def test_latency_delays_messages_between_nodes_but_not_those_of_clients(start_cluster: StartCluster) -> None:
    cluster = start_cluster("lin-kv", "lin-kv", latency=3_600_000).await_listening()
    primary, follower = cluster.nodes
    cluster.adapter.write(primary, "r1", "4")
    with pytest.raises(TimeoutError):
        cluster.adapter.write(replace(follower, seconds=0.5), "r1", "5")
    cluster.close()
    cluster = start_cluster("lin-kv", "lin-kv", latency=200).await_listening()
    started_at = time.monotonic()
    cluster.adapter.write(cluster.nodes[1], "r1", "4")
    assert time.monotonic() - started_at >= 0.4, "the follower forwards the write, which takes two messages"


@pytest.mark.slow
def test_an_update_at_one_node_reaches_the_others(start_cluster: StartCluster) -> None:
    for workload, program, update, read_method, expected in (
        ("broadcast", "broadcast", "broadcast", "messages", [7]),
        ("g-set", "g-set", "add", "members", [7]),
        ("pn-counter", "counter", "increase", "total", 7),
    ):
        cluster = start_cluster(workload, program).await_listening()
        one, two = cluster.nodes
        cluster.adapter.begin(cluster.nodes)
        getattr(cluster.adapter, update)(one, "x", "7")
        wait_until(lambda: getattr(cluster.adapter, read_method)(two, "x") == expected)  # noqa: B023
        cluster.close()


def test_a_message_that_arrives_after_its_time_to_live_is_dropped(start_cluster: StartCluster) -> None:
    cluster = start_cluster("broadcast", "broadcast once", 1).await_listening()
    node = cluster.nodes[0]
    with socket.create_connection((node.host, node.port + 1)) as other:
        for element, late in ((5, 2.0), (6, 0.0)):
            body = {"type": "state", "state": [element]}
            sent = time.monotonic_ns() - round(late * 1e9)
            other.sendall(
                json.dumps({"src": "n2", "dest": "n1", "by": "n2", "sent": sent, "body": body}).encode() + b"\n"
            )
        wait_until(lambda: cluster.adapter.messages(node, "x") == [6])


@pytest.mark.slow
def test_transactions_keep_the_names_of_their_keys_and_identifiers_differ(start_cluster: StartCluster) -> None:
    cluster = start_cluster("txn-list-append", "txn-list-append").await_listening()
    cluster.adapter.begin(cluster.nodes)
    steps: list[list[str | None]] = [["append", "t3", "1"], ["r", "t3", None], ["r", "t4", None]]
    assert cluster.adapter.transact(cluster.nodes[1], steps) == [
        ["append", "t3", 1],
        ["r", "t3", [1]],
        ["r", "t4", None],
    ]
    cluster = start_cluster("txn-rw-register", "txn-rw-register").await_listening()
    cluster.adapter.begin(cluster.nodes)
    steps = [["w", "x3", "1"], ["r", "x3", None], ["r", "x4", None]]
    assert cluster.adapter.transact(cluster.nodes[1], steps) == [["w", "x3", 1], ["r", "x3", 1], ["r", "x4", None]]
    cluster = start_cluster("unique-ids", "unique-ids").await_listening()
    identifiers = [cluster.adapter.generate(node, "ids") for node in cluster.nodes * 2]
    assert len(set(identifiers)) == 4


def test_different_json_values_stay_different(start_cluster: StartCluster) -> None:
    """Maelstrom allows identifiers of any type. The string "5" differs from the number 5, also in registers."""
    identifiers = [
        5,
        "5",
        "'5'",
        "\"'5'\"",
        5.5,
        "5.5",
        1,
        True,
        "true",
        None,
        ["n1", 5],
        '["n1", 5]',
        {"a": 1, "b": [2]},
        "n1-5",
    ]
    assert len({(type(value), value) for value in map(encode_json_as_int_or_string, identifiers)}) == len(identifiers)
    assert encode_json_as_int_or_string({"a": 1, "b": 2}) == encode_json_as_int_or_string({"b": 2, "a": 1})
    assert [
        encode_json_as_int_or_string("n1-5"),
        encode_json_as_int_or_string(5),
        encode_json_as_int_or_string("5"),
    ] == ["n1-5", 5, "'5'"]
    cluster = start_cluster("register", "answering", 1).await_listening()
    for identifier in (["n1", 5], 5.5, {"a": 1}):
        cluster.adapter.call(cluster.nodes[0], "write", value={"type": "generate_ok", "id": identifier})
        assert not explain_invalid_return_value("generate", cluster.adapter.generate(cluster.nodes[0], "ids"), None)
    for response, read in ((5, 5), ("5", "'5'"), (None, None), ([5], "[5]")):
        cluster.adapter.call(cluster.nodes[0], "write", value={"type": "read_ok", "value": response})
        assert convert_result_to_history_format("read", cluster.adapter.read(cluster.nodes[0], "r1"), None) == read


@pytest.mark.parametrize(
    "method, response",
    [
        ("total", {"type": "read_ok", "value": "5"}),
        pytest.param("total", {"type": "read_ok", "value": True}, marks=pytest.mark.thorough),
        ("members", {"type": "read_ok", "value": 5}),
        pytest.param("messages", {"type": "read_ok", "value": [5]}, marks=pytest.mark.thorough),
        ("read", {"type": "write_ok", "value": 5}),
        pytest.param("read", {"value": 5}, marks=pytest.mark.thorough),
        ("read", {"type": "error", "code": [11]}),
    ],
)
def test_a_malformed_response_raises_an_error_that_names_the_node(
    method: str, response: dict[str, Any], start_cluster: StartCluster
) -> None:
    cluster = start_cluster("register", "answering", 1).await_listening()
    cluster.adapter.call(cluster.nodes[0], "write", value=response)
    with pytest.raises((ValueError, OSError), match=r"n1 responded with .* instead of read_ok|error \[11\]"):
        getattr(cluster.adapter, method)(cluster.nodes[0], "r1")


def test_client_names_and_message_ids_follow_maelstrom(start_cluster: StartCluster) -> None:
    """Some programs parse the number in a client's name, or remember message ids for each client."""
    cluster = start_cluster("broadcast", "witness", 1).await_listening()
    node = cluster.nodes[0]
    cluster.adapter.begin([replace(node, client="")])
    for client in ("c0", "c11", "c0"):
        request_lines = cluster.adapter.messages(replace(node, client=client), "x")
    requests = [line.split() for line in request_lines]
    assert [client for client, *_ in requests] == ["c0", "c0", "c0", "c1", "c12", "c1"]
    assert [kind for _, kind, _ in requests] == ["init", "topology", "read", "read", "read", "read"]
    assert len({(client, number) for client, _, number in requests}) == len(requests)


@pytest.mark.parametrize(
    "code, error, final",
    [
        (11, NotDone, False),
        (14, NotDone, True),
        pytest.param(30, NotDone, True, marks=pytest.mark.thorough),
        (0, OSError, False),
        (13, OSError, False),
        pytest.param(1000, OSError, False, marks=pytest.mark.thorough),
    ],
)
def test_only_definite_error_codes_raise_not_done(
    code: int, error: type[Exception], *, final: bool, start_cluster: StartCluster
) -> None:
    cluster = start_cluster("register", f"refusing {code}", 1).await_listening()
    with pytest.raises(error) as caught:
        cluster.adapter.write(cluster.nodes[0], "r1", "4")
    assert getattr(caught.value, "final", False) is final


def test_a_late_response_is_not_taken_for_the_next_request(start_cluster: StartCluster) -> None:
    """The program responds to the first request only together with the second one."""
    cluster = start_cluster("register", "late", 1).await_listening()
    node = cluster.nodes[0]
    with pytest.raises(TimeoutError):
        cluster.adapter.read(replace(node, seconds=0.3), "r1")
    assert cluster.adapter.read(node, "r2") == 2


def test_begin_refuses_a_workload_that_the_program_does_not_support(start_cluster: StartCluster) -> None:
    cluster = start_cluster("g-set", "unique-ids", 1).await_listening()
    with pytest.raises(AdapterError, match="does not know the workload g-set: error 10: no read here"):
        cluster.adapter.begin(cluster.nodes)
    cluster.adapter.settings = {**cluster.adapter.settings, "workloads": ["register", "g-set"]}
    with pytest.raises(AdapterError, match="one workload at a time"):
        cluster.adapter.begin(cluster.nodes)


@pytest.mark.parametrize(
    "command, status, message",
    [
        (
            "/bin/echo hello",
            1,
            "n1 wrote to its standard output, but not as JSON: 'hello'; other output belongs on standard error",
        ),
        (
            """/bin/echo '{"src": "n1", "dest": "c0", "body": {"type": "init_ok"}}'""",
            1,
            """n1 responded to `init` with {"type": "init_ok"}; expected the type init_ok and "in_reply_to": 1""",
        ),
        ("/bin/echo [1]", 1, "n1 wrote JSON that is not a message: [1]; expected an object with src, dest and body"),
        ("/bin/sh -c 'echo broken >&2; exit 7'", 7, "broken\nthe program of n1 exited unexpectedly (exit status 7)"),
    ],
)
def test_a_node_exits_with_a_message_if_its_program_breaks_the_protocol(
    command: str, status: int, message: str, start_cluster: StartCluster
) -> None:
    cluster = start_cluster("register", command, 1)
    assert cluster.processes[0].wait(START_SECONDS) == status
    assert message in cluster.read_stderr(cluster.nodes[0])
    with pytest.raises(Unreachable):
        cluster.adapter.read(cluster.nodes[0], "r1")


def test_relative_paths_in_the_command_are_resolved_and_bad_commands_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "node.py").write_text("")
    ready = find_and_set_up_adapter("maelstrom:python3 node.py --fast", "current", {"cluster": "local"}, print)
    assert ready.choice.settings["words"] == ["python3", str(tmp_path / "node.py"), "--fast"]
    assert (ready.capabilities.durable, ready.capabilities.has_leader) == (False, False)
    for command, message in (("./node.py", "is not executable"), ("./nod", "does not exist")):
        with pytest.raises(ClusterError, match=message):
            find_and_set_up_adapter(f"maelstrom:{command}", "current", {"cluster": "local"}, print)
    with pytest.raises(ClusterError, match="0 or more milliseconds, not -5"):
        find_and_set_up_adapter("maelstrom:python3 node.py", "current", {"cluster": "local", "latency": -5}, print)
    for text, message in (
        ("maelstrom", "starts a node: maelstrom:COMMAND"),
        ("maelstrom:'node", "No closing quotation"),
    ):
        with pytest.raises(UsageError, match=message):
            find_adapter(text)


@pytest.mark.thorough
def test_the_digest_changes_with_the_program(tmp_path: Path) -> None:
    program = tmp_path / "node.py"
    program.write_text("1")
    first = inspect_code_under_test(f"maelstrom:python3 {program}", "current", "local", print).digest
    assert inspect_code_under_test(f"maelstrom:python3 {program} ", "current", "local", print).digest == first
    program.write_text("2")
    assert inspect_code_under_test(f"maelstrom:python3 {program}", "current", "local", print).digest != first


def test_message_ids_of_any_type_are_logged_as_scalars(tmp_path: Path) -> None:
    """The report matches requests with responses by their message ids."""
    with (tmp_path / "messages.jsonl").open("wb") as file:
        body = {"type": 5, "msg_id": ["n1", 3], "in_reply_to": {"n": 2}, "more": [None]}
        MessageLog(file.fileno()).record_sent({"src": "n1", "dest": "n2", "body": body})
    logged_body = json.loads((tmp_path / "messages.jsonl").read_text())["body"]
    assert logged_body == {**body, "msg_id": '["n1", 3]', "in_reply_to": '{"n": 2}'}


def test_neighbours_are_connected_and_mutual() -> None:
    assert build_grid_topology(["n1", "n2", "n3", "n4", "n5"])["n2"] == ["n1", "n3", "n5"]
    for count in range(1, 10):
        names = [f"n{number}" for number in range(count)]
        neighbours, reached = build_grid_topology(names), {"n0"}
        assert all(name in neighbours[other] for name in names for other in neighbours[name])
        for _ in names:
            reached |= {other for name in reached for other in neighbours[name]}
        assert reached == set(names)


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize(
    "workload, program, verdict",
    [
        ("broadcast", "broadcast", "valid"),
        ("broadcast", "broadcast once", "invalid"),
        ("echo", "echo", "valid"),
        ("echo", "echo last", "invalid"),
        ("lin-kv", "lin-kv", "valid"),
        ("lin-kv", "lin-kv local", "invalid"),
        ("kafka", "kafka", "valid"),
        ("kafka", "kafka late", "valid"),
        ("kafka", "kafka short", "invalid"),
        ("register", "lin-kv", "valid"),
        ("register", "lin-kv local", "invalid"),
        ("register", "lin-kv refusing", "valid"),
        ("register", "proxy", "valid"),
        ("register", "proxy seq-kv", "invalid"),
        ("g-set", "g-set", "valid"),
        ("g-set", "g-set once", "invalid"),
        ("g-counter", "counter", "valid"),
        ("g-counter", "counter once", "invalid"),
        ("pn-counter", "counter", "valid"),
        ("pn-counter", "counter once", "invalid"),
        ("unique-ids", "unique-ids", "valid"),
        ("unique-ids", "unique-ids short", "invalid"),
        ("txn-list-append", "txn-list-append", "valid"),
        ("txn-list-append", "txn-list-append local", "invalid"),
        ("txn-rw-register", "txn-rw-register", "valid"),
        ("txn-rw-register", "txn-rw-register local", "invalid"),
        ("txn-rw-register", "available", "valid"),
        ("txn-rw-register", "available aborted", "invalid"),
    ],
)
def test_a_run_with_partitions_accepts_correct_programs_and_rejects_buggy_ones(
    workload: str, program: str, verdict: str, tmp_path: Path
) -> None:
    plan = Plan(
        system=f"maelstrom:{sys.executable} {PROGRAM} {program}",
        workloads=(workload,),
        promises="totally-available-read-committed" if program.startswith("available") else "linearizable",
        explicit_fields=("promises",),
        faults=("partition",),
        nodes=3,
        seconds=10.0,
        rate=50.0,
        concurrency=6,
        seed=1,
        out=str(tmp_path),
    )
    result = run_plan(plan, SilentProgress(), [])
    check_result = json.loads((Path(result.run) / "checks" / f"{workload}.json").read_text())
    assert check_result["verdict"] == verdict, result.reasons
    assert (result.outcome == Outcome.VIOLATION) == (verdict == "invalid"), result.reasons
    assert 'id="messages"' in (Path(result.run) / "report.html").read_text(), "it draws the messages"
    reanalysis = reanalyze_run(Path(result.run))
    assert reanalysis.list_differences() == []
    assert any("standard output" in gap for gap in reanalysis.gaps)


@pytest.mark.slow
@pytest.mark.thorough
def test_try_passes_with_a_program_for_registers(splitbrain):
    process = splitbrain("try", f"maelstrom:{sys.executable} {PROGRAM} lin-kv", "--json")
    assert process.returncode == 0, process.stdout + process.stderr
    trial = json.loads(process.stdout)["trial"]
    assert (trial["is_complete"], trial["findings"], trial["warnings"]) == (True, [], [])
    assert "comparing and setting values" in trial["tried"]
