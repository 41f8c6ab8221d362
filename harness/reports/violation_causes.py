"""What led to a wrong answer, as far as the record of the run proves it: who was cut off, paused, deposed or restarted, and answered all the same.

Nobody knows from outside what a store decided. So each sentence is about what was done to a node, who led, and which node answered when.
"""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.checker import rules
from splitbrain.harness.analysis.node_role import CATCH_UP_AFTER_RESTART_NS, is_newly_elected
from splitbrain.harness.faults.describe_crash import describe_crashes
from splitbrain.harness.reports.compound_faults import explain_compound_fault
from splitbrain.harness.reports.counterexample import (
    core_operations,
    cycle_of,
    impossible_operation,
    lines_of_logs,
    violating_operation,
)
from splitbrain.harness.reports.node_logs import NAMED, distance
from splitbrain.harness.reports.run_loader import (
    NODE_DOWN_FAMILIES,
    RecordedOperation,
    RunFiles,
    leader_at,
    leaderships,
    list_elections,
    outages,
)
from splitbrain.harness.reports.timeline import question, reigns, returned
from splitbrain.harness.util.text import join_with_and
from splitbrain.workloads.generator import READS

SECOND = 1_000_000_000
MOST = 3  # sentences
NEAR = 2 * SECOND  # a line of a log that is further away may say nothing about an answer
ENDS = {"kill": "was killed", "power": "lost power"}
AGAIN = {"kill": "after it had been killed", "power": "after a power cut"}


def explain_violation_causes(run: RunFiles) -> list[str]:
    """What is proved, nearest to the cause first; nothing where nothing is known."""
    wrong, last = impossible_operation(run), violating_operation(run)
    if last is None:
        return _crash_before_outage(run)
    updates = [
        each for each in core_operations(run) if each.invocation.f not in READS and each.type != "info" and each.node
    ]
    missing = [each for each in updates if wrong is None or (each is not wrong and not _is_seen(each, wrong))]
    found = [(each, says) for each in missing for says in _while_answering(run, each)]
    if wrong is not None and (run.invalid_verdict or {}).get("rule") in {rules.LOST, rules.LOST_WRITE}:
        found += [(each, says) for each in missing for says in _after(run, each, wrong)]
    elif wrong is not None and wrong.node:
        shown = [] if missing else _shown_elsewhere(run, wrong)
        since = shown[0].start_ns if shown else 0
        found = [(wrong, says) for says in (*_before(run, wrong, since), *_while_answering(run, wrong))] + found
        is_told = wrong.invocation.f in {*READS, "cas"}  # what else was answered proves no update missing
        late = [each for each in missing if is_told and each.type == "ok" and (each.end_ns or 0) <= wrong.start_ns]
        found = found or [(wrong, _without(wrong, each)) for each in late[-1:]]
        found = [(wrong, _against(each, wrong)) for each in shown] + found
    reasons = [why for _, why in cycle_of(run)]
    order = [f"These transactions have no order: {'; '.join(reasons)}."] if 0 < len(reasons) <= MOST else []
    crash = _crash_point(run, missing, wrong or last)
    told = list(dict.fromkeys([*crash, *(says for _, says in found)]))[:MOST]
    move = explain_compound_fault(run, (wrong or last).end_ns or (wrong or last).start_ns)
    return [*order, *told, *move, *_logged(run, found[0][0] if found else last)]


def _crashes(run: RunFiles) -> list[tuple[int, str, str]]:
    """Returns the time, the node and the description of each fault that met a crash point."""
    return sorted(
        (at_ns, fault.nodes[0], clause)
        for fault in run.faults
        if (at_ns := fault.phase_time_ns("bitten")) is not None and fault.nodes
        if (clause := describe_crashes(fault.nodes[0], fault.resolved.get("parameters") or {}))
    )


def _crash_before_outage(run: RunFiles) -> list[str]:
    """Names the crash at a crash point after which a cluster never acknowledged an update again."""
    if not any(finding.check == "liveness" for finding in run.findings):
        return []
    updates = [update for update in run.operations if update.type == "ok" and update.invocation.f not in READS]
    last_update_ns = max((update.start_ns for update in updates), default=0)
    later = [clause for at_ns, _, clause in _crashes(run) if at_ns >= last_update_ns]
    return [f"No update succeeded after {clause}." for clause in later[:1]]


def _crash_point(run: RunFiles, missing: list[RecordedOperation], wrong: RecordedOperation) -> list[str]:
    """Names the first crash at a crash point after a missing update was acknowledged.

    If there is none, it names the last crash of the node that gave the wrong answer.
    """
    answered_ns = wrong.end_ns or wrong.start_ns
    crashes = [crash for crash in _crashes(run) if crash[0] <= answered_ns]
    acknowledged = [update for update in missing if update.type == "ok" and (update.end_ns or 0) <= wrong.start_ns]
    if acknowledged:
        update = max(acknowledged, key=lambda update: update.end_ns or 0)
        for at_ns, _, clause in crashes:
            if (delay_ns := at_ns - (update.end_ns or 0)) >= 0:
                return [f"{_ago(delay_ns)} after {update.node} had acknowledged {_called(update)}, {clause}."]
    own = [(at_ns, clause) for at_ns, node, clause in crashes if node == wrong.node]
    return [f"{_ago(answered_ns - at_ns)} before its answer, {clause}." for at_ns, clause in own[-1:]]


def _is_seen(update: RecordedOperation, answer: RecordedOperation) -> bool:
    """Whether an answer has what an update wrote, or may have it: a sum does not say of what it is one."""
    value = update.invocation.value[-1] if update.invocation.f == "cas" else update.invocation.value
    replaced = answer.invocation.value[0] if answer.invocation.f == "cas" and answer.type == "ok" else None
    found = answer.completion.value if answer.completion and answer.invocation.f in READS else replaced
    is_sum = update.invocation.f == "add" and type(found) is int
    return is_sum or (value in found if isinstance(found, list) else value == found)


def _called(operation: RecordedOperation) -> str:
    asked = operation.invocation
    return {"txn": "the transaction", "read": "this read"}.get(asked.f) or question(asked.f, asked.value, 40)


def _while_answering(run: RunFiles, operation: RecordedOperation) -> Iterator[str]:
    """What kept the node from asking a majority, from the request to the answer; or what happened to it in between."""
    node, start, end = operation.node, operation.start_ns, operation.end_ns or operation.start_ns
    answered = (
        "answered" if operation.invocation.f in READS else "acknowledged" if operation.type == "ok" else "refused"
    )
    whole = [each for each in run.faults if each.took_effect and each.start_ns <= start and (each.end_ns or end) >= end]
    links = [link for fault in whole if fault.kind != "flapping" for link in fault.blocked_links if node in link]
    far = sorted({other for link in links for other in link} - {node})
    if len(far) * 2 >= len(run.nodes):
        what = "" if operation.invocation.f in READS else f" {_called(operation)}"
        yield f"{node} was cut off from {join_with_and(far)}, and still {answered}{what}."
    deaths = {(span.node, span.start_ns) for span in outages(run, "kill")}
    between = [
        (each, each.start_ns, f"stood still from {each.start_ns / SECOND:.3f} to") for each in outages(run, "pause")
    ]
    deposed = [each for each in leaderships(run) if each.end_ns is not None and (each.node, each.end_ns) not in deaths]
    between += [(each, each.end_ns or 0, "was deposed at") for each in deposed]
    for span, since, what in between:
        if span.node == node and start <= since and span.end_ns is not None and span.end_ns <= end:
            middle = f"in the middle of {_called(operation)}"
            yield f"{node} {what} {span.end_ns / SECOND:.3f} s, {middle}, and then {answered} it."


def _before(run: RunFiles, wrong: RecordedOperation, since: int) -> Iterator[str]:
    """What had happened to the node that gave the wrong answer. If it was back before `since`, that explains nothing."""
    node, at = wrong.node, wrong.end_ns or wrong.start_ns
    for span in outages(run, "kill"):
        if (
            span.node == node
            and span.end_ns is not None
            and since <= span.end_ns <= at <= span.end_ns + CATCH_UP_AFTER_RESTART_NS * _tempo(run)
        ):
            by = next((each.family for each in run.faults if each.start_ns == span.start_ns and node in each.nodes), "")
            why = AGAIN.get(by, f"after it had been down since {span.start_ns / SECOND:.3f} s")
            yield f"{node} had started again {_ago(at - span.end_ns)} before, {why}."
    newest = leader_at(run, at)
    own = [span for span in leaderships(run) if span.node == node and span.start_ns <= at and (span.end_ns or at) >= at]
    if newest and own and newest.node != node and newest.term > own[-1].term and not _is_new_leader(run, wrong):
        how, when = (
            ("", "was elected at") if run.has_raft_events else ("at least ", "led at")
        )  # others are asked now and then
        elected = f"{newest.node} {when} {newest.start_ns / SECOND:.3f} s"
        yield f"{node} had been deposed {how}{_ago(at - newest.start_ns)} before: {elected}."


def _shown_elsewhere(run: RunFiles, wrong: RecordedOperation) -> list[RecordedOperation]:
    """The last read that another node had answered otherwise."""
    reads = [each for each in core_operations(run) if each.invocation.f in READS and each.type == "ok"]
    others = [each for each in reads if each.node not in {"", wrong.node} and returned(each) != returned(wrong)]
    return [each for each in others if (each.end_ns or 0) <= wrong.start_ns][-1:]


def _against(read: RecordedOperation, wrong: RecordedOperation) -> str:
    """Nobody had acknowledged what the read showed, so either node may be to blame."""
    ago = _ago(wrong.start_ns - (read.end_ns or 0))
    return f"{read.node} had answered {returned(read, 40)} {ago} before the request: {read.node} was too early, or {wrong.node} too late."


def _after(run: RunFiles, update: RecordedOperation, wrong: RecordedOperation) -> Iterator[str]:
    """What happened to the node that had acknowledged an update, before it was found to be lost."""
    node, end = update.node, update.end_ns or update.start_ns
    for fault in run.faults:
        near = fault.family == "power" or fault.start_ns - end <= CATCH_UP_AFTER_RESTART_NS * _tempo(run)
        if (
            fault.family in NODE_DOWN_FAMILIES
            and fault.took_effect
            and node in fault.nodes
            and end <= fault.start_ns < wrong.start_ns
            and near
        ):
            what = ENDS.get(fault.family, f"went down ({fault.description})")
            yield f"{node} {what} {_ago(fault.start_ns - end)} after it had acknowledged {_called(update)}."
            break
    leader = leader_at(run, end)
    later = next(
        (span for span in list_elections(run) if end < span.start_ns < wrong.start_ns and span.node != node), None
    )
    if leader and leader.node == node and later:
        yield f"{later.node} replaced it as leader {_ago(later.start_ns - end)} after that."


def _without(wrong: RecordedOperation, update: RecordedOperation) -> str:
    ago = _ago(wrong.start_ns - (update.end_ns or update.start_ns))
    by = "it had acknowledged itself" if update.node == wrong.node else f"{update.node} had acknowledged"
    return f"{wrong.node} answered without {_called(update)}, which {by} {ago} before the request."


def _logged(run: RunFiles, operation: RecordedOperation) -> list[str]:
    """The line of the node's log that says most about an answer, if one does. Why a read was wrong was mostly written before it."""
    node, at, is_read = operation.node, operation.end_ns or operation.start_ns, operation.invocation.f in READS
    since, until = max(0, operation.start_ns - NEAR), at if is_read else at + NEAR  # how it started explains nothing
    lines = [each for each in lines_of_logs(run) if each.node == node]
    lines = [each for each in lines if each.weight == NAMED or (each.weight >= 1 and since <= each.t <= until)]
    line = min(lines, key=lambda each: distance(each, [(at, node)]), default=None)
    if line is None:
        return []
    what = "this answer" if is_read else f"it acknowledged {_called(operation)}"
    when = f"{_ago(abs(line.t - at))} {'after' if line.t > at else 'before'} {what}"
    when = f"while it handled {_called(operation)}" if operation.start_ns <= line.t <= at else when
    return [f"{node} logged, {when}: \N{LEFT DOUBLE QUOTATION MARK}{line.text}\N{RIGHT DOUBLE QUOTATION MARK}"]


def _ago(nanoseconds: int) -> str:
    return f"{nanoseconds / 1e6:.0f} ms" if nanoseconds < SECOND // 10 else f"{nanoseconds / SECOND:.2f} s"


def _tempo(run: RunFiles) -> float:
    return max(1.0, (run.metadata.get("plan") or {}).get("tempo") or 1.0)


def _is_new_leader(run: RunFiles, answer: RecordedOperation) -> bool:
    """Whether its node may have led anew by then: other stores than Raft are only asked now and then."""
    won = [span.start_ns for span in list_elections(run) if span.node == answer.node and not run.has_raft_events]
    return any(
        is_newly_elected(moment, answer.start_ns, answer.end_ns or answer.start_ns, _tempo(run)) for moment in won
    )


def describe_responding_node(run: RunFiles) -> str:
    """Which node gave the impossible answer, and who led then; "" if no node is known."""
    operation, last = impossible_operation(run), violating_operation(run)
    if operation is None and last and last.node:
        return f"The last of these answers came from {last.node} at {(last.end_ns or last.start_ns) / SECOND:.3f} s."
    if operation is None or not operation.node:
        return ""
    node, at = operation.node, operation.end_ns or operation.start_ns
    leader = next((span.node for span in reversed(reigns(run)) if span.start_ns <= at <= (span.end_ns or at)), "")
    is_deposed = any(span.node == node and span.start_ns <= at <= (span.end_ns or at) for span in leaderships(run))
    role = "the leader" if leader == node else "a deposed leader" if is_deposed else f"while {leader} was the leader"
    if _is_new_leader(run, operation):
        role = "which was elected leader at about that time"
    return f"The impossible answer came from {node}{f', {role}' if leader else ''}."
