"""Kills and restarts nodes several times within one fault.

- `rolling` restarts each node in turn, as an upgrade would. The next node follows once the previous one serves again.
- `crash-loop` kills one node again and again soon after its start, possibly before it has recovered.
- `succession` kills each new leader as soon as it is known. For a store without a leader, it behaves like `rolling`.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import (
    Evidence,
    FaultLifecycle,
    TargetsDownError,
    wait_until_nodes_serve_again,
)
from splitbrain.harness.faults.fault_type import (
    FaultKind,
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.process.kill import start_killed_nodes, try_kill_node
from splitbrain.harness.faults.recording.recorder import make_simulated_recorder
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.simenv.admin_requests import is_leader
from splitbrain.harness.simenv.fault_injection_primitives import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    launch_node,
)
from splitbrain.harness.util.units import MILLISECOND, SECOND

SUCCESSION = "succession"
TARGET_BY_KIND = {"rolling": "all", SUCCESSION: "all", "crash-loop": "one"}
RESTART_KINDS = tuple(TARGET_BY_KIND)
DOWNTIME_NS = 100 * MILLISECOND
POLL_INTERVAL_NS = 20 * MILLISECOND
# The (minimum, maximum) time that a node in a crash loop runs before it is killed again.
CRASH_LOOP_UPTIME_SECONDS = (0.05, 0.6)


def _run_real_restarts(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Kills and restarts nodes repeatedly until the fault ends.

    A kill is counted only if the node's process has exited and its port is closed.
    """
    fault = lifecycle.fault
    nodes = [ctx.nodes[name] for name in fault.parameters["order"] if name in targets.nodes]
    kill_counts: Counter[str] = Counter()

    def restart_node(node: ClusterNode) -> None:
        if not try_kill_node(lifecycle, node):
            return
        try:
            if node.await_exit() is not None and not ctx.find_kill_survivors([node]):
                kill_counts[node.name] += 1
            lifecycle.sleep_ns(DOWNTIME_NS)
        finally:
            start_killed_nodes(lifecycle, [node])

    lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=f"SIGKILL, and a start {DOWNTIME_NS / SECOND:g} s later")
    if fault.kind == "crash-loop":
        for uptime_ns in itertools.cycle(fault.parameters["lives_ns"]):
            restart_node(nodes[0])
            if lifecycle.wait_for_heal_request(uptime_ns / SECOND):
                break
    elif fault.kind == SUCCESSION and lifecycle.resolved["leader"]:
        if not _restart_each_new_leader(lifecycle, ctx, restart_node):
            lifecycle.report_phase(FaultPhase.NOT_REACHED, reason="no leader was seen")
            return
    else:
        _restart_nodes_in_turn(lifecycle, nodes, restart_node)
    if not kill_counts:
        raise TargetsDownError
    lifecycle.report_phase(FaultPhase.TOOK_EFFECT, deaths=dict(kill_counts))
    lifecycle.wait_for_heal_request()
    wait_until_nodes_serve_again(lifecycle, nodes)


def _restart_each_new_leader(
    lifecycle: FaultLifecycle, ctx: FaultContext, restart_node: Callable[[ClusterNode], None]
) -> bool:
    """Restarts the leader of each new term until the fault is healed. Returns whether there was any leader."""
    observed_terms: set[int] = set()
    while not lifecycle.wait_for_heal_request(POLL_INTERVAL_NS / SECOND):
        leader, term = ctx.admin.find_leader() or ("", 0)
        if leader and term not in observed_terms:
            observed_terms.add(term)
            restart_node(ctx.nodes[leader])
    return bool(observed_terms)


def _restart_nodes_in_turn(
    lifecycle: FaultLifecycle, nodes: Sequence[ClusterNode], restart_node: Callable[[ClusterNode], None]
) -> None:
    """Restarts the nodes one by one, and waits for each to serve again. Stops early if the fault ends."""
    for node in nodes:
        restart_node(node)
        while not node.is_serving:
            if lifecycle.wait_for_heal_request(POLL_INTERVAL_NS / SECOND):
                break
        if lifecycle.is_heal_requested:
            return


def _inject_simulated_restarts(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    active.saved_state.update(deaths=0, steps=make_simulated_recorder(ctx, active.fault.id))
    _run_simulated_restart_round(ctx, (active, 0))


def _run_simulated_restart_round(ctx: SimulatedFaultContext, fault_and_round: tuple[SimulatedFault, int]) -> None:
    """Performs one step of a series of restarts, such as the next node of a rolling restart, and schedules the next."""
    active, round_index = fault_and_round
    if active.is_healed:
        return
    kind, uptimes_ns = active.fault.kind, active.fault.parameters["lives_ns"]
    order = [node for node in active.fault.parameters["order"] if node in active.nodes]
    if kind == SUCCESSION:
        for node in order:
            if is_leader(ctx.hosts[node]):
                _restart_simulated_node(ctx, active, node)
        delay_ns = POLL_INTERVAL_NS
    else:
        delay_ns = uptimes_ns[round_index % len(uptimes_ns)]
        if kind == "crash-loop" or round_index < len(order):
            _restart_simulated_node(ctx, active, order[round_index] if kind == "rolling" else order[0])
            delay_ns += DOWNTIME_NS + ctx.startup_ns
    next_round_ns = ctx.scheduler.now_ns + round(delay_ns)
    ctx.scheduler.call_at(next_round_ns, _run_simulated_restart_round, ctx, (active, round_index + 1))


def _restart_simulated_node(ctx: SimulatedFaultContext, active: SimulatedFault, node: str) -> None:
    """Kills the node and schedules its start, unless it is down or another fault is about to kill it."""
    if ctx.hosts[node].up and not ctx.down_reasons.setdefault(node, []):
        ctx.down_reasons[node].append(active.fault.id)
        active.saved_state["deaths"] += 1
        active.saved_state["steps"].begin(Effect.KILL, [node])
        kill_node(ctx, node, power_cut=False)
        ctx.scheduler.call_at(ctx.scheduler.now_ns + DOWNTIME_NS, _end_simulated_downtime, ctx, (active, node))


def _end_simulated_downtime(ctx: SimulatedFaultContext, fault_and_node: tuple[SimulatedFault, str]) -> None:
    """Starts a node that this fault has killed, unless another fault keeps it down."""
    active, node = fault_and_node
    down_reasons = ctx.down_reasons.get(node, [])
    if active.fault.id in down_reasons:
        down_reasons.remove(active.fault.id)
        active.saved_state["steps"].end_downtime([node])
        if not down_reasons:
            launch_node(ctx, node)


def _heal_simulated_restarts(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    active.is_healed = True
    for node in ctx.hosts:
        _end_simulated_downtime(ctx, (active, node))
    return {"deaths": active.saved_state["deaths"]}


def _sample_restart_variant(kind: str, rng: Random, _number: int) -> SampledFault:
    uptimes_ns = [round(rng.uniform(*CRASH_LOOP_UPTIME_SECONDS) * SECOND) for _ in range(5)]
    return SampledFault(kind, (TARGET_BY_KIND[kind],), {"lives_ns": uptimes_ns})


def _describe_restarts(fault: Fault, nodes: Sequence[str], resolved: Mapping[str, Any]) -> str:
    if fault.kind == SUCCESSION and resolved.get("leader") != "":
        return "each new leader is killed"
    verb = "restart" if len(nodes) > 1 else "restarts"
    repetition = "again and again" if fault.kind == "crash-loop" else "in turn"
    return f"{format_nodes(nodes)} {verb} {repetition}"


RESTART = FaultType(
    name="restart",
    description="processes are killed and started again: all in turn, one again and again, or each new leader",
    special_kinds=(FaultKind(SUCCESSION, follows_leader=True),),
    conditions=("kill",),
    kills_nodes=True,
    rolling=True,
    real=RealImplementation(_run_real_restarts, external_methods=frozenset({"kill", "start"})),
    simulated=SimulatedImplementation(_inject_simulated_restarts, _heal_simulated_restarts),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.5, 3.0), gap_seconds=(1.5, 2.5), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=RESTART_KINDS,
        sample_variant=_sample_restart_variant,
        opening_variants=(SUCCESSION,),
        leader_variant=SUCCESSION,
    ),
    valid_kinds=RESTART_KINDS,
    describe_start=_describe_restarts,
)
