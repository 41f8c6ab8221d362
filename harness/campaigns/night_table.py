"""Defines the table of a night, which has a row for each run with its failures. All counts of runs are queries on it.

Each cell has its own part of the table, its *tally*. Equal runs share a row, and so a million simulated seeds take only
a few. A run that an experiment has made gets a row only for what it has met, and is none of the night's own runs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from functools import cached_property
from typing import NamedTuple

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.sightings import TargetSighting
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.classification import Classification, RunCounts

MAX_NO_RESULT_REASONS = 20  # for each cell; they may all differ

RunId = int | str  # within a cell: the seed, or the folder's name for a run of an experiment


class RunRow(NamedTuple):
    classification: Classification
    build: BuildIdentity = BuildIdentity()  # as the run has recorded it. A build can change during a night.
    failures: tuple[TargetSighting, ...] = ()  # the likely root causes first
    symptoms: tuple[TargetSighting, ...] = ()
    suspects: tuple[tuple[str, ...], ...] = ()  # the faults just before each failure, if the run was observed
    conditions: ConditionSet = ConditionSet()
    avoided: ConditionSet = ConditionSet()
    crash_points: tuple[str, ...] = ()
    is_cut_short: bool = False  # or has any other gap
    no_result_reason: str | None = None
    is_from_experiment: bool = False

    @property
    def signatures(self) -> tuple[str, ...]:
        """They have the store's prefix."""
        return tuple(each.failure.signature for each in self.failures)

    def list_signatures(self, counted_symptoms: Collection[TargetSighting]) -> tuple[str, ...]:
        counted = (each.failure.signature for each in self.symptoms if each in counted_symptoms)
        return tuple(dict.fromkeys([*self.signatures, *counted]))


class _Counts:
    """The answers that the dispatcher wants several times a second. They hold until the table changes."""

    def __init__(self, rows: Counter[RunRow], counted_symptoms: Collection[TargetSighting]) -> None:
        self._rows, self._counted_symptoms = rows, counted_symptoms

    @cached_property
    def classes(self) -> RunCounts:
        counts = RunCounts()
        for row, count in self._rows.items():
            if not row.is_from_experiment:
                counts[row.classification] += count
        return counts

    @cached_property
    def runs_by_signatures(self) -> Counter[tuple[str, ...]]:
        counts: Counter[tuple[str, ...]] = Counter()
        for row, count in self._rows.items():
            if row.failures or row.symptoms:
                counts[row.list_signatures(self._counted_symptoms)] += count
        return counts


class CellTally:
    """The rows of one cell, and the sums of what differs in every run."""

    def __init__(self) -> None:
        self._rows: Counter[RunRow] = Counter()
        self._run_ids: dict[RunRow, list[RunId]] = {}  # only of the rows with a failure or a symptom
        self._counted_symptoms: set[TargetSighting] = set()
        self._counts = _Counts(self._rows, self._counted_symptoms)
        self._reasons: set[str] = set()
        self.ok_operations = 0
        self.wall_seconds = 0.0
        self.load_seconds = 0.0  # of the judged runs
        self.simulated_seconds = 0.0
        self.retries = 0  # the runs that were repeated after an infrastructure error

    def add_runs(self, row: RunRow, run_ids: Sequence[RunId]) -> None:
        if row.no_result_reason is not None and len(self._reasons) < MAX_NO_RESULT_REASONS:
            self._reasons.add(row.no_result_reason)
        if row.no_result_reason not in self._reasons:
            row = row._replace(no_result_reason=None)
        self._rows[row] += len(run_ids)
        if row.failures or row.symptoms:
            self._run_ids.setdefault(row, []).extend(run_ids)
        self._counts = _Counts(self._rows, self._counted_symptoms)

    def count_as_failure(self, symptom: TargetSighting) -> None:
        self._counted_symptoms.add(symptom)
        self._counts = _Counts(self._rows, self._counted_symptoms)

    def list_runs(self) -> Iterator[tuple[RunRow, int]]:
        """Yields the rows of the night's own runs, each with their number."""
        return ((row, count) for row, count in self._rows.items() if not row.is_from_experiment)

    @property
    def classes(self) -> RunCounts:
        return self._counts.classes

    @property
    def run_count(self) -> int:
        return self.classes.total()

    @property
    def judged_count(self) -> int:
        return sum(count for each, count in self.classes.items() if each.is_judged)

    @property
    def outcomes(self) -> Counter[Outcome]:
        counts: Counter[Outcome] = Counter()
        for each, count in self.classes.items():
            counts[each.outcome] += count
        return counts

    @property
    def no_result_reasons(self) -> Counter[str]:
        counts: Counter[str] = Counter()
        for row, count in self.list_runs():
            if row.no_result_reason is not None:
                counts[row.no_result_reason] += count
        return counts

    @property
    def failures(self) -> Counter[str]:
        """The number of runs with each signature."""
        counts: Counter[str] = Counter()
        for signatures, count in self._counts.runs_by_signatures.items():
            counts.update(dict.fromkeys(signatures, count))
        return counts

    def count_failed(self, signatures: Collection[str]) -> int:
        """Returns the number of runs with any of them."""
        counts = self._counts.runs_by_signatures.items()
        return sum(count for own, count in counts if any(name in signatures for name in own))

    def find_failed(self, signature: str) -> set[RunId]:
        rows = (row for row in self._run_ids if signature in row.list_signatures(self._counted_symptoms))
        return {run_id for row in rows for run_id in self._run_ids[row]}

    def count_symptom(self, sighting: TargetSighting) -> int:
        return sum(count for row, count in self._rows.items() if sighting in row.symptoms)

    def count_sightings(self) -> Counter[TargetSighting]:
        """Returns the number of the night's own runs with each failure."""
        counts: Counter[TargetSighting] = Counter()
        for row, count in self.list_runs():
            counts.update(dict.fromkeys(row.failures, count))
        return counts
