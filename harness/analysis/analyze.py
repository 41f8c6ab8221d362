"""Judges a run: the log in, the outcome with its findings out. Writes no file and opens no cluster.

Runs, hunts, replays, `shrink`, `export`, `bisect` and campaigns are judged here, and `check` on a run's folder by the same `judge_history`. So a
history has one verdict, whoever asks.

**Liveness.** If the healed cluster does not answer in time, that is a violation only if nothing of ours can be the cause: every
recovery was shown, no node died by itself, the infrastructure had no trouble, and the harness itself was never stopped for more than STALL.
The adapter must not be a possible cause either: the same reads must have worked before, and must not fail through a programming error now.
Simulated nodes have no one else to blame, so what their own code raises or exits with is a violation too.

**Nodes that end by themselves** under faults that they must survive are a violation. They are started again, as a supervisor would do, so that
the run also shows what they have lost. What this machine ended is infrastructure.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from splitbrain.checker import Budget, History, Interrupted, Model, Verdict, check
from splitbrain.harness.adapters.adapter_errors import PROGRAMMING_ERROR_ADVICE
from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.analysis.consistency import STEP_BUDGET, Check, check_workload_history, promised_consistency
from splitbrain.harness.analysis.error_signature import error_signature
from splitbrain.harness.analysis.fault_history import corrupted_nodes, describe_last_crash
from splitbrain.harness.analysis.findings import OUTCOMES, Finding, sort_root_causes_first, worst_outcome
from splitbrain.harness.analysis.history_findings import findings_from_verdict
from splitbrain.harness.analysis.node_exits import CORRUPTION_EXCUSE, exit_findings
from splitbrain.harness.analysis.node_logs import error_of_silent_node, find_logged_errors
from splitbrain.harness.analysis.pass_criteria import LESS, STALL, PassCriterion, evaluate_pass_criteria
from splitbrain.harness.analysis.raft.consensus_properties import (
    MINORITY_WRITE_RULE,
    ConsensusProperty,
    evaluate_consensus_properties,
    find_minority_write,
)
from splitbrain.harness.analysis.raft.disks import NOTHING_COMMITTED, DiskComparison, RaftLogs, compare_disks
from splitbrain.harness.analysis.raft.invariants import RaftCheck, check_raft_events
from splitbrain.harness.analysis.resource_growth import ResourceCheck, check_resource_growth, needs_resource_check
from splitbrain.harness.analysis.run_log import RunLog, describe_fault_as_run, is_membership_restored, started_faults
from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.faults.power_cut import UNSYNCED_NAMES
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.workloads.catalog import WORKLOADS

log_of_ours = logging.getLogger("splitbrain")

OUT_OF_CONTRACT = "lie"  # the simulator's control: a disk that lies about its syncs


class RunAnalysis(msgspec.Struct):
    """What a run came to: `findings` with the deciding ones first, and the checks that they rest on."""

    outcome: str
    findings: list[Finding]
    verdicts: dict[str, Verdict]
    criteria: list[PassCriterion]
    raft: RaftCheck
    disks: DiskComparison | None = None  # None: they could not be compared, or need not be
    logs: RaftLogs = []  # that were on them
    resources: ResourceCheck | None = None  # None: the run was too short to show growth

    @property
    def explanation(self) -> str | None:
        """Why the worst of the wrong histories is wrong."""
        broken = [each for each in self.findings if each.check == "history" and each.outcome == "violation"]
        return next((each.evidence for each in sort_root_causes_first(broken)), None)


def analyze_run(log: RunLog, say: Callable[[str], None] = lambda _: None) -> RunAnalysis:
    """The outcome of a run. Ctrl-C leaves what is undecided by then."""
    seconds = max(log.plan.check_budget_seconds, (log.plan.end_ns + log.extended_ns) / NANOSECONDS)
    budget = STEP_BUDGET if log.simulated else Budget(seconds=seconds / len(log.plan.workloads))

    def decided(history: History, model: Model) -> Verdict:
        say(f"checking {format_count(len(history), 'operation')} against the model {model.name}")
        return check(history, model, budget)

    verdicts = {name: _verdict(log, name, decided) for name in log.plan.workloads}
    if log.stopped_at_violation and not any(verdict.verdict != "valid" for verdict in verdicts.values()):
        log.add_infrastructure_error(
            "the live check stopped the run, but the check of the whole history found no violation"
        )
    raft = check_raft_events(log.node_events)
    disks, logs = _disks(log, raft)
    log.findings += [*raft.findings, *(disks.findings if disks else ())]
    if log.plan.system == BUILTIN and (sentence := find_minority_write(log)):
        log.findings.append(Finding("violation", "invariant", MINORITY_WRITE_RULE, evidence=sentence))
    log.findings += find_logged_errors(log, [*log.findings_of_checks("assertion"), *exit_findings(log)])
    resources = check_resource_growth(log.resource_samples, log.plan) if needs_resource_check(log.plan) else None
    asked = [*evaluate_pass_criteria(log), *(resources.criteria if resources else ())]
    findings = _findings(log, raft, asked, verdicts)
    return RunAnalysis(
        worst_outcome(each.outcome for each in findings), findings, verdicts, asked, raft, disks, logs, resources
    )


def promises_of(log: RunLog, judgement: RunAnalysis) -> list[ConsensusProperty]:
    """What the run has seen of each promise of consensus."""
    return evaluate_consensus_properties(log, judgement.raft, requires_majority=log.plan.system == BUILTIN)


def _verdict(log: RunLog, name: str, decided: Check) -> Verdict:
    """The verdict on a workload. Whatever happens to one check, the others are made: what one of them proves stands."""
    undecided = Verdict(verdict="unknown", reason="the checker was interrupted", model=WORKLOADS[name].model)
    if log.hurried:
        return undecided
    try:
        return check_workload_history(name, log.history, log.plan.promises, decided)
    except KeyboardInterrupt as cut:
        log.interrupted = log.hurried = True
        return cut.verdict if isinstance(cut, Interrupted) else undecided
    except Exception as error:
        log_of_ours.exception("the check of %s failed", name)
        undecided.reason = f"internal error: {type(error).__name__}: {error}"
        log.add_infrastructure_error(f"{name} was not judged: {undecided.reason}")
        return undecided


def _disks(log: RunLog, raft: RaftCheck) -> tuple[DiskComparison | None, RaftLogs]:
    """The disks that the nodes have left, unless something broke before; one on which a bit has flipped proves nothing."""
    if log.node_data_dir is None or raft.findings or log.findings_of_checks("invariant"):
        return None, []
    return compare_disks(
        log.node_data_dir,
        raft.committed if is_membership_restored(log) else NOTHING_COMMITTED,
        sorted(corrupted_nodes(log)),
    )


# --- findings ---------------------------------------------------------------------------------------------------------------


def _has_lost_unsynced_names(log: RunLog) -> bool:
    """Returns whether a power cut with strict POSIX rules has undone a change to a directory."""
    strict_cuts = {fault.id for fault in log.schedule if fault.kind == UNSYNCED_NAMES}
    steps = [step for step in log.fault_steps if step.fault in strict_cuts and step.phase == "bitten"]
    return any(lost["names"] for step in steps for lost in step.evidence.get("lost", {}).values())


def _findings(log: RunLog, raft: RaftCheck, asked: list[PassCriterion], verdicts: dict[str, Verdict]) -> list[Finding]:
    """All that counts, the deciding ones first."""
    trouble, broken, not_live = (
        log.findings_of_checks("trouble"),
        log.findings_of_checks("assertion", "invariant"),
        log.findings_of_checks("liveness"),
    )
    wrong = sorted(verdicts.items(), key=lambda each: (each[1].first_impossible or {}).get("return_index") or 0)
    found = [finding for name, verdict in wrong for finding in findings_from_verdict(log, name, verdict)]
    found += broken
    found += [Finding("inconclusive", "events", node=node, evidence=LESS) for node in raft.nodes_with_gaps]
    exits = exit_findings(log)
    found += [*log.findings_of_checks("exit"), *exits, *log.findings_of_checks("replicas", "log"), *trouble]
    if log.interrupted or log.stopped_at_violation or not log.completed:
        found.append(
            Finding(
                "inconclusive", "interrupted" if log.interrupted else "stopped" if log.stopped_at_violation else "ended"
            )
        )
    found += _unhealed(log)
    found += [] if trouble or log.interrupted else not_live
    found += _unanswered_final_reads(log, exited={finding.node for finding in exits})
    # Requirements that are missed because the run was cut short say nothing.
    cut_short = log.findings_of_checks("invariant") or not_live or (trouble and not log.completed)
    missed = [] if cut_short else [each for each in asked if not each.met]
    given = {each.advice for each in missed} if found else {""}  # each once, unless something else was the cause
    for each in missed:
        advice = "" if each.advice in given else f"; {each.advice}"
        given.add(each.advice)
        evidence = f"required {each.required}, observed {each.observed}{advice}"
        found.append(Finding("inconclusive", "requirement", subject=each.name, evidence=evidence))
    if any(each.outcome == "violation" for each in found) and any(f.family == OUT_OF_CONTRACT for f in log.schedule):
        found.insert(0, Finding("violation", "control"))
    if any(finding.outcome == "violation" for finding in found) and _has_lost_unsynced_names(log):
        found.append(Finding("violation", "control", subject=UNSYNCED_NAMES))
    kept = " and ".join(dict.fromkeys(promised_consistency(name, log.plan.promises) for name in log.plan.workloads))
    alone = log.plan.workloads[0] if len(log.plan.workloads) == 1 else ""
    found = found or [Finding("pass", "kept", subject=alone, promise=kept, evidence=_shown(log))]
    return [each for outcome in OUTCOMES for each in found if each.outcome == outcome]


def _shown(log: RunLog) -> str:
    """What a pass may say of its faults."""
    if log.failed_starts:
        ended = join_with_and(sorted(log.failed_starts))
        return f"{ended} ended, and started again; {_shown_of_faults(log)}"
    return _shown_of_faults(log)


def _shown_of_faults(log: RunLog) -> str:
    if not log.schedule:
        return "the run had no faults"
    what = "every fault" if len(started_faults(log)) == len(log.schedule) else "every fault that started"
    return f"{what} {'took effect and recovered' if log.baseline_end_ns else 'recovered'}"


def _unhealed(log: RunLog) -> list[Finding]:
    """Faults that could not be ended: whatever the cluster failed to do then is no fault of its own."""
    told = {step.fault: step.evidence.get("reason", "") for step in log.fault_steps if step.phase == "heal-failed"}
    return [
        Finding(
            "infrastructure",
            "heal",
            subject=f"{fault.id} ({describe_fault_as_run(log, fault)})",
            evidence=str(told[fault.id]),
        )
        for fault in log.schedule
        if fault.id in told
    ]


def _unanswered_final_reads(log: RunLog, exited: set[str]) -> list[Finding]:
    """Returns a liveness violation if the healed cluster did not serve, unless the adapter may be the cause."""
    if not (log.unread_keys or log.unresponsive_nodes):
        return []
    if log.final_adapter_error is not None:
        evidence = (
            f"final reads keep raising {log.final_adapter_error}, so either the adapter is wrong or the store has not"
            f" recovered. {PROGRAMMING_ERROR_ADVICE}"
        )
        return [Finding("infrastructure", "trouble", evidence=evidence)]
    silent = {node for _, node in log.unresponsive_nodes}
    # The simulator never sends final reads to a node whose bit has really flipped.
    corrupted = set() if log.simulated else corrupted_nodes(log)
    # One corrupted node cannot explain keys that the other nodes could not read either.
    is_more_than_corruption = bool(log.unread_keys and silent & corrupted)
    if silent and silent <= exited | corrupted and not is_more_than_corruption:
        # The nodes that have exited need no further finding.
        return [
            Finding(
                "inconclusive", "silent", node=node, evidence=f"{node} runs, but does not serve\n{CORRUPTION_EXCUSE}"
            )
            for node in sorted(silent - exited)
        ]
    is_proved = _had_its_chance(log) and _adapter_has_worked(log)
    if (culprit := error_of_silent_node(log)) is None:
        # Without a proof, the final reads are missing from the coverage requirements.
        return [Finding("violation", "liveness", "reads", evidence=_unanswered(log))] if is_proved else []
    node, error = culprit
    crash = describe_last_crash(log, node)
    headline = f"{node} runs, but does not serve" if crash is None else f"{crash}, and now runs without serving"
    lines = [headline, f"its first error: {error}"]
    if not is_proved:
        return [Finding("inconclusive", "silent", node=node, evidence="\n".join(lines))]
    lines.append(_unanswered(log))
    return [Finding("violation", "liveness", "reads", error_signature(error), node=node, evidence="\n".join(lines))]


def _adapter_has_worked(log: RunLog) -> bool:
    """Returns whether the unanswered reads could have succeeded at all.

    If no read of a workload has succeeded in the whole run, a wrong path or password in the adapter explains that as
    well as a store that is stuck. The simulator has no adapter.
    """
    if log.simulated:
        return True
    succeeded = {(workload, f) for _, workload, f, type_ in log.completions if type_ == "ok"}
    for workload in {workload for workload, _ in log.unresponsive_nodes} or log.plan.workloads:
        final = WORKLOADS[workload].final
        if (workload, final) in succeeded:
            return True
        # Some workloads use their final read only at the end, so that there is no earlier one to go by.
        if final not in WORKLOADS[workload].kinds and any(name == workload for name, _ in succeeded):
            return True
    return False


def _had_its_chance(log: RunLog) -> bool:
    """Whether nothing but the store itself can have kept it from answering once the faults were over."""
    shown = {step.fault for step in log.fault_steps if step.phase == "heal-shown"}
    hindered = log.findings_of_checks("trouble") or log.has_node_failure or log.interrupted
    healed = all(fault.id in shown for fault in started_faults(log))
    return log.completed and healed and not hindered and log.worst_stall_ns < STALL


def _unanswered(log: RunLog) -> str:
    missing = log.unread_keys
    if missing:
        what = f"{len(missing)} of {format_count(log.final_read_count, 'key')} could not be read (first: {missing[0]})"
    else:
        what = " and ".join(f"{node} answered no read of {workload}" for workload, node in log.unresponsive_nodes)
    return f"after all faults had healed, {what}, though this machine itself did not stall"


def moments_of(log: RunLog, raft: RaftCheck) -> Iterator[dict[str, Any]]:
    """When invariants broke, as lines for the timeline. What a simulation stops at may only have followed from it."""
    for finding in log.findings_of_checks("log", "replicas"):
        sentence = f"{finding.check}: {': '.join(finding.lines[:2])}"
        yield {"t": max(0, finding.at_ns or 0), "node": finding.node, "kind": "invariant-broken", "sentence": sentence}
    seen = {(node, str(term)): at for at, node, term in log.elections}
    first = raft.first_election
    if first is None or (first.node, first.message) not in seen:
        return
    behind = first.t - seen[first.node, first.message]
    for moment in raft.violation_events:
        yield {"t": moment.t - behind, "node": moment.node, "kind": "invariant-broken", "sentence": moment.message}
