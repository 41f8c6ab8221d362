"""Kills: processes end by SIGKILL, and start again on the same disk after a while.

They hit `one` node, the `leader`, the `followers` (the leader stays leader without a majority), a `minority`, a `majority`, or `all`. Several
nodes die one after the other within a few tens of milliseconds, the leader last, as racks lose their power. What was written and not
synced survives a kill. In the simulator a process can also die in the midst of a step (`effects`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Fault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import after_effects, format_nodes, is_or_are
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_kind_and_targets,
    without_parameters,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle, TargetsDownError
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    kill_starting_node,
    launch_node,
)
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.threads import map_in_threads

KILLS = ("leader", "all", "followers", "one", "majority", "leader", "minority")
STAGGER = (0.0, 0.04)  # seconds
OUTSIDE = "the store runs in processes that the adapter's command did not start"
KILLED = -9  # the exit status of a process that signal 9 ended


def _stand_in(fault: Fault) -> tuple[Fault | None, str]:
    """Which effect of a step was the last cannot be chosen in a real process."""
    if fault.parameters.get("effects"):
        return without_parameters(fault, "effects"), "kill during a step happens between two steps"
    return fault, ""


def end_for_a_while(
    life: FaultLifecycle,
    stage: FaultContext,
    whom: FaultTargets,
    mechanism: str = "SIGKILL",
    meanwhile: Callable[[Collection[str]], Evidence] = lambda _nodes: {},
) -> None:
    """Nodes are killed, and start again at the end of the fault. `meanwhile` does something to those that have ended.

    Exit statuses and silent ports show the kill, and another process that accepts connections its end.
    """
    targets = [stage.nodes[node] for node in whom.nodes]
    hit: dict[str, int] = {}  # node -> process

    def start_again() -> None:  # at once: a busy engine takes seconds for each
        map_in_threads(ClusterNode.start, [each for each in targets if each.name in hit])

    with life.heal_on_exit(start_again):
        excused = _strike(life, targets, hit)
        life.report_phase("installed", mechanism=mechanism, pids=dict(hit))
        codes = {each.name: each.await_exit() for each in targets if each.name in hit}
        alive = stage.find_kill_survivors([each for each in targets if codes.get(each.name) is not None])
        done = meanwhile([node for node, code in codes.items() if code is not None and node not in alive])
        spared = sorted(each.name for each in targets if each.name not in hit)
        # A node may exit on its own just before the signal arrives. That is a crash unless another fault excuses it.
        exited = {node for node, code in codes.items() if code not in {KILLED, None}}
        crashed = exited - excused
        if not spared and not alive and not crashed and None not in codes.values():
            statuses = {node: _wait_status(code) for node, code in codes.items()}
            life.report_phase("bitten", wait_status=statuses, pids=dict(hit), **done)
        else:
            why = {"reason": f"{join_with_and(alive)} still accepted connections: {OUTSIDE}"} if alive else {}
            life.report_phase("not-bitten", exit_status=codes, were_down=spared, **why)
            for each in targets:
                if each.name in crashed:
                    stage.on_unexpected_exit(each)
        life.wait_for_heal_request()
    after = {each.name: each.pid for each in targets if each.name in hit}
    listening: dict[str, int] = {}  # node -> process, once it has listened: the next kill may take it again

    def up_again() -> Evidence | None:
        for each in targets:
            if each.name in hit and each.is_serving and each.pid != hit[each.name]:
                listening.setdefault(each.name, each.pid)
        return {"pids_before": hit, "pids_answering": listening} if len(listening) == len(after) else None

    life.await_recovery(
        up_again, lambda: {"pids_before": hit, "pids_after": after, "pids_answering": listening}, pids=after
    )


def _wait_status(code: int | None) -> str:
    return "killed by signal 9" if code == KILLED else f"exited with status {code} just before the signal"


def kill_nodes(life: FaultLifecycle, nodes: Sequence[ClusterNode]) -> list[ClusterNode]:
    """Kills nodes as a step of a script, and returns those that the script has to start again."""
    # A node that has exited by itself belongs to the supervisor, unless a fault allowed the exit.
    killed = [node for node in nodes if node.kill_if_running() or node.may_exit]
    for node in killed:
        node.mark_down()
    life.report_step("killed", killed)
    return killed


def await_killed(context: FaultContext, killed: Sequence[ClusterNode]) -> None:
    """Waits until the nodes have exited, and reports those that crashed just before the signal."""
    for node in killed:
        if node.await_exit() not in {KILLED, None} and not node.may_exit:
            context.on_unexpected_exit(node)


def _strike(life: FaultLifecycle, targets: Sequence[ClusterNode], hit: dict[str, int]) -> set[str]:
    """Kills the targets that are running, and waits for the others to start so that they can be killed too.

    A node that another kill holds down already has an exit status, which says nothing about this kill.
    Returns the nodes that another fault allowed to exit at the moment of their kill; that fault may end at any time.
    Raises `ClusterError` if no node could be killed, or `Abandoned`.
    """
    excused: set[str] = set()

    def strike() -> bool | None:
        for each in targets:
            could_exit = each.may_exit
            if each.name in hit or not (pid := each.kill_if_running()):
                continue
            hit[each.name] = pid
            if could_exit or each.may_exit:
                excused.add(each.name)
            if len(hit) < len(targets):
                life.sleep_ns(life.fault.parameters.get("stagger_ns", 0))
        return True if len(hit) == len(targets) else None

    if not life.poll_for_result(strike) and not hit:
        life.report_phase("not-bitten", were_down=sorted(each.name for each in targets))
        raise TargetsDownError
    life.resolved["nodes"] = [each.name for each in targets if each.name in hit]
    return excused


def kill(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    """The process is gone: at once, or in the midst of what it does next (`effects`: after so many effects of its core)."""
    stagger = done.fault.parameters.get("stagger_ns", 0)
    for place, node in enumerate(done.nodes):
        scene.down_reasons.setdefault(node, []).append(done.fault.id)
        if place and stagger:
            scene.scheduler.call_at(scene.scheduler.now_ns + place * stagger, _kill_later, scene, (done, node))
        else:
            _kill(scene, done, node)


def _kill_later(scene: SimulatedFaultContext, what: tuple[SimulatedFault, str]) -> None:
    done, node = what
    if done.fault.id in scene.down_reasons[node]:
        _kill(scene, done, node)


def _kill(scene: SimulatedFaultContext, done: SimulatedFault, node: str) -> None:
    host = scene.hosts[node]
    effects = done.fault.parameters.get("effects", 0)
    if host.up and effects:
        if (
            host.effects_until_crash < 0 or effects <= host.effects_until_crash
        ):  # of two fuses the shorter one burns down
            host.effects_until_crash, scene.pending_crashes[node] = effects - 1, done
    elif host.up:
        _end(scene, done, node)
    elif scene.starting_since_ns.pop(node, None) is not None:
        kill_starting_node(scene, node, power_cut=done.fault.family == "power")


def kill_after_last_effect(scene: SimulatedFaultContext, node: str) -> None:
    """The fuse at a node has burnt down."""
    _end(scene, scene.pending_crashes.pop(node), node)


def _end(scene: SimulatedFaultContext, done: SimulatedFault, node: str) -> None:
    done.saved_state[node] = scene.hosts[node].start_count
    kill_node(scene, node, power_cut=done.fault.family == "power")


def restart(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    """Starts the nodes again that no other fault holds down."""
    for node in done.nodes:
        reasons = scene.down_reasons[node]
        if done.fault.id in reasons:
            reasons.remove(done.fault.id)
        host = scene.hosts[node]
        if scene.pending_crashes.get(node) is done:
            del scene.pending_crashes[node]
            host.effects_until_crash = -1
        if not host.up and not reasons:
            launch_node(scene, node)
    return {"killed": list(done.saved_state)}


KILL = FaultType(
    name="kill",
    description="kill -9, then a restart from disk",
    kills_nodes=True,
    real=RealImplementation(
        end_for_a_while, can_target=lambda node: not node.is_down, external_methods=frozenset({"kill", "start"})
    ),
    simulated=SimulatedImplementation(kill, restart),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.4, 0.9), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=KILLS,
        opening_variants=("followers", "leader", "all"),
        sample_variant=lambda whom, draw, _number: (
            "",
            (whom,),
            {"stagger_ns": round(draw.uniform(*STAGGER) * NANOSECONDS)},
        ),
    ),
    sample_for_chaos=lambda draw, _ids: (
        "",
        (draw.choice(("leader", "leader", "one", "minority", "majority", "all", "followers")),),
        {"stagger_ns": round(draw.uniform(0, 40) * MILLISECOND), "effects": draw.choice((0, 0, 1, 2, 4))},
    ),
    sequential=True,
    to_real_fault=_stand_in,
    format_label=format_kind_and_targets,
    describe_start=lambda fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {is_or_are(nodes)} killed{after_effects(fault)}"
    ),
)
