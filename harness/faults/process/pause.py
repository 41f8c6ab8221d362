"""Pauses nodes with SIGSTOP and resumes them with SIGCONT, which mimics garbage collection, swapping or a frozen VM."""

from __future__ import annotations

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import choose_is_or_are_by_count, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle, TargetsDownError
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    format_fault_type_and_targets,
    pick_random_fault_target,
)
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.simenv.host import resume_host
from splitbrain.harness.util.text import join_with_and


def _run_real_pause(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Pauses the target nodes with SIGSTOP until the fault ends.

    To confirm the pause, this function polls until the kernel shows all running targets as stopped. A target that was
    down is paused too if it restarts during this polling. If it restarts later, it is left running.
    """
    nodes = [ctx.nodes[name] for name in targets.nodes]
    stopped_pids: dict[str, int] = {}
    resumed: list[str] = []
    running_again: list[str] = []

    def stop_nodes() -> bool:
        for node in nodes:
            if stopped_pids.get(node.name) != node.pid and node.pause():
                stopped_pids[node.name] = node.pid
        return bool(stopped_pids)

    def probe_all_stopped() -> Evidence | None:
        stop_nodes()
        serving = [node for node in nodes if node.is_serving]
        stopped = [
            node.name for node in serving if node.pid == stopped_pids.get(node.name) and node.runtime.is_stopped()
        ]
        if not stopped or len(stopped) != len(serving):
            return None
        return {"state": dict.fromkeys(stopped, "T")}  # /proc/PID/stat shows a stopped process as "T".

    def resume_nodes() -> None:
        resumed.extend(node.name for node in nodes if node.resume())

    def probe_all_running() -> Evidence | None:
        for node in nodes:
            is_awaited = node.name in stopped_pids and node.name not in running_again
            if is_awaited and not node.runtime.is_stopped() and ctx.accepts_connections(node.name):
                running_again.append(node.name)
        if len(running_again) != len(stopped_pids):
            return None
        return {"listening": running_again}

    with lifecycle.heal_on_exit(resume_nodes):
        if not lifecycle.poll_until(stop_nodes):
            raise TargetsDownError
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="SIGSTOP", pids=dict(stopped_pids))
        lifecycle.await_effect_and_heal_request(probe_all_stopped)
    # Target nodes that were down for the whole fault were never paused, so the report leaves them out.
    lifecycle.resolved["nodes"] = [name for name in targets.nodes if name in stopped_pids]
    lifecycle.await_recovery(
        probe_all_running, lambda: {"listening": running_again, "asked": sorted(stopped_pids)}, resumed=resumed
    )


def _inject_simulated_pause(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    for node in active.nodes:
        host = ctx.hosts[node]
        if host.up:
            host.pause_count += 1
            active.saved_state[node] = host.epoch


def _heal_simulated_pause(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    for node, paused_epoch in active.saved_state.items():
        # Do not resume a node that was killed during the pause, because its new process was never paused. Every kill
        # changes the counter `epoch`, so an unchanged value means that the process is still the same.
        if ctx.hosts[node].epoch == paused_epoch:
            resume_host(ctx.hosts[node])
    return {"stopped": list(active.saved_state)}


PAUSE = FaultType(
    name="pause",
    description="SIGSTOP, then SIGCONT: the node freezes for a while",
    pauses_nodes=True,
    leader_isolating_kinds=("pause",),
    causes_failover=True,
    real=RealImplementation(
        _run_real_pause,
        can_target=lambda node: node.is_serving,
        external_methods=frozenset({"pause", "resume", "is_leader"}),
    ),
    simulated=SimulatedImplementation(_inject_simulated_pause, _heal_simulated_pause),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 2.0), gap_seconds=(1.2, 2.4), first_delay_seconds=9.0, max_first_delay_share=0.6
        ),
        variants=("leader", "one", "minority"),
    ),
    sample_for_chaos=lambda rng, _node_ids: SampledFault(None, pick_random_fault_target(rng), {}),
    format_label=format_fault_type_and_targets,
    describe_start=lambda _fault, nodes, _resolved: f"{format_nodes(nodes)} {choose_is_or_are_by_count(nodes)} paused",
    describe_end=lambda _fault, nodes, _resolved: f"{join_with_and(nodes)} {choose_is_or_are_by_count(nodes)} resumed",
)
