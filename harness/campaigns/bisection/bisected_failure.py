"""Tells the failure that a bisection follows from the other failures of a revision.

One run that wrongly counts as failed makes a good commit bad, while one that wrongly counts as passed only makes the
failure seem rarer. So only one signature counts, and not the related ones that `replay` accepts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.failure import Failure, Match, identify, match_failure
from splitbrain.harness.diagnosis.findings import NODE_FAILURE_CHECKS, Finding, sort_root_causes_first
from splitbrain.harness.diagnosis.links import get_time_ns
from splitbrain.harness.diagnosis.signatures import drop_offsets
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.same_failure import find_expected_failure, match_run
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.classification import classify_run
from splitbrain.harness.runner.run_result import RunResult


class BisectedFailure:
    """`is_exact` is false if the original failure is likely to come back under another signature."""

    def __init__(self, original: Failure, *, is_exact: bool = True) -> None:
        self.failure = original
        self.is_exact = is_exact
        self.of_good_end: set[str] = set()  # the signatures of older bugs

    @classmethod
    def of(cls, scenario: Scenario, cluster: str) -> BisectedFailure:
        original = find_expected_failure(scenario)
        assert original is not None, "only a failed run can be bisected"
        is_decided = bool(scenario.signature) and not get_anomaly_type(original.signature).is_undecided
        return cls(original, is_exact=is_decided and (cluster == "sim") == (scenario.plan.cluster == "sim"))

    def count_runs(self, runs: Sequence[RunResult]) -> tuple[int, int]:
        """Returns how many runs have the failure, and how many lack it although nothing hid it."""
        others = [run for run in runs if not self._is_among(run.findings)]
        return len(runs) - len(others), sum(_is_complete(run) and not self._is_among(run.symptoms) for run in others)

    def count_doubtful_passes(self, runs: Sequence[RunResult]) -> int:
        """If this failure or one of a run's is undecided, such as `stale-or-lost`, the two may be the same."""

        def may_be_same(seen: Failure) -> bool:
            is_undecided = any(get_anomaly_type(each.signature).is_undecided for each in (self.failure, seen))
            is_related = match_failure(self.failure, seen) is not Match.DIFFERENT
            return is_undecided and is_related and seen.signature not in self.of_good_end

        passes = (run for run in runs if self.count_runs([run]) == (0, 1))
        return sum(any(may_be_same(identify(each)) for each in run.findings if each.is_store_failure) for run in passes)

    def find_time_ns(self, run: RunResult) -> int | None:
        """Returns when a run first showed the failure, or None if it did not."""
        return min((get_time_ns(each) for each in run.findings if self._is_among([each])), default=None)

    def list_other_violations(self, run: RunResult) -> list[str]:
        """Leaves out an undecided anomaly that may be this failure, as when a run has stopped at it."""
        others = (identify(each) for each in run.findings if each.is_store_failure and not self._is_among([each]))
        return [
            other.signature
            for other in others
            if not get_anomaly_type(other.signature).is_undecided
            or match_failure(self.failure, other) is Match.DIFFERENT
        ]

    def adopt_related_form(self, bad_runs: Sequence[RunResult]) -> bool:
        """Switches to the commonest related form that only the bad revision has. Returns whether there is one."""
        findings = (finding for run in bad_runs for finding in sort_root_causes_first(run.findings))
        forms = Counter(
            identify(each).signature for each in findings if match_run(self.failure, [each]) is not Match.DIFFERENT
        )
        candidates = [form for form, _ in forms.most_common() if form not in self.of_good_end]
        if candidates:
            self.failure = Failure(candidates[0])
        return bool(candidates)

    def _is_among(self, findings: Iterable[Finding]) -> bool:
        is_unexplained = self.failure.is_unexplained
        counted = (each for each in findings if each.is_store_failure or (is_unexplained and each.is_failure))
        return any(self._is_same(identify(finding)) for finding in counted)

    def _is_same(self, seen: Failure) -> bool:
        own, other = (Failure(drop_offsets(each.signature)) for each in (self.failure, seen))
        is_mutual = match_failure(own, other) is match_failure(other, own) is Match.SAME
        former = () if self.failure.signature_in_1_2 else (*seen.former_signatures, drop_offsets(seen.signature_in_1_2))
        return is_mutual or own.signature in former


def _is_complete(run: RunResult) -> bool:
    """A short scenario is often inconclusive just because it tests little. An unexplained failure may hide one."""
    if run.operations.get("ok") == 0:  # A revision that serves nothing cannot show a wrong response.
        return False
    if run.outcome != Outcome.VIOLATION:
        return run.outcome != Outcome.INFRASTRUCTURE and not classify_run(run).has_failure
    if run.observation:
        return run.observation.is_complete
    return not any(finding.check in NODE_FAILURE_CHECKS for finding in run.findings)
