"""Reviews all that the checks have found. This is the only step that lowers a finding, or files it under another.

It deletes nothing. What it takes out of the findings is an excused crash, a symptom or a `Lowered`, each with its rule
and its evidence. The steps are:

1. Each crash is explained, unexplained or a violation (`crashes.py`, `excuses.py`).
2. Each outage is filed under a wider one or under a crash (`outage_causes.py`). The others may be lowered
   (`outage_rules.py`).
3. A missed pass criterion is a failure only if nothing explains it (`criteria.py`).
4. A shortage of the machine may lower what is left (`machine_shortages.py`).
5. Wrong responses are filed under the anomaly that explains them (`harness/diagnosis/symptoms.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.analysis.corrupted_nodes import make_finding_for_corrupted_node
from splitbrain.harness.analysis.crashes import LoggedCrash
from splitbrain.harness.analysis.outages import Outage
from splitbrain.harness.analysis.pass_criteria import PassCriterion
from splitbrain.harness.analysis.review.crashes import CrashReview, review_crashes
from splitbrain.harness.analysis.review.criteria import review_criteria
from splitbrain.harness.analysis.review.machine_shortages import blame_machine
from splitbrain.harness.analysis.review.majority_outages import describe_excused_outage
from splitbrain.harness.analysis.review.outage_causes import find_crash, list_halts, separate_parts
from splitbrain.harness.analysis.review.outage_rules import DAMAGED_NODE, describe_short_wait, find_lowering
from splitbrain.harness.analysis.run_facts import collect_run_facts
from splitbrain.harness.analysis.service import ServiceLog
from splitbrain.harness.diagnosis.anomalies import LAG
from splitbrain.harness.diagnosis.damage import name_damage
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash, merge_excused_crashes
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding, convert_violations_to_failure_records
from splitbrain.harness.diagnosis.links import Link
from splitbrain.harness.diagnosis.lowered import Level, Lowered, SkippedCheck
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.diagnosis.symptoms import separate_symptoms
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import NEVER_NS

# Among findings with one outcome, those of the history come first, and the pass criteria last.
REPORTED_CHECKS = (
    (Check.ASSERTION, Check.INVARIANT),
    (Check.EVENTS,),
    (Check.EXIT,),
    (Check.INFRASTRUCTURE_ERROR,),  # A failed adapter check says more than the start that it has prevented.
)


class Detections(NamedTuple):
    """What the checks have found, besides the findings and the exits in the run's log."""

    service: ServiceLog
    anomalies: Sequence[Finding] = ()  # in the histories
    logged_crashes: Sequence[LoggedCrash] = ()
    outages: Sequence[Outage] = ()
    criteria: Sequence[PassCriterion] = ()
    reach: Sequence[PassCriterion] = ()  # whether faults and reads reached the data; a violation shows that they did
    broken_properties: Sequence[Finding] = ()


@dataclass
class Review:
    findings: list[Finding] = field(default_factory=list)  # the worst first; none for a pass
    symptoms: list[Finding] = field(default_factory=list)
    lowered: list[Lowered] = field(default_factory=list)
    excused_crashes: list[ExcusedCrash] = field(default_factory=list)
    caveats: list[str] = field(default_factory=list)
    criteria: list[PassCriterion] = field(default_factory=list)
    failures: list[FailedCheck] = field(default_factory=list)  # of findings and symptoms alike
    error_ranges: list[tuple[Path, int, int]] = field(default_factory=list)

    def add(self, finding: Finding | None, lowered: Lowered | None) -> None:
        self.findings += filter(None, [finding])
        self.lowered += filter(None, [lowered])

    def file(self, part: Outage, whole: Finding, rule: str, evidence: str) -> None:
        self.lowered.append(Lowered.of(part.finding, Level.PART, rule, evidence, whole))


def _rank_finding(finding: Finding) -> tuple[int, bool]:
    """An unexplained failure says more than too few operations, but not more than an infrastructure error."""
    return list(Outcome).index(finding.outcome), not finding.is_failure and finding.outcome != Outcome.INFRASTRUCTURE


def review_run(log: RunLog, found: Detections) -> Review:
    """Adds to `log`, which must be the analysis' own copy."""
    crashes = review_crashes(log, found.logged_crashes)
    review = Review(list(found.anomalies), lowered=crashes.lowered, error_ranges=crashes.error_ranges)
    review.findings += found.broken_properties
    for checks in REPORTED_CHECKS:
        review.findings += log.findings_of_checks(*checks)
    review.findings += crashes.exits
    for finding in log.findings_of_checks(Check.REPLICAS, Check.LOG):
        review.add(*_lower_lag(log, finding))
    review.findings += log.findings_of_checks(Check.PASS_CRITERION, Check.HEAL, Check.LIVENESS)
    outages = _review_outages(log, found, crashes, review)
    _review_coverage(log, found, outages, review)
    unreviewed, review.findings = review.findings, []
    for finding in unreviewed:
        review.add(*blame_machine(log, finding))
    findings = sorted(review.findings, key=_rank_finding)
    review.failures = list(dict.fromkeys(convert_violations_to_failure_records([*findings, *review.symptoms])))
    # A crash that was excused is a violation after all if its node has stayed down.
    violations = {(finding.node, compute_finding_signature(finding)) for finding in findings if finding.is_violation}
    review.excused_crashes = merge_excused_crashes(
        crash for crash in crashes.excused if (crash.node, crash.signature) not in violations
    )
    review.findings = findings
    if any(finding.is_failure for finding in findings):
        facts = collect_run_facts(log, findings)
        review.findings, symptoms = separate_symptoms(name_damage(findings, facts), facts)
        review.symptoms[:0] = symptoms
    return review


def _lower_lag(log: RunLog, finding: Finding) -> tuple[Finding, Lowered | None]:
    if (finding.check, finding.part) != (Check.REPLICAS, LAG) or not (evidence := describe_short_wait(log)):
        return finding, None
    return _leave_unexplained(finding, evidence), Lowered.of(finding, Level.UNEXPLAINED, "short-wait", evidence)


def _leave_unexplained(finding: Finding, evidence: str) -> Finding:
    lines = [*finding.lines, f"this is no violation, since {evidence}"]
    return replace(finding, outcome=Outcome.INCONCLUSIVE, evidence="\n".join(lines))


def _review_outages(log: RunLog, found: Detections, crashes: CrashReview, review: Review) -> list[Outage]:
    """Returns those that are failures of their own."""
    causes, parts = separate_parts(log, found.service, found.outages)
    halts = list_halts(log, crashes.exits, crashes.panics) if causes else []
    reported: dict[Outage, Finding] = {}
    # Of those with one signature, a lasting one is reported, or else the longest delay.
    for outage in sorted(causes, key=lambda each: -NEVER_NS if each.allowed_ns is None else -each.length_ns):
        if crashes.final and not outage.has_ended:
            review.file(outage, crashes.final, "early-end", "the run could not go on after that")
            continue
        finding, lowered = _lower_outage(log, outage)
        if finding is None:
            review.add(None, lowered)
            review.caveats += [describe_excused_outage(lowered)] if lowered and outage.absence else []
        elif (crash := find_crash(log, outage, halts)) and crash.is_failure and finding.is_violation:
            review.symptoms.append(replace(finding, explained_by=compute_finding_signature(crash), link=Link.NODE))
        elif crash:
            review.file(outage, crash, Link.NODE, "that has kept its node from serving")
        elif same := next((each for other, each in reported.items() if _repeats(outage, finding, other, each)), None):
            review.file(outage, same, Link.SIGNATURE, "that is reported for a longer or an earlier one")
        else:
            review.add(None, lowered)
            reported[outage] = finding
    for part, whole in parts:
        evidence = (
            "it does not show without the requests that failed for that" if part.replies else "it needs the same nodes"
        )
        review.file(part, whole.finding, "same-outage", evidence)
    review.findings += reported.values()
    return [outage for outage, finding in reported.items() if finding.is_failure]


def _lower_outage(log: RunLog, outage: Outage) -> tuple[Finding | None, Lowered | None]:
    """Returns what is left of its finding."""
    finding = outage.finding
    if not (lowering := find_lowering(log, outage)):
        return finding, None
    rule, evidence = lowering
    lowered = Lowered.of(finding, rule.to, rule.name, evidence)
    if rule.to is Level.EXCUSED:
        return None, lowered
    if rule.to is Level.UNEXPLAINED:
        return _leave_unexplained(finding, evidence), lowered
    if rule.name == DAMAGED_NODE:
        return make_finding_for_corrupted_node(finding.node, finding.lines[:1]), lowered
    text = f"{finding.lines[0]}, but {evidence}: run again when this machine is less busy"
    return Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject="recovery in time", evidence=text), lowered


def _repeats(outage: Outage, finding: Finding, other: Outage, reported: Finding) -> bool:
    """An unexplained outage repeats a violation only if they were at the same time."""
    if compute_finding_signature(finding) != compute_finding_signature(reported):
        return False
    is_at_same_time = outage.start_ns <= other.end_ns and other.start_ns <= outage.end_ns
    return finding.outcome == reported.outcome or (reported.is_violation and is_at_same_time)


def _review_coverage(log: RunLog, found: Detections, outages: Sequence[Outage], review: Review) -> None:
    """If a failure has ended the run early, there is no need to complain that it has tested too little."""
    ending, has_failure = log.ending, any(finding.is_failure for finding in review.findings)
    has_violation = any(finding.is_violation for finding in review.findings)
    review.criteria = [*(() if has_violation else found.reach), *found.criteria]
    is_ruled_out = bool(log.findings_of_checks(Check.PASS_CRITERION))
    if ending.interrupted:
        review.add(Finding(Outcome.INCONCLUSIVE, Check.INTERRUPTED), None)
    elif ending.stopped_at_violation:
        review.add(Finding(Outcome.INCONCLUSIVE, Check.STOPPED), None)
    elif not (ending.completed or has_failure or is_ruled_out):
        review.add(Finding(Outcome.INCONCLUSIVE, Check.ENDED), None)
    elif not has_failure and (evidence := describe_short_wait(log)):
        review.add(Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject="a full wait", evidence=evidence), None)
    elif not has_failure and ending.missed_demand:
        evidence = f"the load ended since {ending.missed_demand}, which proved no outage here; try `replay`"
        review.add(Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject="a full load", evidence=evidence), None)
    has_failed_early = not ending.completed and (has_failure or log.findings_of_checks(Check.INFRASTRUCTURE_ERROR))
    if has_failed_early or is_ruled_out or log.recovery.stuck_step or log.findings_of_checks(Check.INVARIANT):
        log.skipped_checks.append(SkippedCheck(Check.PASS_CRITERION, "the run ended early"))
        return
    for each in list(review_criteria(log, review.criteria, outages, is_alone=not review.findings)):
        review.add(*each)
