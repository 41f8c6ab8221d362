"""Gathers the findings about crashes, from exits and logs, and the finding for a cluster that never came up."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.analysis.crashes import LoggedCrash
from splitbrain.harness.analysis.review.excuses import EXCUSE_GRACE_NS
from splitbrain.harness.analysis.review.exit_findings import insert_final_exits, list_excused_exits, list_exit_findings
from splitbrain.harness.analysis.review.logged_errors import review_logged_errors
from splitbrain.harness.analysis.review.node_exits import NodeExits, sign_exit
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.lowered import Level, Lowered
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog

START_RULE = "start"


class CrashReview(NamedTuple):
    exits: list[Finding]  # for the exits that have not ended the run, and for a start that failed
    excused: list[ExcusedCrash]
    lowered: list[Lowered]
    error_ranges: list[tuple[Path, int, int]]  # see `LogReview`
    final: Finding | None  # the exit that has ended the run
    panics: list[Finding]  # each occurrence of a violation that did not end its process


def review_crashes(log: RunLog, logged: Sequence[LoggedCrash]) -> CrashReview:
    """Adds all other findings to `log`, which must be the analysis' own copy."""
    exits = NodeExits(log)
    log.findings = insert_final_exits(exits, log.findings)
    findings = list_exit_findings(exits)
    logs = review_logged_errors(exits, logged, [*log.findings_of_checks(Check.ASSERTION), *findings])
    log.findings += logs.findings
    lowered = [*_list_unexplained_exits(exits, findings), *logs.lowered]
    for finding in list(findings):
        if report := _find_logged_report(exits, finding, logs.findings):
            findings.remove(finding)
            lowered.append(Lowered.of(finding, Level.PART, "same-crash", "the node has logged it at that time", report))
    if symptom := log.nodes.startup_failure:
        has_violation = any(finding.is_violation for finding in (*findings, *log.findings))
        causes = [] if has_violation else [_make_startup_finding(symptom, findings.pop() if findings else None)]
        findings = causes + [
            replace(each, evidence=f"{each.evidence}\nthe cluster did not come up") for each in findings
        ]
    final = next((sign_exit(log, each, "") for each in exits if each.ends_run), None)
    cut_short = [sign_exit(log, each, "") for each in exits if each.is_violation and "was_cut_short" in each.fields]
    excused = [*list_excused_exits(exits), *logs.excused]
    return CrashReview(findings, excused, lowered, logs.error_ranges, final, [*logs.occurrences, *cut_short])


def _list_unexplained_exits(exits: NodeExits, findings: Sequence[Finding]) -> Iterator[Lowered]:
    judgments = {(each.node, each.at_ns): each.judgment for each in exits}
    for finding in findings:
        if finding.is_unexplained and (judgment := judgments.get((finding.node, finding.at_ns or 0))):
            yield Lowered.of(finding, Level.UNEXPLAINED, judgment.rule, judgment.reason)


def _find_logged_report(exits: NodeExits, finding: Finding, logged: Sequence[Finding]) -> Finding | None:
    """An error in the log at the same moment says more than a worker's signal, and a violation more than a doubt."""
    is_worker = any(each.facts.is_worker and (each.node, each.at_ns) == (finding.node, finding.at_ns) for each in exits)
    near = (each for each in logged if abs((each.at_ns or 0) - (finding.at_ns or 0)) < EXCUSE_GRACE_NS)
    for other in (each for each in near if each.node == finding.node):
        if is_worker if other.outcome == finding.outcome else other.is_violation and finding.is_unexplained:
            return other
    return None


def _make_startup_finding(symptom: str, last_exit: Finding | None) -> Finding:
    """The adapter or the store may be at fault. So the finding has a signature, but accuses neither."""
    finding = last_exit or Finding(Outcome.INFRASTRUCTURE, Check.LIVENESS, START_RULE)
    return replace(finding, outcome=Outcome.INFRASTRUCTURE, evidence=symptom)
