"""Finds the failure that a run or scenario had, and asks `harness/diagnosis/presence.py` about it in another run."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.failure import Failure, Match, identify, match_failure
from splitbrain.harness.diagnosis.findings import NODE_FAILURE_CHECKS, Finding, find_primary_violation
from splitbrain.harness.diagnosis.gaps import Gap, find_gaps
from splitbrain.harness.diagnosis.presence import Answer, Presence, RunEvidence, SoughtFailure, judge_presence
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.stored_run import StoredRun
from splitbrain.harness.runner.run_result import RunResult


def find_violation_to_reproduce(stored: StoredRun) -> Finding | None:
    violation = find_primary_violation(stored.findings)
    if violation and violation.rule == rules.STALE and stored.is_unexamined:
        return replace(violation, rule=rules.STALE_OR_LOST, part="")
    return violation


def find_expected_failure(scenario: Scenario) -> Failure | None:
    """A scenario of an earlier release may name only a check, such as `history`."""
    failed = scenario.failure
    if scenario.signature:
        return Failure(scenario.signature)
    if failed is None:
        return None
    if failed.check == Check.HISTORY or failed.check not in set(Check):
        return Failure(str(failed.check))
    return identify(Finding(Outcome.VIOLATION, Check(failed.check), failed.kind))


def has_repeat(expected: Failure, findings: Sequence[Finding]) -> bool:
    """Either may be the special case: without faults, a stale read by a restarted node comes back as a follower's."""
    return judge_findings(expected, findings).presence is Presence.SAME or any(
        match_failure(identify(finding), expected) is Match.SAME for finding in findings if finding.is_store_failure
    )


def has_headline(expected: Failure, findings: Sequence[Finding]) -> bool:
    """Returns whether a run is named after the expected failure."""
    primary = find_primary_violation(findings)
    return primary is not None and has_repeat(expected, [primary])


def judge_findings(expected: Failure | None, findings: Sequence[Finding], symptoms: Sequence[Finding] = ()) -> Answer:
    """Is for callers that only ask whether the failure is there: the answer knows none of the run's gaps."""
    sought = SoughtFailure((expected,) if expected else ())
    return judge_presence(sought, RunEvidence.of_findings(findings, symptoms))


def judge_repeat(expected: Failure | None, result: RunResult, *, needs_depth: bool = True) -> Answer:
    """If no failure is expected, any violation counts."""
    return judge_presence(SoughtFailure((expected,) if expected else (), needs_depth), collect_evidence(result))


def collect_evidence(result: RunResult) -> RunEvidence:
    gaps = find_gaps(result.outcome, result.findings, result.operations.get("ok"))
    if result.observation:  # Beside a violation, the findings need not tell these.
        gaps |= {Gap.CUT_SHORT, Gap.UNCHECKED}.intersection(RunEvidence.of_observation(result.observation).gaps)
    elif any(finding.check in NODE_FAILURE_CHECKS for finding in result.findings):
        gaps.add(Gap.CUT_SHORT)
    return RunEvidence.of_findings(result.findings, result.symptoms)._replace(gaps=tuple(sorted(gaps)))
