"""Runs the maintenance actions that the adapter declares, such as a compaction, while the clients work.

By default, a fault runs every action once, in a random order that the parameter `shuffle` seeds. The parameter `action`
selects a single action instead. The actions run on the `leader`, on one `follower`, or on `all` nodes at once.

The built-in store's only maintenance action is a snapshot, so simulated nodes take a snapshot.
"""

from __future__ import annotations

from functools import partial
from random import Random

from splitbrain.harness.adapters.cluster_admin_actions import MAINTENANCE_TIMEOUT_SECONDS
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.snapshot import SNAPSHOT
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle, wait_until_nodes_serve_again
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
)
from splitbrain.harness.util.threads import map_in_threads

TARGET_BY_KIND = {"leader": "leader", "follower": "followers", "all": "all"}
NO_MAINTENANCE_ACTIONS = "the adapter declares no `maintenance` actions"
NO_ACTION_APPLIES = "every action returned False, because it does not apply to these nodes"
# How long to wait for an acknowledged update after each maintenance action, such as a compaction. The update can take a
# while, because the action may force an election.
UPDATE_TIMEOUT_SECONDS = 2.0
MAX_SHUFFLE_SEED = 2**31


def _maintenance_unsupported_reason(ctx: FaultContext) -> str | None:
    return None if ctx.admin.maintenance_actions else NO_MAINTENANCE_ACTIONS


def _run_real_maintenance(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Runs the store's maintenance actions, such as a compaction, one after the other.

    The `maintenance` fault ends when the actions are done, not at its planned time.
    """
    admin = ctx.admin
    actions = _select_maintenance_actions(lifecycle.fault, admin.maintenance_actions)
    nodes = list(targets.nodes)
    if lifecycle.fault.kind == "follower":
        nodes = nodes[:1]
    lifecycle.resolved["nodes"] = nodes
    lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="the adapter's maintenance actions", actions=actions)
    updates_before = ctx.acknowledged_updates()
    timeout_seconds = MAINTENANCE_TIMEOUT_SECONDS * lifecycle.time_scale
    completed: dict[str, list[str]] = {}
    for action in actions:
        results = map_in_threads(partial(admin.run_maintenance_action, action=action, seconds=timeout_seconds), nodes)
        if any(results):
            completed[action] = [node for node, is_done in zip(nodes, results, strict=True) if is_done]
            _await_next_update(lifecycle, ctx)
    errors = admin.recent_errors(actions)
    if completed:
        updates = ctx.acknowledged_updates() - updates_before
        lifecycle.report_phase(FaultPhase.TOOK_EFFECT, completed=completed, updates_meanwhile=updates, errors=errors)
    elif errors:
        lifecycle.report_phase(FaultPhase.NO_EFFECT, reason="; ".join(errors))
    else:
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=NO_ACTION_APPLIES)
        return
    wait_until_nodes_serve_again(lifecycle, [ctx.nodes[node] for node in nodes])


def _select_maintenance_actions(fault: Fault, declared: tuple[str, ...]) -> list[str]:
    """Returns the maintenance actions, such as compaction, that this fault should run, in order.

    Raises `ClusterError` if the fault names an action that the store's adapter does not define.
    """
    if "action" in fault.parameters:
        action = fault.parameters["action"]
        if action not in declared:
            raise ClusterError(f"the adapter has no maintenance action {action!r}; it has {', '.join(declared)}")
        return [action]
    actions = list(declared)
    Random(str(fault.parameters.get("shuffle"))).shuffle(actions)  # noqa: S311 - not used for security
    return actions


def _await_next_update(lifecycle: FaultLifecycle, ctx: FaultContext) -> None:
    """Waits briefly for the store to acknowledge another update.

    This gives the next maintenance action, such as a compaction, new data to work on.
    """
    updates_before = ctx.acknowledged_updates()
    grace_seconds = UPDATE_TIMEOUT_SECONDS * lifecycle.time_scale
    lifecycle.poll_until(lambda: ctx.acknowledged_updates() > updates_before, grace_seconds)


def _sample_maintenance_variant(kind: str, rng: Random, _number: int) -> SampledFault:
    return SampledFault(kind, (TARGET_BY_KIND[kind],), {"shuffle": rng.randrange(MAX_SHUFFLE_SEED)})


MAINTENANCE = FaultType(
    name="maintenance",
    description="the adapter's maintenance actions, such as a compaction, run under load",
    sequential=True,
    exclusive=True,
    real=RealImplementation(
        _run_real_maintenance,
        unsupported_reason=_maintenance_unsupported_reason,
        can_target=lambda node: node.is_serving,
        external_methods=frozenset(),
    ),
    simulated=SNAPSHOT.simulated,
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.3, 0.6), gap_seconds=(0.8, 1.6), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=tuple(TARGET_BY_KIND),
        sample_variant=_sample_maintenance_variant,
    ),
    valid_kinds=tuple(TARGET_BY_KIND),
    format_label=lambda fault: f"{fault.parameters.get('action', 'maintenance')} {', '.join(fault.targets)}",
    describe_start=lambda _fault, nodes, _resolved: f"maintenance runs on {format_nodes(nodes)}",
)
