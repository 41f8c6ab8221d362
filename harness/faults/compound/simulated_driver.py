"""Runs a move in the simulator, with the simulated faults of the simple families.

A simulated fault always ends at its planned time, so a move that takes longer is cut short.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from functools import cache
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, Edge, Fault
from splitbrain.harness.faults.clock_skew import CLOCK
from splitbrain.harness.faults.clog import CLOG
from splitbrain.harness.faults.compound.cluster_controls import Injection
from splitbrain.harness.faults.compound.definition import CompoundFault
from splitbrain.harness.faults.compound.script import GaveUpError, Script
from splitbrain.harness.faults.fault_type import FaultType
from splitbrain.harness.faults.kill import KILL
from splitbrain.harness.faults.network_delay import DELAY
from splitbrain.harness.faults.partition import PARTITION
from splitbrain.harness.faults.pause import PAUSE
from splitbrain.harness.faults.power_cut import POWER
from splitbrain.harness.sim.env.admin import is_leader
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext

TYPICAL_FAILOVER_SECONDS = 0.3  # of the built-in store


class SimulatedControls:
    """See `Controls`."""

    has_leader = True
    time_scale = 1.0

    def __init__(self, scene: SimulatedFaultContext, fault: Fault) -> None:
        self._scene, self._fault = scene, fault
        self._highest_commit_index = 0
        if not scene.failover_seconds:
            scene.failover_seconds.append(TYPICAL_FAILOVER_SECONDS)
        self.failover_seconds = scene.failover_seconds

    def now_seconds(self) -> float:
        return self._scene.scheduler.now_ns / NANOSECONDS

    def leader_term(self, node: str) -> int:
        host = self._scene.hosts[node]
        return host.core.term if is_leader(host) else 0

    def acknowledged_updates(self) -> int:
        """Counts committed entries, which the leader acknowledges at once."""
        commit_indexes = [host.core.commit for host in self._scene.hosts.values() if host.up]
        self._highest_commit_index = max([self._highest_commit_index, *commit_indexes])
        return self._highest_commit_index

    def is_under_load(self) -> bool:
        return True

    def is_serving(self, node: str) -> bool:
        return self._scene.hosts[node].up

    def await_progress(self, condition: Callable[[], bool], _timeout_seconds: float) -> bool:
        return condition()

    def cut(self, edges: Sequence[Edge]) -> Injection:
        return self._inject(PARTITION, edges=edges)

    def hold(self, edges: Sequence[Edge], window_seconds: float | None) -> Injection:
        return self._inject(CLOG, edges=edges, hold=True)

    def hold_connection(self, edge: Edge) -> Injection:
        """Holds back the whole link, since simulated nodes have one connection in each direction."""
        return self.hold([edge], None)

    def delay(self, edges: Sequence[Edge], seconds: float) -> Injection:
        return self._inject(DELAY, edges=edges, delay_ms=round(seconds * 1000), jitter_ms=0)

    def pause(self, node: str) -> Injection:
        return self._inject(PAUSE, [node])

    def kill(self, nodes: Sequence[str]) -> Injection:
        return self._inject(KILL, nodes)

    def expect_power_cut(self, nodes: Sequence[str]) -> None:
        """Does nothing: a simulated disk always knows what has been synced."""

    def cut_power(self, nodes: Sequence[str]) -> Injection:
        return self._inject(POWER, nodes)

    def stop_clock(self, node: str) -> Injection:
        return self._inject(CLOCK, [node], rate_ppm=-1_000_000)

    def set_wall_clock_back(self, node: str, seconds: float) -> Injection:
        """Changes nothing, since simulated nodes have no wall clock."""
        return Injection("wall clock", lambda: None, lambda: None)

    def _inject(
        self, family: FaultType, nodes: Sequence[str] = (), edges: Sequence[Edge] = (), **parameters: Any
    ) -> Injection:
        scene, whole = self._scene, self._fault
        fault = Fault(whole.id, family.name, family.name, tuple(nodes), parameters, whole.at, whole.until)
        installed = SimulatedFault(
            fault, tuple(nodes), [scene.network.peers[source][target] for source, target in edges]
        )
        family.simulated.inject(scene, installed)
        # A simulated fault yields its evidence when it is undone, and is verified only just before that.
        undo = cache(lambda: family.simulated.heal(scene, installed))
        return Injection(family.name, undo, lambda: any(undo().values()) or None)


def start_move(move: CompoundFault, scene: SimulatedFaultContext, installed: SimulatedFault) -> None:
    script = Script(installed.fault, SimulatedControls(scene, installed.fault), scene.network.node_ids)
    coroutine = (move.simulated_run or move.run)(script)
    installed.saved_state.update(script=script, coroutine=coroutine)
    _advance(scene, installed)


def _advance(scene: SimulatedFaultContext, installed: SimulatedFault) -> None:
    """Runs the move up to its next wait."""
    if installed.is_healed:
        return
    coroutine: Coroutine[float, None, None] = installed.saved_state["coroutine"]
    try:
        seconds = coroutine.send(None)
    except (StopIteration, GaveUpError):
        installed.saved_state["script"].end_all()
    else:
        scene.scheduler.call_at(scene.scheduler.now_ns + round(seconds * NANOSECONDS), _advance, scene, installed)


def end_move(_scene: SimulatedFaultContext, installed: SimulatedFault) -> dict[str, Any]:
    installed.is_healed = True
    installed.saved_state["coroutine"].close()
    script: Script = installed.saved_state["script"]
    script.end_all()
    return {"steps": script.steps} if script.took_effect else {}
