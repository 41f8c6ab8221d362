"""Defines *gaps*: the reasons why a run that lacks a failure need not show that the failure is absent."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome


class Gap(StrEnum):
    """Of several, the first is the reason. The values are stored."""

    MASKED = "masked"  # The failure was there, as a symptom of another one.
    TROUBLE = "trouble"  # The host, the adapter or the harness failed.
    NO_LOAD = "no-load"  # No operation succeeded.
    UNEXPLAINED = "unexplained"  # The store may have stopped working.
    CUT_SHORT = "cut-short"
    MISSED_REQUIREMENT = "missed-requirement"  # such as no update after the recovery
    UNCHECKED = "unchecked"  # The history or the nodes' events were not checked to their end.
    SHALLOW = "shallow"  # A coverage requirement asks for more load, or more faults that take effect.
    AVOIDED = "avoided"  # The search left out a condition of the failure.
    UNREACHED = "unreached"  # No node crashed at the failure's crash point.
    OTHER_FORM = "other-form"  # The run has an anomaly that the same bug can give.


GAPS_BY_CHECK = {
    Check.INTERRUPTED: Gap.CUT_SHORT,
    Check.STOPPED: Gap.CUT_SHORT,
    Check.ENDED: Gap.CUT_SHORT,
    Check.UNDECIDED: Gap.UNCHECKED,
    Check.EVENTS: Gap.UNCHECKED,
}


def find_gaps(outcome: Outcome, findings: Iterable[Finding], ok_count: int | None) -> set[Gap]:
    """Returns those that hold whichever failure is sought. `ok_count` is that of the operations, if it is known."""
    doubts = (each for each in findings if each.outcome in {Outcome.INCONCLUSIVE, Outcome.INFRASTRUCTURE})
    gaps = {_name_gap(each) for each in doubts if each.check != Check.CONTROL}
    if ok_count == 0:
        gaps.add(Gap.NO_LOAD)
    if not gaps and outcome not in {Outcome.PASS, Outcome.VIOLATION}:
        gaps.add(Gap.TROUBLE)
    return gaps


def _name_gap(finding: Finding) -> Gap:
    if finding.is_unexplained:
        return Gap.UNEXPLAINED
    if finding.check == Check.PASS_CRITERION:
        return Gap.SHALLOW if finding.is_about_depth else Gap.MISSED_REQUIREMENT
    return GAPS_BY_CHECK.get(finding.check, Gap.TROUBLE)
