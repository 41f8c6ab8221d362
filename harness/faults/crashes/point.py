"""Makes a node crash, stall or fail at a failpoint: a named place in its code, such as just before a write.

A fault at a fixed time would rarely hit such a place. The store must have failpoints built in, and its adapter must
implement `arm_failpoint`. A node that has exited at a failpoint is restarted when the fault ends.

The failpoints are defined in `raftnode/bodies.py`. They are general enough for any store that writes a log.
"""

from __future__ import annotations

import itertools
from random import Random

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle, wait_until_nodes_serve_again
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
from splitbrain.harness.faults.process.kill import try_kill_node
from splitbrain.harness.simenv.admin_requests import is_leader, request_leadership_transfer, request_snapshot
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext, launch_node
from splitbrain.harness.simenv.host import SimulatedFailpoint

BEFORE_VOTE = "before-vote"
SNAPSHOT_FAILPOINTS = ("in-snapshot", "after-snapshot")
FAILPOINTS = ("after-sync", "before-write", BEFORE_VOTE, *SNAPSHOT_FAILPOINTS)
# Maps each failpoint action to the verb that reports use for it.
FAILPOINT_ACTIONS = {"crash": "crashes", "stall": "stalls", "fail": "fails"}
FAILPOINT_DESCRIPTIONS = {
    "after-sync": "after a write is on its disk, before others know",
    "before-write": "before a write reaches its disk",
    BEFORE_VOTE: "before its vote reaches its disk",
    "in-snapshot": "in the middle of a snapshot",
    "after-snapshot": "after a snapshot, before its log is shortened",
}
FAILPOINT_METHODS = frozenset({"arm_failpoint", "fired_failpoints", "transfer_leadership", "take_snapshot"})
# A failpoint in the write path fires at the node's nth write. n is chosen at random, from 1 up to this limit.
MAX_WRITES_BEFORE_FIRING = 40
# The number of polls between two requests for an election or a snapshot, while the harness waits for a failpoint to
# fire. Votes and snapshots are rare, so without these requests a failpoint in that code might never be reached.
POLLS_PER_REQUEST = 20


def _failpoint_unsupported_reason(ctx: FaultContext) -> str | None:
    def reports_failpoints(leader: str) -> bool:
        return ctx.admin.fetch_fired_failpoints(leader) is not None

    contract = "fired_failpoints must return a list"
    return ctx.admin.find_unsupported_reason("point", FAILPOINT_METHODS, reports_failpoints, contract)


def _run_real_failpoint(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Arms a failpoint, and waits until the node exits or reports that the failpoint has stalled it."""
    node, admin, failpoint = ctx.nodes[targets.nodes[0]], ctx.admin, lifecycle.fault.kind
    action, nth = lifecycle.fault.parameters["act"], lifecycle.fault.parameters["nth"]
    poll_numbers = itertools.count()
    # This is the number of times that the failpoint fired in earlier faults. Only a higher number shows that it fired
    # again.
    firings_before = 0
    has_stalled = False

    def count_firings() -> int:
        return list(admin.fetch_fired_failpoints(node.name) or ()).count(failpoint)

    def try_to_arm_failpoint() -> bool:
        nonlocal firings_before
        node.allow_exit(lifecycle.fault.id, exposes=action != "stall")
        if node.is_serving:
            firings_before = count_firings()
        return node.is_serving and admin.arm_failpoint(node.name, failpoint, action, nth)

    def probe_failpoint_fired() -> Evidence | None:
        nonlocal has_stalled
        if (exit_status := node.runtime.exit_status()) is not None:
            return {"exit_status": exit_status}
        if next(poll_numbers) % POLLS_PER_REQUEST == 0:
            _provoke_rare_failpoint(ctx, node.name, failpoint)
        has_stalled = action == "stall" and count_firings() > firings_before
        return {"sprung": failpoint} if has_stalled else None

    def disarm_failpoint() -> None:
        # The only way to disarm a failpoint is to restart the node. Skip the restart if the failpoint has already
        # stalled the node: a failpoint fires only once, so it is no longer armed.
        if not has_stalled:
            try_kill_node(lifecycle, node)
            with node.kill_then_restart():
                node.forbid_exit(lifecycle.fault.id)
            lifecycle.steps.end_downtime([node.name])
        node.forbid_exit(lifecycle.fault.id)

    with lifecycle.heal_on_exit(disarm_failpoint):
        if not lifecycle.poll_until(try_to_arm_failpoint):
            raise ClusterError("its node stayed down until the fault ended")
        mechanism = "a failpoint in the node"
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism, point=failpoint, act=action, nth=nth)
        lifecycle.await_effect_and_heal_request(probe_failpoint_fired)
    wait_until_nodes_serve_again(lifecycle, [node])


def _provoke_rare_failpoint(ctx: FaultContext, node: str, failpoint: str) -> None:
    """Triggers an election if the failpoint is in the voting code, or a snapshot if it is in the snapshot code."""
    if failpoint == BEFORE_VOTE and (leader := ctx.admin.find_leader()):
        ctx.admin.transfer_leadership(leader[0], "")
    elif failpoint in SNAPSHOT_FAILPOINTS:
        ctx.admin.take_snapshot(node)


def _arm_simulated_failpoint(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    node, fault = active.nodes[0], active.fault
    host = ctx.hosts[node]
    ctx.down_reasons.setdefault(node, [])
    host.failpoint = SimulatedFailpoint(fault.kind, fault.parameters["nth"], fault.parameters["act"])
    active.saved_state["failpoint"] = host.failpoint
    ctx.pending_crashes[node] = active
    if fault.kind in SNAPSHOT_FAILPOINTS and host.up:
        request_snapshot(host)
    elif fault.kind == BEFORE_VOTE:
        for candidate in ctx.hosts.values():
            if is_leader(candidate):
                request_leadership_transfer(ctx, candidate, "", lambda _response: None)


def _disarm_simulated_failpoint(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    node = active.nodes[0]
    host, failpoint = ctx.hosts[node], active.saved_state["failpoint"]
    if ctx.pending_crashes.get(node) is active:
        del ctx.pending_crashes[node]
    if host.failpoint is failpoint:
        host.failpoint = None
    if not host.up and not ctx.down_reasons[node] and node not in ctx.starting_since_ns:
        launch_node(ctx, node)
    return {"sprung": failpoint.has_fired}


def _sample_failpoint_variant(failpoint: str, rng: Random, _number: int) -> SampledFault:
    action = rng.choice(("crash", "crash", "crash", "stall", "fail"))
    nth = rng.randint(1, MAX_WRITES_BEFORE_FIRING)
    if failpoint == BEFORE_VOTE or failpoint in SNAPSHOT_FAILPOINTS:
        nth = 1
    target = "one" if failpoint == BEFORE_VOTE else "leader"
    return SampledFault(failpoint, (target,), {"act": action, "nth": nth})


FAILPOINT = FaultType(
    name="point",
    description="a node crashes, stalls or fails at a named point of its own work",
    conditions=("kill",),
    kills_nodes=True,
    fails_disks=True,
    needs_spare_node=True,
    real=RealImplementation(
        _run_real_failpoint,
        unsupported_reason=_failpoint_unsupported_reason,
        adapter_methods=FAILPOINT_METHODS,
        external_methods=FAILPOINT_METHODS,
    ),
    simulated=SimulatedImplementation(_arm_simulated_failpoint, _disarm_simulated_failpoint),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.0), gap_seconds=(1.5, 2.5), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=FAILPOINTS,
        sample_variant=_sample_failpoint_variant,
        opening_variants=("after-sync",),
        leader_variant="after-sync",
    ),
    valid_kinds=FAILPOINTS,
    parameters=(ChoiceParameter("act", tuple(FAILPOINT_ACTIONS)), NumberParameter("nth", 1, 1_000)),
    format_label=lambda fault: f"{fault.parameters['act']} {fault.kind}",
    describe_start=lambda fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {FAILPOINT_ACTIONS[fault.parameters['act']]} {FAILPOINT_DESCRIPTIONS[fault.kind]}"
    ),
)
