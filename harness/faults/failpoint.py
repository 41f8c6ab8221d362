"""Points: a node crashes, stalls or fails at a named point of its own work, where a fault by the clock seldom comes.

A store needs a way to be told (`arm` of its adapter). What the points mean stands in `raftnode/bodies.py`; any store that writes a log has
such ones. A node that has ended there starts again at the end of the fault.
"""

from __future__ import annotations

from random import Random
from typing import Any

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    ChoiceParameter,
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle, await_serving
from splitbrain.harness.sim.env.admin import is_leader, request_leadership_transfer, request_snapshot
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext, launch_node
from splitbrain.harness.sim.env.host import SimulatedFailpoint

BEFORE_VOTE = "before-vote"
OF_SNAPSHOTS = ("in-snapshot", "after-snapshot")
FAILPOINTS = ("after-sync", "before-write", BEFORE_VOTE, *OF_SNAPSHOTS)
FAILPOINT_ACTIONS = {"crash": "crashes", "stall": "stalls", "fail": "fails"}
OFTEN = 40  # an ordinary write comes many times a second: it need not be the next one
LOOKS = 20  # between two attempts to bring an election or a snapshot about
METHODS = frozenset({"arm", "sprung", "hand_over", "take_snapshot"})
WORDS = {
    "after-sync": "after a write is on its disk, before others know",
    "before-write": "before a write reaches its disk",
    BEFORE_VOTE: "before its vote reaches its disk",
    "in-snapshot": "in the middle of a snapshot",
    "after-snapshot": "after a snapshot, before its log is shortened",
}


def _card(kind: str, draw: Random, _number: int) -> SampledFault:
    act, nth = draw.choice(("crash", "crash", "crash", "stall", "fail")), draw.randint(1, OFTEN)
    seldom = kind == BEFORE_VOTE or kind in OF_SNAPSHOTS
    return kind, ("one" if kind == BEFORE_VOTE else "leader",), {"act": act, "nth": 1 if seldom else nth}


def _refusal(stage: FaultContext) -> str:
    def reports_failpoints(leader: str) -> bool:
        return stage.admin.fetch_fired_failpoints(leader) is not None

    return stage.admin.find_unsupported_reason("point", METHODS, reports_failpoints, "sprung must return a list")


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Its exit, or the node's own word, shows the fault; that it serves, the end."""
    each, operator, point = stage.nodes[hit.nodes[0]], stage.admin, life.fault.kind
    act, nth = life.fault.parameters["act"], life.fault.parameters["nth"]
    looks = sprung = 0  # `sprung`: how often it had in this life, before
    stalled = False

    def arm() -> bool | None:
        nonlocal sprung
        each.allow_exit(life.fault.id)
        if each.is_serving:
            sprung = list(operator.fetch_fired_failpoints(each.name) or ()).count(point)
        return True if each.is_serving and operator.arm_failpoint(each.name, point, act, nth) else None

    def disarm() -> None:
        """A stall leaves nothing behind; an order that waits would."""
        if not stalled:
            with each.kill_then_restart():
                each.forbid_exit(life.fault.id)
        each.forbid_exit(life.fault.id)

    def springs() -> Evidence | None:
        nonlocal looks, stalled
        if (code := each.runtime.exit_status()) is not None:
            return {"exit_status": code}
        if looks % LOOKS == 0 and point == BEFORE_VOTE and (leader := operator.find_leader()):
            operator.transfer_leadership(leader[0], "")
        elif looks % LOOKS == 0 and point in OF_SNAPSHOTS:
            operator.take_snapshot(each.name)
        looks += 1
        stalled = act == "stall" and list(operator.fetch_fired_failpoints(each.name) or ()).count(point) > sprung
        return {"sprung": point} if stalled else None

    with life.heal_on_exit(disarm):
        if not life.poll_for_result(arm):
            raise ClusterError("its node was not up until its end")
        life.report_phase("installed", mechanism="the node's own points", point=point, act=act, nth=nth)
        life.await_effect_and_heal_request(springs)
    await_serving(life, [each])


def _arm(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    (node,), parameters = done.nodes[:1], done.fault.parameters
    host = scene.hosts[node]
    scene.down_reasons.setdefault(node, [])
    done.saved_state["trap"] = host.failpoint = SimulatedFailpoint(
        done.fault.kind, parameters["nth"], parameters["act"]
    )
    scene.pending_crashes[node] = done
    if done.fault.kind in OF_SNAPSHOTS and host.up:
        request_snapshot(host)
    elif done.fault.kind == BEFORE_VOTE:
        for each in scene.hosts.values():
            if is_leader(each):
                request_leadership_transfer(scene, each, "", lambda _: None)


def _disarm(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    node = done.nodes[0]
    host, trap = scene.hosts[node], done.saved_state["trap"]
    if scene.pending_crashes.get(node) is done:
        del scene.pending_crashes[node]
    if host.failpoint is trap:
        host.failpoint = None
    if not host.up and not scene.down_reasons[node] and node not in scene.starting_since_ns:
        launch_node(scene, node)
    return {"sprung": trap.has_fired}


FAILPOINT = FaultType(
    name="point",
    description="a node crashes, stalls or fails at a named point of its own work",
    kills_nodes=True,
    real=RealImplementation(_live, _refusal, adapter_methods=METHODS, external_methods=METHODS),
    simulated=SimulatedImplementation(_arm, _disarm),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.0), gap_seconds=(1.5, 2.5), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=FAILPOINTS,
        sample_variant=_card,
        opening_variants=("after-sync",),
        leader_variant="after-sync",
    ),
    valid_kinds=FAILPOINTS,
    parameters=(ChoiceParameter("act", tuple(FAILPOINT_ACTIONS)), NumberParameter("nth", 1, 1_000)),
    format_label=lambda fault: f"{fault.parameters['act']} {fault.kind}",
    describe_start=lambda fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {FAILPOINT_ACTIONS[fault.parameters['act']]} {WORDS[fault.kind]}"
    ),
)
