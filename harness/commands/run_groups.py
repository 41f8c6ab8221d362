"""Groups the failures of a search on real nodes, one group for each failure."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.evidence import LearnedFailure, learn_failures
from splitbrain.harness.diagnosis.failure import find_group_signature, name_failure
from splitbrain.harness.diagnosis.findings import sort_root_causes_first
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.diagnosis.signatures import (
    compute_finding_signature,
    compute_violation_signatures,
    select_failures,
)
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import Experiment, OtherViolation, describe_need, read_experiment
from splitbrain.harness.reports.text.findings import describe_failure_signature
from splitbrain.harness.runner.classification import list_sightings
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
    is_unexplained: bool = False  # whether none of its runs proves a violation
    unproved_runs: list[int] = []  # those that prove none, if others do

    @property
    def title(self) -> str:
        title = name_failure(describe_failure_signature(self.signature), is_unexplained=self.is_unexplained)
        return f"{title}, this time without {self.came_without.describe()}" if self.came_without else title


def summarize_groups(results: Sequence[RunResult]) -> list[RunGroup]:
    """Returns the groups of failures, the worst first."""
    observations: list[Observation] = []
    others: list[OtherViolation] = []
    for number, result in enumerate(results, 1):
        observation = result.observation or Observation("", ConditionSet(), is_complete=False)
        observations.append(replace(observation, run=str(number), sightings=tuple(list_sightings(result))))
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
    unproved = [number for number in own if learned.sightings[str(number)].is_unexplained]
    is_unexplained = len(unproved) == len(own)
    return RunGroup(
        learned.signature,
        list(own),
        example.run,
        experiment.summary if experiment else None,
        learned.evidence.conditions,
        [describe_need(support) for support in learned.evidence.needed],
        learned.came_without,
        [f"may need {lead.condition.describe()}: {lead.counts} (not yet confirmed)" for lead in leads],
        is_primary=learned.signature not in list(select_failures(example.findings))[1:],
        is_unexplained=is_unexplained,
        unproved_runs=[] if is_unexplained else unproved,
    )
