"""Slows down the processes of some nodes, as an overloaded machine would.

In the simulator, each iteration of a node's event loop takes `turn_ns` longer. A real node alternates between running
for a moment and being stopped for `turn_ns`.
"""

from __future__ import annotations

from random import Random

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_as_ms, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle, wait_until_nodes_serve_again
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    pick_random_fault_target,
)
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.util.threads import map_in_threads
from splitbrain.harness.util.units import MILLISECOND, SECOND

# How long a slowed-down node runs between two pauses. A real node is slowed down by pausing it again and again with
# SIGSTOP.
RUN_INTERVAL_SECONDS = 0.005
# The number of confirmed pauses that each target node needs before the slowdown counts as having taken effect.
MIN_STOP_COUNT = 3


def _run_real_slowdown(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Slows down the target nodes by pausing them repeatedly with SIGSTOP until the fault ends.

    Each pause is confirmed by reading the state of the process from the kernel.
    """
    nodes = [ctx.nodes[name] for name in targets.nodes]
    stop_duration_ns = lifecycle.fault.parameters["turn_ns"]
    stop_counts: dict[str, int] = dict.fromkeys(targets.nodes, 0)

    def stop_node_briefly(node: ClusterNode) -> None:
        with node.suspend_temporarily() as is_serving:
            # The process state is read after the sleep, because the kernel may take a moment to stop the process.
            lifecycle.sleep_ns(stop_duration_ns)
            # Count this SIGSTOP as evidence that the slowdown works. Do not count it if a `pause` fault has frozen the
            # node (`is_up` is then False), because that node would look stopped anyway.
            if is_serving and node.is_up and node.runtime.is_stopped():
                stop_counts[node.name] += 1

    lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=f"repeated SIGSTOP for {format_as_ms(stop_duration_ns)}")
    took_effect = False
    while not lifecycle.wait_for_heal_request(RUN_INTERVAL_SECONDS):
        map_in_threads(stop_node_briefly, nodes)
        if not took_effect and min(stop_counts.values()) >= MIN_STOP_COUNT:
            took_effect = True
            lifecycle.report_phase(FaultPhase.TOOK_EFFECT, stops=dict(stop_counts))
    if not took_effect:
        lifecycle.report_phase(FaultPhase.NO_EFFECT, stops=dict(stop_counts))
    wait_until_nodes_serve_again(lifecycle, nodes, stops=dict(stop_counts))


def _inject_simulated_slowdown(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    for node in active.nodes:
        host = ctx.hosts[node]
        active.saved_state[node] = host.iteration_count
        host.cpu_time_ns += active.fault.parameters["turn_ns"]


def _heal_simulated_slowdown(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    slowdown_ns = active.fault.parameters["turn_ns"]
    for node in active.nodes:
        ctx.hosts[node].cpu_time_ns -= slowdown_ns
    iterations = sum(ctx.hosts[node].iteration_count - count for node, count in active.saved_state.items())
    return {"turns": iterations if slowdown_ns else 0}


def _sample_slowdown_variant(target: str, rng: Random, _number: int) -> SampledFault:
    return SampledFault(None, (target,), {"turn_ns": rng.choice((5, 15, 50)) * MILLISECOND})


def _sample_slowdown_for_chaos(rng: Random, _node_ids: tuple[str, ...]) -> SampledFault:
    slowdown_ns = rng.choice((1, 5, 30)) * MILLISECOND
    return SampledFault(None, pick_random_fault_target(rng), {"turn_ns": slowdown_ns})


SLOW = FaultType(
    name="slow",
    description="a process runs slowly",
    slows_nodes=True,
    real=RealImplementation(_run_real_slowdown),
    simulated=SimulatedImplementation(_inject_simulated_slowdown, _heal_simulated_slowdown),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.5), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=("leader", "one", "minority", "followers"),
        sample_variant=_sample_slowdown_variant,
    ),
    sample_for_chaos=_sample_slowdown_for_chaos,
    parameters=(NumberParameter("turn_ns", 0, 60 * SECOND),),
    describe_start=lambda fault, nodes, _resolved: (
        f"each step of {format_nodes(nodes)} takes {format_as_ms(fault.parameters['turn_ns'])} longer"
    ),
)
