"""Groups the violations of a search on real nodes, one group for each failure."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.evidence import LearnedFailure, learn_failures
from splitbrain.harness.diagnosis.failure import Failure, find_group_signature
from splitbrain.harness.diagnosis.findings import sort_root_causes_first
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.diagnosis.signatures import compute_finding_signature, compute_violation_signatures
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import Experiment, OtherViolation, describe_need, read_experiment
from splitbrain.harness.reports.text.findings import describe_failure_signature
from splitbrain.harness.runner.run_result import RunResult


class RunGroup(msgspec.Struct, frozen=True):
    """The runs of a search that have the same failure. The field names are keys of `--json`."""

    signature: str
    runs: list[int]  # counted from 1; empty if only an experiment has met the violation
    run: str  # the folder of the example
    experiment: Experiment | None
    needs: ConditionSet = ConditionSet()
    evidence: list[str] = []  # one line for each needed condition
    came_without: ConditionSet = ConditionSet()  # what earlier groups with this signature need
    leads: list[str] = []  # one line for each condition that may be needed
    is_primary: bool = True  # whether the report of `run` is about this failure

    @property
    def title(self) -> str:
        title = describe_failure_signature(self.signature)
        return f"{title}, this time without {self.came_without.describe()}" if self.came_without else title


def summarize_groups(results: Sequence[RunResult]) -> list[RunGroup]:
    """Returns the groups of failures, the worst first."""
    observations: list[Observation] = []
    others: list[OtherViolation] = []
    for number, result in enumerate(results, 1):
        observations.append(replace(result.observation or _observe_signatures(result), run=str(number)))
        if result.outcome == Outcome.VIOLATION and (experiment := read_experiment(Path(result.run))):
            observations += experiment.observations
            others += experiment.other_violations
    groups = [group for learned in learn_failures(observations) if (group := _make_group(learned, results))]
    findings = [finding for result in results for finding in result.findings if finding.is_store_failure]
    findings += [other.finding for other in others]
    signatures = dict.fromkeys(map(compute_finding_signature, sort_root_causes_first(findings)))
    for other in others:
        is_own_group = find_group_signature(other.signature, signatures) == other.signature
        if is_own_group and all(group.signature != other.signature for group in groups):
            groups.append(RunGroup(other.signature, [], other.run, None, is_primary=other.is_primary))
    ranks = {signature: rank for rank, signature in enumerate(signatures)}
    return sorted(groups, key=lambda group: ranks.get(group.signature, len(ranks)))


def is_mainly_about(result: RunResult, signature: str) -> bool:
    """A run's report and its experiment are about its primary violation."""
    return signature in compute_violation_signatures(result.findings)[:1]


def _observe_signatures(result: RunResult) -> Observation:
    """Stands in for a run whose conditions could not be read."""
    sightings = tuple(Sighting(Failure(signature)) for signature in compute_violation_signatures(result.findings))
    return Observation("", ConditionSet(), sightings, is_complete=False)


def _make_group(learned: LearnedFailure, results: Sequence[RunResult]) -> RunGroup | None:
    own = {number: result for number, result in enumerate(results, 1) if str(number) in learned.sightings}
    if not own:
        return None
    example = next((result for result in own.values() if is_mainly_about(result, learned.signature)), None)
    experiment = read_experiment(Path(example.run)) if example else None
    # The experiment may know more, from earlier searches.
    decided = experiment.needs.expand() if experiment else frozenset()
    leads = [lead for lead in learned.evidence.leads if lead.condition not in decided]
    example = example or own[min(own)]
    return RunGroup(
        learned.signature,
        list(own),
        example.run,
        experiment.summary if experiment else None,
        learned.evidence.conditions,
        [describe_need(support) for support in learned.evidence.needed],
        learned.came_without,
        [f"may need {lead.condition.describe()}: {lead.counts} (not yet confirmed)" for lead in leads],
        is_primary=learned.signature not in compute_violation_signatures(example.findings)[1:],
    )
