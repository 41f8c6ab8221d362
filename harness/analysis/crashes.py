"""Gathers the findings about crashes, from exits and logs, and the finding for a cluster that never came up."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.analysis.excuses import EXCUSE_GRACE_NS
from splitbrain.harness.analysis.exit_findings import insert_final_exits, list_excused_exits, list_exit_findings
from splitbrain.harness.analysis.logged_errors import find_logged_errors
from splitbrain.harness.analysis.node_exits import NodeExits
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog

START_RULE = "start"


class CrashCheck(NamedTuple):
    exits: list[Finding]  # for the exits that have not ended the run, and for a start that failed
    excused: list[ExcusedCrash]
    error_ranges: list[tuple[Path, int, int]]  # see `LogCheck`
    has_ended_run: bool
    logged: list[Finding]  # see `LogCheck.occurrences`


def check_crashes(log: RunLog) -> CrashCheck:
    """Adds all other findings to `log`, which must be the analysis' own copy."""
    exits = NodeExits(log)
    log.findings = insert_final_exits(exits, log.findings)
    findings = list_exit_findings(exits)
    logs = find_logged_errors(exits, [*log.findings_of_checks(Check.ASSERTION), *findings])
    log.findings += logs.findings
    findings = [finding for finding in findings if not _is_logged_by_node(exits, finding, logs.findings)]
    if symptom := log.nodes.startup_failure:
        has_violation = any(finding.is_violation for finding in (*findings, *log.findings))
        causes = [] if has_violation else [_make_startup_finding(symptom, findings.pop() if findings else None)]
        findings = causes + [
            replace(each, evidence=f"{each.evidence}\nthe cluster did not come up") for each in findings
        ]
    return CrashCheck(
        findings,
        [*list_excused_exits(exits), *logs.excused],
        logs.error_ranges,
        exits.has_ended_run(),
        logs.occurrences,
    )


def _is_logged_by_node(exits: NodeExits, finding: Finding, logged: Sequence[Finding]) -> bool:
    """An error in the log at the same moment says more than a worker's signal, and a violation more than a doubt."""
    is_worker = any(each.facts.is_worker and (each.node, each.at_ns) == (finding.node, finding.at_ns) for each in exits)
    return any(
        other.node == finding.node
        and abs((other.at_ns or 0) - (finding.at_ns or 0)) < EXCUSE_GRACE_NS
        and (is_worker if other.outcome == finding.outcome else other.is_violation and finding.is_unexplained)
        for other in logged
    )


def _make_startup_finding(symptom: str, last_exit: Finding | None) -> Finding:
    """The adapter or the store may be at fault. So the finding has a signature, but accuses neither."""
    finding = last_exit or Finding(Outcome.INFRASTRUCTURE, Check.LIVENESS, START_RULE)
    return replace(finding, outcome=Outcome.INFRASTRUCTURE, evidence=symptom)
