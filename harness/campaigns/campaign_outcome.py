"""Decides a campaign's outcome, and compares its failures with the known ones and with those of earlier campaigns."""

from __future__ import annotations

import functools
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.compare.comparison_result import Comparison
from splitbrain.harness.campaigns.covered_crashes import add_covered_crashes
from splitbrain.harness.campaigns.excused_groups import ExcusedGroup, group_excused_crashes
from splitbrain.harness.campaigns.failure_groups import (
    GroupSummary,
    SymptomSummary,
)
from splitbrain.harness.campaigns.history.commits import CommitRange
from splitbrain.harness.campaigns.history.lives import Life
from splitbrain.harness.campaigns.history.night_counts import count_combinations
from splitbrain.harness.campaigns.history.nights import read_earlier_nights
from splitbrain.harness.campaigns.history.periods import Period
from splitbrain.harness.campaigns.history.records import BrokenBuild, CombinationRuns
from splitbrain.harness.campaigns.history.states import FailureState
from splitbrain.harness.campaigns.history.tonight import derive_lives_until, sketch_night
from splitbrain.harness.campaigns.jobs import summarize_run_for_campaign
from splitbrain.harness.campaigns.matrix import Cell, format_campaign_configuration_label
from splitbrain.harness.campaigns.observations import (
    TargetObservations,
    collect_observations,
    learn_from_nights,
    read_earlier_observations,
)
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.rates import Rise, find_rises
from splitbrain.harness.campaigns.samples import collect_samples
from splitbrain.harness.campaigns.sightings import GroupStatus, TargetSighting
from splitbrain.harness.campaigns.tallies import CampaignResults, FailureExample, FailureGroup
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.evidence import Evidence
from splitbrain.harness.diagnosis.findings import worst_outcome
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.faults.catalog import LEADERLESS_KIND_NAMES
from splitbrain.harness.faults.crashes.records import FIRST_START_FACTS
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import Conclusion, read_experiment
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.counterexample import list_faults_active_at_violation
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.classification import (
    Tolerance,
    are_unjudged_tolerated,
    count_unjudged,
    decide_outcome,
    judge_failure,
    share_allowance,
)
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.text import join_with_and


class CellComparison(msgspec.Struct, frozen=True):
    """The result of comparing a tested build with a baseline build, such as the last release."""

    cell: Cell
    comparison: Comparison
    page: str  # The path of the comparison's HTML page, relative to the campaign's folder.

    @property
    def headline(self) -> str:
        return self.comparison.headline

    @property
    def subject(self) -> str:
        return f"{format_campaign_configuration_label(self.cell.plan)}, against {self.comparison.a}"

    @property
    def summary_line(self) -> str:
        """Only a failure of the store needs the details, since the headline does not name it."""
        has_failure = self.comparison.verdict == Outcome.VIOLATION
        return f"{self.subject}: {self.comparison.message if has_failure else self.headline}"


class CampaignReport(msgspec.Struct, frozen=True):
    """The state of a finished or unfinished campaign, from which all of its output files are rendered."""

    folder: Path
    metadata: CampaignMetadata
    results: CampaignResults
    ended: bool
    untried_seeds: int
    known: tuple[KnownFailure, ...]
    groups: list[FailureGroup]
    # The cluster types, such as Docker, whose jobs did not run because no worker supported them.
    missing_clusters: tuple[str, ...] = ()
    # The results of the comparisons with baseline builds, in the same order as the configurations that requested them.
    compared: tuple[Comparison, ...] = ()
    tolerate: int | str | None = None
    early_stops: tuple[str, ...] = ()  # what the limits on violations have cut off
    started_at: float | None = None  # on the monotonic clock, as if the night had never been interrupted
    commit_ranges: tuple[CommitRange, ...] = ()
    broken_builds: tuple[BrokenBuild, ...] = ()

    @property
    def is_complete(self) -> bool:
        return self.ended and not self.metadata.is_abandoned

    @property
    def duration_seconds(self) -> float:
        """Includes the preparation, and all that follows the runs: shrinking, comparisons, experiments, bisections."""
        return self.results.elapsed_seconds if self.started_at is None else time.monotonic() - self.started_at

    @property
    def combinations(self) -> list[CombinationRuns]:
        return count_combinations(self.metadata, self.results)

    @property
    def rises(self) -> list[Rise]:
        return list(find_rises(self.known, collect_samples(self.results)))

    @property
    def tolerated_runs(self) -> dict[int, int]:
        """Returns, by cell, how many runs that were not judged do not count."""
        pairs = enumerate(zip(self.results.tallies, self._list_tolerances(), strict=True))
        return {
            index: count_unjudged(tally.classes)
            for index, (tally, tolerance) in pairs
            if self.results.cells[index].recheck or are_unjudged_tolerated(tally.classes, tolerance)
        }

    def _list_tolerances(self) -> list[Tolerance]:
        cells = self.results.cells
        fresh_runs = [tally.classes for cell, tally in zip(cells, self.results.tallies, strict=True) if cell.fresh]
        shared = iter(share_allowance(fresh_runs, self.tolerate))
        return [next(shared) if cell.fresh else Tolerance.IDLE if cell.in_memory else Tolerance.NONE for cell in cells]

    @property
    def comparisons(self) -> list[CellComparison]:
        cells = [cell for cell in self.metadata.cells if cell.against]
        return [
            CellComparison(cell, comparison, f"{Path(comparison.folder).relative_to(self.folder)}/compare.html")
            for cell, comparison in zip(cells, self.compared, strict=False)
        ]

    @property
    def failed_comparisons(self) -> list[str]:
        return [entry.summary_line for entry in self.comparisons if entry.comparison.outcome == Outcome.VIOLATION]

    @property
    def excused_crashes(self) -> list[ExcusedGroup]:
        return group_excused_crashes(
            (self.results.name_builds(index, record), record)
            for index, records in enumerate(self.results.records_by_cell)
            for record in records
        )

    @property
    def unrun_cells(self) -> list[Cell]:
        pairs = zip(self.metadata.cells, self.results.tallies, strict=True)
        return [cell for cell, tally in pairs if self.ended and cell.count and not (tally.run_count or cell.recheck)]

    @property
    def missing_repetitions(self) -> list[str]:
        """Describes what is left of each regression that was cut short. A bug that is back may show only there."""
        return [
            f"{cell.count - tally.run_count:,} of {cell.count:,} runs of {cell.label}"
            for index, (cell, tally) in enumerate(zip(self.metadata.cells, self.results.tallies, strict=True))
            if self.ended and cell.regression and 0 < tally.run_count < cell.count
            if not (cell.recheck or self.results.has_new_violation(index))
        ]

    @property
    def not_run(self) -> list[str]:
        broken = (
            f"further runs of {name}: its build does not work"
            for each in self.broken_builds
            for name in each.combinations
        )
        uncompared = [cell for cell in self.metadata.cells if cell.against][len(self.compared) :] if self.ended else []
        skipped = (f"the comparison of {cell.label} with {cell.against}" for cell in uncompared)
        return [
            *(cell.label for cell in self.unrun_cells),
            *self.missing_repetitions,
            *self.early_stops,
            *broken,
            *skipped,
        ]

    @property
    def has_skipped_matrix(self) -> bool:
        """Whether the campaign has ended before any run of its own matrix, as when regressions use up the budget."""
        cells = [cell for cell in self.metadata.cells if cell.count and not cell.regression]
        return 0 < len(cells) == sum(not cell.regression for cell in self.unrun_cells)

    @property
    def outcome(self) -> Outcome:
        """Returns the worst outcome, ignoring known failures. An incomplete campaign is at best inconclusive."""
        return worst_outcome([self._outcome_of_runs, *(comparison.outcome for comparison in self.compared)])

    @property
    def is_only_slower(self) -> bool:
        """Whether the outcome is that of a violation only because comparisons have exceeded their limits."""
        failed = [entry for entry in self.comparisons if entry.comparison.outcome == Outcome.VIOLATION]
        return (
            bool(failed)
            and all(entry.comparison.is_slowdown for entry in failed)
            and self._outcome_of_runs != Outcome.VIOLATION
        )

    @property
    def _outcome_of_runs(self) -> Outcome:
        outcomes = [self.decide_cell(index) for index, tally in enumerate(self.results.tallies) if tally.run_count]
        outcomes += (judge_failure(is_unexplained=rise.is_unexplained) for rise in self.rises)
        if not self.is_complete or self.missing_clusters or self.has_skipped_matrix:
            outcomes.append(Outcome.INCONCLUSIVE)
        if self.broken_builds:  # A mark of its exit does not make it tested.
            outcomes.append(Outcome.INFRASTRUCTURE)
        return worst_outcome(outcomes)

    def decide_cell(self, cell_index: int) -> Outcome:
        if self.results.cells[cell_index].recheck:  # Nobody has asked for its runs, so only their failures count.
            return worst_outcome([*self.results.judge_failures(cell_index), Outcome.PASS])
        runs, tolerance = self.results.tallies[cell_index].classes, self._list_tolerances()[cell_index]
        return decide_outcome(runs, self.results.judge_failures(cell_index), tolerance)

    def find_known_signatures(self, cell_index: int) -> set[str]:
        """Returns the signatures whose sightings in this cell are all known."""
        buckets = self.results.buckets.values()
        return {each.signature for each in buckets if each.cell == cell_index and each.status == GroupStatus.KNOWN}

    def find_failing_sightings(self, cell_index: int, record: RunResult) -> dict[TargetSighting, str]:
        """Returns the sightings of a run that fail the campaign, with their messages."""
        target = self.results.targets[cell_index]
        if self.results.cells[cell_index].against:  # A comparison has two builds.
            target = replace(target, name=record.build)
        row, findings = summarize_run_for_campaign(record), (*record.findings, *record.symptoms)
        failing = {}
        for signature, reason in (row.reasons_by_signature | row.symptoms).items():
            sighting = target.find_sighting(
                signature, record.observation, findings, is_unexplained=signature in row.unexplained
            )
            status = sighting.judge(self.known)
            if status == GroupStatus.BACK or (status == GroupStatus.NEW and signature in row.signatures):
                failing[sighting] = reason
        return failing

    def gather_observations(self) -> list[TargetObservations]:
        return [*read_earlier_observations(self.folder, self.metadata.campaign), *collect_observations(self.results)]


def summarize_failure_groups(report: CampaignReport) -> list[GroupSummary]:
    """Returns a summary of each group of failures. The most frequent comes first, and the known ones last."""
    sketch = sketch_night(report.metadata, report.results, report.known, report.commit_ranges)
    if not sketch.groups:
        return []
    lives = derive_lives_until(report.folder, report.metadata.campaign, sketch, report.known)
    nights, groups = report.gather_observations(), {group.id: group for group in report.results.group_failures()}
    summaries = []
    for summary in sketch.groups:
        life, evidence = lives[summary.id], learn_from_nights(summary.all_signatures, nights)
        described = _add_past(groups[summary.id], summary, FailureState(life, life.find_period(summary)))
        summaries.append(_add_cause(report, groups[summary.id], described, evidence, life.find_period(summary)))
    earlier_campaigns = read_earlier_nights(report.folder, report.metadata.campaign)
    summaries = add_covered_crashes(summaries, earlier_campaigns, report.known)
    return sorted(summaries, key=lambda group: (group.status == GroupStatus.KNOWN, -group.runs, group.signature))


def derive_night_lives(report: CampaignReport, groups: Sequence[GroupSummary]) -> dict[str, Life]:
    sketch = sketch_night(report.metadata, report.results, report.known, report.commit_ranges)
    return derive_lives_until(
        report.folder, report.metadata.campaign, replace(sketch, groups=list(groups)), report.known
    )


def _add_past(group: FailureGroup, summary: GroupSummary, failure: FailureState) -> GroupSummary:
    example = group.best_bucket.example
    # No commit has planted a bug, and the beginning of a known failure is not that of its rise.
    is_bisectable = not example.build.startswith("bug:") and group.status != GroupStatus.KNOWN
    return replace(
        summary,
        active_faults=_read_example_faults(example.run).active,
        first_seen=failure.first_seen,
        last_without=failure.last_without,
        earlier_campaigns=failure.period.night_count - 1,
        since=failure.describe_start(),
        commit_range=failure.commit_range if is_bisectable else None,
    )


def _add_cause(
    report: CampaignReport, group: FailureGroup, summary: GroupSummary, evidence: Evidence, period: Period
) -> GroupSummary:
    example = group.best_bucket.example
    cause = _describe_cause(example, evidence) if example.is_primary else _describe_shared_run(report, group, evidence)
    earlier = (each.group for each in reversed(period.sightings) if each.group and each.group.kept_cause)
    kept = _Cause("")
    if example.is_primary and _is_cause_decided(example):
        kept = _Cause(f"{cause.text}\nfound on {report.metadata.began[:10]}", cause.needs)
    elif latest := next(earlier, None):
        cause = kept = _Cause(latest.kept_cause, latest.kept_needs)
    return replace(
        summary,
        needs=evidence.conditions,
        evidence=[support.describe() for support in evidence.needed],
        stated_evidence=[support.describe() for support in evidence.needed if support.condition in set(cause.needs)],
        cause=cause.text,
        kept_cause=kept.text,
        kept_needs=kept.needs,
    )


def list_new_symptoms(report: CampaignReport) -> list[SymptomSummary]:
    seen = {bucket.signature for bucket in report.results.buckets.values()}
    for campaign in read_earlier_nights(report.folder, report.metadata.campaign):
        seen.update(campaign.symptoms, *(group.all_signatures for group in campaign.groups))
    symptoms: dict[str, SymptomSummary] = {}
    for (cell_index, sighting), example in report.results.symptoms.items():
        signature = sighting.failure.signature
        if signature not in seen and sighting.judge(report.known) == GroupStatus.NEW:
            symptom = symptoms.get(signature, SymptomSummary(signature, 0, example.reason, example.command))
            runs = report.results.tallies[cell_index].count_symptom(sighting)
            symptoms[signature] = replace(symptom, runs=symptom.runs + runs)
    return list(symptoms.values())


def _is_cause_decided(example: FailureExample) -> bool:
    experiment = read_experiment(Path(example.run)) if example.run else None
    return experiment is not None and experiment.conclusion != Conclusion.UNDECIDED


class _Cause(NamedTuple):
    text: str
    needs: ConditionSet = ConditionSet()  # that the text states


def _describe_cause(example: FailureExample, evidence: Evidence) -> _Cause:
    if not example.run:
        return _Cause("")
    experiment = read_experiment(Path(example.run))
    lines, needs = (experiment.lines, experiment.needs) if experiment else ([], ConditionSet())
    if _is_cause_decided(example):
        return _Cause("\n".join(lines), needs)
    if step := _describe_first_start_crash(example) or _read_example_faults(example.run).suspect_step:
        if not lines:
            lines, needs = [support.describe() for support in evidence.needed] or ["not known"], evidence.conditions
        lines.append(f"before it: {step}")
    return _Cause("\n".join(lines), needs)


def _describe_first_start_crash(example: FailureExample) -> str:
    """Says more than the run's story: what was at stake, and how to spare that start."""
    return example.first_start_crash and "; ".join([example.first_start_crash, *FIRST_START_FACTS[:2]])


def _describe_shared_run(report: CampaignReport, group: FailureGroup, evidence: Evidence) -> _Cause:
    """Names the other groups with the same example run. One bug often causes several errors."""
    run = group.best_bucket.example.run
    others = [other.id for other in report.groups if other.id != group.id and other.best_bucket.example.run == run]
    if not (run and others):
        return _Cause("")
    cause = "; ".join(support.describe() for support in evidence.needed) or "not known"
    return _Cause(f"{cause}; the same run also shows {join_with_and(others)}", evidence.conditions)


class _ExampleFaults(NamedTuple):
    active: list[str]  # at the violation
    suspect_step: str = ""  # the opening of the run's story, if that names a fault step


@functools.cache
def _read_example_faults(run_folder: str) -> _ExampleFaults:
    if not run_folder:
        return _ExampleFaults([])
    try:
        run = read_run(Path(run_folder))
        faults, story = list_faults_active_at_violation(run), tell_story(run)
    except (OSError, ValueError):
        return _ExampleFaults([])
    # A name such as `isolate-leader` would be misleading for a store without a leader, so it becomes `isolate`.
    aliases = {} if run.stored.plan.has_leader else LEADERLESS_KIND_NAMES
    active = sorted({aliases.get(fault.kind, fault.kind) or fault.family for fault in faults})
    return _ExampleFaults(
        active, " ".join(story.opening or story.events[:1]).removesuffix(".") if story and story.told_steps else ""
    )
