"""Tells which violations of a run follow from replicas that have diverged.

Unlike a loss, a divergence lasts: from its *onset* on, any response may contradict one from another node. The onset is
the first response that shows two states. That is often a revision with two changes, long before a value differs.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.checker.leases.anomalies import EXPIRED_EARLY
from splitbrain.checker.ordered.anomalies import OF_ONE_RESPONSE, REVISION_REUSED
from splitbrain.checker.watches import anomalies as watch
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import common_name_for_related_violations
from splitbrain.harness.outcome import Check
from splitbrain.harness.util.units import NEVER_NS
from splitbrain.workloads.watch import WATCH_GUARANTEES

INDEPENDENT_RULES = frozenset(
    {
        *OF_ONE_RESPONSE,
        *(watch.EARLY_PROGRESS, watch.PROGRESS_WENT_BACK, watch.DUPLICATE, watch.REORDERED),
        *(watch.BEFORE_START, watch.WRONG_KEY, watch.SPLIT_REVISION),
        *(EXPIRED_EARLY, rules.BROKEN_INVARIANT),
    }
)
"""These point to a mechanism of their own, such as a stream or a timer."""


def name_divergence(findings: Sequence[Finding]) -> list[Finding]:
    """Calls the first revision with two changes a divergence if the replicas differ, and no read has shown why."""
    names = {common_name_for_related_violations(finding.rule) for finding in findings}
    do_replicas_differ = any(finding.check == Check.REPLICAS for finding in findings)
    first = min(filter(is_ambiguous_revision, findings), key=_get_time_ns, default=None)
    if first is None or not do_replicas_differ or names & {rules.LOST, rules.DIVERGED}:
        return list(findings)
    headline = "Diverged: responses disagree on what happened at one revision, and the replicas differ at the end"
    return [replace(first, rule=rules.DIVERGED, headline=headline), *findings]


class Divergence:
    def __init__(self, findings: Sequence[Finding], same_time_ns: int, final_reads_ns: int) -> None:
        proofs = [finding for finding in findings if finding.check == Check.REPLICAS or finding.rule == rules.DIVERGED]
        revisions = list(filter(is_ambiguous_revision, findings)) if proofs else []
        reads = [proof for proof in proofs if proof.check == Check.HISTORY]
        self._onset_ns = min(map(_get_time_ns, (*reads, *revisions)), default=NEVER_NS)
        self._same_time_ns = same_time_ns
        self._have_revisions_drifted = bool(revisions)
        self._is_shown_by_read = bool(reads)
        # A failed update is the origin if the replicas differ in the very key that it has changed.
        self._has_origin = any(
            abs(_get_time_ns(finding) - self._onset_ns) <= same_time_ns or _get_time_ns(finding) >= final_reads_ns
            for finding in findings
            if finding.rule == rules.REFUSED and not self._is_disputed_condition(finding)
            if any(proof.check == Check.REPLICAS and proof.key and proof.key == finding.key for proof in proofs)
        )

    def explains(self, finding: Finding) -> bool:
        if finding.check == Check.REPLICAS:
            return self._is_shown_by_read or self._has_origin
        if finding.at_ns is None or finding.at_ns < self._onset_ns - self._same_time_ns:
            return False
        rule = common_name_for_related_violations(finding.rule)
        if rule == rules.DIVERGED:
            return self._has_origin and finding.at_ns >= self._onset_ns
        # Only its revision ties the event of a delete to a request.
        if rule == rules.STALE or (rule == rules.INVENTED and finding.promise == WATCH_GUARANTEES):
            return self._have_revisions_drifted and finding.at_ns >= self._onset_ns
        if rule == rules.REFUSED:
            return self._is_disputed_condition(finding)
        return rule not in INDEPENDENT_RULES and rules.severity(rule) > rules.severity(rules.INVENTED)

    def _is_disputed_condition(self, failed_update: Finding) -> bool:
        """A condition may fail at the node that responds, and hold at another."""
        return ":if-" in failed_update.part and _get_time_ns(failed_update) > self._onset_ns


def is_ambiguous_revision(finding: Finding) -> bool:
    return finding.rule in {REVISION_REUSED, watch.DIVERGED} and not finding.part


def _get_time_ns(finding: Finding) -> int:
    return NEVER_NS if finding.at_ns is None else finding.at_ns
