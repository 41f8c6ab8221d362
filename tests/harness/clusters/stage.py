"""A cluster that is played: real faults on nodes and a network that exist nowhere, and fail in any way that a test wants."""

from __future__ import annotations

import itertools
import signal
import threading
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.admin import Operator
from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.clusters.nemesis import TROUBLE
from splitbrain.harness.faults import lifecycle as fault_life
from splitbrain.harness.faults.catalog import FAMILIES
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.lifecycle import FaultLife
from splitbrain.harness.net.interface import Damage, Pair
from splitbrain.harness.net.partitions import Cuts
from splitbrain.harness.nodes.node import ClusterNode, Program

NODES = ("n1", "n2")
KILLED = -signal.SIGKILL
LOOK_SECONDS = 0.001
PATIENCE = 60.0  # more than any machine needs, however busy it is


class PlayedNetwork:
    """See `Network`."""

    mechanism = "played"

    def __init__(self) -> None:
        self.cut_now: set[Pair] = set()
        self.away: set[str] = set()  # addresses at which nobody is
        self.machines: dict[str, PlayedMachine] = {}  # by their addresses
        self.stays_cut = False
        self.slowed: list[tuple[Pair, float]] = []
        self.refused: Exception | None = None  # of probes

    def cut(self, pairs: Collection[Pair]) -> None:
        self.cut_now |= set(pairs)

    def heal(self, pairs: Collection[Pair]) -> None:
        if not self.stays_cut:
            self.cut_now -= set(pairs)

    def dropped(self) -> dict[Pair, int]:
        return dict.fromkeys(self.cut_now, 1)

    def spoil(self, pairs: Collection[Pair], damage: Damage) -> None:
        self.slowed += [(pair, damage["delay"] * 1000) for pair in pairs]

    def mend(self, pairs: Collection[Pair], damage: Damage) -> None:
        for pair in pairs:
            self.slowed.remove((pair, damage["delay"] * 1000))

    def passing(self, pairs: Collection[Pair]) -> dict[Pair, bool]:
        if self.refused:
            raise self.refused
        return {pair: pair not in self.cut_now for pair in pairs if not self.away & set(pair)}

    def times(self, pairs: Collection[Pair], _seconds: float) -> dict[Pair, float]:
        passing = [pair for pair, passes in self.passing(pairs).items() if passes]
        return {pair: 1.0 + sum(ms for slow, ms in self.slowed if slow == pair) for pair in passing}

    def connects(self, _source: str, target: str, _port: int) -> bool | None:
        return target not in self.away and (self.machines[target].ended() is None or self.machines[target].has_escaped)

    def close(self) -> None:
        """Nothing to do."""


class PlayedMachine:
    """See `Machine`."""

    def __init__(self) -> None:
        self.pid = 0
        self.paused = self.has_escaped = False  # some of the store outlives its kills
        self.refused: Exception | None = None  # of waiting for its exit, and of being looked at
        self._code: int | None = None

    in_sight = True

    def becomes(self, program: Program) -> None:
        """It is nobody in particular."""

    def start(self) -> None:
        self.pid += 1
        self.paused, self._code = False, None

    def send(self, number: signal.Signals) -> None:
        if self._code is None:
            self.paused = number is signal.SIGSTOP
            self._code = -number if number in {signal.SIGKILL, signal.SIGTERM} else None

    def stopped(self) -> bool:
        if self.refused:
            raise self.refused
        return self.paused

    def processes(self) -> set[int]:
        return set()

    def ended(self) -> int | None:
        return self._code

    def await_exit(self, _seconds: float) -> int | None:
        if self.refused:
            raise self.refused
        return self._code


class Stage:
    """Two nodes that are up, one fault on them, and what was told of it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(fault_life, "AGAIN_SECONDS", LOOK_SECONDS)
        monkeypatch.setattr(fault_life, "HOLD_SECONDS", PATIENCE)
        self._patch = monkeypatch
        self.network = PlayedNetwork()
        self.machines = {node: PlayedMachine() for node in NODES}
        self.nodes = {
            node: ClusterNode(node, f"address of {node}", Path("/no/folder"), machine)
            for node, machine in self.machines.items()
        }
        self.network.machines = {f"address of {node}": machine for node, machine in self.machines.items()}
        self.told: list[tuple[str, dict[str, Any]]] = []
        self.died: list[ClusterNode] = []
        self.resolved: dict[str, str] = {}  # beside the leader, n1, or in its place
        for node in self.nodes.values():
            node.start()
        self.context = self.context_with(Operator(NODES, (), lambda *_: None))
        self.cuts = self.context.network
        self.context.look()
        self._closed = threading.Event()
        self._looking = threading.Thread(target=self._look)
        self._looking.start()

    def context_with(self, operator: Operator) -> FaultContext:
        """The cluster as faults see it."""
        addresses = {name: node.address for name, node in self.nodes.items()}
        cuts = Cuts(addresses, {node: f"clients of {node}" for node in NODES}, 1, self.network)
        return FaultContext(self.nodes, 1, cuts, "", None, "", operator, self.died.append, self.program)

    def _look(self) -> None:
        while not self._closed.wait(LOOK_SECONDS):
            self.context.look()

    def starts_at(self, look: int, node: str, method: str) -> None:
        """A node that is down starts again when this method of it is called for so many times."""
        self.nodes[node].kill()
        real, looks = getattr(self.nodes[node], method), itertools.count(1)

        def looked_at() -> Any:
            if next(looks) == look:
                self.nodes[node].start()
                self.context.look()
            return real()

        self._patch.setattr(self.nodes[node], method, looked_at)

    @staticmethod
    def program(node: str, which: str) -> Program:
        """Nobody starts anything here."""
        return Program(node, "", (which,), {}, Path("/no/folder"), "")

    def lose_patience(self) -> None:
        """From now on there is next to no time for a fault to bite after its end, and for its heal to show."""
        self._patch.setattr(fault_life, "HEAL_SECONDS", 0.05)
        self._patch.setattr(fault_life, "HOLD_SECONDS", 0.02)

    def close(self) -> None:
        self._closed.set()
        self._looking.join()

    @property
    def phases(self) -> list[str]:
        return [phase for phase, _ in self.told]

    def live(self, family: str, nodes: Sequence[str] = (), edges: Sequence[Edge] = (), **parameters: Any) -> None:
        """The whole life of a fault, which is asked to end at once; of `family:kind` where that matters."""
        family, _, kind = family.partition(":")
        fault = Fault(id="f", family=family, kind=kind or family, targets=(), parameters=parameters, at=0, until=0)
        life = FaultLife(fault, lambda _id, phase, _resolved, told: self.told.append((phase, told)), leader="n1")
        life.resolved |= self.resolved
        life.end()
        on_nodes = FAMILIES[family].on_nodes
        assert on_nodes
        life.live(lambda: on_nodes.live(life, self.context, Hit(tuple(nodes), tuple(edges))), TROUBLE, str, pytest.fail)
