"""Clocks: one runs fast or slow, jumps ahead, stands still, or does all that by turns (`strobe`). No safety depends on clocks, but that of lease reads within their bound.

That is about the clock by which a node sets its timers, the monotonic one. Where a fault says so (`wall_ns`), the wall clocks of real nodes
jump too, forward or back; simulated nodes have none, and our own node never looks at it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from random import Random
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Fault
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
    shuffled_copy,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle, Found, TargetsDownError
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.faketime import (
    CLOCK_MONOTONIC,
    CLOCK_REALTIME,
    ClockBusyError,
    ProcessClocks,
    live_process_tree,
)
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.sim.env.host import reschedule_timer

CLOCKS = ("rate", "jump", "freeze")  # that chaos draws
STROBE = "strobe"
PERIOD = 100 * MILLISECOND  # of a strobe: so long fast, and so long at a stand
WHOM = ("leader", "one", "minority")
DAY = 86_400
TRIES = 100
LOOK = 50 * MILLISECOND


def _wrong(draw: Random, kind: str, rates: tuple[int, ...], jumps_ms: tuple[int, ...]) -> dict[str, int]:
    """How wrong a clock is."""
    if kind == "jump":
        return {"jump_ns": draw.choice(jumps_ms) * MILLISECOND}
    return {"rate_ppm": draw.choice(rates) if kind == "rate" else -1_000_000}


def _at_random(draw: Random, ids: tuple[str, ...]) -> SampledFault:
    kind, order = draw.choice(CLOCKS), shuffled_copy(draw, ids)
    wrong = _wrong(draw, kind, (-500_000, -50_000, 50_000, 1_000_000), (30, 100, 300, 1_000, 10_000))
    return kind, sample_targets(draw), {"order": order, **wrong}


def _card(card: str, draw: Random, _number: int) -> SampledFault:
    kind, _, whom = card.partition("-")
    wall = draw.choice((-DAY, -60, 0, 60, DAY)) * NANOSECONDS
    strobe = {"rate_ppm": 1_000_000, "period_ns": PERIOD}
    wrong = strobe if kind == STROBE else _wrong(draw, kind, (-500_000, 250_000, 1_000_000), (100, 300, 1_000))
    return kind, (whom,), {"wall_ns": wall, **wrong}


def _begins(fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    whose = f"the clock of {format_nodes(nodes)}"
    if fault.kind == STROBE:
        return f"{whose} alternates between running fast and standing still"
    if jump := fault.parameters.get("jump_ns"):
        return f"{whose} jumps {format_as_ms(abs(jump))} {'ahead' if jump > 0 else 'back'}"
    rate = 1 + fault.parameters.get("rate_ppm", 0) / 1_000_000
    return f"{whose} runs {rate:g} times as fast" if rate else f"{whose} stands still"


def _refusal(stage: FaultContext) -> str:
    """Tries it on a node, without a change."""
    each = next(iter(stage.nodes.values()))
    each_clock(each, lambda clocks: clocks.skew_clock(CLOCK_MONOTONIC))
    return ""


def each_clock(node: ClusterNode, act: Callable[[ProcessClocks], Found]) -> dict[int, Found]:
    """Does something to the clocks of each process of a node, which is stopped meanwhile; process -> what came of it.

    Raises `HostError`.
    """
    done: dict[int, Found] = {}
    for last in range(TRIES, -1, -1):
        with node.suspend_temporarily() as serves:
            try:
                for pid in live_process_tree(node.pid) if serves else ():
                    if pid not in done:
                        with closing(ProcessClocks(pid)) as clocks:
                            done[pid] = act(clocks)
            except ClockBusyError:
                if not last:
                    raise
            else:
                break
    return done


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """What the clocks of its processes show, by what stands in their memory, is the evidence for both the fault and its end."""
    targets = [stage.nodes[node] for node in hit.nodes]
    parameters = life.fault.parameters
    bent: dict[int, ClusterNode] = {}  # process -> its node
    way = 1  # of a strobe: ahead or back

    def change(clocks: ProcessClocks) -> None:
        clocks.skew_clock(CLOCK_MONOTONIC, way * parameters.get("rate_ppm", 0), parameters.get("jump_ns", 0))
        clocks.skew_clock(CLOCK_REALTIME, 0, way * parameters.get("wall_ns", 0))

    def turn() -> None:
        nonlocal way
        way = -way
        for each in {node.name: node for pid, node in bent.items() if node.is_serving and node.pid == pid}.values():
            each_clock(each, change)

    def bend() -> bool | None:
        """A node that has started anew has true clocks: they are bent, too."""
        for each in targets:
            if each.is_serving and each.pid not in bent:
                bent.update(dict.fromkeys(each_clock(each, change), each))
        return True if bent else None

    def mend() -> None:
        for _ in range(2):
            mended = [each_clock(each, ProcessClocks.reset_clocks) for each in dict.fromkeys(bent.values())]
            life.sleep_ns(max((late for of_node in mended for late in of_node.values()), default=0))

    def ahead() -> Evidence:
        """In milliseconds, of those nodes whose processes are still there."""
        shown = {}
        for pid, node in bent.items():
            if pid == node.pid and node.is_serving:
                shown[node.name] = round(_each_ahead(node) / MILLISECOND, 3)
        return shown

    def wrong() -> Evidence | None:
        bend()
        shown = ahead()
        return {"ahead_ms": shown} if shown and all(shown.values()) else None

    with life.heal_on_exit(mend):
        if not life.poll_for_result(bend):
            raise TargetsDownError
        life.report_phase(
            "installed",
            mechanism="the clock functions in the memory of its processes are replaced",
            pids=sorted(bent),
            wall_clock_ahead_seconds=parameters.get("wall_ns", 0) / NANOSECONDS,
        )
        if life.await_effect(wrong):
            while not life.wait_for_heal_request(parameters.get("period_ns", LOOK) / NANOSECONDS):
                if life.fault.kind == STROBE:
                    turn()
                bend()
    life.await_recovery(lambda: None if any(ahead().values()) else {"ahead_ms": 0}, ahead)


def _each_ahead(node: ClusterNode) -> int:
    """How far the clock of a node's first process is ahead of the true one, or behind; ns."""
    found = each_clock(node, lambda clocks: clocks.offset_ns(CLOCK_MONOTONIC))
    return next(iter(found.values()), 0)


def _bend(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    parameters = done.fault.parameters
    for node in done.nodes:
        host = scene.hosts[node]
        rate, jump = parameters.get("rate_ppm"), parameters.get("jump_ns", 0)
        if jump or rate not in {None, host.clock.rate_ppm}:
            done.saved_state[node] = (host.clock.skew_ns(), host.iteration_count)
        host.clock.add_skew(rate, jump)
        reschedule_timer(host)
    if done.fault.kind == STROBE:
        done.saved_state[STROBE] = parameters["rate_ppm"]
        scene.scheduler.call_at(scene.scheduler.now_ns + parameters["period_ns"], _turn, scene, done)


def _turn(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    """A strobe goes the other way from now on."""
    if done.is_healed:
        return
    before = done.saved_state[STROBE]
    done.saved_state[STROBE] = -before
    for node in done.nodes:
        host = scene.hosts[node]
        host.clock.remove_skew(before)
        host.clock.add_skew(-before)
        reschedule_timer(host)
    scene.scheduler.call_at(scene.scheduler.now_ns + done.fault.parameters["period_ns"], _turn, scene, done)


def _unbend(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    """Evidence: how far (ns) the clocks of processes that were there have come from what they would have shown."""
    moved, done.is_healed = {}, True
    rate = done.saved_state.get(STROBE, done.fault.parameters.get("rate_ppm"))
    for node in done.nodes:
        host = scene.hosts[node]
        if node in done.saved_state:
            ahead, turns = done.saved_state[node]
            if host.up or host.iteration_count > turns:
                moved[node] = host.clock.skew_ns() - ahead
        host.clock.remove_skew(rate)
        reschedule_timer(host)
    return {"moved_ns": {node: far for node, far in moved.items() if far}}


CLOCK = FaultType(
    name="clock",
    description="a clock runs fast or slow, jumps, stops, or alternates between running fast and standing still",
    real=RealImplementation(_live, _refusal),
    simulated=SimulatedImplementation(_bend, _unbend),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 1.6), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=tuple(f"{kind}-{whom}" for kind in CLOCKS for whom in WHOM),
        long_run_variants=tuple(f"{STROBE}-{whom}" for whom in WHOM),
        sample_variant=_card,
        opening_variants=("rate-leader", "jump-one"),
        leader_variant="rate-leader",
    ),
    sample_for_chaos=_at_random,
    parameters=(
        NumberParameter("jump_ns", 0, DAY * NANOSECONDS, kind="jump"),  # the clock of timers is a monotonic one
        NumberParameter("period_ns", MILLISECOND, DAY * NANOSECONDS, kind=STROBE),
    ),
    describe_start=_begins,
)
