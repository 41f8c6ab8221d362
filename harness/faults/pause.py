"""Pauses: SIGSTOP and SIGCONT, a stand-in for garbage collection, swapping and sleeping virtual machines."""

from __future__ import annotations

from typing import Any

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes, is_or_are
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_kind_and_targets,
    sample_targets,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle, TargetsDownError
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.sim.env.host import resume_host
from splitbrain.harness.util.text import join_with_and


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """SIGSTOP until the end of the fault, then SIGCONT; the kernel's state of the process shows it.

    A node that a kill holds down is stopped once it runs; one that is killed while it is stopped starts again as a node
    that runs, and is stopped anew only if the pause had not been shown yet.
    """
    targets = [stage.nodes[node] for node in hit.nodes]
    stopped: dict[str, int] = {}  # node -> process

    def stop() -> bool | None:
        for each in targets:
            if stopped.get(each.name) != each.pid and each.pause():
                stopped[each.name] = each.pid
        return True if stopped else None

    def silent() -> Evidence | None:
        stop()
        serving = [each for each in targets if each.is_serving]
        shown = [each.name for each in serving if each.pid == stopped.get(each.name) and each.runtime.is_stopped()]
        return {"state": dict.fromkeys(shown, "T")} if shown and len(shown) == len(serving) else None

    resumed: list[str] = []

    def resume() -> None:
        resumed.extend(each.name for each in targets if each.resume())

    with life.heal_on_exit(resume):
        if not life.poll_for_result(stop):
            raise TargetsDownError
        life.report_phase("installed", mechanism="SIGSTOP", pids=dict(stopped))
        life.await_effect_and_heal_request(silent)
    life.resolved["nodes"] = [node for node in hit.nodes if node in stopped]  # others were down all the time
    running: list[str] = []

    def runs() -> Evidence | None:
        for each in targets:
            if each.name in stopped and each.name not in running and not each.runtime.is_stopped():
                running.extend([each.name] if stage.accepts_connections(each.name) else [])
        return {"answering": running} if len(running) == len(stopped) else None

    life.await_recovery(runs, lambda: {"answering": running, "asked": sorted(stopped)}, resumed=resumed)


def _stop(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    for node in done.nodes:
        host = scene.hosts[node]
        if host.up:
            host.pause_count += 1
            done.saved_state[node] = host.epoch


def _resume(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    for node, epoch in done.saved_state.items():
        if scene.hosts[node].epoch == epoch:  # else the process that was stopped is gone
            resume_host(scene.hosts[node])
    return {"stopped": list(done.saved_state)}


PAUSE = FaultType(
    name="pause",
    description="SIGSTOP, then SIGCONT: the node freezes for a while",
    real=RealImplementation(
        _live, can_target=lambda node: node.is_serving, external_methods=frozenset({"pause", "resume", "leads"})
    ),
    simulated=SimulatedImplementation(_stop, _resume),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 2.0), gap_seconds=(1.2, 2.4), first_delay_seconds=9.0, max_first_delay_share=0.6
        ),
        variants=("leader", "one", "minority"),
    ),
    sample_for_chaos=lambda draw, _ids: ("", sample_targets(draw), {}),
    format_label=format_kind_and_targets,
    describe_start=lambda _fault, nodes, _resolved: f"{format_nodes(nodes)} {is_or_are(nodes)} paused",
    describe_end=lambda _fault, nodes, _resolved: f"{join_with_and(nodes)} {'go' if len(nodes) > 1 else 'goes'} on",
)
