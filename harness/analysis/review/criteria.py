"""Turns the pass criteria that a run has missed into findings.

Most say only that the run has tested too little. Some are failures, since the store may be the reason, unless the
machine or an outage explains them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from splitbrain.harness.analysis.outages import Extent, Outage
from splitbrain.harness.analysis.pass_criteria import ELECTION_GRACE_NS, PassCriterion
from splitbrain.harness.analysis.review.slowdowns import explain_delay, explain_timeouts
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.lowered import Level, Lowered
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.calm_periods import find_nodes_down_by_exits
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import join_with_and


def review_criteria(
    log: RunLog, criteria: Iterable[PassCriterion], outages: Sequence[Outage], *, is_alone: bool
) -> Iterator[tuple[Finding, Lowered | None]]:
    """Other findings probably explain the unmet criteria. Only without any (`is_alone`) do these get advice."""
    advice_given = set()
    for criterion in (each for each in criteria if not each.met):
        evidence = f"required {criterion.required}, observed {criterion.observed}"
        if is_alone and criterion.advice and criterion.advice not in advice_given:
            evidence += f"; {criterion.advice}"
            advice_given.add(criterion.advice)
        shortfall = Finding(
            Outcome.INCONCLUSIVE,
            Check.PASS_CRITERION,
            subject=criterion.name,
            evidence=evidence,
            is_about_depth=criterion.is_about_depth,
        )
        failure = Finding(
            Outcome.INCONCLUSIVE, Check.LIVENESS, criterion.failure, evidence=f"{criterion.name}: {evidence}"
        )
        lowered = _lower(log, criterion, failure, outages) if criterion.failure else None
        yield failure if criterion.failure and not lowered else shortfall, lowered


def _lower(log: RunLog, criterion: PassCriterion, failure: Finding, outages: Sequence[Outage]) -> Lowered | None:
    if not log.ending.completed:
        return Lowered.of(failure, Level.SHORTFALL, "early-end", "the run ended early")
    if criterion.failure == "growth":
        return None
    is_before_faults = criterion.failure == "load" and log.times.baseline_end_ns
    until_ns = log.times.baseline_end_ns if is_before_faults else log.times.faults_end_ns
    for outage in outages:
        if outage.allowed_ns is None and outage.served_ns <= until_ns and outage.extent is not Extent.KEY:
            return Lowered.of(failure, Level.PART, "same-outage", "that outage had begun by then", outage.finding)
    if not is_before_faults and (down := find_nodes_down_by_exits(log)):
        return Lowered.of(failure, Level.SHORTFALL, "exiting-nodes", f"{join_with_and(sorted(down))} kept exiting")
    if criterion.slow_ns is None:
        return None
    if criterion.failure == "failover":
        evidence = explain_delay(log, *criterion.slow_ns, round(ELECTION_GRACE_NS * log.time_scale))
    else:
        evidence = explain_timeouts(log, *criterion.slow_ns)
    return Lowered.of(failure, Level.SHORTFALL, "machine", evidence) if evidence else None
