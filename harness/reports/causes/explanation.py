"""Writes the sentences in a report that explain what led to a violation.

An example is "n1 was cut off from n2 and n3, and still answered." Other sentences say that a node had been paused,
deposed or restarted.

The harness cannot see a store's internal decisions. So the explanation uses only what the run recorded: the faults, the
leaders, the log lines, and which node responded at which time.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from splitbrain.checker import rules
from splitbrain.harness.analysis.stale_read_roles import (
    CATCH_UP_AFTER_RESTART_NS,
    was_elected_during_operation,
)
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.crashes.records import describe_crashes
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.causes.backend_outages import (
    find_fault_that_took_backend_down,
    list_unreachable_required_peers,
)
from splitbrain.harness.reports.causes.compound_faults import explain_compound_fault
from splitbrain.harness.reports.causes.custom_faults import explain_custom_fault
from splitbrain.harness.reports.causes.log_excerpts import (
    ORDINARY_WEIGHT,
    WRITTEN_VALUE_WEIGHT,
    LogLine,
    PointOfInterest,
    score_log_line_distance_from_violation,
    select_violation_log_lines,
)
from splitbrain.harness.reports.causes.watches import explain_watch_violation, is_watch_violation
from splitbrain.harness.reports.counterexample import (
    find_dependency_cycle,
    find_nonlinearizable_operation,
    find_violating_operation,
    list_counterexample_operations,
)
from splitbrain.harness.reports.leader_history import (
    find_latest_election,
    list_claimed_leaderships,
    list_current_leader_over_time,
)
from splitbrain.harness.reports.node_outages import list_downtimes, list_pauses
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.reports.text.operations import format_request, format_result
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND

MAX_CAUSES = 3
MAX_EXPLAINED_CYCLE_LENGTH = 3
MAX_VALUE_LENGTH = 40
# The maximum time between an operation and a log line that a report quotes to explain it. A line that is further away
# is probably unrelated.
MAX_LOG_LINE_DISTANCE_NS = 2 * SECOND


class _CauseOfOperation(NamedTuple):
    """An operation, and a sentence that says what may have made it go wrong, such as a partition."""

    operation: RecordedOperation
    sentence: str


class _CrashAtPoint(NamedTuple):
    """A crash that was injected when a node made a particular file system call, such as an fsync."""

    at_ns: int
    node: str
    description: str


def explain_violation_causes(run: RunFiles) -> list[str]:
    """Returns sentences about the causes of a violation, the most direct cause first, or [] if none is known."""
    violating = find_violating_operation(run)
    if violating is None:
        return _explain_crash_before_liveness_failure(run)
    if is_watch_violation(run):
        return [*explain_watch_violation(run, violating), *_quote_most_relevant_log_line(run, violating)]
    impossible = find_nonlinearizable_operation(run)
    missing_updates = _find_missing_updates(run, impossible)
    causes = _collect_node_causes(run, impossible, missing_updates)
    sentences = [*_explain_relevant_crash(run, missing_updates, violating), *(cause.sentence for cause in causes)]
    distinct_sentences = list(dict.fromkeys(sentences))
    return [
        *_explain_dependency_cycle(run),
        *distinct_sentences[:MAX_CAUSES],
        *explain_compound_fault(run, violating.last_event_ns),
        *explain_custom_fault(run, missing_updates, violating.last_event_ns),
        *_quote_most_relevant_log_line(run, causes[0].operation if causes else violating),
    ]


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


def _find_missing_updates(run: RunFiles, impossible: RecordedOperation | None) -> list[RecordedOperation]:
    """Returns the completed writes in the counterexample whose effect is missing from the wrong response.

    `impossible` is the operation that got the wrong response.
    """
    updates = [
        core for core in list_counterexample_operations(run) if not core.is_read and core.type != "info" and core.node
    ]
    if impossible is None:
        return updates
    return [update for update in updates if update is not impossible and not _may_have_observed(impossible, update)]


def _may_have_observed(observer: RecordedOperation, update: RecordedOperation) -> bool:
    """Returns whether the result of `observer` contains, or may contain, the value that `update` wrote."""
    written = update.invocation.value[-1] if update.invocation.f == "cas" else update.invocation.value
    if observer.completion and observer.is_read:
        observed = observer.completion.value
    elif observer.invocation.f == "cas" and observer.type == "ok":
        observed = observer.invocation.value[0]
    else:
        observed = None
    if update.invocation.f == "add" and type(observed) is int:
        # A counter read returns only a sum, so there is no way to tell which increments it saw. Assume that the read
        # may have seen this increment.
        return True
    if isinstance(observed, list):
        return written in observed
    return bool(written == observed)


def _collect_node_causes(
    run: RunFiles, impossible: RecordedOperation | None, missing_updates: list[RecordedOperation]
) -> list[_CauseOfOperation]:
    """Collects possible causes of a violation, such as a partition or a restart of a node.

    This examines the node that gave the wrong response, and each node that acknowledged a write that was then lost.
    """
    update_causes = [
        _CauseOfOperation(update, sentence)
        for update in missing_updates
        for sentence in _explain_disruptions_during(run, update)
    ]
    if impossible is None:
        return update_causes
    update_causes += _explain_backend_outage(run, missing_updates, impossible)
    if (run.invalid_verdict or {}).get("rule") in {rules.LOST, rules.LOST_WRITE}:
        return update_causes + [
            _CauseOfOperation(update, sentence)
            for update in missing_updates
            for sentence in _explain_events_after_acknowledgement(run, update, impossible)
        ]
    if not impossible.node:
        return update_causes
    conflicting_read = None if missing_updates else _find_conflicting_read(run, impossible)
    sentences = [
        *_explain_recent_restart(run, impossible, conflicting_read.start_ns if conflicting_read else 0),
        *_explain_deposed_leader(run, impossible),
        *_explain_disruptions_during(run, impossible),
    ]
    # If no cause was found, at least name the last acknowledged write that is missing from the wrong result. Do not do
    # this for a user-defined invariant, which can be violated even if no write is missing.
    if not sentences and not update_causes and not is_user_invariant_violation(run):
        sentences = _explain_last_unobserved_update(impossible, missing_updates)
    if conflicting_read:
        sentences.insert(0, _explain_conflicting_read(conflicting_read, impossible))
    return [_CauseOfOperation(impossible, sentence) for sentence in sentences] + update_causes


def _explain_dependency_cycle(run: RunFiles) -> list[str]:
    ordering_reasons = [reason for _, reason in find_dependency_cycle(run)]
    if not 0 < len(ordering_reasons) <= MAX_EXPLAINED_CYCLE_LENGTH:
        return []
    return [f"These transactions have no order: {'; '.join(ordering_reasons)}."]


def _list_crashes_at_points(run: RunFiles) -> list[_CrashAtPoint]:
    """Returns the crashes that were injected at particular file system calls, in chronological order."""
    crashes = []
    for fault in run.faults:
        at_ns = fault.phase_time_ns(FaultPhase.TOOK_EFFECT)
        if at_ns is None or not fault.nodes:
            continue
        if description := describe_crashes(fault.nodes[0], fault.resolved.get("parameters") or {}):
            crashes.append(_CrashAtPoint(at_ns, fault.nodes[0], description))
    return sorted(crashes)


def _explain_crash_before_liveness_failure(run: RunFiles) -> list[str]:
    """Explains a liveness failure by naming the first injected crash that followed the last successful update."""
    if not any(finding.check == Check.LIVENESS for finding in run.findings):
        return []
    updates = [operation for operation in run.operations if operation.type == "ok" and not operation.is_read]
    last_update_ns = max((update.start_ns for update in updates), default=0)
    for crash in _list_crashes_at_points(run):
        if crash.at_ns >= last_update_ns:
            return [f"No update succeeded after {crash.description}."]
    return []


def _explain_relevant_crash(
    run: RunFiles, missing_updates: list[RecordedOperation], violating: RecordedOperation
) -> list[str]:
    """Describes the injected crash that most likely caused the violation.

    Only crashes at file system calls are considered. If an acknowledged update was lost, the first crash after the
    acknowledgement is chosen. Otherwise it is the last crash of the node that gave the wrong response.
    """
    crashes = [crash for crash in _list_crashes_at_points(run) if crash.at_ns <= violating.last_event_ns]
    if acknowledged := _filter_acknowledged_before(missing_updates, violating):
        update = max(acknowledged, key=lambda update: update.last_event_ns)
        for crash in crashes:
            if crash.at_ns >= update.last_event_ns:
                delay = _format_delay(crash.at_ns - update.last_event_ns)
                return [f"{delay} after {update.node} had acknowledged {_name_operation(update)}, {crash.description}."]
    for crash in reversed(crashes):
        if crash.node == violating.node:
            return [f"{_format_delay(violating.last_event_ns - crash.at_ns)} before its response, {crash.description}."]
    return []


def _filter_acknowledged_before(
    operations: list[RecordedOperation], later: RecordedOperation
) -> list[RecordedOperation]:
    """Returns the operations that had succeeded before the operation `later` started."""
    return [earlier for earlier in operations if earlier.type == "ok" and earlier.last_event_ns <= later.start_ns]


def _explain_disruptions_during(run: RunFiles, operation: RecordedOperation) -> Iterator[str]:
    """Yields sentences saying that a node completed an operation even though it was partitioned, paused or deposed."""
    node, start_ns, end_ns = operation.node, operation.start_ns, operation.last_event_ns
    verb = _choose_response_verb(operation)
    if unreachable_peers := list_unreachable_required_peers(
        run, node, _find_peers_unreachable_throughout(run, operation)
    ):
        response = verb if operation.is_read else f"{verb} {_name_operation(operation)}"
        yield f"{node} was cut off from {join_with_and(unreachable_peers)}, and still {response}."
    ending = f"in the middle of {_name_operation(operation)}, and then {verb} it."
    for pause in list_pauses(run):
        if pause.node == node and pause.end_ns is not None and start_ns <= pause.start_ns and pause.end_ns <= end_ns:
            yield f"{node} was paused from {pause.start_ns / SECOND:.3f} to {pause.end_ns / SECOND:.3f} s, {ending}"
    crash_times_ns = {downtime.start_ns for downtime in list_downtimes(run) if downtime.node == node}
    for leadership in list_claimed_leaderships(run):
        deposed_ns = leadership.end_ns
        if leadership.node != node or deposed_ns is None or deposed_ns in crash_times_ns:
            continue
        if start_ns <= deposed_ns <= end_ns:
            yield f"{node} was deposed at {deposed_ns / SECOND:.3f} s, {ending}"


def _choose_response_verb(operation: RecordedOperation) -> str:
    if operation.is_read:
        return "answered"
    if operation.type == "ok":
        return "acknowledged"
    return "refused"


def _find_peers_unreachable_throughout(run: RunFiles, operation: RecordedOperation) -> list[str]:
    """Returns the nodes that were partitioned from an operation's node for the whole duration of the operation."""
    end_ns = operation.last_event_ns
    peers: set[str] = set()
    for fault in run.faults:
        spans_operation = fault.start_ns <= operation.start_ns and (fault.end_ns or end_ns) >= end_ns
        # A flapping partition lets messages through at times, so it does not prove that the node was isolated.
        if spans_operation and fault.took_effect and fault.kind != "flapping":
            peers.update(peer for link in fault.blocked_links if operation.node in link for peer in link)
    return sorted(peers - {operation.node})


def _explain_recent_restart(run: RunFiles, impossible: RecordedOperation, not_before_ns: int) -> Iterator[str]:
    """Yields a sentence if the responding node had just restarted. Restarts before `not_before_ns` are ignored."""
    node, response_ns = impossible.node, impossible.last_event_ns
    catch_up_ns = CATCH_UP_AFTER_RESTART_NS * _read_time_scale(run)
    for downtime in list_downtimes(run):
        restart_ns = downtime.end_ns
        if downtime.node != node or restart_ns is None:
            continue
        if not_before_ns <= restart_ns <= response_ns <= restart_ns + catch_up_ns:
            faults = [fault for fault in run.faults if fault.start_ns == downtime.start_ns and node in fault.nodes]
            reason = f"after it had been down since {downtime.start_ns / SECOND:.3f} s"
            if faults:
                reason = faults[0].type.restart_phrase or reason
            yield f"{node} had restarted {_format_delay(response_ns - restart_ns)} earlier, {reason}."


def _explain_deposed_leader(run: RunFiles, impossible: RecordedOperation) -> Iterator[str]:
    """Yields a sentence if the wrong response came from a stale leader, after another node had won a higher term."""
    node, response_ns = impossible.node, impossible.last_event_ns
    successor = find_latest_election(run, response_ns, run.role_of(node))
    claims = [
        claim for claim in list_claimed_leaderships(run) if claim.node == node and claim.contains_time(response_ns)
    ]
    if successor is None or successor.node == node or not claims or successor.term <= claims[-1].term:
        return
    if _may_be_newly_elected(run, impossible):
        return
    delay = _format_delay(response_ns - successor.start_ns)
    election_time = f"{successor.start_ns / SECOND:.3f} s"
    if run.has_raft_events:
        yield f"{node} had been deposed {delay} before: {successor.node} was elected at {election_time}."
    else:
        # The message says "at least" because the exact time of the election is unknown. This store does not report
        # elections, so the harness only notices a new leader at its next poll.
        yield f"{node} had been deposed at least {delay} before: {successor.node} led at {election_time}."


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


def _find_conflicting_read(run: RunFiles, impossible: RecordedOperation) -> RecordedOperation | None:
    """Finds an earlier read in the counterexample that got a different result from a different node.

    If there are several such reads, the last one is returned.
    """
    for earlier in reversed(_filter_acknowledged_before(list_counterexample_operations(run), impossible)):
        is_from_other_node = earlier.node not in {"", impossible.node}
        if earlier.is_read and is_from_other_node and format_result(earlier) != format_result(impossible):
            return earlier
    return None


def _explain_conflicting_read(read: RecordedOperation, impossible: RecordedOperation) -> str:
    """Returns a sentence about two nodes that returned conflicting values for the same key.

    The earlier read (`read`) saw a write that was never acknowledged. The later read (`impossible`) did not see that
    write. Either the first node exposed the write too early, or the second node was stale. The sentence names both
    possibilities.
    """
    delay = _format_delay(impossible.start_ns - read.last_event_ns)
    return (
        f"{read.node} had returned {format_result(read, MAX_VALUE_LENGTH)} {delay} before the request:"
        f" {read.node} was too early, or {impossible.node} too late."
    )


def _explain_events_after_acknowledgement(
    run: RunFiles, update: RecordedOperation, impossible: RecordedOperation
) -> Iterator[str]:
    """Yields sentences that may explain why a node lost an update that it had acknowledged, such as a crash.

    An event counts only if it came after the acknowledgement, and before the operation that revealed the loss.
    """
    node, acknowledged_ns = update.node, update.last_event_ns
    catch_up_ns = CATCH_UP_AFTER_RESTART_NS * _read_time_scale(run)
    for fault in run.faults:
        took_node_down = fault.type.keeps_nodes_down and fault.took_effect and node in fault.nodes
        if not took_node_down or not acknowledged_ns <= fault.start_ns < impossible.start_ns:
            continue
        # A power cut discards all data that was never synced, so it can explain the loss of an update of any age. Any
        # other crash is a plausible cause only if it came shortly after the acknowledgement.
        if fault.type.cuts_power or fault.start_ns - acknowledged_ns <= catch_up_ns:
            crash = fault.type.down_phrase or f"went down ({fault.description})"
            delay = _format_delay(fault.start_ns - acknowledged_ns)
            yield f"{node} {crash} {delay} after it had acknowledged {_name_operation(update)}."
            break
    leader = find_latest_election(run, acknowledged_ns, run.role_of(node))
    if leader is None or leader.node != node:
        return
    for election in list_elections(run, run.role_of(node)):
        if election.node != node and acknowledged_ns < election.start_ns < impossible.start_ns:
            delay = _format_delay(election.start_ns - acknowledged_ns)
            yield f"{election.node} replaced it as leader {delay} after that."
            break


def _explain_backend_outage(
    run: RunFiles, missing_updates: list[RecordedOperation], impossible: RecordedOperation
) -> Iterator[_CauseOfOperation]:
    """Yields a possible cause of a lost write: a backend, such as a database, went down after the write.

    The outage must come after the write was acknowledged, and before a later response revealed the loss.
    """
    for update in reversed(_filter_acknowledged_before(missing_updates, impossible)):
        if outage := find_fault_that_took_backend_down(run, update.last_event_ns, impossible.last_event_ns):
            crash = outage.fault.type.down_phrase or f"went down ({outage.fault.description})"
            if len(outage.nodes) > 1:
                crash = crash.replace("was ", "were ", 1)
            delay = _format_delay(outage.fault.start_ns - update.last_event_ns)
            acknowledgement = f"{update.node} had acknowledged {_name_operation(update)}"
            yield _CauseOfOperation(update, f"{join_with_and(outage.nodes)} {crash} {delay} after {acknowledgement}.")
            return


def _explain_last_unobserved_update(
    impossible: RecordedOperation, missing_updates: list[RecordedOperation]
) -> list[str]:
    # Only a read or a cas reveals the stored value, so other operations cannot prove that an update was missing.
    reveals_value = impossible.is_read or impossible.invocation.f == "cas"
    acknowledged = _filter_acknowledged_before(missing_updates, impossible)
    if not reveals_value or not acknowledged:
        return []
    update = acknowledged[-1]
    delay = _format_delay(impossible.start_ns - update.last_event_ns)
    clause = "it had acknowledged itself" if update.node == impossible.node else f"{update.node} had acknowledged"
    return [
        f"{impossible.node} responded without {_name_operation(update)}, which {clause} {delay} before the request."
    ]


def _quote_most_relevant_log_line(run: RunFiles, operation: RecordedOperation) -> list[str]:
    """Returns a sentence that quotes the log line most relevant to an operation, or [] if no line is relevant."""
    node, response_ns = operation.node, operation.last_event_ns
    lines = [line for line in select_violation_log_lines(run) if _may_explain_operation(line, operation)]
    if not lines:
        return []
    line = min(
        lines, key=lambda line: score_log_line_distance_from_violation(line, [PointOfInterest(response_ns, node)])
    )
    if operation.start_ns <= line.at_ns <= response_ns:
        timing = f"while it handled {_name_operation(operation)}"
    else:
        direction = "after" if line.at_ns > response_ns else "before"
        response = "this response" if operation.is_read else f"it acknowledged {_name_operation(operation)}"
        timing = f"{_format_delay(abs(line.at_ns - response_ns))} {direction} {response}"
    return [f"{node} logged, {timing}: \N{LEFT DOUBLE QUOTATION MARK}{line.text}\N{RIGHT DOUBLE QUOTATION MARK}"]


def _may_explain_operation(line: LogLine, operation: RecordedOperation) -> bool:
    if line.node != operation.node:
        return False
    if line.weight == WRITTEN_VALUE_WEIGHT:
        return True
    # Ignore log lines from before the start of the run (time 0), because they are only startup messages.
    earliest_ns = max(0, operation.start_ns - MAX_LOG_LINE_DISTANCE_NS)
    # Log lines written after a read has returned cannot explain its result. But an update can still be lost after it
    # has returned, so for an update, also consider the lines written shortly afterwards.
    latest_ns = operation.last_event_ns
    if not operation.is_read:
        latest_ns += MAX_LOG_LINE_DISTANCE_NS
    return line.weight >= ORDINARY_WEIGHT and earliest_ns <= line.at_ns <= latest_ns


def _name_operation(operation: RecordedOperation) -> str:
    """Returns a noun phrase for use in a sentence, such as `write 3` or `this read`."""
    phrase = {"txn": "the transaction", "read": "this read"}.get(operation.invocation.f)
    return phrase or format_request(operation, MAX_VALUE_LENGTH)


def _format_delay(delay_ns: int) -> str:
    if delay_ns < 100 * MILLISECOND:
        return f"{delay_ns / MILLISECOND:.0f} ms"
    return f"{delay_ns / SECOND:.2f} s"


def _read_time_scale(run: RunFiles) -> float:
    """Returns the factor by which the run's timeouts were multiplied. It is greater than 1 for a slow store."""
    return float(max(1.0, run.stored_plan.get("tempo") or 1.0))
