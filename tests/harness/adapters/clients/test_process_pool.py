"""The client processes: which worker runs in which process, and how the death of a process is reported."""

from __future__ import annotations

import os
import queue
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_adapter
from splitbrain.harness.adapters.clients.process import NodeLocation
from splitbrain.harness.adapters.clients.process_pool import ClientProcesses, describe_exit_status
from splitbrain.harness.cluster import ClusterError, Completion, OperationRequest
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.clusters.process_node import ChildProcess, ChildProcessStarter
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.util.units import SECOND
from tests.support.harness.scripted_nodes import HttpReply, ScriptedNodes

NODES = ("n1", "n2", "n3")
WORKER_COUNT = 5
TIMEOUT_SECONDS = 20.0


class RunningClients:
    """One client process of the built-in adapter for each of the named scripted nodes."""

    def __init__(self, nodes: ScriptedNodes, folder: Path, names: Sequence[str] = NODES) -> None:
        self.reports = ReportQueue()
        self.errors: queue.Queue[BaseException] = queue.Queue()
        self.processes: dict[str, ChildProcess] = {}
        self._starter, self._folder = ChildProcessStarter(), folder
        self.pool = ClientProcesses(
            find_adapter(BUILTIN),
            [NodeLocation(name, "127.0.0.1", nodes.ports[name], str(folder)) for name in names],
            WORKER_COUNT,
            self._spawn_process,
            on_completion=self.reports.add,
            on_node_state=print,
            on_error=self.errors.put,
            watch_fd=self.reports.watch_fd,
        )
        self.pool.await_started()

    def _spawn_process(self, home: str, arguments: Sequence[str], fds: tuple[int, int]) -> ChildProcess:
        command = (sys.executable, *arguments)
        with (self._folder / "adapter.log").open("ab") as log:
            self.processes[home] = self._starter.start("", command, os.environ, self._folder, (*fds, log.fileno()))
        return self.processes[home]

    def read(self, worker: int) -> Completion:
        request = OperationRequest(worker, f"c{worker}-1", "read", "k", None, "", 2 * SECOND, SECOND)
        self.pool.submit(request)
        (completion,) = self.reports.poll(self.reports.now() + round(TIMEOUT_SECONDS * SECOND))
        assert isinstance(completion, Completion)
        return completion

    def close(self) -> None:
        self.pool.close()
        self._starter.close()


@pytest.fixture
def nodes() -> Iterator[ScriptedNodes]:
    with closing(ScriptedNodes(NODES)) as nodes:
        nodes.handlers.update(dict.fromkeys(NODES, lambda _: HttpReply(200, {"key": "k", "value": 7, "index": 1})))
        yield nodes


@pytest.fixture
def clients(nodes: ScriptedNodes, tmp_path: Path) -> Iterator[RunningClients]:
    with closing(RunningClients(nodes, tmp_path)) as clients:
        yield clients


@pytest.fixture
def n1_clients(nodes: ScriptedNodes, tmp_path: Path) -> Iterator[RunningClients]:
    with closing(RunningClients(nodes, tmp_path, ["n1"])) as clients:
        yield clients


@pytest.mark.thorough
def test_worker_w_reads_at_node_w_mod_n(nodes: ScriptedNodes, clients: RunningClients) -> None:
    completions = [clients.read(worker) for worker in range(WORKER_COUNT)]
    assert [completion.attempts[0].body for completion in completions] == [{"value": 7}] * WORKER_COUNT
    assert nodes.contacted_nodes() == ["n1", "n2", "n3", "n1", "n2"]
    clients.close()
    assert {process.poll() for process in clients.processes.values()} == {0}
    assert clients.errors.empty(), "a requested exit is not an error"


def test_a_completion_that_is_larger_than_a_pipe_arrives(nodes: ScriptedNodes, n1_clients: RunningClients) -> None:
    value = list(range(100_000))
    nodes.handlers["n1"] = lambda _: HttpReply(200, {"key": "k", "value": value, "index": 1})
    assert n1_clients.read(0).attempts[0].body == {"value": value}


def test_a_malformed_request_is_reported_instead_of_losing_its_worker(n1_clients: RunningClients) -> None:
    n1_clients.pool.submit(OperationRequest(0, "c0-1", "read", 7, None, "", SECOND, SECOND))
    deadline = n1_clients.reports.now() + round(TIMEOUT_SECONDS * SECOND)
    while n1_clients.errors.empty() and n1_clients.reports.now() < deadline:
        n1_clients.reports.poll(n1_clients.reports.now() + SECOND // 10)
    assert "malformed operation" in str(n1_clients.errors.get_nowait())


def test_reports_can_be_polled_after_the_clients_have_ended(n1_clients: RunningClients) -> None:
    n1_clients.close()
    assert n1_clients.reports.poll(0) == []


@pytest.mark.thorough
def test_the_death_of_a_client_process_is_reported_and_its_workers_are_refused(
    clients: RunningClients, tmp_path: Path
) -> None:
    """Without the report, the run would wait forever for the operations of that process."""
    os.killpg(clients.processes["n2"].pid, signal.SIGSEGV)  # The signal imitates a crash in a native library.
    message = r"the process that runs the clients of n2 died \(SIGSEGV\); adapter.log"
    with pytest.raises(ClusterError, match=message):
        raise clients.errors.get(timeout=TIMEOUT_SECONDS)
    with pytest.raises(ClusterError, match=message):
        clients.read(1)
    assert clients.read(0).attempts[-1].status == 200
    log = (tmp_path / "adapter.log").read_text()
    assert "Segmentation fault" in log
    assert "in _run_client_thread" in log, "the log has the stack of each client"


@pytest.mark.parametrize(
    "status, message",
    [(-11, "SIGSEGV"), (245, "SIGSEGV"), (-9, "SIGKILL"), (1, "exit 1"), (255, "exit 255"), (0, "exit 0")],
)
def test_an_exit_status_is_described_by_its_signal_or_number(status: int, message: str) -> None:
    assert describe_exit_status(status) == message
