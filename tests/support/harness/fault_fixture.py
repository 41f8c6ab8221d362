"""A cluster that is played: real faults on nodes and a network that exist nowhere, and fail in any way that a test wants."""

from __future__ import annotations

import itertools
import signal
import threading
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.cluster_operator import ClusterOperator
from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.clusters.nemesis import INFRASTRUCTURE_ERRORS
from splitbrain.harness.faults import lifecycle as fault_life
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.lifecycle import FaultLifecycle
from splitbrain.harness.net.interface import AddressPair, Impairment
from splitbrain.harness.net.partitions import PartitionTracker
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram

NODES = ("n1", "n2")
KILLED = -signal.SIGKILL
LOOK_SECONDS = 0.001
PATIENCE = 60.0  # more than any machine needs, however busy it is


class FakeFaultNetwork:
    """See `Network`."""

    mechanism = "played"

    def __init__(self) -> None:
        self.blocked_pairs: set[AddressPair] = set()
        self.absent_addresses: set[str] = set()  # addresses at which nobody is
        self.machines: dict[str, FakeMachine] = {}  # by their addresses
        self.ignores_heal = False
        self.delays: list[tuple[AddressPair, float]] = []
        self.probe_error: Exception | None = None  # of probes

    def install_partition(self, pairs: Collection[AddressPair]) -> None:
        self.blocked_pairs |= set(pairs)

    def heal_partition(self, pairs: Collection[AddressPair]) -> None:
        if not self.ignores_heal:
            self.blocked_pairs -= set(pairs)

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        return dict.fromkeys(self.blocked_pairs, 1)

    def add_impairment(self, pairs: Collection[AddressPair], damage: Impairment) -> None:
        self.delays += [(pair, damage["delay"] * 1000) for pair in pairs]

    def remove_impairment(self, pairs: Collection[AddressPair], damage: Impairment) -> None:
        for pair in pairs:
            self.delays.remove((pair, damage["delay"] * 1000))

    def probe_reachability(self, pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        if self.probe_error:
            raise self.probe_error
        return {pair: pair not in self.blocked_pairs for pair in pairs if not self.absent_addresses & set(pair)}

    def probe_latencies_ms(self, pairs: Collection[AddressPair], _seconds: float) -> dict[AddressPair, float]:
        passing = [pair for pair, passes in self.probe_reachability(pairs).items() if passes]
        return {pair: 1.0 + sum(ms for slow, ms in self.delays if slow == pair) for pair in passing}

    def can_connect(self, _source: str, target: str, _port: int) -> bool | None:
        return target not in self.absent_addresses and (
            self.machines[target].exit_status() is None or self.machines[target].has_escaped
        )

    def close(self) -> None:
        """Nothing to do."""


class FakeMachine:
    """See `Machine`."""

    def __init__(self) -> None:
        self.pid = 0
        self.paused = self.has_escaped = False  # some of the store outlives its kills
        self.inspection_error: Exception | None = None  # of waiting for its exit, and of being looked at
        self._code: int | None = None

    is_pid_visible = True

    def set_program(self, program: NodeProgram) -> None:
        """It is nobody in particular."""

    def start(self) -> None:
        self.pid += 1
        self.paused, self._code = False, None

    def send_signal(self, number: signal.Signals) -> None:
        if self._code is None:
            self.paused = number is signal.SIGSTOP
            self._code = -number if number in {signal.SIGKILL, signal.SIGTERM} else None

    def is_stopped(self) -> bool:
        if self.inspection_error:
            raise self.inspection_error
        return self.paused

    def process_ids(self) -> set[int]:
        return set()

    def exit_status(self) -> int | None:
        return self._code

    def await_exit(self, _seconds: float) -> int | None:
        if self.inspection_error:
            raise self.inspection_error
        return self._code


class FaultFixture:
    """Two nodes that are up, one fault on them, and what was told of it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(fault_life, "AGAIN_SECONDS", LOOK_SECONDS)
        monkeypatch.setattr(fault_life, "HOLD_SECONDS", PATIENCE)
        self._patch = monkeypatch
        self.network = FakeFaultNetwork()
        self.machines = {node: FakeMachine() for node in NODES}
        self.nodes = {
            node: ClusterNode(node, f"address of {node}", Path("/no/folder"), machine)
            for node, machine in self.machines.items()
        }
        self.network.machines = {f"address of {node}": machine for node, machine in self.machines.items()}
        self.progress: list[tuple[str, dict[str, Any]]] = []
        self.died: list[ClusterNode] = []
        self.resolved: dict[str, str] = {}  # beside the leader, n1, or in its place
        for node in self.nodes.values():
            node.start()
        self.context = self.context_with(ClusterOperator(NODES, (), lambda *_: None))
        self.cuts = self.context.partitions
        self.context.update_serving_nodes()
        self._closed = threading.Event()
        self._looking = threading.Thread(target=self._look)
        self._looking.start()

    def context_with(self, operator: ClusterOperator) -> FaultContext:
        """The cluster as faults see it."""
        addresses = {name: node.address for name, node in self.nodes.items()}
        cuts = PartitionTracker(addresses, {node: f"clients of {node}" for node in NODES}, 1, self.network)
        return FaultContext(self.nodes, 1, cuts, "", None, "", operator, self.died.append, self.program)

    def _look(self) -> None:
        while not self._closed.wait(LOOK_SECONDS):
            self.context.update_serving_nodes()

    def restart_on_call(self, look: int, node: str, method: str) -> None:
        """A node that is down starts again when this method of it is called for so many times."""
        self.nodes[node].kill()
        real, looks = getattr(self.nodes[node], method), itertools.count(1)

        def looked_at() -> Any:
            if next(looks) == look:
                self.nodes[node].start()
                self.context.update_serving_nodes()
            return real()

        self._patch.setattr(self.nodes[node], method, looked_at)

    @staticmethod
    def program(node: str, which: str) -> NodeProgram:
        """Nobody starts anything here."""
        return NodeProgram(node, "", (which,), {}, Path("/no/folder"), "")

    def shorten_timeouts(self) -> None:
        """From now on there is next to no time for a fault to bite after its end, and for its heal to show."""
        self._patch.setattr(fault_life, "HEAL_SECONDS", 0.05)
        self._patch.setattr(fault_life, "HOLD_SECONDS", 0.02)

    def close(self) -> None:
        self._closed.set()
        self._looking.join()

    @property
    def phases(self) -> list[str]:
        return [phase for phase, _ in self.progress]

    def run_fault(self, family: str, nodes: Sequence[str] = (), edges: Sequence[Edge] = (), **parameters: Any) -> None:
        """The whole life of a fault, which is asked to end at once; of `family:kind` where that matters."""
        family, _, kind = family.partition(":")
        fault = Fault(id="f", family=family, kind=kind or family, targets=(), parameters=parameters, at=0, until=0)
        life = FaultLifecycle(
            fault, lambda _id, phase, _resolved, told: self.progress.append((phase, told)), leader="n1"
        )
        life.resolved |= self.resolved
        life.request_heal()
        on_nodes = FAULT_TYPES[family].real
        assert on_nodes
        life.run_and_report_errors(
            lambda: on_nodes.run(life, self.context, FaultTargets(tuple(nodes), tuple(edges))),
            INFRASTRUCTURE_ERRORS,
            str,
            pytest.fail,
        )
