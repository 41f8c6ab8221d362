"""Changes the cluster's membership: nodes are removed, and added again when the fault is healed.

- `remove` takes the target nodes out of the cluster in one change.
- `shrink` removes nodes one at a time until one is left, and adds them back in the same way.
- `hasty` sends two changes at once to a newly elected leader. The leader must reject a change that is not safe yet.
- `set` chooses new voters and learners at random. It is used only by `--faults chaos` in the simulator.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any

from splitbrain.harness.adapters.cluster_admin_actions import (
    OPERATOR_POLL_SECONDS,
    OPERATOR_TIMEOUT_SECONDS,
    ClusterOperator,
)
from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import Reconfiguration, would_wipe_second_node
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import choose_is_or_are_by_count, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultKind,
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    format_fault_type_and_targets,
    shuffled_copy,
)
from splitbrain.harness.faults.storage.data_loss_limit import ONLY_ONE_DAMAGED_NODE
from splitbrain.harness.simenv.admin_requests import (
    ADMIN_RETRY_INTERVAL_NS,
    is_leader,
    latest_configuration_index,
    request_membership_change,
    schedule_membership_restore,
)
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.simenv.host import SimulatedHost
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.threads import map_in_threads
from splitbrain.harness.util.units import MILLISECOND

REMOVAL_TARGETS = ("leader", "one", "minority")
SHRINK, HASTY = "shrink", "hasty"
# The delay between the two membership changes that the fault `members:hasty` sends. It is short, so that the changes
# overlap.
SECOND_CHANGE_DELAY_NS = 3 * MILLISECOND
MEMBERSHIP_METHODS = frozenset({"cluster_members", "change_members"})
MEMBERSHIP_CONTRACT = (
    "after change_members, cluster_members must return the new members as settled, with a higher index"
)


def explain_why_membership_changes_are_unsupported(ctx: FaultContext) -> str | None:
    def reports_members(_leader: str) -> bool:
        return ctx.admin.fetch_membership() is not None

    contract = "cluster_members must return `Members`"
    return ctx.admin.find_unsupported_reason("members", MEMBERSHIP_METHODS, reports_members, contract)


@contextmanager
def lock_membership_and_restore_on_exit(lifecycle: FaultLifecycle, ctx: FaultContext) -> Iterator[Reconfiguration]:
    """Holds the lock on membership changes during the `with` block, and afterwards makes all nodes voters again."""
    admin, reconfiguration = ctx.admin, Reconfiguration(lifecycle, ctx)
    while not admin.membership_lock.acquire(timeout=OPERATOR_POLL_SECONDS):
        lifecycle.raise_if_abandoned()
    try:
        with lifecycle.heal_on_exit(reconfiguration.restore):
            yield reconfiguration
        lifecycle.await_recovery(reconfiguration.restore, reconfiguration.describe_state)
    finally:
        admin.membership_lock.release()


def _run_real_membership_change(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Changes the cluster's membership, and restores it when the fault ends.

    The fault counts as having taken effect once the cluster has committed the new configuration.
    """
    admin, fault = ctx.admin, lifecycle.fault
    learners = tuple(fault.parameters.get("learners", ()))

    def select_voters() -> Sequence[str]:
        return fault.parameters.get("voters") or reconfiguration.select_voters()

    def remove_first_targets(count: int) -> Evidence | None:
        return reconfiguration.advance(reconfiguration.select_voters(count))

    def change_one_node_at_a_time(removed_counts: Iterable[int]) -> None:
        for removed_count in removed_counts:
            lifecycle.poll_for_result(partial(remove_first_targets, removed_count), 0)

    with lock_membership_and_restore_on_exit(lifecycle, ctx) as reconfiguration:
        voters = select_voters()
        if would_wipe_second_node(ctx, set(admin.nodes).difference(voters)):
            lifecycle.report_phase(FaultPhase.NO_EFFECT, reason=ONLY_ONE_DAMAGED_NODE)
            return
        old_membership = admin.fetch_membership()
        old_index = old_membership.index if old_membership else 0
        lifecycle.report_phase(
            FaultPhase.INSTALLED,
            mechanism="a request to the leader for a new configuration",
            voters=sorted(voters),
            configured_before=old_index,
        )
        if fault.kind == HASTY:
            _request_overlapping_changes(admin, reconfiguration, voters)
        if fault.kind == SHRINK:
            change_one_node_at_a_time(range(1, len(targets.nodes)))
        lifecycle.await_effect_and_heal_request(
            lambda: reconfiguration.advance(select_voters(), learners, old_index),
            OPERATOR_TIMEOUT_SECONDS,
            reason=MEMBERSHIP_CONTRACT,
        )
        if fault.kind == SHRINK:
            change_one_node_at_a_time(range(len(targets.nodes) - 1, 0, -1))


def _request_overlapping_changes(
    admin: ClusterOperator, reconfiguration: Reconfiguration, voters: Sequence[str]
) -> None:
    """Tests whether a new leader copes with a membership change that arrives while another is in progress.

    Transfers the leadership, and at once sends the new leader two changes a few milliseconds apart. Then it repeats
    both requests once.
    """
    membership = admin.fetch_membership()
    if membership is None:
        return
    new_leader = admin.transfer_leadership(membership.leader, "") or membership.leader
    fewer_voters = [node for node in voters if node != next(voter for voter in voters if voter != new_leader)]

    def request_change_after_delay(delay_and_voters: tuple[int, Sequence[str]]) -> None:
        delay_ns, new_voters = delay_and_voters
        FaultLifecycle.sleep_ns(delay_ns)
        admin.request_membership_change(new_leader, new_voters, ())

    reconfiguration.announce_voters(fewer_voters)
    # Repeated, the first request could add a node that the second has just removed, and that still has its data.
    for _ in range(1 if admin.removal_is_final else 2):
        map_in_threads(request_change_after_delay, [(0, voters), (SECOND_CHANGE_DELAY_NS, fewer_voters)])


def _inject_simulated_membership_change(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    """Sends the new membership to every node that considers itself the leader."""
    parameters = active.fault.parameters
    ctx.membership_change_count += 1
    active.saved_state["index_before"] = latest_configuration_index(ctx)
    if active.fault.kind == SHRINK:
        _remove_next_simulated_node(ctx, (active, 1))
        return
    for host in ctx.hosts.values():
        for _ in range(parameters.get("times", 1)):
            # Check before each request that this node is still the leader. A fault may have killed the node while it
            # handled the previous request.
            if is_leader(host):
                request_membership_change(ctx, host, _select_new_voters(host, active), parameters.get("learners", ()))


def _remove_next_simulated_node(ctx: SimulatedFaultContext, fault_and_count: tuple[SimulatedFault, int]) -> None:
    """Removes one more node from a simulated cluster, and schedules the next removal.

    `fault_and_count` holds the fault, and the total number of nodes that should be gone after this removal.
    """
    active, count = fault_and_count
    if active.is_healed or count > len(active.nodes):
        return
    for host in ctx.hosts.values():
        if is_leader(host):
            request_membership_change(ctx, host, [node for node in ctx.hosts if node not in active.nodes[:count]])
    next_ns = ctx.scheduler.now_ns + ADMIN_RETRY_INTERVAL_NS
    ctx.scheduler.call_at(next_ns, _remove_next_simulated_node, ctx, (active, count + 1))


def _select_new_voters(leader: SimulatedHost, active: SimulatedFault) -> list[str]:
    """Returns the voters after the membership change.

    The fault's parameter `voters` may list them. By default, they are the current voters without the target nodes.
    """
    parameters = active.fault.parameters
    if "voters" in parameters:
        return list(parameters["voters"])
    return [voter for voter in leader.core.configuration.voters if voter not in active.nodes]


def _heal_simulated_membership_change(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    """Starts to add all nodes back to the cluster.

    Returns {"configurations": n}, where n is how far the log index of the latest configuration has advanced during the
    fault. n is 0 if the membership never changed.
    """
    active.is_healed = True
    schedule_membership_restore(ctx)
    return {"configurations": max(0, latest_configuration_index(ctx) - active.saved_state["index_before"])}


def _sample_membership_variant(variant: str, _rng: Random, _number: int) -> SampledFault:
    if variant == SHRINK:
        return SampledFault(SHRINK, ("followers",), {})
    if variant == HASTY:
        return SampledFault(HASTY, ("one",), {"times": 2})
    return SampledFault("remove", (variant,), {})


def _sample_membership_change_for_chaos(rng: Random, node_ids: tuple[str, ...]) -> SampledFault:
    """Samples either a new set of voters and learners, or the removal of one node, which is usually the leader."""
    kind = rng.choice(("set", "set", "remove"))
    parameters: dict[str, Any] = {"order": shuffled_copy(rng, node_ids), "times": rng.choice((1, 1, 2))}
    if kind == "set":
        candidates = shuffled_copy(rng, node_ids)
        voter_count = rng.randint(1, len(node_ids))
        learner_count = rng.randint(0, 2)
        parameters["voters"] = candidates[:voter_count]
        parameters["learners"] = candidates[voter_count : voter_count + learner_count]
    return SampledFault(kind, (rng.choice(("leader", "leader", "one")),), parameters)


def _format_membership_label(fault: Fault) -> str:
    if fault.kind == "remove":
        return format_fault_type_and_targets(fault)
    if fault.kind == "set":
        return "set members"
    return fault.kind


def _describe_membership_change(fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    if fault.kind == "set":
        description = f"an operator wants the voters {join_with_and(sorted(fault.parameters.get('voters', ())))}"
        if learners := fault.parameters.get("learners"):
            description += f", with {join_with_and(sorted(learners))} as learners"
        return description
    suffix = {SHRINK: ", one after the other", HASTY: ", and a second change follows at once"}.get(fault.kind, "")
    return f"{format_nodes(nodes)} {choose_is_or_are_by_count(nodes)} asked to leave the cluster{suffix}"


MEMBERS = FaultType(
    name="members",
    description=(
        "nodes are removed from the cluster and added again; chaos also changes which nodes are voters and learners"
    ),
    special_kinds=(FaultKind(SHRINK, follows_leader=True),),
    conditions=("members", "kill"),
    changes_membership=True,
    needs_spare_node=True,
    real=RealImplementation(
        _run_real_membership_change,
        unsupported_reason=explain_why_membership_changes_are_unsupported,
        adapter_methods=MEMBERSHIP_METHODS,
        external_methods=MEMBERSHIP_METHODS,
    ),
    simulated=SimulatedImplementation(_inject_simulated_membership_change, _heal_simulated_membership_change),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.0), gap_seconds=(1.2, 2.4), first_delay_seconds=4.5, max_first_delay_share=0.35
        ),
        variants=REMOVAL_TARGETS,
        sample_variant=_sample_membership_variant,
        long_run_variants=(SHRINK, HASTY),
    ),
    sample_for_chaos=_sample_membership_change_for_chaos,
    needs_other_nodes=True,
    sequential=True,
    format_label=_format_membership_label,
    describe_start=_describe_membership_change,
)
