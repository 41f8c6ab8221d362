"""Finds what a store has not served again by the end of a run. What worked before must work again.

The store gets the *recovery timeout* from each restart or heal, while no other fault is in force, and whether or not a
port is open (`harness/record/calm_periods.py`). At the end of a run it also gets the overtime, which tells slow
recovery (`late_recoveries.py`) from none. These are the outages:

| signature | the store |
|---|---|
| `liveness/responses/ERROR` | sends responses that the adapter cannot read, or the adapter is wrong |
| `liveness/reads/all/ERROR` | serves no final read of most keys |
| `liveness/reads/node/ERROR`, `liveness/reads/key/ERROR` | serves none at some node, or of some key |
| `liveness/updates` | serves no update of some workload |
| `liveness/node/reads`, `liveness/node/updates` | has a node that stays in a slump (`slumps.py`) |
| `liveness/operation/KIND` | stays in a slump with one kind of operation |
| `liveness/key` | has a key that stays stuck |
| `liveness/down` | has a member that is down |
| `liveness/recovery/FAULT` | did not undo a fault, such as the removal of a member |

A dead cluster shows in most rows, and each row reports it. `review/outage_causes.py` files them under one.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from splitbrain.harness.adapters.clients.adapter_bugs import PROGRAMMING_ERROR_ADVICE
from splitbrain.harness.analysis.aliases import add_outage_aliases
from splitbrain.harness.analysis.late_recoveries import list_unconfirmed_recoveries
from splitbrain.harness.analysis.outages import Extent, Outage
from splitbrain.harness.analysis.service import Reply, ServiceLog, find_last_answer_ns
from splitbrain.harness.analysis.slumps import (
    MIN_FAILED_UPDATES,
    Share,
    Slump,
    SlumpDetector,
    describe_most_frequent_error,
)
from splitbrain.harness.cluster import Fault
from splitbrain.harness.diagnosis.error_signature import error_signature
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.nodes.error_lines import ANSI_COLOUR_CODE, NETWORK_ERROR, is_routine_warning
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.answers import has_read_succeeded, is_normal_rejection, list_proving_updates
from splitbrain.harness.record.calm_periods import has_fault_in_force
from splitbrain.harness.record.client_errors import FailedOperation, list_most_frequent_errors
from splitbrain.harness.record.fault_history import describe_fault_with_actual_target
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS

MIN_CALM_HEAL_SHARE = 0.4  # of the wait for a fault's recovery; other faults may have taken the rest
# Which of these a dead store's clients get is chance, so they do not name its outage.
TRANSPORT_ERROR = re.compile(rf"{NETWORK_ERROR.pattern}|^(connect-failed|not-sent|broken\b)", re.IGNORECASE)
MIN_NAMING_SHARE = 0.9  # of the failed reads; in a mix of errors, the most frequent one is chance too
NO_PROBE = (
    "after the final restart, reads did not return their earlier results in time",
    "the store may have waited for an update; add the workload register or append, which can send one",
)


def find_obstacle(log: RunLog) -> str | None:
    """Returns why the store has not had its time to recover at the end of the run."""
    if log.nodes.abandoned:
        return f"Splitbrain stopped restarting {join_with_and(sorted(log.nodes.abandoned))}"
    if log.has_node_failure:
        return "the failure of a node has ended the run"
    if log.ending.interrupted or not log.ending.completed:
        return "the run ended before its final reads"
    return None


def check_early_end(log: RunLog) -> Iterator[Outage]:
    """Yields what has kept the loop from going on."""
    end_ns = log.last_completion_ns
    if stuck := log.recovery.stuck_step:
        finding = replace(_make_finding(stuck[0], [stuck[1]]), first_start_crash=log.recovery.first_start_crash)
        yield Outage(finding, Extent.CLUSTER, end_ns, end_ns)
    if failure := log.operations.adapter_failure:
        workload, f, error = failure
        has_worked = any(each[1:] == (workload, f, "ok") for each in log.operations.completions)
        finding = _make_adapter_finding(f"{f} operations", error, has_worked=has_worked)
        yield Outage(finding, Extent.CLUSTER, end_ns, end_ns)


def check_end(log: RunLog, slumps: SlumpDetector) -> Iterator[Outage]:
    """Needs a run without an obstacle."""
    yield from _check_final_reads(log, slumps)
    yield from _check_final_updates(log, slumps.service)
    yield from _check_slumps(log, slumps)
    yield from _check_keys(log, slumps)
    yield from _check_members(log)
    yield from _check_heals(log)


def _make_finding(rule: str, lines: Sequence[str], outcome: Outcome = Outcome.VIOLATION) -> Finding:
    return Finding(outcome, Check.LIVENESS, rule, evidence="\n".join(filter(None, lines)))


def _describe_end(log: RunLog) -> str:
    if has_fault_in_force(log):
        return "at the end of the run"
    return "after all faults had healed" if log.schedule else "at the end of a run without faults"


def _describe_wait(log: RunLog, operations: str) -> str:
    if (standstill := log.recovery.standstill) and standstill.is_cut_short:
        return (
            f"Splitbrain gave up after {standstill.seconds:.0f} s,"
            " because an earlier run with the same error had not recovered"
        )
    wait = f"Splitbrain waited {log.recovery.waited_ns.get(operations, 0) / SECOND:.0f} s"
    return f"{wait}; {ADVICE_RECOVERY_TIMEOUT}" if log.capabilities.runs_adapter_code else wait


def _describe_duration(log: RunLog, start_ns: int, end_ns: int) -> str:
    period = f"from {start_ns / SECOND:.1f} s to {end_ns / SECOND:.1f} s"
    return f"that went on {period}, with {log.max_outage_ns / SECOND:.3g} s allowed; {ADVICE_RECOVERY_TIMEOUT}"


def _make_adapter_finding(operations: str, error: str, *, has_worked: bool) -> Finding:
    if has_worked:
        text = f"{operations} keep raising {error}, so either the adapter is wrong or the store's responses are"
    else:
        text = f"the adapter is wrong: {operations} keep raising {error}"
    finding = _make_finding("responses", [f"{text}. {PROGRAMMING_ERROR_ADVICE}"], Outcome.INFRASTRUCTURE)
    return replace(finding, part=error.partition(":")[0])


# --- The final reads ---


def _check_final_reads(log: RunLog, slumps: SlumpDetector) -> Iterator[Outage]:
    final, period = log.final, (log.recovery.start_ns, log.last_completion_ns)
    if not final.unresponsive_nodes and not final.unread_keys:
        return
    workloads = {workload for workload, _ in final.unresponsive_nodes} or log.plan.workloads
    has_worked = has_read_succeeded(log, workloads)
    if final.adapter_error is not None:
        finding = _make_adapter_finding("final reads", final.adapter_error, has_worked=has_worked)
        yield Outage(finding, Extent.CLUSTER, *period)
        return
    # Some workloads read only at the end. Then the load must have stopped working too.
    has_worked = has_worked or any(slump.goes_on for slump in slumps.list_open_slumps())
    for node, keys in _list_unread_parts(log):
        reads = (each for each in slumps.service.select(is_read=True, node=node) if not keys or keys & {*each.keys})
        yield Outage(
            _make_reads_finding(log, node, is_of_keys=bool(keys)),
            Extent.READS,
            *period,
            served_ns=find_last_answer_ns(reads),
            has_worked=has_worked,
            nodes=(node,) if node else (),
            keys=tuple(keys),
        )


def _list_unread_parts(log: RunLog) -> list[tuple[str, set[str]]]:
    """Returns each silent node, and the unread keys. With neither a node nor keys, a part is the whole cluster."""
    final = log.final
    if 2 * len(final.unread_keys) > final.read_count:
        return [("", set())]
    # If no node serves a workload, such as a queue, that is an outage of its keys.
    silent = {
        node
        for workload, node in final.unresponsive_nodes
        if not final.unread_keys
        or any((workload, other) not in final.unresponsive_nodes for other in log.plan.topology.client_nodes)
    }
    of_keys = [("", set(final.unread_keys))] if final.unread_keys else []
    return [*((node, set[str]()) for node in sorted(silent)), *of_keys]


def _make_reads_finding(log: RunLog, node: str, *, is_of_keys: bool) -> Finding:
    """The clients' error names it. A line in a node's log is only quoted, since nothing shows that it is the cause."""
    final = log.final
    if node:
        workloads = (workload for workload, each in final.unresponsive_nodes if each == node)
        detail = f"{node} served no read of {join_with_and(list(workloads))}"
    else:
        detail = f"{len(final.unread_keys)} of {format_count(final.read_count, 'final read')} failed"
        detail += f" (first key: {final.unread_keys[0]})"
    failed = [op for op in _iter_failed_final_reads(log, node) if op.attempts]
    error, count = next(((each.message, each.count) for each in list_most_frequent_errors(failed)), ("", 0))
    lines = [f"{_describe_end(log)}, {detail}", error and f"the most frequent error: {error}"]
    logged, quoted_node = _list_errors_of_unresponsive_nodes(log), node
    if own := [each for each in logged if each[0] == node or not (node or is_of_keys)]:
        quoted_node, line = min(own, key=lambda each: is_routine_warning(each[1]))
        label = "it has logged" if is_routine_warning(line) else "its first error"
        position = 0 if node else len(lines)
        lines[position:position] = [
            f"{quoted_node} runs, but does not serve",
            f"{label}: {ANSI_COLOUR_CODE.sub('', line)}",
        ]
    extent = "node" if node else "key" if is_of_keys else "all"
    name = "" if TRANSPORT_ERROR.search(error) or count < MIN_NAMING_SHARE * len(failed) else error_signature(error)
    finding = _make_finding("reads", [*lines, _describe_wait(log, "reads")])
    finding = replace(finding, part="/".join(filter(None, [extent, name])), node=quoted_node)
    return add_outage_aliases(log.plan, finding, [line for _, line in logged])


def _list_errors_of_unresponsive_nodes(log: RunLog) -> list[tuple[str, str]]:
    """Returns each (node, error) that may explain why a node does not respond: no healthy node has logged it too."""
    if log.nodes.logs is None:
        return []
    unresponsive, errors = {node for _, node in log.final.unresponsive_nodes}, log.nodes.logs.last_errors
    harmless = {error_signature(error) for node in errors.keys() - unresponsive for error in errors[node]}
    nodes = sorted(unresponsive & errors.keys())
    return [(node, error) for node in nodes for error in errors[node] if error_signature(error) not in harmless]


def _iter_failed_final_reads(log: RunLog, node: str) -> Iterator[FailedOperation]:
    """With a node, it keeps only the attempts there."""
    for op in log.operations.failed:
        if op.at_ns > log.recovery.start_ns and op.f == WORKLOADS[op.workload].final:
            yield replace(op, attempts=tuple(attempt for attempt in op.attempts if node in {"", attempt.node}))


# --- The load after the last fault ---


def _check_final_updates(log: RunLog, service: ServiceLog) -> Iterator[Outage]:
    stuck, start_ns = log.recovery.stuck_workloads or [], log.recovery.start_ns
    for name in stuck:
        if not (failed := _list_failed_final_updates(log, name)):
            continue
        updates = [each for each in service.select(is_read=False) if each.kind.workload == name]
        replies = [each for each in updates if each.error is not None and each.completed_ns > start_ns]
        lines = [
            f"{_describe_end(log)}, updates of {name} kept failing",
            f"{len(failed)} updates failed",
            _describe_wait(log, "updates"),
        ]
        is_proved = sum(not op.adapter_error for op in failed) >= MIN_FAILED_UPDATES
        yield Outage(
            _make_finding("updates", lines),
            Extent.UPDATES,
            start_ns,
            log.last_completion_ns,
            served_ns=log.recovery.last_update_ns.get(name, 0),
            has_worked=is_proved and name in log.recovery.last_update_ns,
            workloads=(name,),
            replies=replies,
            is_shown_by=lambda rest: len(rest) >= MIN_FAILED_UPDATES,
        )


def _list_failed_final_updates(log: RunLog, name: str) -> list[FailedOperation]:
    kinds = list_proving_updates(WORKLOADS[name])
    return [
        op
        for op in log.operations.failed
        if op.workload == name and op.f in kinds and op.at_ns > log.recovery.start_ns
        if not is_normal_rejection(WORKLOADS[name], op.attempts)
    ]


def _check_slumps(log: RunLog, slumps: SlumpDetector) -> Iterator[Outage]:
    for slump in slumps.list_open_slumps():
        if not _has_lasted(log, slump, slump.replies):
            continue
        operations, node = slump.service.operations, slump.service.node
        start_ns = max(slump.replies[0].invoked_ns, log.last_heal_ns)
        replies = [reply for reply in slump.replies if reply.invoked_ns >= start_ns]
        share, end_ns = Share.of(replies), replies[-1].invoked_ns
        count, seen = f"{share.answered} of {share.total} {operations}", slump.seen
        lines = [
            f"{_describe_end(log)}, {f'{node} answered {count}' if node else f'{count} were answered'}",
            f"before, {seen.answered} of {seen.total} were{', and all nodes served at once' if node else ''}",
            describe_most_frequent_error(replies),
            _describe_duration(log, start_ns, end_ns),
        ]
        finding, served_ns = _make_finding("node" if node else "operation", lines), max(0, slump.last_answer_ns)
        yield Outage(
            replace(finding, part=slump.service.kind, node=node, window_ns=(served_ns, end_ns)),
            Extent.SERVICE,
            start_ns,
            end_ns,
            served_ns,
            nodes=(node,) if node else (),
            replies=replies,
            is_shown_by=partial(_has_lasted, log, slump),
            slump=slump,
        )


def _has_lasted(log: RunLog, slump: Slump, replies: Sequence[Reply]) -> bool:
    """The requests after the recovery timeout must show the slump by themselves. Earlier ones may rightly fail."""
    if not (rest := slump.replay(replies)).replies:
        return False
    deadline_ns = max(rest.replies[0].invoked_ns, log.last_heal_ns) + log.max_outage_ns
    late = Share.of([reply for reply in rest.replies if reply.invoked_ns > deadline_ns])
    return rest.goes_on and late.is_below(rest.usual)


def _check_keys(log: RunLog, slumps: SlumpDetector) -> Iterator[Outage]:
    for streak in slumps.list_stuck_keys():
        failures = [each for each in streak.failures if each.invoked_ns >= log.last_heal_ns]
        if not _has_stayed_stuck(log, failures):
            continue
        first_ns, start_ns, end_ns = streak.failures[0].invoked_ns, failures[0].invoked_ns, failures[-1].invoked_ns
        lines = [
            f"{_describe_end(log)}, key {streak.key} of {streak.workload} could not be updated",
            f"its last {len(streak.failures)} updates failed, while {streak.others.answered} of other keys succeeded",
            describe_most_frequent_error(failures),
            _describe_duration(log, start_ns, end_ns),
        ]
        yield Outage(
            replace(_make_finding("key", lines), key=streak.key, window_ns=(first_ns, end_ns)),
            Extent.KEY,
            start_ns,
            end_ns,
            first_ns,
            has_worked=streak.has_worked,
            keys=(streak.key,),
            workloads=(streak.workload,),
            replies=failures,
            is_shown_by=partial(_has_stayed_stuck, log),
        )


def _has_stayed_stuck(log: RunLog, failures: Sequence[Reply]) -> bool:
    return len(failures) >= MIN_FAILED_UPDATES and failures[-1].invoked_ns - failures[0].invoked_ns > log.max_outage_ns


# --- The members ---


def _check_members(log: RunLog) -> Iterator[Outage]:
    period = log.recovery.start_ns, log.last_completion_ns
    for node in sorted(log.nodes.down):
        lines = [f"{node} is still down at the end of the run"]
        if exit_count := sum(each.event.node == node for each in log.nodes.recorded_exits):
            lines.append(f"it has exited {format_count(exit_count, 'time')}; see its log in nodes/{node}/")
        lines += [ADVICE_RECOVERY_TIMEOUT, "this is no violation, since no client has missed it"]
        finding = replace(_make_finding("down", lines, Outcome.INCONCLUSIVE), node=node)
        yield Outage(finding, Extent.PORT, *period, served_ns=period[0], nodes=(node,))
    if log.recovery.has_lacked_probe:
        yield Outage(_make_finding("restart", NO_PROBE, Outcome.INCONCLUSIVE), Extent.MEMBERSHIP, *period)


def _check_heals(log: RunLog) -> Iterator[Outage]:
    for each in list_unconfirmed_recoveries(log):
        allowed_ns = round(MIN_CALM_HEAL_SHARE * each.waited_ns)
        if not each.awaits_ports and each.calm_ns >= allowed_ns:
            details = each.reason, f"Splitbrain waited {each.calm_ns / SECOND:.0f} s; {ADVICE_RECOVERY_TIMEOUT}"
            finding = _make_heal_finding(log, each.fault, details)
            yield Outage(finding, Extent.MEMBERSHIP, *each.calm, each.heal.at, allowed_ns)
    for step in log.faults.steps:
        if step.phase == FaultPhase.HEAL_FAILED and _is_undone_by_store(log, fault := log.fault_by_id(step.fault)):
            details = str(step.evidence.get("reason", "")), "the adapter or the store may be the reason"
            yield Outage(_make_heal_finding(log, fault, details), Extent.MEMBERSHIP, step.at, step.at, step.at)


def _make_heal_finding(log: RunLog, fault: Fault, details: Collection[str]) -> Finding:
    headline = f"the cluster did not recover from {fault.id} ({describe_fault_with_actual_target(log, fault)})"
    return replace(_make_finding("recovery", [headline, *details], Outcome.INCONCLUSIVE), part=fault.family)


def _is_undone_by_store(log: RunLog, fault: Fault) -> bool:
    return fault.family in log.plan.custom_faults or FAULT_TYPES[fault.family].changes_membership
