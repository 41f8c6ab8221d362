"""Nodes that run already: what an adapter says of them is looked at, and what it was asked for is undone."""

from __future__ import annotations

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
from splitbrain.harness.adapters.client_group import ClientGroup
from splitbrain.harness.cluster import NANOSECONDS, ClusterError, OperationRequest
from splitbrain.harness.clusters.external_cluster import ExternalMachine, ExternalNetwork
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.progress import SilentProgress


class Asked:
    """Notes what an adapter is asked; what `refuses` names fails after it has taken effect."""

    def __init__(self, *refuses: tuple[str, str]) -> None:
        self.calls: list[tuple[str, str]] = []
        self._refuses = refuses

    def __call__(self, node: str, method: str, arguments: Sequence[Any], seconds: float) -> None:
        self.calls.append((node, method))
        if (node, method) in self._refuses:
            raise ClusterError(f"{method} of {node}: the connection broke")


def test_a_node_that_goes_on_listening_was_not_killed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as node:
        machine = ExternalMachine("n1", f"127.0.0.1:{node.getsockname()[1]}", Asked())
        machine.start()
        machine.send_signal(signal.SIGKILL)
        assert machine.exit_status() is None
        assert machine.await_exit(0.2) is None
    assert machine.await_exit(20) == machine.exit_status() == -signal.SIGKILL


@pytest.mark.parametrize(
    "number, method, undone", [(signal.SIGKILL, "kill", "start"), (signal.SIGSTOP, "pause", "resume")]
)
def test_what_took_effect_though_its_answer_was_lost_is_undone(
    number: signal.Signals, method: str, undone: str
) -> None:
    asked = Asked(("n1", method))
    machine = ExternalMachine("n1", "127.0.0.1:1", asked)
    machine.start()
    with pytest.raises(ClusterError):
        machine.send_signal(number)
    machine.restore()
    assert asked.calls == [("n1", method), ("n1", undone)]


def test_one_heal_that_fails_keeps_no_other_from_being_made() -> None:
    asked = Asked(("n2", "heal"))
    network = ExternalNetwork({"a": "n1", "b": "n2", "c": "n3"}, asked)
    network.install_partition([("a", "b"), ("a", "c")])
    with pytest.raises(HostError, match="heal of n2: the connection broke"):
        network.close()
    assert sorted(asked.calls[2:]) == [("n2", "heal"), ("n3", "heal")]


class SharedStore(System):
    """A correct store that outlives a run, and recognizes repeated requests by their client and number."""

    def __init__(self):
        self.values, self.requests = {}, set()

    def transact(self, node, steps):
        if (node.client, node.operation) in self.requests:
            return steps
        self.requests.add((node.client, node.operation))
        return self.one_by_one(node, steps, lists=False)

    def read(self, node, key):
        return self.values.get(key)

    def write(self, node, key, value):
        self.values[key] = value


def test_runs_with_different_prefixes_share_neither_keys_nor_request_ids():
    store, results = SharedStore(), queue.SimpleQueue()
    steps = [["r", 7, None], ["w", 7, 1], ["r", 7, None]]
    for prefix in ("first", "second"):
        group = ClientGroup(store, [Node("n1", 1, "127.0.0.1", 1, Path())], "n1", results.put, prefix=prefix)
        group.start_client(
            iter([OperationRequest(0, "c0-1", "transact", "", steps, "", 60 * NANOSECONDS, 60 * NANOSECONDS)])
        )
        completion = results.get(timeout=60)
        assert completion.op == "c0-1"
        assert completion.attempts[-1].body["value"] == [["r", 7, None], ["w", 7, 1], ["r", 7, 1]]
    assert store.values == {"first7": "1", "second7": "1"}


@pytest.mark.slow
def test_a_second_run_against_the_same_store_is_no_violation(tmp_path):
    systems = Path(__file__).parents[1] / "adapters"
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    address = f"127.0.0.1:{port}"
    plan = Plan(
        system=str(systems / "wrong" / "right.py"),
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
    command = [sys.executable, systems / "small_store.py", "n1", "127.0.0.1", str(port), tmp_path]
    with subprocess.Popen(command, cwd=tmp_path) as store:
        try:
            records = [run_scenario(generate_scenario(plan), SilentProgress(), report=False) for _ in range(2)]
        finally:
            store.kill()
    for record in records:
        assert record.operations["ok"] > 0
        assert record.outcome in {"pass", "inconclusive"}, record.reasons
