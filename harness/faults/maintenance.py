"""Maintenance under load: the actions that the adapter declares, such as a compaction, run while clients work.

A fault calls every action once, in an order that the parameter `shuffle` decides, or only the one that the parameter
`action` names. Its kind says on which nodes: the `leader`, one `follower`, or `all` at the same time.

The only maintenance of the built-in store is a snapshot, so that is what simulated nodes do.
"""

from __future__ import annotations

from functools import partial
from random import Random

from splitbrain.harness.adapters.cluster_operator import MAINTENANCE_TIMEOUT_SECONDS
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
)
from splitbrain.harness.faults.lifecycle import FaultLifecycle, await_serving
from splitbrain.harness.faults.snapshot import SNAPSHOT
from splitbrain.harness.util.threads import map_in_threads

TARGETS = {"leader": "leader", "follower": "followers", "all": "all"}
NO_MAINTENANCE_ACTIONS = "the adapter declares no `maintenance` actions"
NOT_APPLICABLE = "every action returned False, because it does not apply to these nodes"
SETTLE_SECONDS = 2.0  # the longest wait for an update after an action, which may have forced an election
MAX_SHUFFLE = 2**31


def _unsupported_reason(context: FaultContext) -> str:
    return "" if context.admin.maintenance_actions else NO_MAINTENANCE_ACTIONS


def _live(life: FaultLifecycle, context: FaultContext, hit: FaultTargets) -> None:
    """Calls the actions one after the other. The fault ends when they are done, not at its planned time."""
    operator = context.admin
    actions = _actions_of(life.fault, operator.maintenance_actions)
    nodes = list(hit.nodes)
    if life.fault.kind == "follower":
        nodes = nodes[:1]
    life.resolved["nodes"] = nodes
    life.report_phase("installed", mechanism="the adapter's maintenance actions", actions=actions)
    acknowledged_before = context.acknowledged_updates()
    completed: dict[str, list[str]] = {}
    for action in actions:
        maintain = partial(
            operator.run_maintenance_action, action=action, seconds=MAINTENANCE_TIMEOUT_SECONDS * life.time_scale
        )
        results = map_in_threads(maintain, nodes)
        if any(results):
            completed[action] = [node for node, is_done in zip(nodes, results, strict=True) if is_done]
            _await_update(life, context)
    errors = operator.recent_errors(actions)
    if completed:
        updates = context.acknowledged_updates() - acknowledged_before
        life.report_phase("bitten", completed=completed, updates_meanwhile=updates, errors=errors)
    elif errors:
        life.report_phase("not-bitten", reason="; ".join(errors))
    else:
        life.report_phase("not-reached", reason=NOT_APPLICABLE)
        return
    await_serving(life, [context.nodes[node] for node in nodes])


def _actions_of(fault: Fault, declared: tuple[str, ...]) -> list[str]:
    """Returns the actions of a fault in their order. Raises `ClusterError` if it names one that is not declared."""
    if "action" in fault.parameters:
        action = fault.parameters["action"]
        if action not in declared:
            raise ClusterError(f"the adapter has no maintenance action {action!r}; it has {', '.join(declared)}")
        return [action]
    actions = list(declared)
    Random(str(fault.parameters.get("shuffle"))).shuffle(actions)  # noqa: S311 - a schedule, not a secret
    return actions


def _await_update(life: FaultLifecycle, context: FaultContext) -> None:
    """Waits briefly for a further update, so that the next action meets a cluster that works and has new data."""
    acknowledged = context.acknowledged_updates()
    life.poll_for_result(
        lambda: context.acknowledged_updates() > acknowledged or None, SETTLE_SECONDS * life.time_scale
    )


def _draw(kind: str, rng: Random, _number: int) -> SampledFault:
    return kind, (TARGETS[kind],), {"shuffle": rng.randrange(MAX_SHUFFLE)}


MAINTENANCE = FaultType(
    name="maintenance",
    description="the adapter's maintenance actions, such as a compaction, run under load",
    sequential=True,
    exclusive=True,
    real=RealImplementation(
        _live, _unsupported_reason, can_target=lambda node: node.is_serving, external_methods=frozenset()
    ),
    simulated=SNAPSHOT.simulated,
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.3, 0.6), gap_seconds=(0.8, 1.6), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        tuple(TARGETS),
        _draw,
    ),
    valid_kinds=tuple(TARGETS),
    format_label=lambda fault: f"{fault.parameters.get('action', 'maintenance')} {', '.join(fault.targets)}",
    describe_start=lambda _fault, nodes, _resolved: f"maintenance runs on {format_nodes(nodes)}",
)
