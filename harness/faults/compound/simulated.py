"""Runs the script of a compound fault in the simulator, using the simulated implementations of the simple faults.

A simulated fault always ends at its planned time, so a script that takes longer is cut short.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from functools import cache, partial
from typing import Any

from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.faults.admin.members import MEMBERS
from splitbrain.harness.faults.admin.transfer import TRANSFER
from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.fault_injection_interface import Injection
from splitbrain.harness.faults.compound.scenario_scripting_api import Script, ScriptAbortedError
from splitbrain.harness.faults.fault_lifecycle import Evidence
from splitbrain.harness.faults.fault_type import FaultType
from splitbrain.harness.faults.network.clog import CLOG
from splitbrain.harness.faults.network.delay import DELAY
from splitbrain.harness.faults.network.partition import PARTITION
from splitbrain.harness.faults.process.clock import CLOCK, FROZEN_RATE_PPM
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.faults.recording.recorder import make_simulated_recorder
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.faults.storage.power import POWER
from splitbrain.harness.simenv.admin_requests import is_leader, request_membership_change, schedule_membership_restore
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.util.units import SECOND

# The built-in store usually replaces its leader within this time.
TYPICAL_FAILOVER_SECONDS = 0.3


class SimulatedControls:
    """Lets multi-step faults observe simulated nodes and inject faults into them."""

    has_leader = True
    can_remove_leader = True
    time_scale = 1.0

    def __init__(self, ctx: SimulatedFaultContext, fault: Fault) -> None:
        self._ctx, self._compound_fault = ctx, fault
        self.steps = make_simulated_recorder(ctx, fault.id)
        self._highest_commit_index = 0
        if not ctx.failover_seconds:
            ctx.failover_seconds.append(TYPICAL_FAILOVER_SECONDS)
        self.failover_seconds = ctx.failover_seconds

    def now_seconds(self) -> float:
        return self._ctx.scheduler.now_ns / SECOND

    def leader_term(self, node: str) -> int:
        host = self._ctx.hosts[node]
        return host.core.term if is_leader(host) else 0

    def acknowledged_updates(self) -> int:
        """Returns the highest commit index so far, which stands in for the number of acknowledged updates."""
        commit_indexes = [host.core.commit for host in self._ctx.hosts.values() if host.up]
        self._highest_commit_index = max([self._highest_commit_index, *commit_indexes])
        return self._highest_commit_index

    def is_under_load(self) -> bool:
        return True

    def is_serving(self, node: str) -> bool:
        return self._ctx.hosts[node].up

    def await_progress(self, condition: Callable[[], bool], _timeout_seconds: float) -> bool:
        return condition()

    def block_links(self, edges: Sequence[Edge]) -> Injection:
        return self._inject_simple_fault(PARTITION, edges=edges)

    def hold_messages(self, edges: Sequence[Edge], window_seconds: float | None) -> Injection:
        return self._inject_simple_fault(CLOG, edges=edges, hold=True)

    def hold_connection(self, edge: Edge) -> Injection:
        """Holds back the messages of one connection. A simulated link has only one, so the whole link stalls."""
        return self.hold_messages([edge], None)

    def delay_messages(self, edges: Sequence[Edge], seconds: float) -> Injection:
        return self._inject_simple_fault(DELAY, edges=edges, delay_ms=round(seconds * 1000), jitter_ms=0)

    def pause_node(self, node: str) -> Injection:
        step = self.steps.begin(Effect.PAUSE, [node] if self.is_serving(node) else [])
        return self._inject_simple_fault(PAUSE, [node]).after_undo(partial(self.steps.end, step))

    def kill_nodes(self, nodes: Sequence[str]) -> Injection:
        return self._take_down(KILL, Effect.KILL, nodes)

    def prepare_power_cut(self, nodes: Sequence[str]) -> None:
        """Does nothing, because a simulated disk always tracks which writes have been synced."""

    def cut_power(self, nodes: Sequence[str]) -> Injection:
        return self._take_down(POWER, Effect.POWER_CUT, nodes)

    def stop_clock(self, node: str) -> Injection:
        return self._inject_simple_fault(CLOCK, [node], rate_ppm=FROZEN_RATE_PPM)

    def set_wall_clock_back(self, node: str, seconds: float) -> Injection:
        """Changes nothing, since simulated nodes have no wall clock."""
        return Injection("wall clock", lambda: None, lambda: None)

    def request_transfer(self, leader: str, heir: str) -> Injection:
        return self._inject_simple_fault(TRANSFER, [leader], heir=heir)

    def remove_member(self, node: str) -> Injection:
        return self._inject_simple_fault(MEMBERS, [node])

    def request_voters(self, node: str, voters: Sequence[str]) -> Injection:
        self._ctx.membership_change_count += 1
        request_membership_change(self._ctx, self._ctx.hosts[node], voters)
        return Injection("request for voters", partial(schedule_membership_restore, self._ctx), lambda: None)

    def has_voters(self, voters: Sequence[str]) -> bool:
        cores = [host.core for host in self._ctx.hosts.values() if is_leader(host)]
        committed = [core.configuration for core in cores if core.configured_at <= core.commit]
        return any(set(configuration.voters) == set(voters) and not configuration.old for configuration in committed)

    def _take_down(self, fault_type: FaultType, effect: Effect, nodes: Sequence[str]) -> Injection:
        self.steps.begin(
            effect, [node for node in nodes if self.is_serving(node) or node in self._ctx.starting_since_ns]
        )
        return self._inject_simple_fault(fault_type, nodes).after_undo(partial(self.steps.end_downtime, nodes))

    def _inject_simple_fault(
        self, fault_type: FaultType, nodes: Sequence[str] = (), edges: Sequence[Edge] = (), **parameters: Any
    ) -> Injection:
        ctx, compound = self._ctx, self._compound_fault
        fault = Fault(
            compound.id, fault_type.name, fault_type.name, tuple(nodes), parameters, compound.at, compound.until
        )
        active = SimulatedFault(fault, tuple(nodes), [ctx.network.peers[source][target] for source, target in edges])
        fault_type.simulated.inject(ctx, active)
        # An `Injection` needs two functions: one undoes the fault, and one checks whether the fault had an effect. The
        # simulator's `heal` does both at once, so both functions call it. Cache the call, so that the fault is undone
        # only once.
        heal_once = cache(lambda: fault_type.simulated.heal(ctx, active))
        return Injection(fault_type.name, heal_once, lambda: any(heal_once().values()) or None)


def start_simulated_compound_fault(
    compound: CompoundFault, ctx: SimulatedFaultContext, active_fault: SimulatedFault
) -> None:
    script = Script(active_fault.fault, SimulatedControls(ctx, active_fault.fault), ctx.network.node_ids)
    run_script = compound.simulated_run or compound.run
    active_fault.saved_state.update(script=script, coroutine=run_script(script))
    _resume_script(ctx, active_fault)


def _resume_script(ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> None:
    """Runs a multi-step fault's coroutine until it sleeps, and schedules it to continue after the sleep."""
    if active_fault.is_healed:
        return
    coroutine: Coroutine[float, None, None] = active_fault.saved_state["coroutine"]
    try:
        sleep_seconds = coroutine.send(None)
    except (StopIteration, ScriptAbortedError):
        active_fault.saved_state["script"].undo_all()
    else:
        ctx.scheduler.call_at(ctx.scheduler.now_ns + round(sleep_seconds * SECOND), _resume_script, ctx, active_fault)


def end_simulated_compound_fault(_ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> Evidence:
    """Stops a multi-step fault, and undoes whatever it has left active.

    Returns {"steps": [...]} if the fault took effect, and otherwise {}.
    """
    active_fault.is_healed = True
    active_fault.saved_state["coroutine"].close()
    script: Script = active_fault.saved_state["script"]
    script.undo_all()
    return {"steps": script.lines} if script.took_effect else {}
