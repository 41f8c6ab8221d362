"""Defines the search's memory, which counts the faults tried on one store, and the record that each run adds to it."""

from __future__ import annotations

from collections import Counter
from typing import Literal

import msgspec

from splitbrain.harness.disk.crash_coverage import CoverageRecord, CrashAttempt, NodePhase
from splitbrain.harness.faults.catalog import fault_type_of


class SearchTotals(msgspec.Struct, frozen=True):
    """The amount of testing in one or more runs."""

    runs: int = 0
    seconds: float = 0.0  # Only the time under load counts.
    faults: int = 0  # Only faults that took effect count.
    elections: int = 0
    restarts: int = 0

    def __add__(self, other: SearchTotals) -> SearchTotals:
        return SearchTotals(
            runs=self.runs + other.runs,
            seconds=round(self.seconds + other.seconds, 3),
            faults=self.faults + other.faults,
            elections=self.elections + other.elections,
            restarts=self.restarts + other.restarts,
        )


class FaultAttempt(msgspec.Struct, frozen=True):
    """A fault that a run has started, whether or not it took effect."""

    kind: str  # The kind is named as in `--faults`, for example "kill:leader".
    seconds: float  # The duration lasts from the fault's start until the cluster has recovered.
    took_effect: bool
    failed: bool = False  # An attempt has failed if it was the last fault to take effect before a violation.


class FailedCrashPoint(msgspec.Struct, frozen=True):
    """A crash point that was the last fault before a violation."""

    phase: NodePhase
    point: str


class SearchRunRecord(msgspec.Struct, frozen=True):
    """The faults and crash points that one run has tried."""

    totals: SearchTotals
    attempts: list[FaultAttempt]
    crash_visits: list[CrashAttempt] = []
    failed_point: FailedCrashPoint | None = None
    fingerprint: str = ""  # The fingerprint identifies the adapter's code and the store's version.


class FaultKindStats(msgspec.Struct, omit_defaults=True):
    """The accumulated attempts with one kind of fault."""

    attempts: int = 0
    tries: int = 0  # A try is an attempt that took effect.
    failures: int = 0
    seconds: float = 0.0


class SearchMemory(msgspec.Struct):
    """The accumulated records of all runs with one store."""

    version: Literal[1] = 1
    totals: SearchTotals = SearchTotals()
    # The memory keeps the store's fingerprint from the latest run, and the totals of the runs since it last changed.
    fingerprint: str = ""
    since_change: SearchTotals = SearchTotals()
    kinds: dict[str, FaultKindStats] = {}
    crash_points: CoverageRecord = msgspec.field(default_factory=CoverageRecord)
    failed_points: list[FailedCrashPoint] = []

    def add_run(self, run: SearchRunRecord) -> None:
        if run.fingerprint != self.fingerprint:
            self._reset_for_changed_store(run.fingerprint)
        self.totals += run.totals
        self.since_change += run.totals
        for attempt in run.attempts:
            stats = self.kinds.setdefault(attempt.kind, FaultKindStats())
            stats.attempts += 1
            stats.tries += attempt.took_effect
            stats.failures += attempt.failed
            stats.seconds = round(stats.seconds + attempt.seconds, 3)
        for crash_attempt in run.crash_visits:
            self.crash_points.add_attempt(crash_attempt)
        if run.failed_point is not None and run.failed_point not in self.failed_points:
            self.failed_points.append(run.failed_point)

    def _reset_for_changed_store(self, fingerprint: str) -> None:
        """Forgets all failures, which the change may have fixed. The counts of tries stay, so the search continues."""
        self.fingerprint = fingerprint
        self.since_change = SearchTotals()
        self.failed_points = []
        self.crash_points.forget_failures()
        for stats in self.kinds.values():
            stats.failures = 0

    def attempts_by_kind(self) -> Counter[str]:
        return Counter({kind: stats.attempts for kind, stats in self.kinds.items()})

    def stats_of_fault_type(self, fault_type: str) -> FaultKindStats:
        """Returns the sum over all kinds of one fault type."""
        all_stats = [stats for kind, stats in self.kinds.items() if fault_type_of(kind) == fault_type]
        return FaultKindStats(
            attempts=sum(stats.attempts for stats in all_stats),
            tries=sum(stats.tries for stats in all_stats),
            failures=sum(stats.failures for stats in all_stats),
            seconds=sum(stats.seconds for stats in all_stats),
        )
