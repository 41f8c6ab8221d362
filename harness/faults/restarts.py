"""Restarts: processes end and start again, several times in one fault.

- `rolling`: each node in turn, as in an upgrade; the next one only when the last one serves again.
- `crash-loop`: one node dies again and again soon after its start, perhaps before it has recovered.
- `succession`: each new leader is killed as soon as it is known, and starts again a little later. Without leaders, as `rolling`.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Fault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.lifecycle import FaultLifecycle, TargetsDownError, await_serving
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.sim.env.admin import is_leader
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext, kill_node, launch_node

RESTARTS = ("rolling", "succession", "crash-loop")
WHOM = {"rolling": "all", "succession": "all", "crash-loop": "one"}
DOWN_SECONDS = 0.1
LOOK_SECONDS = 0.02
LOOP_SECONDS = (0.05, 0.6)  # from a start to the next crash


def _begins(fault: Fault, nodes: Sequence[str], resolved: Mapping[str, Any]) -> str:
    if fault.kind == "succession" and resolved.get("leader") != "":
        return "each new leader is killed"
    how = "again and again" if fault.kind == "crash-loop" else "in turn"
    return f"{format_nodes(nodes)} {'restart' if len(nodes) > 1 else 'restarts'} {how}"


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Exit statuses and silent ports show the deaths, and that all accept connections the end."""
    nodes = [stage.nodes[node] for node in life.fault.parameters["order"] if node in hit.nodes]
    deaths: dict[str, int] = {}

    def restart(each: ClusterNode) -> None:
        if each.kill_if_running():
            try:
                if each.await_exit() is not None and not stage.find_kill_survivors([each]):
                    deaths[each.name] = deaths.get(each.name, 0) + 1
                life.sleep_ns(round(DOWN_SECONDS * NANOSECONDS))
            finally:
                each.start()

    life.report_phase("installed", mechanism=f"SIGKILL, and a start {DOWN_SECONDS:g} s later")
    match life.fault.kind:
        case "crash-loop":
            for pause in itertools.cycle(life.fault.parameters["lives_ns"]):
                restart(nodes[0])
                if life.wait_for_heal_request(pause / NANOSECONDS):
                    break
        case "succession" if life.resolved["leader"]:
            terms = set[int]()
            while not life.wait_for_heal_request(LOOK_SECONDS):
                name, term = stage.admin.find_leader() or ("", 0)
                if name and term not in terms:
                    terms.add(term)
                    restart(stage.nodes[name])
            if not terms:
                life.report_phase("not-reached", reason="no leader was seen")
                return
        case _:
            for each in nodes:
                restart(each)
                while not each.is_serving and not life.wait_for_heal_request(LOOK_SECONDS):
                    pass
                if life.is_heal_requested:
                    break
    if not deaths:
        raise TargetsDownError
    life.report_phase("bitten", deaths=deaths)
    life.wait_for_heal_request()
    await_serving(life, nodes)


def _begin(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    done.saved_state["deaths"] = 0
    order = [node for node in done.fault.parameters["order"] if node in done.nodes]
    _next(scene, (done, order, 0))


def _next(scene: SimulatedFaultContext, what: tuple[SimulatedFault, list[str], int]) -> None:
    """The next death, or a look for a leader to kill."""
    done, order, number = what
    if done.is_healed:
        return
    kind, lives = done.fault.kind, done.fault.parameters["lives_ns"]
    pause = LOOK_SECONDS * NANOSECONDS if kind == "succession" else lives[number % len(lives)]
    if kind == "succession":
        for node in order:
            if is_leader(scene.hosts[node]):
                _restart(scene, done, node)
    elif kind == "crash-loop" or number < len(order):
        _restart(scene, done, order[number % len(order)] if kind == "rolling" else order[0])
        pause += DOWN_SECONDS * NANOSECONDS + scene.startup_ns
    scene.scheduler.call_at(scene.scheduler.now_ns + round(pause), _next, scene, (done, order, number + 1))


def _restart(scene: SimulatedFaultContext, done: SimulatedFault, node: str) -> None:
    if scene.hosts[node].up and not scene.down_reasons.setdefault(node, []):
        scene.down_reasons[node].append(done.fault.id)
        done.saved_state["deaths"] += 1
        kill_node(scene, node, power_cut=False)
        scene.scheduler.call_at(scene.scheduler.now_ns + round(DOWN_SECONDS * NANOSECONDS), _start, scene, (done, node))


def _start(scene: SimulatedFaultContext, what: tuple[SimulatedFault, str]) -> None:
    done, node = what
    if done.fault.id in scene.down_reasons[node]:
        scene.down_reasons[node].remove(done.fault.id)
        if not scene.down_reasons[node]:
            launch_node(scene, node)


def _end(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    done.is_healed = True
    for node in scene.hosts:
        if done.fault.id in scene.down_reasons.get(node, ()):
            _start(scene, (done, node))
    return {"deaths": done.saved_state["deaths"]}


RESTART = FaultType(
    name="restart",
    description="processes are killed and started again: all in turn, one again and again, or each new leader",
    kills_nodes=True,
    real=RealImplementation(_live, external_methods=frozenset({"kill", "start"})),
    simulated=SimulatedImplementation(_begin, _end),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.5, 3.0), gap_seconds=(1.5, 2.5), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=RESTARTS,
        sample_variant=lambda kind, draw, _number: (
            kind,
            (WHOM[kind],),
            {"lives_ns": [round(draw.uniform(*LOOP_SECONDS) * NANOSECONDS) for _ in range(5)]},
        ),
        opening_variants=("succession",),
        leader_variant="succession",
    ),
    valid_kinds=RESTARTS,
    describe_start=_begins,
)
