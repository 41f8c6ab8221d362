"""Judges whether a store serves again after its faults. What worked before must work again.

The store gets the *recovery timeout* from each restart or heal, while no other fault is in force, and whether or not a
port is open (`harness/record/calm_periods.py`). At the end of a run it also gets the overtime, which tells slow
recovery from none. These are the failures:

| signature | the store |
|---|---|
| `liveness/responses/ERROR` | sends responses that the adapter cannot read, or the adapter is wrong |
| `liveness/reads` | serves no final read of some key, or at some node |
| `liveness/updates` | serves no update of some workload |
| `liveness/node/reads`, `liveness/node/updates` | has a node that stays in a slump (`slumps.py`) |
| `liveness/operation/KIND` | stays in a slump with one kind of operation |
| `liveness/key` | has a key that stays stuck |
| `liveness/down` | has a member that is down, although no client has missed it |
| `liveness/recovery/FAULT` | did not undo a fault, such as the removal of a member |
| `liveness/slow` | recovered, but too late |

One outage shows in several rows, and the first of them names it. Nothing else hides a row, since the user may have
marked the other failure: a stuck key says nothing about a late restart, nor a slump of updates about a node's reads.

Such a failure is a violation only if there is no *doubt*, and otherwise unexplained. These are doubts:

- The request has never worked, or the adapter raises. The adapter may have a wrong path or password.
- The store answers, but more slowly. No guarantee limits latency.
- Its rejections may be conflicts, or its usual share of answers is only presumed.
- A minority of the nodes is down after exits. The others should serve, unless the store has shards.
- It has missed only the default timeout, which nobody has promised.
- The run has cut short the wait for a standstill that the search knew (`harness/driver/standstills.py`).
- This machine has stalled or was busy, but not enough to account for it, or the end of some fault was not confirmed.

Only evidence sets a failure aside: a node has damaged files, exits keep that node or a majority down and are reported
themselves, or a measured stall or load of this machine accounts for the time (`slowdowns.py`). The run then passes with
a caveat, or misses a pass criterion.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.adapters.clients.adapter_bugs import PROGRAMMING_ERROR_ADVICE
from splitbrain.harness.analysis.corrupted_nodes import make_finding_for_corrupted_node
from splitbrain.harness.analysis.late_recoveries import Delay, list_late_recoveries, list_unconfirmed_recoveries
from splitbrain.harness.analysis.logged_errors import list_errors_of_unresponsive_nodes
from splitbrain.harness.analysis.slowdowns import explain_delay, explain_timeouts, has_stalled, measure_stall_ns
from splitbrain.harness.analysis.slump_causes import MIN_FAILED_UPDATES, find_causes
from splitbrain.harness.analysis.slumps import (
    KeyStreak,
    Share,
    Slump,
    SlumpDetector,
    describe_most_frequent_error,
    is_slowness,
)
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.spec import EXTERNAL_CLUSTER
from splitbrain.harness.diagnosis.error_signature import compute_error_signatures
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.nodes.error_lines import ANSI_COLOUR_CODE, is_routine_warning
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.answers import has_read_succeeded, is_normal_rejection, list_proving_updates
from splitbrain.harness.record.calm_periods import (
    find_crash_loop_start_ns,
    find_nodes_down_by_exits,
    has_fault_in_force,
    has_lost_majority,
)
from splitbrain.harness.record.client_errors import FailedOperation, list_most_frequent_errors
from splitbrain.harness.record.fault_history import describe_fault_with_actual_target, phases_reached_by_each_fault
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS

SLOW_RULE = "slow"
# The last request of a wait is sent a little before its end.
MIN_WAITED_SHARE = 0.8
MIN_FAIR_HEAL_SHARE = 0.4
CUT_SHORT = "the store may only recover slowly; `replay` waits in full"
NO_PROBE = (
    "after the final restart, reads did not return their earlier results in time",
    "the store may have waited for an update; add the workload register or append, which can send one",
)


def check_liveness(log: RunLog, slumps: SlumpDetector, exited_nodes: Collection[str]) -> list[Finding]:
    """The exits of `exited_nodes` are failures of their own."""
    if log.ending.interrupted or log.findings_of_checks(Check.INFRASTRUCTURE_ERROR):
        return []
    if recorded := log.findings_of_checks(Check.LIVENESS):  # Release 1.2 has stored these in place of their facts.
        return [] if log.has_node_failure else recorded
    down = find_nodes_down_by_exits(log).intersection(exited_nodes).union(log.nodes.abandoned)
    delays = list_late_recoveries(log, slumps)
    findings = [] if log.has_node_failure else list(_check_early_end(log))
    # The other nodes may need the abandoned ones, and have not had the whole recovery timeout.
    if findings or log.has_node_failure or not log.ending.completed or log.nodes.abandoned:
        delays = [delay for delay in delays if delay.has_ended]
    else:
        findings = _check_end(log, slumps, down)
    return [*findings, *_check_delays(log, [delay for delay in delays if not _is_part_of(delay, findings)], down)]


def _check_early_end(log: RunLog) -> Iterator[Finding]:
    if stuck := log.recovery.stuck_step:
        yield Finding(Outcome.VIOLATION, Check.LIVENESS, stuck[0], evidence=stuck[1])
    elif failure := log.operations.adapter_failure:
        workload, f, error = failure
        has_worked = any(each[1:] == (workload, f, "ok") for each in log.operations.completions)
        yield _make_adapter_finding(f"{f} operations", error, has_worked=has_worked)


def _check_end(log: RunLog, slumps: SlumpDetector, down: Collection[str]) -> list[Finding]:
    """Returns the findings on what never came back."""
    findings = list(_check_final_reads(log, slumps, down))
    if any(finding.is_failure for finding in findings):
        return findings
    updates = list(_check_final_updates(log))
    findings += updates
    if not has_lost_majority(log, down):
        findings += _check_slumps(log, slumps, down, (log.recovery.stuck_workloads or ()) if updates else ())
    findings += _check_members(log, {*down, *(each.node for each in findings if each.rule == "node")})
    if not any(finding.rule in {"updates", "node", "down"} for finding in findings):  # Membership needs all of these.
        findings += _check_heals(log, down)
    return findings


def _judge(log: RunLog, rule: str, lines: Sequence[str], doubt: str | None = None, **fields: Any) -> Finding:
    doubt = doubt or _find_general_doubt(log)
    if rule != SLOW_RULE and (standstill := log.recovery.standstill) and standstill.is_cut_short:
        doubt = doubt or CUT_SHORT
    outcome = Outcome.INCONCLUSIVE if doubt else Outcome.VIOLATION
    evidence = "\n".join([*lines, f"this is no violation, since {doubt}"] if doubt else lines)
    return replace(Finding(outcome, Check.LIVENESS, rule, evidence=evidence), **fields)


def _find_general_doubt(log: RunLog) -> str | None:
    if has_stalled(log):
        return f"this machine stalled for {log.machine.worst_stall_ns / SECOND:.0f} s during the run"
    if has_fault_in_force(log):
        return "a fault was still in force"
    awaiting_ports = {recovery.fault.id for recovery in list_unconfirmed_recoveries(log) if recovery.awaits_ports}
    for fault, phases in phases_reached_by_each_fault(log).items():
        if FaultPhase.HEALED in phases and FaultPhase.HEAL_CONFIRMED not in phases and fault not in awaiting_ports:
            return f"the end of {fault} was not confirmed"
    return None


def _is_set_aside(log: RunLog, start_ns: int) -> bool:
    """Returns whether a failure that has lasted from `start_ns` to the end says nothing about the store."""
    if any(step.phase == FaultPhase.HEAL_FAILED for step in log.faults.steps):
        return True
    period = start_ns, log.last_completion_ns
    return measure_stall_ns(log, *period) > 0 and explain_delay(log, *period, log.max_outage_ns) is not None


def _describe_end(log: RunLog) -> str:
    return "after all faults had healed" if log.schedule else "at the end of a run without faults"


def _describe_wait(log: RunLog, operations: str) -> str:
    if (standstill := log.recovery.standstill) and standstill.is_cut_short:
        return (
            f"Splitbrain gave up after {standstill.seconds:.0f} s without a success,"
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
    name = error.partition(":")[0]
    return Finding(
        Outcome.INFRASTRUCTURE, Check.LIVENESS, "responses", name, evidence=f"{text}. {PROGRAMMING_ERROR_ADVICE}"
    )


# --- What never came back ---


def _check_final_reads(log: RunLog, slumps: SlumpDetector, down: Collection[str]) -> Iterator[Finding]:
    final = log.final
    unresponsive, corrupted = {node for _, node in final.unresponsive_nodes}, find_corrupted_nodes(log)
    if not unresponsive and not final.unread_keys:
        return
    workloads = {workload for workload, _ in final.unresponsive_nodes} or log.plan.workloads
    has_worked = has_read_succeeded(log, workloads)
    if final.adapter_error is not None:
        yield _make_adapter_finding("final reads", final.adapter_error, has_worked=has_worked)
        return
    silent = unresponsive - corrupted - set(down)
    # A node with damaged files or exits may stop responding, but the other nodes should still serve every key.
    lacks_keys = final.unread_keys and (unresponsive & corrupted or not has_lost_majority(log, down))
    if unresponsive and not silent and not lacks_keys:
        for node in sorted(unresponsive - set(down)):
            yield make_finding_for_corrupted_node(node, [f"{node} runs, but does not serve"])
        return
    if _is_set_aside(log, log.recovery.start_ns):
        return
    # Some workloads read only at the end. Then the load must have stopped working too.
    has_stopped = any(slump.goes_on for slump in slumps.list_open_slumps())
    doubt = None if has_worked or has_stopped else "such a read has never succeeded"
    doubt = doubt or (None if silent else _doubt_down_nodes(down))
    lines = _describe_missing_reads(log)
    errors = list_errors_of_unresponsive_nodes(log)
    if not errors:
        yield _judge(log, "reads", lines, doubt, node="" if final.unread_keys else min(silent))
        return
    node, error = min(errors, key=lambda each: is_routine_warning(each[1]))
    label = "it has logged" if is_routine_warning(error) else "its first error"
    lines[:0] = [f"{node} runs, but does not serve", f"{label}: {ANSI_COLOUR_CODE.sub('', error)}"]
    part = "" if is_routine_warning(error) else compute_error_signatures(error).current
    first = compute_error_signatures(errors[0][1])  # Earlier releases named it after that, routine or not.
    earlier = first.earlier if first.current == part else first.current
    yield _judge(log, "reads", lines, doubt, part=part, node=node, earlier_error=earlier)


def _describe_missing_reads(log: RunLog) -> list[str]:
    if unread := log.final.unread_keys:
        detail = f"{len(unread)} of {format_count(log.final.read_count, 'final read')} failed (first key: {unread[0]})"
    else:
        detail = " and ".join(f"{node} served no read of {workload}" for workload, node in log.final.unresponsive_nodes)
    headline = f"{_describe_end(log)}, {detail}"
    if not has_stalled(log):
        headline += ", though this machine itself did not stall"
    errors = list_most_frequent_errors(_iter_failed_final_reads(log))
    return [
        headline,
        *(f"the most frequent error: {error.message}" for error in errors[:1]),
        _describe_wait(log, "reads"),
    ]


def _iter_failed_final_reads(log: RunLog) -> Iterator[FailedOperation]:
    """Keeps only the attempts at unresponsive nodes, unless some key could not be read from any node."""
    for op in log.operations.failed:
        if op.at_ns > log.recovery.start_ns and op.f == WORKLOADS[op.workload].final:
            nodes = {node for workload, node in log.final.unresponsive_nodes if workload == op.workload}
            attempts = tuple(attempt for attempt in op.attempts if log.final.unread_keys or attempt.node in nodes)
            yield replace(op, attempts=attempts)


def _check_final_updates(log: RunLog) -> Iterator[Finding]:
    stuck = log.recovery.stuck_workloads
    # A store may turn read-only to protect damaged files.
    if not stuck or find_corrupted_nodes(log) or _is_set_aside(log, log.recovery.start_ns):
        return
    failed = {name: _list_failed_final_updates(log, name) for name in stuck}
    counts = {name: sum(not op.adapter_error for op in ops) for name, ops in failed.items()}
    proved = [name for name in stuck if counts[name] >= MIN_FAILED_UPDATES and name in log.recovery.last_update_ns]
    if not any(failed.values()):
        return
    doubt = None
    if not proved:
        doubt = "they have never worked, too few were sent, or the adapter raised; see the client errors"
    lines = [
        f"{_describe_end(log)}, reads succeeded, but updates of {join_with_and(proved or stuck)} kept failing",
        f"{sum(len(failed[name]) for name in proved or stuck)} updates failed",
        _describe_wait(log, "updates"),
    ]
    yield _judge(log, "updates", lines, doubt or _doubt_external_cluster(log))


def _list_failed_final_updates(log: RunLog, name: str) -> list[FailedOperation]:
    kinds = list_proving_updates(WORKLOADS[name])
    return [
        op
        for op in log.operations.failed
        if op.workload == name and op.f in kinds and op.at_ns > log.recovery.start_ns
        if not is_normal_rejection(WORKLOADS[name], op.attempts)
    ]


def _doubt_external_cluster(log: RunLog) -> str | None:
    is_untouched = log.plan.cluster == EXTERNAL_CLUSTER and not log.faults.steps
    return "an external cluster may be full, or have other users" if is_untouched else None


def _check_slumps(
    log: RunLog, slumps: SlumpDetector, down: Collection[str], stuck_workloads: Collection[str]
) -> Iterator[Finding]:
    causes = find_causes(log, slumps, down, stuck_workloads)
    findings = {slump.service: _judge_slump(log, slump, down) for slump in causes.slumps}
    # Of a workload's kinds, the first is the plainest. So the mark of a lesser failure hides no worse.
    chosen: dict[tuple[bool, bool, bool, str], Finding] = {}
    for service, finding in findings.items():
        if finding:
            chosen.setdefault((finding.is_violation, finding.is_failure, service.is_read, service.workload), finding)
    yield from chosen.values()
    for streak in causes.keys:
        if not _is_set_aside(log, max(streak.failures[0][0], log.last_heal_ns)):
            yield _judge_stuck_key(log, streak, down)
            return


def _judge_slump(log: RunLog, slump: Slump, down: Collection[str]) -> Finding | None:
    operations, node = slump.service.operations, slump.service.node
    start_ns = max(slump.replies[0].invoked_ns, log.last_heal_ns)
    replies = [reply for reply in slump.replies if reply.invoked_ns >= start_ns]
    share, end_ns = Share.of(replies), replies[-1].invoked_ns
    is_only_slower = is_slowness(replies)
    if _is_set_aside(log, start_ns):
        return None
    if is_only_slower and (excuse := explain_timeouts(log, start_ns, end_ns, has_coped=slump.usual == slump.seen)):
        evidence = f"required as many as before, observed {share.answered} of {share.total}; {excuse}"
        return Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject=f"{operations} in time", evidence=evidence)
    count = f"{share.answered} of {share.total} {operations}"
    lines = [
        f"{_describe_end(log)}, {f'{node} answered {count}' if node else f'{count} were answered'}",
        f"before, {slump.seen.answered} of {slump.seen.total} were{', and all nodes served at once' if node else ''}",
        describe_most_frequent_error(reply.error for reply in replies),
        _describe_duration(log, start_ns, end_ns),
    ]
    doubt = "the store may only have become slower" if is_only_slower else slump.find_doubt(replies)
    doubt = doubt or _doubt_failures(log, start_ns, end_ns, down)
    rule, window_ns = "node" if node else "operation", (max(0, slump.last_answer_ns), end_ns)
    return _judge(log, rule, lines, doubt, part=slump.service.kind, node=node, window_ns=window_ns)


def _doubt_down_nodes(down: Collection[str]) -> str | None:
    return f"the other nodes may need {join_with_and(sorted(down))}, which kept exiting" if down else None


def _doubt_failures(log: RunLog, start_ns: int, end_ns: int, down: Collection[str]) -> str | None:
    if down:
        return _doubt_down_nodes(down)
    failed = [op for op in log.operations.failed if op.at_ns >= start_ns]
    if 2 * sum(bool(op.adapter_error) for op in failed) > len(failed):
        return "the adapter raised programming errors; see the client errors"
    if not log.recovery.declared_timeout_seconds and end_ns - start_ns < MIN_WAITED_SHARE * log.longest_wait_ns:
        return "the load ended before the overtime"
    return _doubt_external_cluster(log)


def _judge_stuck_key(log: RunLog, streak: KeyStreak, down: Collection[str]) -> Finding:
    failures = [(at_ns, error) for at_ns, error in streak.failures if at_ns >= log.last_heal_ns]
    start_ns, end_ns = failures[0][0], failures[-1][0]
    lines = [
        f"{_describe_end(log)}, key {streak.key} of {streak.workload} could not be updated",
        f"its last {len(streak.failures)} updates failed, while {streak.others.answered} of other keys succeeded",
        describe_most_frequent_error(error for _, error in failures),
        _describe_duration(log, start_ns, end_ns),
    ]
    doubt = _doubt_failures(log, start_ns, end_ns, down) if streak.has_worked else "no update of it has ever worked"
    return _judge(log, "key", lines, doubt, key=streak.key, window_ns=(streak.failures[0][0], end_ns))


def _check_members(log: RunLog, reported_nodes: Collection[str]) -> Iterator[Finding]:
    for node in sorted(set(log.nodes.down).difference(reported_nodes)):
        lines = [f"{node} is still down at the end of the run"]
        if exit_count := sum(each.event.node == node for each in log.nodes.recorded_exits):
            lines.append(f"it has exited {format_count(exit_count, 'time')}; see its log in nodes/{node}/")
        if node in find_corrupted_nodes(log):
            yield make_finding_for_corrupted_node(node, lines)
        else:
            yield _judge(log, "down", [*lines, ADVICE_RECOVERY_TIMEOUT], "no client has missed it", node=node)
    if log.recovery.has_lacked_probe:
        yield Finding(Outcome.INCONCLUSIVE, Check.LIVENESS, "restart", evidence="\n".join(NO_PROBE))


def _check_heals(log: RunLog, down: Collection[str]) -> Iterator[Finding]:
    if find_corrupted_nodes(log):  # Every node takes part in a change of members.
        return
    exit_ns = find_crash_loop_start_ns(log, down)
    failures = [
        (each.fault, each.reason, f"Splitbrain waited {each.calm_ns / SECOND:.0f} s; {ADVICE_RECOVERY_TIMEOUT}")
        for each in list_unconfirmed_recoveries(log)
        if not each.awaits_ports and each.fair_share >= MIN_FAIR_HEAL_SHARE and each.end.at < exit_ns
    ]
    for step in (step for step in log.faults.steps if step.at < exit_ns):
        if step.phase == FaultPhase.HEAL_FAILED and _is_undone_by_store(log, fault := log.fault_by_id(step.fault)):
            failures.append((fault, str(step.evidence.get("reason", "")), "the adapter or the store may be the reason"))
    for fault, *details in failures[:1]:
        headline = f"the cluster did not recover from {fault.id} ({describe_fault_with_actual_target(log, fault)})"
        evidence = "\n".join(filter(None, [headline, *details]))
        yield Finding(Outcome.INCONCLUSIVE, Check.LIVENESS, "recovery", fault.family, evidence=evidence)


def _is_undone_by_store(log: RunLog, fault: Fault) -> bool:
    return fault.family in log.plan.custom_faults or FAULT_TYPES[fault.family].changes_membership


# --- What came back too late ---


def _is_part_of(delay: Delay, findings: Sequence[Finding]) -> bool:
    """Returns whether a delay is only the beginning of an outage that one of these findings reports."""
    if delay.has_ended:
        return False
    if not delay.starting_nodes:
        return any(each.is_failure and each.rule not in {"down", "restart", "recovery"} for each in findings)
    return any(finding.rule in {"reads", "responses"} or finding.node in delay.starting_nodes for finding in findings)


def _check_delays(log: RunLog, delays: Sequence[Delay], down: Collection[str]) -> Iterator[Finding]:
    exit_ns = find_crash_loop_start_ns(log, down)  # From then on, the store may have waited for those nodes.
    delays = [
        each for each in delays if not each.excuse and each.start_ns + min(each.length_ns, log.max_outage_ns) < exit_ns
    ]
    if not delays:
        return
    delay = max(delays, key=lambda each: each.length_ns)
    is_promised = bool(log.recovery.declared_timeout_seconds) and delay.length_ns > log.max_outage_ns
    limit = "its adapter allows" if log.recovery.declared_timeout_seconds else "the default timeout is"
    lines = [
        f"the store recovered, but {delay.describe()}",
        *delay.details,
        f"{limit} {log.max_outage_ns / SECOND:.3g} s; {ADVICE_RECOVERY_TIMEOUT}",
    ]
    doubt = (delay.doubt or _doubt_external_cluster(log)) if is_promised else "the adapter promises no shorter time"
    yield _judge(
        log, SLOW_RULE, lines, doubt, node=delay.node, window_ns=(delay.start_ns, delay.start_ns + delay.length_ns)
    )
