"""Decides whether the failure of a run or scenario has come back in another run.

It is *possibly* back if it is only a symptom there, or has a related form that proves at least as much: a loss for an
undecided read, but not the reverse.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.failure import Failure, Match, identify, match_failure
from splitbrain.harness.diagnosis.findings import Finding, find_primary_violation
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.stored_run import StoredRun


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
    return match_run(expected, findings) is Match.SAME or any(
        match_failure(identify(finding), expected) is Match.SAME for finding in findings if finding.is_store_failure
    )


def has_headline(expected: Failure, findings: Sequence[Finding]) -> bool:
    """Returns whether a run is named after the expected failure."""
    primary = find_primary_violation(findings)
    return primary is not None and has_repeat(expected, [primary])


def match_run(expected: Failure | None, findings: Sequence[Finding], symptoms: Sequence[Finding] = ()) -> Match:
    """Returns SAME, POSSIBLE or DIFFERENT. Other failures do not matter. If none is expected, any counts."""
    matches = set(_match_violations(expected, findings))
    if Match.SAME in matches:
        return Match.SAME
    matches.update(_match_violations(expected, symptoms))
    return Match.POSSIBLE if matches - {Match.DIFFERENT} else Match.DIFFERENT


def _match_violations(expected: Failure | None, findings: Sequence[Finding]) -> Iterator[Match]:
    return (_match_violation(expected, each) if expected else Match.SAME for each in findings if each.is_store_failure)


def _match_violation(expected: Failure, violation: Finding) -> Match:
    seen = identify(violation)
    if expected.signature == violation.check != seen.signature:
        return Match.POSSIBLE
    match = match_failure(expected, seen)
    alias = seen.varying_alias
    if match is Match.SAME or (alias and match_failure(expected, Failure(alias)) is Match.SAME):
        return Match.SAME
    before, now = get_anomaly_type(expected.signature), get_anomaly_type(seen.signature)
    proves_as_much = not now.is_undecided and (before.is_undecided or now.severity <= before.severity)
    if (match is Match.POSSIBLE and proves_as_much) or {violation.check, now.name}.intersection(before.shows_as):
        return Match.POSSIBLE
    return Match.DIFFERENT
