"""Judges a run from its log alone. Every command that runs a test gets its findings and its outcome from here.

**Something is set aside only on evidence. What cannot be explained is named, and the user is asked about it once.**
So a finding is one of three things. A *violation* has proof. An *unexplained* failure has none, but the store may be
the reason: it has a signature, and fails a night until it is marked. A *shortfall* of Splitbrain or the machine says
nothing about the store, and only that may be tolerated (`harness/runner/classification.py`).

**Detect first, excuse afterwards.** Each check reports all that it finds, and knows nothing of other checks or of
excuses. One that cannot run says why. Only the review (`review/verdict.py`) lowers a finding or files it under another,
and it keeps the rule and the evidence. These are its principles:

1. **A wrong result is a violation,** whatever else has happened: no fault or shortage permits one. That covers the
   history (`history_findings.py`), Raft's invariants (`raft/`), the store's own properties (`broken_properties.py`),
   and replicas that stay different, which the loop compares.
2. **What worked must work again** (`liveness.py`, `late_recoveries.py`), for each node, key and kind of operation
   (`service.py`). The store's time counts from each restart or heal, while no other fault is in force, since a store
   may wait for its peers. An open port shows nothing either way. The measure is the store's own earlier share of
   answers, beyond chance, because stores differ in what they refuse. A conflict, a failed comparison and a redirect are
   answers. One failure hides no other. During faults, a majority that is up and connected must serve too
   (`majority_outages.py`).
3. **No store is blamed for what it has never done** (`review/outage_rules.py`). The adapter may be wrong about a
   request that has never succeeded, and a node that refuses may be a standby, unless all nodes once served at the same
   time. Slowness and a missed default timeout break no promise. Such failures are unexplained at most. During faults,
   only an adapter's promise makes an outage a violation (`review/majority_outages.py`).
4. **A crash is explained only by its cause or by the adapter** (`crashes.py`, `review/excuses.py`): its output names
   what a fault did, or it is declared. A fault that was merely in force explains nothing, since faults are what brings
   out bugs. Any other failed assertion or memory error is a violation, in any process and from the first start to the
   last stop. So is a crash without a fault, and a member that never stays up again. The rest is unexplained.
5. **A crash explains an outage only at its own node, and only while it keeps that node from serving**
   (`review/outage_causes.py`). Otherwise the mark of a harmless exit would hide a dead cluster. Likewise, a failure is
   a symptom of another only if something links them (`harness/diagnosis/symptoms.py`).
6. **The machine is blamed only for what this run has suffered** (`review/machine_shortages.py`,
   `review/slowdowns.py`). "No space left" in a log may come from a fault, or from a limit of the store's own. A node
   that has taken the machine's memory or disk itself is the store's failure (`overruns.py`).
7. **A pass is earned:** the faults took effect, and enough operations succeeded (`pass_criteria.py`). Power cuts,
   partitions and reads reached the data (`durability.py`, `missed_cuts.py`, `restart_reads.py`). A run that misses that
   is a shortfall, unless the store refused the load, replaced no leader or kept growing. What a pass did not test, and
   what was too brief to judge, is a caveat (`caveats.py`).

The analysis changes no log, writes no file and uses no cluster, so `report --reanalyze` can repeat it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.checker import Budget, History, Interrupted, Model, Verdict, check
from splitbrain.harness.adapters.shipped import get_store_specific_checks
from splitbrain.harness.adapters.store_specific_checks import ExtraCheck
from splitbrain.harness.analysis.broken_properties import check_properties, describe_excused_properties
from splitbrain.harness.analysis.caveats import list_caveats, list_caveats_for_any_outcome
from splitbrain.harness.analysis.consistency import STEP_BUDGET, check_workload_history, describe_checked_guarantee
from splitbrain.harness.analysis.corrupted_nodes import make_note_about_file_damage
from splitbrain.harness.analysis.crashes import check_logs
from splitbrain.harness.analysis.durability import evaluate_durability_criteria, make_notes_about_disk_model
from splitbrain.harness.analysis.history_findings import convert_verdict_to_findings, correct_responding_nodes
from splitbrain.harness.analysis.late_recoveries import check_recoveries
from splitbrain.harness.analysis.liveness import check_early_end, check_end, find_obstacle
from splitbrain.harness.analysis.majority_outages import check_majorities
from splitbrain.harness.analysis.majority_service import MajorityService
from splitbrain.harness.analysis.missed_cuts import evaluate_cut_criteria
from splitbrain.harness.analysis.outages import Outage
from splitbrain.harness.analysis.overruns import judge_overrun
from splitbrain.harness.analysis.pass_criteria import ADVICE_LOWER_RATE, PassCriterion, evaluate_pass_criteria
from splitbrain.harness.analysis.raft.consensus_properties import (
    MINORITY_WRITE_RULE,
    ConsensusProperty,
    evaluate_consensus_properties,
    find_write_acked_by_minority,
)
from splitbrain.harness.analysis.raft.disk_comparison import (
    NOTHING_COMMITTED,
    DiskComparison,
    RaftLogs,
    compare_raft_logs_on_disk,
)
from splitbrain.harness.analysis.raft.invariants import RaftCheck, check_raft_events
from splitbrain.harness.analysis.resource_growth import (
    ResourceCheck,
    check_resource_growth,
    should_check_resource_growth,
)
from splitbrain.harness.analysis.restart_reads import count_updates_read_after_restarts, evaluate_restart_criteria
from splitbrain.harness.analysis.review.majority_outages import describe_brief_outage
from splitbrain.harness.analysis.review.verdict import Detections, review_run
from splitbrain.harness.analysis.slumps import SlumpDetector
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import (
    FailedCheck,
    Finding,
    sort_root_causes_first,
    worst_outcome,
)
from splitbrain.harness.diagnosis.lowered import Lowered, SkippedCheck
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.storage.power import UNSYNCED_NAMES
from splitbrain.harness.faults.storage.records import PowerCutEvidence
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.fault_history import (
    describe_fault_with_actual_target,
    is_membership_restored,
    list_started_faults,
)
from splitbrain.harness.record.file_damage import find_corrupted_nodes, list_damage_that_nodes_ran_with
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import NEVER_NS, SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.invariant_evaluation import InvariantError

logger = logging.getLogger("splitbrain")


class RunAnalysis(msgspec.Struct):
    """The outcome of a run, its findings with the worst first, and the results of the individual checks."""

    outcome: Outcome
    findings: list[Finding]
    verdicts: dict[str, Verdict]  # This maps each workload to the checker's verdict.
    criteria: list[PassCriterion]
    raft: RaftCheck
    disks: DiskComparison | None = None  # This is None if the nodes' disks were not compared.
    logs: RaftLogs = []  # `logs` holds the Raft logs that were read from the disks.
    resources: ResourceCheck | None = None  # The check for resource leaks, or None if the run was too short for it.
    caveats: list[str] = []
    symptoms: list[Finding] = []  # the violations that `findings` explain
    failures: list[FailedCheck] = []  # of findings and symptoms alike; scenarios record the first one
    excused_crashes: list[ExcusedCrash] = []
    error_ranges: list[tuple[Path, int, int]] = []  # see `LogReview`
    lowered: list[Lowered] = []
    skipped_checks: list[SkippedCheck] = []
    longest_pause_seconds: float | None = None  # of updates, while a majority was up
    served_absences: list[str] = []

    @property
    def explanation(self) -> str | None:
        """Returns the checker's explanation of the most severe anomaly in the histories."""
        anomalies = [finding for finding in self.findings_of_checks(Check.HISTORY) if finding.is_violation]
        return next((finding.evidence for finding in sort_root_causes_first(anomalies)), None)

    def findings_of_checks(self, *checks: Check) -> list[Finding]:
        return [finding for finding in self.findings if finding.check in checks]


def analyze_run(log: RunLog, print_message: Callable[[str], None] = lambda _: None) -> RunAnalysis:
    """Runs all checks on a run's log. If the user presses Ctrl-C, unchecked histories get the verdict "unknown"."""
    # The checks append to the log. Give them a copy, so that analyzing a log twice gives the same result.
    log = replace(log, findings=list(log.findings), skipped_checks=list(log.skipped_checks), ending=replace(log.ending))
    verdicts = _check_histories(log, print_message)
    slumps = SlumpDetector.from_log(log)
    served = MajorityService(log, slumps.service)
    outages = [*check_majorities(log, served), *_check_liveness(log, slumps)]
    raft, disks, raft_logs = _check_raft(log)
    log.findings += [*_failed_heal_findings(log), *judge_overrun(log)]
    reread_count = count_updates_read_after_restarts(log)
    criteria, resources = evaluate_pass_criteria(log), None
    if should_check_resource_growth(log.plan):
        resources = check_resource_growth(log.nodes.resource_samples, log.plan)
        criteria += resources.criteria
    anomalies = _history_findings_by_time(log, verdicts)
    reach = [*evaluate_durability_criteria(log), *evaluate_cut_criteria(log), *evaluate_restart_criteria(reread_count)]

    found = Detections(slumps.service, anomalies, check_logs(log), outages, criteria, reach, check_properties(log))
    review = review_run(log, found)
    findings = review.findings or [_pass_finding(log, reread_count)]
    outcome = worst_outcome(finding.outcome for finding in findings)
    # What the harness noticed on the way, such as a refused connection, can also explain another outcome.
    caveats = list_caveats(log, verdicts, slumps) if outcome == Outcome.PASS else list_caveats_for_any_outcome(log)
    caveats += describe_brief_outage(log, served) if outcome == Outcome.PASS else ()
    if outcome == Outcome.VIOLATION and log.machine.overrun:
        caveats.append(f"the run was stopped, since {log.machine.overrun.describe()}")
    return RunAnalysis(
        outcome,
        _add_notes(log, findings) if outcome == Outcome.VIOLATION else findings,
        verdicts,
        review.criteria,
        raft,
        disks,
        raft_logs,
        resources,
        [*review.caveats, *describe_excused_properties(log), *caveats],
        review.symptoms,
        review.failures,
        review.excused_crashes,
        review.error_ranges,
        review.lowered,
        list(dict.fromkeys(log.skipped_checks)),
        served.measure_longest_pause_seconds(),
        served.served_absences,
    )


def _check_liveness(log: RunLog, slumps: SlumpDetector) -> list[Outage]:
    if log.findings_of_checks(Check.LIVENESS):  # Release 1.2 has stored these in place of their facts.
        return []
    outages = list(check_recoveries(log, slumps))
    if not (log.has_node_failure or log.ending.interrupted):
        outages += check_early_end(log)
    if obstacle := find_obstacle(log):
        log.skipped_checks.append(SkippedCheck(Check.LIVENESS, obstacle))
        return outages
    return [*outages, *check_end(log, slumps)]


def _check_raft(log: RunLog) -> tuple[RaftCheck, DiskComparison | None, RaftLogs]:
    """Adds its findings to the log."""
    extra_checks = get_store_specific_checks(log.plan.system).extra_checks
    raft, disks, raft_logs = check_raft_events(log.nodes.events), None, RaftLogs()
    log.findings += raft.findings
    for node in raft.nodes_with_gaps:
        log.findings.append(Finding(Outcome.INCONCLUSIVE, Check.EVENTS, node=node, evidence=ADVICE_LOWER_RATE))
    if ExtraCheck.RAFT_DISKS in extra_checks and log.nodes.data_dir is not None:
        if log.findings_of_checks(Check.INVARIANT):
            reason = "the disks were not compared, since the events no longer show what is committed"
            log.skipped_checks.append(SkippedCheck(Check.INVARIANT, reason))
        else:
            committed = raft.committed if is_membership_restored(log) else NOTHING_COMMITTED
            damaged = sorted(find_corrupted_nodes(log))
            disks, raft_logs = compare_raft_logs_on_disk(log.nodes.data_dir, committed, damaged)
    if disks is not None:
        log.findings += disks.findings
    if ExtraCheck.MAJORITY_WRITES in extra_checks and (evidence := find_write_acked_by_minority(log)):
        log.findings.append(Finding(Outcome.VIOLATION, Check.INVARIANT, MINORITY_WRITE_RULE, evidence=evidence))
    return raft, disks, raft_logs


def summarize_consensus_properties(log: RunLog, analysis: RunAnalysis) -> list[ConsensusProperty]:
    """Summarizes what an analyzed run shows about each consensus property, such as agreement."""
    requires_majority = ExtraCheck.MAJORITY_WRITES in get_store_specific_checks(log.plan.system).extra_checks
    analyzed_log = replace(log, findings=[*analysis.findings, *analysis.symptoms])
    return evaluate_consensus_properties(analyzed_log, analysis.raft, requires_majority=requires_majority)


def _check_histories(log: RunLog, print_message: Callable[[str], None]) -> dict[str, Verdict]:
    """Checks the history of each workload. An error in one check neither stops nor invalidates the others."""
    budget = _checker_budget_per_workload(log)
    events = correct_responding_nodes(log)

    def check_within_budget(history: History, model: Model) -> Verdict:
        print_message(f"checking {format_count(len(history), 'operation')} against the {model.name} model")
        return check(history, model, budget, require_success=False)

    verdicts = {
        name: Verdict(verdict="unknown", reason="the checker was interrupted", model=WORKLOADS[name].model)
        for name in log.plan.workloads
    }
    for name in log.plan.workloads:
        try:
            verdicts[name] = check_workload_history(name, events, log.plan.promises, check_within_budget)
        except KeyboardInterrupt as interrupt:
            log.ending.interrupted = True
            if isinstance(interrupt, Interrupted):
                verdicts[name] = interrupt.verdict
            break
        except InvariantError as error:
            verdicts[name].reason = "one of its invariants has a bug"
            log.add_infrastructure_error(f"{name} could not be checked: {error}")
        except Exception as error:
            logger.exception("the check of %s failed", name)
            verdicts[name].reason = f"internal error: {type(error).__name__}: {error}"
            log.add_infrastructure_error(f"{name} could not be checked: {verdicts[name].reason}")
    if log.ending.stopped_at_violation and all(verdict.verdict == "valid" for verdict in verdicts.values()):
        log.add_infrastructure_error(
            "the live check stopped the run, but the check of the whole history found no violation"
        )
    return verdicts


def _checker_budget_per_workload(log: RunLog) -> Budget:
    """Returns how much work the checker may spend on the history of one workload before it gives up.

    The limit is normally a time. For a deterministic run it is a number of search steps instead, so that the verdict is
    the same on fast and slow machines.
    """
    if log.capabilities.is_deterministic:
        return STEP_BUDGET
    total_seconds = max(log.plan.check_budget_seconds, (log.plan.end_ns + log.times.extended_ns) / SECOND)
    return Budget(seconds=total_seconds / len(log.plan.workloads))


def _history_findings_by_time(log: RunLog, verdicts: dict[str, Verdict]) -> list[Finding]:
    """Returns the findings of all workloads, starting with the workload whose history became invalid first."""

    def first_impossible_index(workload: str) -> int:
        operation = verdicts[workload].first_impossible or {}
        return operation.get("return_index") or 0

    by_workload = [
        list(convert_verdict_to_findings(log, workload, verdicts[workload]))
        for workload in sorted(verdicts, key=first_impossible_index)
    ]
    # Only a workload's first finding has a counterexample, so those come before all others.
    firsts = [findings[0] for findings in by_workload if findings]
    return firsts + [finding for findings in by_workload for finding in findings[1:]]


def _failed_heal_findings(log: RunLog) -> list[Finding]:
    """Returns a finding for each fault that the harness tried to undo (heal) but could not.

    Undoing a fault is the harness's job, so these findings count as infrastructure errors, not as bugs in the store.
    """
    reasons = {
        step.fault: str(step.evidence.get("reason", ""))
        for step in log.faults.steps
        if step.phase == FaultPhase.HEAL_FAILED
    }
    findings = []
    for fault in log.schedule:
        if fault.id in reasons:
            subject = f"{fault.id} ({describe_fault_with_actual_target(log, fault)})"
            findings.append(Finding(Outcome.INFRASTRUCTURE, Check.HEAL, subject=subject, evidence=reasons[fault.id]))
    return findings


def _add_notes(log: RunLog, findings: list[Finding]) -> list[Finding]:
    """Returns the findings, plus a note for each kind of fault in this run that can break even a correct store.

    The notes warn the reader that a violation need not be a bug. These are:

    - A disk acknowledges an fsync without storing the data.
    - A power cut undoes unsynced changes to a directory.
    - A node runs with damaged files.
    - A power cut discards data that ext4 would have kept, or the interception refuses io_uring.
    """
    violations = [finding for finding in findings if finding.is_violation]
    others = [finding for finding in findings if not finding.is_violation]
    notes = []
    if _has_lost_unsynced_names(log):
        notes.append(Finding(Outcome.INCONCLUSIVE, Check.CONTROL, subject=UNSYNCED_NAMES))
    last_violation_ns = max(NEVER_NS if finding.at_ns is None else finding.at_ns for finding in violations)
    if file_damage := list_damage_that_nodes_ran_with(log, before_ns=last_violation_ns):
        notes.append(make_note_about_file_damage(file_damage))
    findings = [*violations, *notes, *make_notes_about_disk_model(log, violations), *others]
    if any(FAULT_TYPES[fault.family].is_control for fault in log.schedule):
        return [Finding(Outcome.INCONCLUSIVE, Check.CONTROL), *findings]
    return findings


def _has_lost_unsynced_names(log: RunLog) -> bool:
    """Returns whether a simulated power cut has undone a file creation, rename or removal that was not synced."""
    strict_cuts = {fault.id for fault in log.schedule if fault.kind == UNSYNCED_NAMES}
    steps = [step for step in log.faults.steps if step.fault in strict_cuts and step.phase == FaultPhase.TOOK_EFFECT]
    return any(lost.reverted_name_count for step in steps for lost in PowerCutEvidence.from_step(step).lost.values())


def _pass_finding(log: RunLog, reread_count: int | None) -> Finding:
    """Returns the finding for a run that passed. It names the checked guarantees and summarizes the faults."""
    workloads = log.plan.workloads
    guarantees = " and ".join(dict.fromkeys(describe_checked_guarantee(name, log.plan.promises) for name in workloads))
    evidence = _summarize_faults_of_passed_run(log)
    if reread_count:
        evidence += f", clients read {format_count(reread_count, 'update')} from before a restart"
    subject = workloads[0] if len(workloads) == 1 else ""
    return Finding(Outcome.PASS, Check.GUARANTEE_HELD, subject=subject, promise=guarantees, evidence=evidence)


def _summarize_faults_of_passed_run(log: RunLog) -> str:
    if not log.schedule:
        return "the run had no faults"
    faults = "every fault" if len(list_started_faults(log)) == len(log.schedule) else "every fault that started"
    if log.times.baseline_end_ns:
        return f"{faults} took effect and recovered"
    # Do not claim that every fault took effect, because a run with `--faults chaos` can pass even if some did not.
    return f"{faults} recovered"
