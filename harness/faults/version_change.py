"""Versions: nodes change to another build of the same store while it serves, on the data that they have, and back.

- `upgrade`: each node in turn, until all run the other build (`--other-build`).
- `downgrade`: the same, back to the first one.
- `mixed`: some run the other build for a while.
"""

from __future__ import annotations

from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, ClusterError
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle, TargetsDownError, await_serving
from splitbrain.harness.nodes.cluster_node import OTHER_BUILD, PRIMARY_BUILD, ClusterNode
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext, kill_node, launch_node

VERSIONS = ("upgrade", "mixed", "downgrade")
WHOM = {"upgrade": "all", "mixed": "minority", "downgrade": "all"}
LOOK_SECONDS = 0.02
SIMULATED_PAUSE = NANOSECONDS // 5  # from one node to the next
OTHER = {PRIMARY_BUILD: OTHER_BUILD, OTHER_BUILD: PRIMARY_BUILD}


def _refusal(stage: FaultContext) -> str:
    stage.get_program(next(iter(stage.nodes)), OTHER_BUILD)
    return ""


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Other processes, started from other programs, show that the nodes have changed; that they serve, the end."""
    nodes = [stage.nodes[node] for node in life.fault.parameters["order"] if node in hit.nodes]
    before = {each.name: (each.pid, each.program_variant) for each in nodes}
    changed: dict[str, str] = {}

    def change(each: ClusterNode, which: str) -> None:
        program = stage.get_program(each.name, which)
        with each.kill_then_restart():
            each.runtime.set_program(program)
            each.program_variant = which

    def in_turn(wanted: str) -> None:
        for each in nodes:
            change(each, wanted or OTHER[each.program_variant])
            changed[each.name] = each.program_variant
            while not each.is_serving:
                life.sleep_ns(round(LOOK_SECONDS * NANOSECONDS))
                life.wait_for_heal_request(0)

    def others_run() -> Evidence | None:
        pids = {each.name: each.pid for each in nodes if each.pid != before[each.name][0]}
        return {"runs": dict(changed), "pids": pids} if len(pids) == len(nodes) else None

    def back() -> None:
        if life.fault.kind == "mixed":
            for each in nodes:
                change(each, before[each.name][1])

    if not any(each.is_serving for each in nodes):
        raise TargetsDownError
    with life.heal_on_exit(back):
        life.report_phase("installed", mechanism="SIGKILL, and a start of the other build on the same data")
        in_turn({"upgrade": OTHER_BUILD, "downgrade": PRIMARY_BUILD}.get(life.fault.kind, ""))
        life.await_effect_and_heal_request(others_run)
    await_serving(life, nodes)


def _begin(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    done.saved_state["changed"] = 0
    _next(scene, (done, [node for node in done.fault.parameters["order"] if node in done.nodes]))


def _next(scene: SimulatedFaultContext, what: tuple[SimulatedFault, list[str]]) -> None:
    """The next node changes, once it is up."""
    done, left = what
    if done.is_healed or not left:
        return
    node = left[0]
    host, kind = scene.hosts[node], done.fault.kind
    if host.up and not scene.down_reasons.setdefault(node, []):
        other = host.builds is scene.builds[node][0] if kind == "mixed" else kind == "upgrade"
        _change(scene, node, other=other)
        done.saved_state["changed"] += 1
        left = left[1:]
    scene.scheduler.call_at(scene.scheduler.now_ns + SIMULATED_PAUSE, _next, scene, (done, left))


def _change(scene: SimulatedFaultContext, node: str, *, other: bool) -> None:
    kill_node(scene, node, power_cut=False)
    scene.hosts[node].builds = scene.builds[node][other]
    launch_node(scene, node)


def _end(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    done.is_healed = True
    if done.fault.kind == "mixed":
        for node in done.nodes[: done.saved_state["changed"]]:
            if scene.hosts[node].up:
                _change(scene, node, other=scene.hosts[node].builds is scene.builds[node][0])
    return {"changed": done.saved_state["changed"]}


VERSION = FaultType(
    name="version",
    description="nodes change to another build while the cluster serves, and back",
    kills_nodes=True,
    real=RealImplementation(_live, _refusal),
    simulated=SimulatedImplementation(_begin, _end),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(2.0, 4.0), gap_seconds=(1.5, 2.5), first_delay_seconds=4.0, max_first_delay_share=0.3
        ),
        variants=VERSIONS,
        sample_variant=lambda kind, _draw, _number: (kind, (WHOM[kind],), {}),
        opening_variants=("upgrade", "mixed", "downgrade"),
        leader_variant="upgrade",
    ),
    sequential=True,
    valid_kinds=VERSIONS,
    describe_start=lambda fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {'change' if len(nodes) > 1 else 'changes'}"
        f" {'back to the first build' if fault.kind == 'downgrade' else 'to the other build'}"
    ),
)
