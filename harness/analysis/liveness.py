"""Decides whether the store has violated liveness when reads or updates fail at the end of a run.

The store is blamed only if every other cause is ruled out:

- Every fault is confirmed as healed.
- No node has died by itself.
- The infrastructure has worked, and the harness has not stalled.
- The adapter works: the same operations have succeeded before, and do not raise programming errors now.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from splitbrain.harness.adapters.clients.adapter_bugs import PROGRAMMING_ERROR_ADVICE
from splitbrain.harness.analysis.corrupted_nodes import make_finding_for_corrupted_node
from splitbrain.harness.analysis.logged_errors import list_errors_of_unresponsive_nodes
from splitbrain.harness.analysis.pass_criteria import MAX_HARNESS_STALL_NS
from splitbrain.harness.analysis.recovery import (
    ADVICE_RECOVERY_TIMEOUT,
    find_slow_recoveries,
    is_normal_rejection,
    list_proving_updates,
)
from splitbrain.harness.config.plan import EXTERNAL_CLUSTER
from splitbrain.harness.diagnosis.error_signature import compute_error_signatures
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.nodes.error_lines import ANSI_COLOUR_CODE, is_routine_warning
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.client_errors import FailedOperation, list_most_frequent_errors
from splitbrain.harness.record.fault_history import list_started_faults
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS

FIRST_START_RULE = "first-start"
SLOW_RULE = "slow"
# Fewer failures could be bad luck, such as transactions that conflict.
MIN_FAILED_UPDATES = 10


def check_liveness(log: RunLog, exited_nodes: set[str]) -> list[Finding]:
    """Returns the findings about the worst of these: missing reads, missing updates and slow recovery."""
    if log.nodes.abandoned:  # The other nodes may need them, and have not had the whole recovery timeout.
        return []
    if log.final.unread_keys or log.final.unresponsive_nodes:
        return _check_missing_reads(log, exited_nodes)
    if log.recovery.stuck_workloads:
        return _check_missing_updates(log, log.recovery.stuck_workloads)
    slow = find_slow_recoveries(log)
    if slow and log.recovery.declared_timeout_seconds and _had_fair_chance_to_recover(log):
        operations, late_ns = max(slow.items(), key=lambda item: item[1])
        lines = [
            f"the store recovered, but {operations} failed for at least {late_ns / SECOND:.1f} s after the faults",
            f"its adapter allows {log.max_outage_ns / SECOND:g} s; {ADVICE_RECOVERY_TIMEOUT}",
        ]
        return [Finding(Outcome.VIOLATION, Check.LIVENESS, SLOW_RULE, evidence="\n".join(lines))]
    return []


def check_down_members(log: RunLog, exited_nodes: set[str]) -> Iterator[Finding]:
    """Prevents a pass if a member is down, although the final reads have succeeded."""
    reported = exited_nodes | {node for _, node in log.final.unresponsive_nodes}
    for node in sorted(set(log.nodes.down) - reported):
        lines = [f"{node} is still down at the end of the run"]
        if crash_count := sum(crash.node == node for crash in log.nodes.excused_crashes):
            lines.append(f"it has exited {format_count(crash_count, 'time')}; see its log in nodes/{node}/")
        if node in find_corrupted_nodes(log):
            yield make_finding_for_corrupted_node(node, lines)
        else:
            evidence = "\n".join([*lines, ADVICE_RECOVERY_TIMEOUT])
            yield Finding(Outcome.INCONCLUSIVE, Check.UNRESPONSIVE_NODE, node=node, evidence=evidence)


def _check_missing_updates(log: RunLog, workloads: list[str]) -> list[Finding]:
    """Returns a violation if the store is provably to blame. Otherwise a coverage requirement prevents a pass."""
    # A store may turn read-only to protect damaged files.
    if not _had_fair_chance_to_recover(log) or find_corrupted_nodes(log):
        return []
    if log.plan.cluster == EXTERNAL_CLUSTER and not log.faults.steps:  # It may be full, or have other users.
        return []
    counts = {name: _count_failed_final_updates(log, name) for name in workloads if name in log.recovery.last_update_ns}
    proved = {name: count for name, count in counts.items() if count >= MIN_FAILED_UPDATES}
    if not proved:
        return []
    lines = [
        f"{_describe_end(log)}, reads succeeded, but updates of {join_with_and(list(proved))} kept failing",
        f"{sum(proved.values())} updates failed",
        _describe_wait(log, "updates"),
    ]
    return [Finding(Outcome.VIOLATION, Check.LIVENESS, "updates", evidence="\n".join(lines))]


def _count_failed_final_updates(log: RunLog, name: str) -> int:
    kinds = list_proving_updates(WORKLOADS[name])
    failed = [
        op for op in log.operations.failed if op.workload == name and op.f in kinds and op.at_ns > log.recovery.start_ns
    ]
    return sum(not op.adapter_error and not is_normal_rejection(WORKLOADS[name], op.attempts) for op in failed)


def _describe_end(log: RunLog) -> str:
    return "after all faults had healed" if log.schedule else "at the end of a run without faults"


def _describe_wait(log: RunLog, operations: str) -> str:
    wait = f"Splitbrain waited {log.recovery.waited_ns.get(operations, 0) / SECOND:.0f} s"
    return f"{wait}; {ADVICE_RECOVERY_TIMEOUT}" if log.capabilities.runs_adapter_code else wait


def _check_missing_reads(log: RunLog, exited_nodes: set[str]) -> list[Finding]:
    """Returns findings for the reads at the end of the run that got no response.

    The nodes in `exited_nodes` have already been reported for exiting, so they are not reported again for failing to
    respond.
    """
    if log.final.adapter_error is not None:
        evidence = (
            f"final reads keep raising {log.final.adapter_error}, so either the adapter is wrong or the store has not"
            f" recovered. {PROGRAMMING_ERROR_ADVICE}"
        )
        return [Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, evidence=evidence)]
    unresponsive = {node for _, node in log.final.unresponsive_nodes}
    corrupted = find_corrupted_nodes(log)
    # A node whose disk was corrupted on purpose is allowed to stop responding, but the other nodes must still serve
    # every key. So the corruption is no excuse if some keys could not be read from any node (`unread_keys`).
    is_more_than_corruption = bool(log.final.unread_keys and unresponsive & corrupted)
    if unresponsive and unresponsive <= exited_nodes | corrupted and not is_more_than_corruption:
        return [
            make_finding_for_corrupted_node(node, [f"{node} runs, but does not serve"])
            for node in sorted(unresponsive - exited_nodes)
        ]
    workloads = {workload for workload, _ in log.final.unresponsive_nodes} or log.plan.workloads
    is_proved = _had_fair_chance_to_recover(log) and has_read_succeeded(log, workloads)
    if errors := list_errors_of_unresponsive_nodes(log):
        return [_finding_with_logged_error(log, errors, is_proved=is_proved)]
    if is_proved:
        node = "" if log.final.unread_keys else min(unresponsive - exited_nodes - corrupted)
        return [Finding(Outcome.VIOLATION, Check.LIVENESS, "reads", node=node, evidence=_describe_missing_reads(log))]
    # The reads at the end of the run have failed, but the store is not provably to blame. So report no violation. The
    # run still cannot pass without those reads, and will end as inconclusive.
    return []


def _finding_with_logged_error(log: RunLog, errors: list[tuple[str, str]], *, is_proved: bool) -> Finding:
    """Returns a finding for a node that is running but unresponsive, with the likely cause quoted from its log."""
    node, error = min(errors, key=lambda each: is_routine_warning(each[1]))
    label = "it has logged" if is_routine_warning(error) else "its first error"
    evidence = f"{node} runs, but does not serve\n{label}: {ANSI_COLOUR_CODE.sub('', error)}"
    if not is_proved:
        return Finding(Outcome.INCONCLUSIVE, Check.UNRESPONSIVE_NODE, node=node, evidence=evidence)
    evidence += f"\n{_describe_missing_reads(log)}"
    part = "" if is_routine_warning(error) else compute_error_signatures(error).current
    first = compute_error_signatures(errors[0][1])  # Earlier releases named it after that, routine or not.
    earlier = first.earlier if first.current == part else first.current
    return Finding(
        Outcome.VIOLATION, Check.LIVENESS, "reads", part, node=node, evidence=evidence, earlier_error=earlier
    )


def has_read_succeeded(log: RunLog, workloads: Collection[str]) -> bool:
    """Returns whether the adapter has shown during the run that it can read from the store.

    If no read has ever succeeded, the store may be fine: the adapter may have a wrong path or password.
    """
    if not log.capabilities.runs_adapter_code:
        return True
    succeeded = {(workload, f) for _, workload, f, type_ in log.operations.completions if type_ == "ok"}
    for workload in workloads:
        final_read = WORKLOADS[workload].final
        if (workload, final_read) in succeeded:
            return True
        # Some workloads read only at the very end of the run, so they have no earlier read to show that the adapter
        # works. For those workloads, accept any successful operation as proof.
        if final_read not in WORKLOADS[workload].kinds and any(name == workload for name, _ in succeeded):
            return True
    return False


def _had_fair_chance_to_recover(log: RunLog) -> bool:
    """Returns whether the store had every chance to recover, so that it can be blamed for not responding.

    The run must have completed, with all faults healed. There must have been no node failure, no infrastructure error,
    and no long stall of the harness.
    """
    if not log.ending.completed or log.ending.interrupted or log.has_node_failure:
        return False
    if log.findings_of_checks(Check.INFRASTRUCTURE_ERROR) or log.machine.worst_stall_ns >= MAX_HARNESS_STALL_NS:
        return False
    healed = {step.fault for step in log.faults.steps if step.phase == FaultPhase.HEAL_CONFIRMED}
    return all(fault.id in healed for fault in list_started_faults(log))


def _describe_missing_reads(log: RunLog) -> str:
    if unread := log.final.unread_keys:
        detail = f"{len(unread)} of {format_count(log.final.read_count, 'final read')} failed (first key: {unread[0]})"
    else:
        detail = " and ".join(f"{node} served no read of {workload}" for workload, node in log.final.unresponsive_nodes)
    headline = f"{_describe_end(log)}, {detail}, though this machine itself did not stall"
    errors = list_most_frequent_errors(_iter_failed_final_reads(log))
    quotes = [f"the most frequent error: {error.message}" for error in errors[:1]]
    return "\n".join([headline, *quotes, _describe_wait(log, "reads")])


def _iter_failed_final_reads(log: RunLog) -> Iterator[FailedOperation]:
    """Keeps only the attempts at unresponsive nodes, unless some key could not be read from any node."""
    for op in log.operations.failed:
        if op.at_ns > log.recovery.start_ns and op.f == WORKLOADS[op.workload].final:
            nodes = {node for workload, node in log.final.unresponsive_nodes if workload == op.workload}
            attempts = tuple(attempt for attempt in op.attempts if log.final.unread_keys or attempt.node in nodes)
            yield replace(op, attempts=attempts)
