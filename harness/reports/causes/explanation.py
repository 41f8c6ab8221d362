"""Writes the sentences in a report that explain what led to a violation.

An example is "n1 was cut off from n2 and n3, and still answered." Other sentences say that a node had been paused,
deposed or restarted.

The harness cannot see a store's internal decisions. So the explanation uses only what the run recorded: the faults, the
leaders, the log lines, and which node responded at which time.
"""

from __future__ import annotations

from splitbrain.checker import rules
from splitbrain.harness.analysis.stale_read_roles import (
    was_elected_during_operation,
)
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.counterexample import (
    find_nonlinearizable_operation,
    find_violating_operation,
)
from splitbrain.harness.reports.leader_history import (
    list_claimed_leaderships,
    list_current_leader_over_time,
)
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.util.units import SECOND


def explain_violation_causes(run: RunFiles) -> list[str]:
    story = tell_story(run)
    return story.lines if story else []


def is_user_invariant_violation(run: RunFiles) -> bool:
    """Returns whether the run's counterexample shows a response that breaks an invariant of the user's workload."""
    return (run.invalid_verdict or {}).get("rule") == rules.BROKEN_INVARIANT


def describe_node_that_gave_wrong_response(run: RunFiles) -> str | None:
    """Returns a sentence that says which node gave the wrong response, and whether that node was the leader.

    Returns None if there is no such response, or if an imported history does not name its node.
    """
    operation = find_violating_operation(run)
    if operation is None:
        return None
    if not operation.node:
        if run.imported_from or operation.type == "info":
            return None
        return "It is not known which node gave the wrong response, because the client did not name it."
    node, at_ns = operation.node, operation.last_event_ns
    if find_nonlinearizable_operation(run) is None:
        return f"The last of these responses came from {node} at {at_ns / SECOND:.3f} s."
    leaderships = list_current_leader_over_time(run, run.role_of(node))
    leaders = [leader.node for leader in leaderships if leader.contains_time(at_ns)]
    if not leaders:
        return f"The impossible response came from {node}."
    if _may_be_newly_elected(run, operation):
        role = "which was elected leader at about that time"
    elif leaders[-1] == node:
        role = "the leader"
    elif any(claim.node == node and claim.contains_time(at_ns) for claim in list_claimed_leaderships(run)):
        role = "a deposed leader"
    else:
        role = f"while {leaders[-1]} was the leader"
    return f"The impossible response came from {node}, {role}."


def _may_be_newly_elected(run: RunFiles, operation: RecordedOperation) -> bool:
    """Returns whether the node that served an operation may have just become the leader, unnoticed by the harness.

    The harness finds the leader by polling, so it notices an election late. For example, a node may serve a read as the
    new leader, and be recorded as elected only just afterwards. The report must not call that node a deposed leader.

    Returns False if the store reports its own elections, because their times are then exact.
    """
    if run.has_raft_events:
        return False
    return any(
        was_elected_during_operation(
            election.start_ns, operation.start_ns, operation.last_event_ns, _read_time_scale(run)
        )
        for election in list_elections(run)
        if election.node == operation.node
    )


def _read_time_scale(run: RunFiles) -> float:
    """Returns the factor by which the run's timeouts were multiplied. It is greater than 1 for a slow store."""
    return float(max(1.0, run.stored_plan.get("tempo") or 1.0))
