"""Programs that speak Maelstrom's protocol: started, asked and cut off like any store, and judged rightly."""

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
from splitbrain.harness.adapters.catalog import compute_store_digest, find_adapter, prepare_adapter
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.adapters.maelstrom.adapter import Maelstrom, grid, plain
from splitbrain.harness.adapters.maelstrom.node import Diary
from splitbrain.harness.adapters.return_values import find_result_error, normalize_result
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress

PROGRAM = Path(__file__).with_name("maelstrom_program.py")
START_SECONDS = 30.0
FAR = 20.0  # seconds for an answer that must come


class Cluster:
    """Two or three nodes at this machine's own addresses, and the adapter that asks them."""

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
                FAR,
                f"c{number}",
            )
            for number in range(1, count + 1)
        ]
        for node in self.nodes:
            node.data.mkdir(parents=True)
        self.processes = [self.start(node) for node in self.nodes]

    def start(self, node: Node) -> subprocess.Popen[bytes]:
        """As a cluster does, with its streams in files."""
        words = list(map(str, self.adapter.command(node, self.nodes)))
        with (
            (node.data.parent / "stdout.log").open("ab") as output,
            (node.data.parent / "stderr.log").open("ab") as errors,
        ):
            return subprocess.Popen(words, cwd=node.data, stdin=subprocess.DEVNULL, stdout=output, stderr=errors)

    def wait(self) -> Cluster:
        """Until clients find every node."""
        end = time.monotonic() + START_SECONDS
        for node in self.nodes:
            while True:
                try:
                    socket.create_connection((node.host, node.port)).close()
                    break
                except OSError:
                    assert time.monotonic() < end, self.said(node)
                    time.sleep(0.02)
        return self

    def said(self, node: Node) -> str:
        return (node.data.parent / "stderr.log").read_text()

    def close(self) -> None:
        for caller in self.adapter.connections.values():
            caller.close()
        self.adapter.connections.clear()
        for server in self.adapter.services.servers if self.adapter.services else ():
            server.shutdown()
            server.server_close()
        for process in self.processes:
            process.kill()
            process.wait()


Make = Callable[..., Cluster]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    """Starts nodes of the program for tests, or of another command."""
    made: list[Cluster] = []

    def make_one(workload: str, program: str, count: int = 2, **settings: Any) -> Cluster:
        known = f"{sys.executable} {PROGRAM} {program}"
        command = program if program.startswith("/") else known
        made.append(Cluster(tmp_path / str(len(made)), command, workload, count, **settings))
        return made[-1]

    yield make_one
    for cluster in made:
        cluster.close()


def until(true: Callable[[], bool]) -> None:
    """Nodes tell each other in their own time."""
    end = time.monotonic() + FAR
    while not true():
        assert time.monotonic() < end
        time.sleep(0.02)


@pytest.mark.parametrize("program", ["lin-kv", "lin-kv borrowed", "proxy"])
def test_registers_are_read_written_and_compared_at_any_node(program: str, make: Make) -> None:
    cluster = make("register", program).wait()
    store, (one, two) = cluster.adapter, cluster.nodes
    store.begin(cluster.nodes)
    assert store.read(two, "r1") is None
    assert store.cas(two, "r1", "4", "5") is False
    store.write(two, "r1", "4")
    assert store.read(one, "r1") == 4
    assert store.cas(one, "r1", "3", "5") is False
    assert store.cas(two, "r1", "4", "5") is True
    assert (store.read(one, "r1"), store.read(one, "r2")) == (5, None)


def test_each_client_polls_a_log_from_where_it_was_and_at_first_from_where_others_are(make: Make) -> None:
    cluster = make("kafka", "kafka").wait()
    store, (one, two) = cluster.adapter, cluster.nodes
    store.begin(cluster.nodes)
    assert [store.send(two, "log3", str(message)) for message in range(10, 20)] == [[at, at + 10] for at in range(10)]
    assert store.poll(one, "log3") == [[at, at + 10] for at in range(5)]
    assert store.poll(two, "log3") == [[at, at + 10] for at in range(5, 10)]
    assert store.poll(two, "log3") == []
    assert store.poll(one, "log3", "0") == [[at, at + 10] for at in range(10)]
    with ThreadPoolExecutor(1) as another:
        assert another.submit(store.poll, one, "log3").result() == [[9, 19]]
        another.submit(lambda: [each.close() for each in store.connections.values()]).result()


def test_latency_delays_what_nodes_say_to_each_other_and_not_what_clients_say(make: Make) -> None:
    cluster = make("lin-kv", "lin-kv", latency=200).wait()
    took = []
    for node in cluster.nodes:
        began = time.monotonic()
        cluster.adapter.write(node, "r1", "4")
        took.append(time.monotonic() - began)
    assert took[0] < 0.4 <= took[1], "n2 asks n1"


@pytest.mark.slow
def test_what_one_node_is_told_comes_to_the_others(make: Make) -> None:
    for workload, program, tell, ask, heard in (
        ("broadcast", "broadcast", "broadcast", "messages", [7]),
        ("g-set", "g-set", "add", "members", [7]),
        ("pn-counter", "counter", "increase", "total", 7),
    ):
        cluster = make(workload, program).wait()
        one, two = cluster.nodes
        cluster.adapter.begin(cluster.nodes)
        getattr(cluster.adapter, tell)(one, "x", "7")
        until(lambda: getattr(cluster.adapter, ask)(two, "x") == heard)  # noqa: B023 - called at once
        cluster.close()


def test_what_a_partition_has_held_back_is_lost(make: Make) -> None:
    cluster = make("broadcast", "broadcast once", 1).wait()
    node = cluster.nodes[0]
    with socket.create_connection((node.host, node.port + 1)) as other:
        for element, late in ((5, 2.0), (6, 0.0)):
            body = {"type": "state", "state": [element]}
            sent = time.monotonic_ns() - round(late * 1e9)
            other.sendall(
                json.dumps({"src": "n2", "dest": "n1", "by": "n2", "sent": sent, "body": body}).encode() + b"\n"
            )
        until(lambda: cluster.adapter.messages(node, "x") == [6])


@pytest.mark.slow
def test_transactions_keep_the_names_of_their_keys_and_identifiers_differ(make: Make) -> None:
    cluster = make("txn-list-append", "txn-list-append").wait()
    cluster.adapter.begin(cluster.nodes)
    steps: list[list[str | None]] = [["append", "t3", "1"], ["r", "t3", None], ["r", "t4", None]]
    assert cluster.adapter.transact(cluster.nodes[1], steps) == [
        ["append", "t3", 1],
        ["r", "t3", [1]],
        ["r", "t4", None],
    ]
    cluster = make("txn-rw-register", "txn-rw-register").wait()
    cluster.adapter.begin(cluster.nodes)
    steps = [["w", "x3", "1"], ["r", "x3", None], ["r", "x4", None]]
    assert cluster.adapter.transact(cluster.nodes[1], steps) == [["w", "x3", 1], ["r", "x3", 1], ["r", "x4", None]]
    cluster = make("unique-ids", "unique-ids").wait()
    given = [cluster.adapter.generate(node, "ids") for node in cluster.nodes * 2]
    assert len(set(given)) == 4


def test_no_two_identifiers_are_alike_that_differ_in_json(make: Make) -> None:
    """Maelstrom takes identifiers of any type. `"5"` is not 5, in registers neither."""
    given = [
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
    assert len({(type(each), each) for each in map(plain, given)}) == len(given)
    assert plain({"a": 1, "b": 2}) == plain({"b": 2, "a": 1})
    assert [plain("n1-5"), plain(5), plain("5")] == ["n1-5", 5, "'5'"]
    cluster = make("register", "answering", 1).wait()
    for identifier in (["n1", 5], 5.5, {"a": 1}):
        cluster.adapter.call(cluster.nodes[0], "write", value={"type": "generate_ok", "id": identifier})
        assert not find_result_error("generate", cluster.adapter.generate(cluster.nodes[0], "ids"), None)
    for answer, read in ((5, 5), ("5", "'5'"), (None, None), ([5], "[5]")):
        cluster.adapter.call(cluster.nodes[0], "write", value={"type": "read_ok", "value": answer})
        assert normalize_result("read", cluster.adapter.read(cluster.nodes[0], "r1"), None) == read


@pytest.mark.parametrize(
    "method, answer",
    [
        ("total", {"type": "read_ok", "value": "5"}),
        ("total", {"type": "read_ok", "value": True}),
        ("members", {"type": "read_ok", "value": 5}),
        ("messages", {"type": "read_ok", "value": [5]}),
        ("read", {"type": "write_ok", "value": 5}),
        ("read", {"value": 5}),
        ("read", {"type": "error", "code": [11]}),
    ],
)
def test_an_answer_of_another_form_is_none_and_names_the_node(method: str, answer: dict[str, Any], make: Make) -> None:
    cluster = make("register", "answering", 1).wait()
    cluster.adapter.call(cluster.nodes[0], "write", value=answer)
    with pytest.raises((ValueError, OSError), match=r"n1 answered .* instead of read_ok|error \[11\]"):
        getattr(cluster.adapter, method)(cluster.nodes[0], "r1")


def test_clients_have_the_names_and_numbers_that_maelstrom_gives_them(make: Make) -> None:
    """Some programs read the number in a name, or keep the numbers of requests by who asked."""
    cluster = make("broadcast", "witness", 1).wait()
    node = cluster.nodes[0]
    cluster.adapter.begin([replace(node, client="")])
    for client in ("c0", "c11", "c0"):
        seen = cluster.adapter.messages(replace(node, client=client), "x")
    asked = [each.split() for each in seen]
    assert [client for client, *_ in asked] == ["c0", "c0", "c0", "c1", "c12", "c1"]
    assert [kind for _, kind, _ in asked] == ["init", "topology", "read", "read", "read", "read"]
    assert len({(client, number) for client, _, number in asked}) == len(asked)


@pytest.mark.parametrize(
    "code, error, final",
    [
        (11, NotDone, False),
        (14, NotDone, True),
        (30, NotDone, True),
        (0, OSError, False),
        (13, OSError, False),
        (1000, OSError, False),
    ],
)
def test_errors_that_say_that_nothing_happened_are_told_from_the_others(
    code: int, error: type[Exception], *, final: bool, make: Make
) -> None:
    cluster = make("register", f"refusing {code}", 1).wait()
    with pytest.raises(error) as caught:
        cluster.adapter.write(cluster.nodes[0], "r1", "4")
    assert getattr(caught.value, "final", False) is final


def test_an_answer_that_is_late_belongs_to_no_later_question(make: Make) -> None:
    """The program answers each second request together with the one before."""
    cluster = make("register", "late", 1).wait()
    node = cluster.nodes[0]
    with pytest.raises(TimeoutError):
        cluster.adapter.read(replace(node, seconds=0.3), "r1")
    assert cluster.adapter.read(node, "r2") == 2


def test_a_program_that_does_not_know_the_workload_is_named_before_the_run(make: Make) -> None:
    cluster = make("g-set", "unique-ids", 1).wait()
    with pytest.raises(AdapterError, match="does not know the workload g-set: error 10: no read here"):
        cluster.adapter.begin(cluster.nodes)
    cluster.adapter.settings = {**cluster.adapter.settings, "workloads": ["register", "g-set"]}
    with pytest.raises(AdapterError, match="one workload at a time"):
        cluster.adapter.begin(cluster.nodes)


@pytest.mark.parametrize(
    "command, status, sentence",
    [
        (
            "/bin/echo hello",
            1,
            "n1 wrote to its standard output, but not as JSON: 'hello'; other output belongs on standard error",
        ),
        (
            """/bin/echo '{"src": "n1", "dest": "c0", "body": {"type": "init_ok"}}'""",
            1,
            """n1 answered `init` with {"type": "init_ok"}; expected the type init_ok and "in_reply_to": 1""",
        ),
        ("/bin/echo [1]", 1, "n1 wrote JSON that is not a message: [1]; expected an object with src, dest and body"),
        ("/bin/sh -c 'echo broken >&2; exit 7'", 7, "broken\nthe program of n1 ended by itself (exit status 7)"),
    ],
)
def test_a_program_that_speaks_no_maelstrom_ends_its_node_with_a_sentence(
    command: str, status: int, sentence: str, make: Make
) -> None:
    cluster = make("register", command, 1)
    assert cluster.processes[0].wait(START_SECONDS) == status
    assert sentence in cluster.said(cluster.nodes[0])
    with pytest.raises(Unreachable):
        cluster.adapter.read(cluster.nodes[0], "r1")


def test_files_in_the_command_are_found_from_where_it_was_given(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "node.py").write_text("")
    ready = prepare_adapter("maelstrom:python3 node.py --fast", "current", {"cluster": "local"}, print)
    assert ready.choice.settings["words"] == ["python3", str(tmp_path / "node.py"), "--fast"]
    assert (ready.capabilities.durable, ready.capabilities.has_leader) == (False, False)
    for command, sentence in (("./node.py", "is not executable"), ("./nod", "does not exist")):
        with pytest.raises(ClusterError, match=sentence):
            prepare_adapter(f"maelstrom:{command}", "current", {"cluster": "local"}, print)
    with pytest.raises(ClusterError, match="from 0 on, not -5"):
        prepare_adapter("maelstrom:python3 node.py", "current", {"cluster": "local", "latency": -5}, print)
    for text, sentence in (
        ("maelstrom", "starts a node: maelstrom:COMMAND"),
        ("maelstrom:'node", "No closing quotation"),
    ):
        with pytest.raises(UsageError, match=sentence):
            find_adapter(text)


def test_a_campaign_knows_when_the_program_has_changed(tmp_path: Path) -> None:
    program = tmp_path / "node.py"
    program.write_text("1")
    first = compute_store_digest(f"maelstrom:python3 {program}", "current", "local", print)
    assert compute_store_digest(f"maelstrom:python3 {program} ", "current", "local", print) == first
    program.write_text("2")
    assert compute_store_digest(f"maelstrom:python3 {program}", "current", "local", print) != first


def test_what_nodes_say_to_each_other_may_have_any_form(tmp_path: Path) -> None:
    """The report joins requests and answers by their numbers."""
    with (tmp_path / "diary").open("wb") as file:
        body = {"type": 5, "msg_id": ["n1", 3], "in_reply_to": {"n": 2}, "more": [None]}
        Diary(file.fileno()).sent({"src": "n1", "dest": "n2", "body": body})
    kept = json.loads((tmp_path / "diary").read_text())["body"]
    assert kept == {**body, "msg_id": '["n1", 3]', "in_reply_to": '{"n": 2}'}


def test_neighbours_are_connected_and_mutual() -> None:
    assert grid(["n1", "n2", "n3", "n4", "n5"])["n2"] == ["n1", "n3", "n5"]
    for count in range(1, 10):
        names = [f"n{number}" for number in range(count)]
        neighbours, reached = grid(names), {"n0"}
        assert all(name in neighbours[other] for name in names for other in neighbours[name])
        for _ in names:
            reached |= {other for name in reached for other in neighbours[name]}
        assert reached == set(names)


LATER = pytest.mark.thorough


@pytest.mark.slow
@pytest.mark.parametrize(
    "workload, program, verdict",
    [
        *(
            pytest.param(*each, marks=LATER)
            for each in (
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
            )
        ),
    ],
)
def test_partitions_show_which_programs_are_wrong(workload: str, program: str, verdict: str, tmp_path: Path) -> None:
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
    record = run_plan(plan, SilentProgress(), [])
    found = json.loads((Path(record.run) / "checks" / f"{workload}.json").read_text())
    assert found["verdict"] == verdict, record.reasons
    assert (record.outcome == "violation") == (verdict == "invalid"), record.reasons
    assert 'id="messages"' in (Path(record.run) / "report.html").read_text(), "it draws the messages"
