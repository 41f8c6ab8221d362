"""Gathers the observations from which a campaign learns what its failures need.

They come from its runs, its experiments and the search histories. Each night stores them in its summary, because that
is the one file which outlives retention and which CI carries to the next night.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.failure_groups import list_earlier_campaign_folders, read_summary_file
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.diagnosis.evidence import Evidence, learn_conditions
from splitbrain.harness.diagnosis.failure import Failure, Match, match_failure
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import read_experiment
from splitbrain.harness.search.history_file import load_tried_fault_counts
from splitbrain.harness.util.files import JSON_READ_ERRORS

MAX_EARLIER_NIGHTS = 14


class TargetObservations(msgspec.Struct, frozen=True):
    """What one night knew about one target."""

    target: Target
    runs: list[Observation]


class _StoredObservations(msgspec.Struct):
    observations: list[TargetObservations] = []


def collect_observations(results: CampaignResults) -> list[TargetObservations]:
    runs_by_target: dict[Target, dict[str, Observation]] = {}
    for cell_index, target in enumerate(results.targets):
        for observation in _list_observations_of_cell(results, cell_index):
            runs_by_target.setdefault(target, {})[observation.run] = observation
    return [TargetObservations(target, list(runs.values())) for target, runs in runs_by_target.items()]


def _list_observations_of_cell(results: CampaignResults, cell_index: int) -> Iterator[Observation]:
    cell = results.cells[cell_index]
    plan = replace(cell.plan, out=str(results.folder.parent))
    with contextlib.suppress(ClusterError):  # The runs that need an unreadable search history report it.
        yield from load_tried_fault_counts(plan).observations
    for record in results.records_by_cell[cell_index]:
        if record.observation:
            # Like the trials of an experiment, rechecks repeat the same faults, and so compare only with each other.
            yield replace(record.observation, experiment=cell.label) if cell.recheck else record.observation
        if record.run and record.outcome == Outcome.VIOLATION and (experiment := read_experiment(Path(record.run))):
            yield from experiment.observations


def read_observations(folder: Path) -> list[TargetObservations]:
    try:
        return read_summary_file(folder, _StoredObservations).observations
    except JSON_READ_ERRORS:
        return []


def read_earlier_observations(folder: Path, name: str) -> list[TargetObservations]:
    """The oldest night comes first."""
    folders = list_earlier_campaign_folders(folder, name)[-MAX_EARLIER_NIGHTS:]
    return [night for earlier in folders for night in read_observations(earlier)]


def learn_from_nights(signatures: Collection[str], nights: Iterable[TargetObservations]) -> Evidence:
    """A target counts from the first night in which it had the failure. Until then, it may have lacked the bug."""
    failing_targets: set[Target] = set()
    runs: dict[str, Observation] = {}
    too_early: set[str] = set()  # The search history repeats these runs in later nights.
    for night in nights:
        if night.target in failing_targets or _has_failure(night, signatures):
            failing_targets.add(night.target)
            runs.update((each.run, each) for each in night.runs if each.run not in too_early)
        else:
            too_early.update(each.run for each in night.runs)
    return learn_conditions([parse_signature(signature).name for signature in signatures], runs.values())


def drop_nights_after_fix(
    signatures: Collection[str], nights: Sequence[TargetObservations]
) -> list[TargetObservations]:
    """Leaves out each target's nights after the last one in which it had the failure."""
    last: dict[Target, int] = {}
    earlier_runs: set[str] = set()  # The search history repeats them in later nights.
    for index, night in enumerate(nights):
        if _has_failure(replace(night, runs=[each for each in night.runs if each.run not in earlier_runs]), signatures):
            last[night.target] = index
        earlier_runs.update(each.run for each in night.runs)
    return [night for index, night in enumerate(nights) if index <= last.get(night.target, -1)]


def _has_failure(night: TargetObservations, signatures: Collection[str]) -> bool:
    failures = (each.failure for run in night.runs for each in run.sightings if not each.is_symptom)
    seen = {name for failure in failures for name in failure.all_signatures}
    return any(
        match_failure(Failure(signature), Failure(night.target.prefix + name)) is Match.SAME
        for signature in signatures
        for name in seen
    )
