"""Tests external clusters: the adapter's claims are verified, and all faults are undone at the end."""

from __future__ import annotations

import json
import os
import queue
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import Node, System
from splitbrain.harness.adapters.clients.threads import ClientGroup
from splitbrain.harness.cluster import ClusterError, OperationRequest
from splitbrain.harness.clusters.external_cluster import ExternalNetwork, ExternalNodeRuntime
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.source_tree import ROOT


class RecordingAdapterCaller:
    """Records adapter calls. The calls in `failing_calls` take effect, but then raise an error."""

    def __init__(self, *failing_calls: tuple[str, str]) -> None:
        self.calls: list[tuple[str, str]] = []
        self._failing_calls = failing_calls

    def __call__(self, node: str, method: str, arguments: Sequence[Any], seconds: float) -> None:
        self.calls.append((node, method))
        if (node, method) in self._failing_calls:
            raise ClusterError(f"{method} of {node}: the connection broke")


def test_node_counts_as_killed_only_once_its_port_is_closed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as node:
        runtime = ExternalNodeRuntime("n1", f"127.0.0.1:{node.getsockname()[1]}", RecordingAdapterCaller())
        runtime.start()
        runtime.send_signal(signal.SIGKILL)
        assert runtime.exit_status() is None
        assert runtime.await_exit(0.2) is None
    assert runtime.await_exit(20) == runtime.exit_status() == -signal.SIGKILL


@pytest.mark.parametrize(
    "number, method, undo_method", [(signal.SIGKILL, "kill", "start"), (signal.SIGSTOP, "pause", "resume")]
)
def test_kill_or_pause_is_undone_even_if_its_response_was_lost(
    number: signal.Signals, method: str, undo_method: str
) -> None:
    adapter = RecordingAdapterCaller(("n1", method))
    runtime = ExternalNodeRuntime("n1", "127.0.0.1:1", adapter)
    runtime.start()
    with pytest.raises(ClusterError):
        runtime.send_signal(number)
    runtime.undo_kill_or_pause()
    assert adapter.calls == [("n1", method), ("n1", undo_method)]


def test_failed_heal_of_one_link_does_not_prevent_the_other_heals() -> None:
    adapter = RecordingAdapterCaller(("n2", "heal"))
    network = ExternalNetwork({"a": "n1", "b": "n2", "c": "n3"}, adapter)
    network.install_partition([("a", "b"), ("a", "c")])
    with pytest.raises(HostError, match="heal of n2: the connection broke"):
        network.close()
    assert sorted(adapter.calls[2:]) == [("n2", "heal"), ("n3", "heal")]


class SharedStore(System):
    """Implements a correct store that outlives a run, and deduplicates requests by their client and number."""

    def __init__(self):
        self.values, self.requests = {}, set()

    def transact(self, node, steps):
        if (node.client, node.operation) in self.requests:
            return steps
        self.requests.add((node.client, node.operation))
        return self.execute_steps(node, steps, lists=False)

    def read(self, node, key):
        return self.values.get(key)

    def write(self, node, key, value):
        self.values[key] = value


def test_runs_with_different_prefixes_share_neither_keys_nor_request_ids():
    store, results = SharedStore(), queue.SimpleQueue()
    steps = [["r", 7, None], ["w", 7, 1], ["r", 7, None]]
    for prefix in ("first", "second"):
        group = ClientGroup(store, [Node("n1", 1, "127.0.0.1", 1, Path())], "n1", results.put, prefix=prefix)
        group.start_client(iter([OperationRequest(0, "c0-1", "transact", "", steps, "", 60 * SECOND, 60 * SECOND)]))
        completion = results.get(timeout=60)
        assert completion.op == "c0-1"
        assert completion.attempts[-1].body["value"] == [["r", 7, None], ["w", 7, 1], ["r", 7, 1]]
    assert store.values == {"first7": "1", "second7": "1"}


@pytest.mark.slow
def test_second_run_against_the_same_store_finds_no_violation(tmp_path):
    adapter_tests = Path(__file__).parents[1] / "adapters"
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    address = f"127.0.0.1:{port}"
    plan = Plan(
        system=str(adapter_tests / "wrong" / "right.py"),
        cluster="elsewhere",
        at=(address,),
        i_own=("127.0.0.1",),
        nodes=1,
        workloads=("append",),
        faults=(),
        seconds=1.0,
        rate=100.0,
        concurrency=2,
        out=str(tmp_path),
    )
    command = [sys.executable, adapter_tests / "small_store.py", "n1", "127.0.0.1", str(port), tmp_path]
    with subprocess.Popen(command, cwd=tmp_path) as store:
        try:
            results = [run_scenario(generate_scenario(plan), SilentProgress(), report=False) for _ in range(2)]
        finally:
            store.kill()
    for result in results:
        assert result.operations["ok"] > 0
        assert result.outcome in {Outcome.PASS, Outcome.INCONCLUSIVE}, result.reasons


FAILING_KILL = """
import os, signal, subprocess, sys
from pathlib import Path
from tests.support.harness import failing_store

DATA = Path({data!r})


def start_server(host, port):
    command = [sys.executable, failing_store.__file__, host, str(port), ""]
    output = subprocess.DEVNULL
    server = subprocess.Popen(command, cwd=DATA, start_new_session=True, stdout=output, stderr=output)
    (DATA / "pid").write_text(str(server.pid))
    return server


class Store(failing_store.FailingStore):
    recovery_timeout_seconds = 30

    def kill(self, node):
        os.kill(int((DATA / "pid").read_text()), signal.SIGKILL)
        raise OSError("the control connection was lost")

    def start(self, node):
        start_server(node.host, node.port)
"""


@pytest.mark.slow
def test_node_is_started_at_once_if_its_kill_has_worked_but_raised(tmp_path, splitbrain):
    (data := tmp_path / "a/b").mkdir(parents=True)
    source = FAILING_KILL.format(data=str(data))
    (tmp_path / "adapter.py").write_text(f"import sys\nsys.path.append({str(ROOT)!r})\n{source}")
    (tmp_path / "faults.json").write_text('[{"fault": "kill:n1", "at_seconds": 2, "duration_seconds": 1}]')
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    exec(source, adapter := {})  # noqa: S102
    options = ["--cluster=external", f"--at=127.0.0.1:{port}", "--i-own=127.0.0.1", "--schedule=faults.json"]
    with adapter["start_server"]("127.0.0.1", port):
        try:
            result = splitbrain("run", "--system=adapter.py", *options, "--time=10", "--rate=20", cwd=tmp_path)
        finally:
            os.kill(int((data / "pid").read_text()), signal.SIGKILL)
    run = json.loads((tmp_path / "results/latest/run.json").read_text())
    assert {finding["check"] for finding in run["findings"]} == {"requirement"}, result.stdout
    assert "the control connection was lost" in run["caveats"][-1]
    assert all(floor["met"] for floor in run["floors"] if "final reads" in floor["name"])
