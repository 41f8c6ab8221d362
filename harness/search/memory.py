"""What the search remembers of one store, and what one run adds to it."""

from __future__ import annotations

from collections import Counter
from typing import Literal

import msgspec

from splitbrain.harness.disk.crash_coverage import CoverageRecord, CrashAttempt, NodePhase
from splitbrain.harness.faults.catalog import fault_type_of


class SearchTotals(msgspec.Struct, frozen=True):
    """How much testing was done."""

    runs: int = 0
    seconds: float = 0.0  # under load
    faults: int = 0  # that took effect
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
    """A fault that was started."""

    kind: str  # as in `--faults`, for example "kill:leader"
    seconds: float  # until the cluster had recovered
    took_effect: bool
    failed: bool = False  # it was the last fault to take effect before a violation


class FailedCrashPoint(msgspec.Struct, frozen=True):
    """A crash point that was the last fault before a violation."""

    phase: NodePhase
    point: str


class SearchRunRecord(msgspec.Struct, frozen=True):
    """What one run has tried."""

    totals: SearchTotals
    attempts: list[FaultAttempt]
    crash_visits: list[CrashAttempt] = []
    failed_point: FailedCrashPoint | None = None
    fingerprint: str = ""  # of the adapter and the store's version


class FaultKindStats(msgspec.Struct, omit_defaults=True):
    """The attempts with one kind of fault."""

    attempts: int = 0
    tries: int = 0  # attempts that took effect
    failures: int = 0
    seconds: float = 0.0


class SearchMemory(msgspec.Struct):
    """The sum of all runs with one store."""

    version: Literal[1] = 1
    totals: SearchTotals = SearchTotals()
    fingerprint: str = ""  # in the last run
    since_change: SearchTotals = SearchTotals()  # of the runs with that fingerprint
    kinds: dict[str, FaultKindStats] = {}
    crash_points: CoverageRecord = msgspec.field(default_factory=CoverageRecord)
    failed_points: list[FailedCrashPoint] = []

    def add_run(self, run: SearchRunRecord) -> None:
        if run.fingerprint != self.fingerprint:
            self._note_change(run.fingerprint)
        self.totals += run.totals
        self.since_change += run.totals
        for attempt in run.attempts:
            record = self.kinds.setdefault(attempt.kind, FaultKindStats())
            record.attempts += 1
            record.tries += attempt.took_effect
            record.failures += attempt.failed
            record.seconds = round(record.seconds + attempt.seconds, 3)
        for visit in run.crash_visits:
            self.crash_points.add_attempt(visit)
        if run.failed_point is not None and run.failed_point not in self.failed_points:
            self.failed_points.append(run.failed_point)

    def _note_change(self, fingerprint: str) -> None:
        """The search continues with a changed store, but the failures of the old one may be fixed."""
        self.fingerprint, self.since_change = fingerprint, SearchTotals()
        self.failed_points = []
        self.crash_points.forget_failures()
        for record in self.kinds.values():
            record.failures = 0

    def attempts_by_kind(self) -> Counter[str]:
        return Counter({kind: record.attempts for kind, record in self.kinds.items()})

    def stats_of_fault_type(self, family: str) -> FaultKindStats:
        """Returns the sum over all kinds of a family."""
        records = [record for kind, record in self.kinds.items() if fault_type_of(kind) == family]
        return FaultKindStats(
            attempts=sum(record.attempts for record in records),
            tries=sum(record.tries for record in records),
            failures=sum(record.failures for record in records),
            seconds=sum(record.seconds for record in records),
        )
