"""Reads from a run what matters to a bisection: which failures it had, and whether its checks have finished.

One run that wrongly counts as failed makes a good commit bad. So a related signature, which `replay` accepts, is not
the failure here. `failure_evidence.py` has the two exceptions.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache

from msgspec.structs import replace

from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.failure import Failure, Match, identify, match_accepted, match_failure
from splitbrain.harness.diagnosis.findings import Finding, sort_root_causes_first
from splitbrain.harness.diagnosis.links import Link, get_time_ns
from splitbrain.harness.diagnosis.presence import SoughtFailure, judge_presence
from splitbrain.harness.diagnosis.signatures import drop_offsets
from splitbrain.harness.diagnosis.symptoms import is_stand_in
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.same_failure import (
    collect_evidence,
    find_expected_failure,
    judge_findings,
)
from splitbrain.harness.runner.run_result import RunResult


class BisectedFailure:
    def __init__(self, original: Failure, known: Sequence[Failure] = (), *, is_exact: bool = True) -> None:
        """`is_exact` is false if the original failure is likely to come back under another signature.

        An older bug may give the same signature under other conditions. So what the `known` failures cover is not it.
        """
        self.failure = original
        self.is_exact = is_exact
        self._known = known

    @classmethod
    def of(cls, scenario: Scenario, cluster: str) -> BisectedFailure:
        original = find_expected_failure(scenario)
        assert original is not None, "only a failed run can be bisected"
        is_decided = bool(scenario.signature) and not get_anomaly_type(original.signature).is_undecided
        return cls(original, is_exact=is_decided and (cluster == "sim") == (scenario.plan.cluster == "sim"))

    def list_signatures(self, run: RunResult) -> tuple[str, ...]:
        """This failure gets its own signature, even if that is of an earlier release or another build."""
        return tuple(sorted(set(map(self._sign, self._select_new_failures(run)))))

    def find_time_ns(self, run: RunResult, other_signatures: Collection[str] = ()) -> int | None:
        """Returns when a run first showed the failure, or None if it did not."""
        signatures = {self.failure.signature, *other_signatures}
        findings = (each for each in self._select_new_failures(run) if self._sign(each) in signatures)
        return min((self._find_own_time_ns(run, each) for each in findings), default=None)

    def is_checked_by(self, run: RunResult) -> bool:
        """Returns whether the run lacks the failure, and would have reported it. Other forms are weighed later."""
        in_any_build = replace(self.failure, signature=drop_offsets(self.failure.signature))
        sought = SoughtFailure((in_any_build,), needs_depth=False, has_special_cases=False)
        return judge_presence(sought, collect_evidence(run)).lacks_own_form

    def list_related_forms(self, run: RunResult) -> list[str]:
        """The root causes come first."""
        findings = sort_root_causes_first(run.findings)
        return [self._sign(each) for each in findings if judge_findings(self.failure, [each]).is_same_or_related]

    def _find_own_time_ns(self, run: RunResult, finding: Finding) -> int:
        """A stand-in may be another bug's, and long before the failure. A replay that was cut there would miss it."""
        further = (each for each in run.symptoms if is_stand_in(finding) and each.link == Link.SIGNATURE)
        own = (each for each in further if self._sign(each) == self._sign(finding))
        return min(map(get_time_ns, own), default=get_time_ns(finding))

    def _select_failures(self, findings: Iterable[Finding]) -> list[Finding]:
        return [
            each for each in findings if (each.is_failure if self.failure.is_unexplained else each.is_store_failure)
        ]

    def _select_new_failures(self, run: RunResult) -> list[Finding]:
        seen = (sighting.failure for sighting in (run.observation.sightings if run.observation else ()))
        covered = {
            each.signature for each in seen if any(match_accepted(mark, each) is Match.SAME for mark in self._known)
        }
        return [each for each in self._select_failures(run.findings) if identify(each).signature not in covered]

    def _sign(self, finding: Finding) -> str:
        seen, own = identify(finding), drop_offsets(self.failure.signature)
        aliases = seen.all_signatures[1:]
        is_own = own in {*aliases, *map(drop_offsets, aliases)} or is_same_signature(own, seen.signature)
        return self.failure.signature if is_own else drop_offsets(seen.signature)


@lru_cache(maxsize=4096)
def is_same_signature(one: str, other: str) -> bool:
    first, second = Failure(drop_offsets(one)), Failure(drop_offsets(other))
    return match_failure(first, second) is match_failure(second, first) is Match.SAME


@lru_cache(maxsize=4096)
def may_be_same(one: str, other: str) -> bool:
    """An undecided anomaly, such as `stale-or-lost`, may be any of several others."""
    is_undecided = any(get_anomaly_type(each).is_undecided for each in (one, other))
    return is_undecided and match_failure(Failure(one), Failure(other)) is not Match.DIFFERENT
