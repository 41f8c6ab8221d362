"""Runs a move in the simulator, with the simulated faults of the simple families.

A simulated fault always ends at its planned time, so a move that takes longer is cut short.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from functools import cache
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, Edge, Fault
from splitbrain.harness.faults.clock import CLOCK
from splitbrain.harness.faults.clog import CLOG
from splitbrain.harness.faults.compound.controls import Injection
from splitbrain.harness.faults.compound.move import Move
from splitbrain.harness.faults.compound.script import GaveUpError, Script
from splitbrain.harness.faults.delay import DELAY
from splitbrain.harness.faults.family import Family
from splitbrain.harness.faults.kill import KILL
from splitbrain.harness.faults.partition import PARTITION
from splitbrain.harness.faults.pause import PAUSE
from splitbrain.harness.faults.power import POWER
from splitbrain.harness.sim.env.admin import leads
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext

TYPICAL_FAILOVER_SECONDS = 0.3  # of the built-in store


class SimulatedControls:
    """See `Controls`."""

    has_leader = True
    tempo = 1.0

    def __init__(self, scene: SimulatedFaultContext, fault: Fault) -> None:
        self._scene, self._fault = scene, fault
        self._highest_commit_index = 0
        if not scene.failover_seconds:
            scene.failover_seconds.append(TYPICAL_FAILOVER_SECONDS)
        self.failover_seconds = scene.failover_seconds

    def now_seconds(self) -> float:
        return self._scene.world.now / NANOSECONDS

    def leader_term(self, node: str) -> int:
        host = self._scene.hosts[node]
        return host.core.term if leads(host) else 0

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
        self, family: Family, nodes: Sequence[str] = (), edges: Sequence[Edge] = (), **parameters: Any
    ) -> Injection:
        scene, whole = self._scene, self._fault
        fault = Fault(whole.id, family.name, family.name, tuple(nodes), parameters, whole.at, whole.until)
        installed = Installed(fault, tuple(nodes), [scene.network.peers[source][target] for source, target in edges])
        family.simulated.do(scene, installed)
        # A simulated fault yields its evidence when it is undone, and is verified only just before that.
        undo = cache(lambda: family.simulated.undo(scene, installed))
        return Injection(family.name, undo, lambda: any(undo().values()) or None)


def start_move(move: Move, scene: SimulatedFaultContext, installed: Installed) -> None:
    script = Script(installed.fault, SimulatedControls(scene, installed.fault), scene.network.ids)
    coroutine = (move.simulated_play or move.play)(script)
    installed.before.update(script=script, coroutine=coroutine)
    _advance(scene, installed)


def _advance(scene: SimulatedFaultContext, installed: Installed) -> None:
    """Runs the move up to its next wait."""
    if installed.over:
        return
    coroutine: Coroutine[float, None, None] = installed.before["coroutine"]
    try:
        seconds = coroutine.send(None)
    except (StopIteration, GaveUpError):
        installed.before["script"].end_all()
    else:
        scene.world.at(scene.world.now + round(seconds * NANOSECONDS), _advance, scene, installed)


def end_move(_scene: SimulatedFaultContext, installed: Installed) -> dict[str, Any]:
    installed.over = True
    installed.before["coroutine"].close()
    script: Script = installed.before["script"]
    script.end_all()
    return {"steps": script.steps} if script.took_effect else {}
