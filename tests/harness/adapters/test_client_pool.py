"""The processes beside the nodes in which clients live: who stands where, and what is heard of one that dies."""

from __future__ import annotations

import os
import queue
import signal
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import BUILTIN, find_adapter
from splitbrain.harness.adapters.client_daemon import NodeLocation
from splitbrain.harness.adapters.client_pool import ClientProcesses, describe_exit_status
from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Completion, OperationRequest
from splitbrain.harness.clusters.process_node import ChildProcess, ChildProcessStarter
from splitbrain.harness.clusters.report_queue import ReportQueue
from tests.support.harness.scripted_nodes import HttpReply, ScriptedNodes

NODES = ("n1", "n2", "n3")
WORKERS = 5
PATIENCE = 20.0


class Beside:
    """A companion beside each of some scripted nodes."""

    def __init__(self, nodes: ScriptedNodes, folder: Path) -> None:
        self.reports = ReportQueue()
        self.broken: queue.Queue[BaseException] = queue.Queue()
        self.processes: dict[str, ChildProcess] = {}
        self._children, self._folder = ChildProcessStarter(), folder
        self.companions = ClientProcesses(
            find_adapter(BUILTIN),
            [NodeLocation(name, "127.0.0.1", nodes.ports[name], str(folder)) for name in NODES],
            WORKERS,
            self._begin,
            on_completion=self.reports.add,
            on_node_state=print,
            on_error=self.broken.put,
            watch_fd=self.reports.watch_fd,
        )
        self.companions.await_started()

    def _begin(self, home: str, words: Sequence[str], pipes: tuple[int, int]) -> ChildProcess:
        command = (sys.executable, *words)
        with (self._folder / "adapter.log").open("ab") as log:
            self.processes[home] = self._children.start("", command, os.environ, self._folder, (*pipes, log.fileno()))
        return self.processes[home]

    def read(self, worker: int) -> Completion:
        request = OperationRequest(worker, f"c{worker}-1", "read", "k", None, "", 2 * NANOSECONDS, NANOSECONDS)
        self.companions.submit(request)
        (completion,) = self.reports.poll(self.reports.now() + round(PATIENCE * NANOSECONDS))
        assert isinstance(completion, Completion)
        return completion

    def close(self) -> None:
        self.companions.close()
        self._children.close()


@pytest.fixture
def nodes() -> Iterator[ScriptedNodes]:
    made = ScriptedNodes(NODES)
    made.handlers.update(dict.fromkeys(NODES, lambda _: HttpReply(200, {"key": "k", "value": 7, "index": 1})))
    yield made
    made.close()


@pytest.fixture
def beside(nodes: ScriptedNodes, tmp_path: Path) -> Iterator[Beside]:
    made = Beside(nodes, tmp_path)
    yield made
    made.close()


def test_every_worker_stands_beside_its_home(nodes: ScriptedNodes, beside: Beside) -> None:
    """Worker w has the home node w mod n, and reads there."""
    read = [beside.read(worker) for worker in range(WORKERS)]
    assert [each.attempts[0].body for each in read] == [{"value": 7}] * WORKERS
    assert nodes.contacted_nodes() == ["n1", "n2", "n3", "n1", "n2"]
    beside.close()
    assert {process.poll() for process in beside.processes.values()} == {0}
    assert beside.broken.empty(), "they were asked to end"


def test_a_completion_that_is_larger_than_a_pipe_arrives(nodes: ScriptedNodes, beside: Beside) -> None:
    value = list(range(100_000))
    nodes.handlers["n1"] = lambda _: HttpReply(200, {"key": "k", "value": value, "index": 1})
    assert beside.read(0).attempts[0].body == {"value": value}


def test_a_malformed_request_is_reported_instead_of_losing_its_worker(beside: Beside) -> None:
    beside.companions.submit(OperationRequest(0, "c0-1", "read", 7, None, "", NANOSECONDS, NANOSECONDS))
    deadline = beside.reports.now() + round(PATIENCE * NANOSECONDS)
    while beside.broken.empty() and beside.reports.now() < deadline:
        beside.reports.poll(beside.reports.now() + NANOSECONDS // 10)
    assert "malformed operation" in str(beside.broken.get_nowait())


def test_reports_can_be_polled_after_the_clients_have_ended(beside: Beside) -> None:
    beside.close()
    assert beside.reports.poll(0) == []


def test_the_death_of_clients_is_told_and_nothing_more_is_asked_of_them(beside: Beside, tmp_path: Path) -> None:
    """Whatever they were doing would never be completed, and the run would wait for it."""
    os.killpg(beside.processes["n2"].pid, signal.SIGSEGV)  # as of a library in C
    words = r"the process that runs the clients of n2 died \(SIGSEGV\); adapter.log"
    with pytest.raises(ClusterError, match=words):
        raise beside.broken.get(timeout=PATIENCE)
    with pytest.raises(ClusterError, match=words):
        beside.read(1)
    assert beside.read(0).attempts[-1].status == 200
    log = (tmp_path / "adapter.log").read_text()
    assert "Segmentation fault" in log
    assert "in _run" in log, "what each client was doing"


@pytest.mark.parametrize(
    "status, words",
    [(-11, "SIGSEGV"), (245, "SIGSEGV"), (-9, "SIGKILL"), (1, "exit 1"), (255, "exit 255"), (0, "exit 0")],
)
def test_the_end_of_a_process_is_told_in_words(status: int, words: str) -> None:
    assert describe_exit_status(status) == words
