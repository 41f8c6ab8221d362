"""Runs the real implementations of faults against fake nodes and a fake network, which fail in any way a test asks."""

from __future__ import annotations

import itertools
import os
import signal
import threading
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.cluster_admin_actions import ClusterOperator
from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.clusters.nemesis import INFRASTRUCTURE_ERRORS
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults import fault_lifecycle as lifecycle_module
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.faults.recording.decoder import decode_steps
from splitbrain.harness.faults.recording.recorded_fault import FaultPhaseRecord, RecordedFault
from splitbrain.harness.faults.step import FaultStep
from splitbrain.harness.holds.tracer import Tracer
from splitbrain.harness.net.network_fault_interface import AddressPair, Impairment
from splitbrain.harness.net.partitions import PartitionTracker
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram
from splitbrain.harness.topology import make_uniform_topology

NODES = ("n1", "n2")
KILLED = -signal.SIGKILL
POLL_INTERVAL_SECONDS = 0.001
GENEROUS_TIMEOUT_SECONDS = 60.0
MISSING_FOLDER = Path("/no/folder")


class FakeFaultNetwork:
    """Implements `Network` in memory: it records partitions and delays, and responds to probes accordingly."""

    mechanism = "played"

    def __init__(self) -> None:
        self.blocked_pairs: set[AddressPair] = set()
        self.absent_addresses: set[str] = set()
        self.machines_by_address: dict[str, FakeMachine] = {}
        self.ignores_heal = False
        self.delays: list[tuple[AddressPair, float]] = []
        # If a test sets this error, every probe raises it.
        self.probe_error: Exception | None = None

    def install_partition(self, pairs: Collection[AddressPair]) -> None:
        self.blocked_pairs |= set(pairs)

    def heal_partition(self, pairs: Collection[AddressPair]) -> None:
        if not self.ignores_heal:
            self.blocked_pairs -= set(pairs)

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        return dict.fromkeys(self.blocked_pairs, 1)

    def add_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        self.delays += [(pair, impairment["delay"] * 1000) for pair in pairs]

    def remove_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        for pair in pairs:
            self.delays.remove((pair, impairment["delay"] * 1000))

    def probe_reachability(self, pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        if self.probe_error:
            raise self.probe_error
        return {pair: pair not in self.blocked_pairs for pair in pairs if not self.absent_addresses & set(pair)}

    def probe_latencies_ms(self, pairs: Collection[AddressPair], _seconds: float) -> dict[AddressPair, float]:
        reachable = [pair for pair, is_reachable in self.probe_reachability(pairs).items() if is_reachable]
        return {pair: 1.0 + sum(ms for delayed, ms in self.delays if delayed == pair) for pair in reachable}

    def can_connect(self, _source: str, target: str, _port: int) -> bool | None:
        if target in self.absent_addresses:
            return False
        machine = self.machines_by_address[target]
        return machine.exit_status() is None or machine.has_escaped

    def close(self) -> None:
        """Does nothing, because the fake holds no resources."""


class FakeMachine:
    """Implements `NodeRuntime` without a process: signals only change its state."""

    is_pid_visible = True

    def __init__(self) -> None:
        self.pid = 0
        self.paused = False
        # A test sets this flag to pretend that a process of the store survives kills and keeps listening.
        self.has_escaped = False
        # If a test sets this error, `is_stopped` and `await_exit` raise it.
        self.inspection_error: Exception | None = None
        self._exit_status: int | None = None

    def set_program(self, program: NodeProgram) -> None:
        """Ignores the program, because the fake runs none."""

    def start(self) -> None:
        self.pid += 1
        self.paused = False
        self._exit_status = None

    def send_signal(self, number: signal.Signals) -> None:
        if self._exit_status is not None:
            return
        self.paused = number is signal.SIGSTOP
        if number in {signal.SIGKILL, signal.SIGTERM}:
            self._exit_status = -number

    def is_stopped(self) -> bool:
        if self.inspection_error:
            raise self.inspection_error
        return self.paused

    def process_ids(self) -> set[int]:
        return set()

    def exit_status(self) -> int | None:
        return self._exit_status

    def await_exit(self, _seconds: float) -> int | None:
        if self.inspection_error:
            raise self.inspection_error
        return self._exit_status


class FaultFixture:
    """Provides two running fake nodes, runs faults on them, and records the phases that the faults report."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(lifecycle_module, "POLL_INTERVAL_SECONDS", POLL_INTERVAL_SECONDS)
        monkeypatch.setattr(lifecycle_module, "EFFECT_GRACE_SECONDS", GENEROUS_TIMEOUT_SECONDS)
        self._monkeypatch = monkeypatch
        self.machines = {name: FakeMachine() for name in NODES}
        self.nodes = {
            name: ClusterNode(name, f"address of {name}", MISSING_FOLDER, machine)
            for name, machine in self.machines.items()
        }
        self.network = FakeFaultNetwork()
        self.network.machines_by_address = {node.address: self.machines[name] for name, node in self.nodes.items()}
        self.progress: list[tuple[str, dict[str, Any]]] = []
        self.recorded = RecordedFault("f", "", "", "")
        self.died: list[ClusterNode] = []
        # These entries are added to each fault's resolved targets. Unless they say otherwise, n1 is the leader.
        self.resolved: dict[str, str] = {}
        for node in self.nodes.values():
            node.start()
        self.context = self.context_with(ClusterOperator(NODES, (), lambda *_: None))
        self.cuts = self.context.partitions
        self.context.update_serving_nodes()
        self._closed = threading.Event()
        self._poll_thread = threading.Thread(target=self._poll_serving_nodes)
        self._poll_thread.start()

    def context_with(self, operator: ClusterOperator) -> FaultContext:
        """Returns a new fault context for the fake nodes, in which `operator` handles administrative calls."""
        node_addresses = {name: node.address for name, node in self.nodes.items()}
        client_addresses = {name: f"clients of {name}" for name in NODES}
        partitions = PartitionTracker(node_addresses, client_addresses, dict.fromkeys(self.nodes, 1), self.network)
        partitions.find_probeable_pairs()
        topology = make_uniform_topology(self.nodes, has_leader=True, port=1)
        tracer = Tracer(Path(os.devnull), print)
        return FaultContext(
            self.nodes, topology, partitions, None, None, None, operator, self.died.append, _fake_program, tracer
        )

    def _poll_serving_nodes(self) -> None:
        while not self._closed.wait(POLL_INTERVAL_SECONDS):
            self.context.update_serving_nodes()

    def restart_on_call(self, call_number: int, node: str, method: str) -> None:
        """Kills the node, and restarts it when the given method of the node is called for the `call_number`-th time."""
        self.nodes[node].kill()
        original_method = getattr(self.nodes[node], method)
        call_numbers = itertools.count(1)

        def count_call_and_restart() -> Any:
            if next(call_numbers) == call_number:
                self.nodes[node].start()
                self.context.update_serving_nodes()
            return original_method()

        self._monkeypatch.setattr(self.nodes[node], method, count_call_and_restart)

    def shorten_timeouts(self) -> None:
        """Leaves a fault almost no time to take effect after its planned end, or to confirm its heal."""
        self._monkeypatch.setattr(lifecycle_module, "RECOVERY_TIMEOUT_SECONDS", 0.05)
        self._monkeypatch.setattr(lifecycle_module, "EFFECT_GRACE_SECONDS", 0.02)

    def close(self) -> None:
        self._closed.set()
        self._poll_thread.join()

    @property
    def phases(self) -> list[str]:
        return [phase for phase, _ in self.progress]

    @property
    def steps(self) -> list[FaultStep]:
        return decode_steps([self.recorded])

    def make_lifecycle(self, fault: Fault) -> FaultLifecycle:
        self.recorded = RecordedFault(fault.id, fault.family, fault.kind, fault.kind)

        def record(_id: str, phase: FaultPhase, resolved: dict[str, Any], evidence: dict[str, Any]) -> None:
            self.recorded.resolved.update(resolved)
            self.recorded.phases.append(FaultPhaseRecord(phase, time.monotonic_ns(), evidence))
            if phase != FaultPhase.STEP:
                self.progress.append((phase, evidence))

        return FaultLifecycle(fault, record, leader="n1")

    def run_fault(self, name: str, nodes: Sequence[str] = (), edges: Sequence[Edge] = (), **parameters: Any) -> None:
        """Runs the whole lifecycle of a fault whose heal is requested at once. `name` is TYPE or TYPE:KIND."""
        fault_type, _, kind = name.partition(":")
        fault = Fault("f", fault_type, kind or fault_type, (), parameters, 0, 0)
        lifecycle = self.make_lifecycle(fault)
        lifecycle.resolved["nodes"] = list(nodes)
        lifecycle.resolved |= self.resolved
        lifecycle.request_heal()
        implementation = FAULT_TYPES[fault_type].real
        assert implementation
        run = partial(
            lifecycle.run_and_report_errors,
            lambda: implementation.run(lifecycle, self.context, FaultTargets(tuple(nodes), tuple(edges))),
            self.context.nodes.values(),
            INFRASTRUCTURE_ERRORS,
            str,
            pytest.fail,
        )
        with ThreadPoolExecutor(1) as pool:  # A node knows by its thread which fault has taken it down.
            pool.submit(run).result()


def _fake_program(node: str, variant: str) -> NodeProgram:
    return NodeProgram(node, "", (variant,), {}, MISSING_FOLDER, "")
