"""Slow processes: every turn of a node takes longer, as on a machine that has too much to do.

A real node runs for a moment, and is stopped for as long as its turn is to take longer, again and again.
"""

from __future__ import annotations

from random import Random
from typing import Any

from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_as_ms, format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    sample_targets,
)
from splitbrain.harness.faults.lifecycle import FaultLifecycle, await_serving
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.util.threads import map_in_threads

RUNS_SECONDS = 0.005  # between two stops
LEAST_STOPS = 3  # for a node to count as slow


def _at_random(draw: Random, _ids: tuple[str, ...]) -> SampledFault:
    turn = draw.choice((1, 5, 30)) * MILLISECOND
    return "", sample_targets(draw), {"turn_ns": turn}


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """The kernel's state of the process shows each stop, and that it accepts connections the end."""
    targets = [stage.nodes[node] for node in hit.nodes]
    stops: dict[str, int] = dict.fromkeys(hit.nodes, 0)

    def slow(each: ClusterNode) -> None:
        with each.suspend_temporarily() as serves:
            life.sleep_ns(life.fault.parameters["turn_ns"])  # the kernel may take a moment to stop it
            if serves and each.is_up and each.runtime.is_stopped():  # else it is paused
                stops[each.name] += 1

    life.report_phase(
        "installed", mechanism=f"SIGSTOP for {format_as_ms(life.fault.parameters['turn_ns'])}, again and again"
    )
    told = False
    while not life.wait_for_heal_request(RUNS_SECONDS):
        map_in_threads(slow, targets)
        if not told and min(stops.values()) >= LEAST_STOPS:
            told = True
            life.report_phase("bitten", stops=dict(stops))
    if not told:
        life.report_phase("not-bitten", stops=dict(stops))
    await_serving(life, targets, stops=dict(stops))


def _burden(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    for node in done.nodes:
        done.saved_state[node] = scene.hosts[node].iteration_count
        scene.hosts[node].cpu_time_ns += done.fault.parameters["turn_ns"]


def _unburden(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    for node in done.nodes:
        scene.hosts[node].cpu_time_ns -= done.fault.parameters["turn_ns"]
    turns = sum(scene.hosts[node].iteration_count - before for node, before in done.saved_state.items())
    return {"turns": turns if done.fault.parameters["turn_ns"] else 0}


SLOW = FaultType(
    name="slow",
    description="a process runs slowly",
    real=RealImplementation(_live),
    simulated=SimulatedImplementation(_burden, _unburden),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.5), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=("leader", "one", "minority", "followers"),
        sample_variant=lambda whom, draw, _number: ("", (whom,), {"turn_ns": draw.choice((5, 15, 50)) * MILLISECOND}),
    ),
    sample_for_chaos=_at_random,
    parameters=(NumberParameter("turn_ns", 0, 60_000_000_000),),
    describe_start=lambda fault, nodes, _resolved: (
        f"each turn of {format_nodes(nodes)} takes {format_as_ms(fault.parameters['turn_ns'])} longer"
    ),
)
