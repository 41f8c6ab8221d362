"""Waits until a new cluster has elected its first leader, or one leader in each role that has leaders."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.adapters.shipped import get_store_specific_checks
from splitbrain.harness.cluster import Cluster, NodeEvent, StartupError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import SECOND

FIRST_LEADER_TIMEOUT_SECONDS = 10.0


def await_first_leader(cluster: Cluster, plan: Plan, extra_ns: int = 0) -> tuple[list[NodeEvent], StartupError | None]:
    """Returns the nodes' events so far, and an error if the wait timed out. A broken invariant ends the wait."""
    timeout_ns = round(FIRST_LEADER_TIMEOUT_SECONDS * plan.time_scale * SECOND) + extra_ns
    deadline_ns = cluster.now() + timeout_ns
    events: list[NodeEvent] = []
    while _list_roles_without_leader(plan, events) and all(
        event.kind != EventKind.INVARIANT_BROKEN for event in events
    ):
        if cluster.now() > deadline_ns:
            return events, _build_error(plan, events, timeout_ns)
        events += [report for report in cluster.poll(deadline_ns + 1) if isinstance(report, NodeEvent)]
    return events, None


def _list_roles_without_leader(plan: Plan, events: Sequence[NodeEvent]) -> list[str]:
    if not plan.has_leader:
        return []
    leaders = {event.node for event in events if event.kind == EventKind.LEADER_ELECTED}
    return [role.name for role in plan.topology.roles_with_leader if leaders.isdisjoint(role.nodes)]


def _build_error(plan: Plan, events: Sequence[NodeEvent], timeout_ns: int) -> StartupError:
    symptom = f"no leader was elected within {timeout_ns / SECOND:g} s of the start"
    if plan.roles:
        symptom += f" in {join_with_and(_list_roles_without_leader(plan, events))}"
    advice = ""
    if store_advice := get_store_specific_checks(plan.system).no_leader_advice:
        advice += f" ({store_advice})"
    if failed_polls := [event for event in events if event.kind == EventKind.LEADER_POLL_FAILED]:
        advice += f"; {failed_polls[-1].node}: {failed_polls[-1].fields['trouble']}"
    return StartupError(symptom, f"{advice}; see the nodes' logs in nodes/ of the run's folder")
