"""Defines the search history, which counts how often each fault and kind of request was tried against one store.

Each run adds one `SearchRunRecord` to the history.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Literal

import msgspec

from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.disk.crash_point_coverage import CoverageRecord, CrashAttempt, DamagedFile, NodePhase
from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.holds.place_coverage import PlaceCounts
from splitbrain.harness.nodes.assertions.records import PropertyStates, merge_states

MAX_OBSERVATIONS = 120
MAX_FAILOVERS = 15
RECENT_HALF_LIFE_SECONDS = 600


class SearchTotals(msgspec.Struct, frozen=True):
    """Counts the runs, seconds, faults, elections and restarts of one or more runs."""

    runs: int = 0
    # `seconds` counts only the time during which clients were sending operations.
    seconds: float = 0.0
    faults: int = 0  # Only faults that took effect count.
    elections: int = 0
    restarts: int = 0
    inspections: int = 0

    def __add__(self, other: SearchTotals) -> SearchTotals:
        return SearchTotals(
            runs=self.runs + other.runs,
            seconds=round(self.seconds + other.seconds, 3),
            faults=self.faults + other.faults,
            elections=self.elections + other.elections,
            restarts=self.restarts + other.restarts,
            inspections=self.inspections + other.inspections,
        )


class FaultAttempt(msgspec.Struct, frozen=True):
    """A fault that a run has started, whether or not it took effect."""

    # `kind` is the fault's name as it is written in `--faults`, for example "kill:leader".
    kind: str
    # `seconds` is the time from the start of the fault until the cluster had recovered.
    seconds: float
    took_effect: bool
    # `failed` is True if this was the last fault to take effect before a violation.
    failed: bool = False


class FailedCrashPoint(msgspec.Struct, frozen=True, omit_defaults=True):
    """The file system call at which a node was crashed just before a violation was found."""

    phase: NodePhase
    point: str
    role: str = ""  # The kind of node that was crashed, such as "db", if the store has several kinds.


class SearchRunRecord(msgspec.Struct, frozen=True):
    """The faults that one run has tried, and the file system calls at which it has crashed nodes."""

    totals: SearchTotals
    attempts: list[FaultAttempt]
    crash_visits: list[CrashAttempt] = []
    failed_point: FailedCrashPoint | None = None
    # `fingerprint` identifies the adapter's code and the store's version, so that a change to either is noticed.
    fingerprint: str = ""
    damaged_files: list[DamagedFile] = []
    request_tries: dict[str, int] = {}
    suspect_requests: list[str] = []
    observation: Observation | None = None
    avoided: list[str] = []
    failover_seconds: list[float] = []
    outages: list[str] = []  # the kinds of fault under which the store stayed stuck
    served_absences: list[str] = []  # see `harness/analysis/majorities.py`
    places: PlaceCounts = msgspec.field(default_factory=PlaceCounts)
    properties: PropertyStates = {}
    opened_basics: dict[str, int] = {}  # those that became due with this run, and their tries; see `basics.py`
    played_basics: dict[str, bool] = {}  # those that it has begun, and whether to their end

    def list_suspect_crashes(self) -> list[FailedCrashPoint]:
        """Returns the crashes of the fault that the run's report names first."""
        if self.failed_point is None:
            return []
        failed = (each for each in self.crash_visits if each.failed)
        further = [FailedCrashPoint(each.phase, each.fired_at, each.role) for each in failed if each.fired_at]
        return list(dict.fromkeys((self.failed_point, *further)))


class RequestKindStats(msgspec.Struct, omit_defaults=True):
    """Totals for one kind of request over all runs. `request_coverage.py` defines tries and suspects."""

    tries: int = 0
    failures: int = 0  # the runs in which it was suspect


class FaultKindStats(msgspec.Struct, omit_defaults=True):
    """Totals for one fault, such as `kill:leader`, over all runs: its attempts, the violations, and the time spent."""

    attempts: int = 0
    # `tries` counts the attempts in which the fault took effect.
    tries: int = 0
    failures: int = 0
    seconds: float = 0.0


class SearchHistory(msgspec.Struct):
    """The search history: the faults and crashes that all runs against one store have tried so far."""

    version: Literal[1] = 1
    totals: SearchTotals = SearchTotals()
    # `fingerprint` identifies the versions of the store and of its adapter that the latest run tested. `since_change`
    # counts the runs, faults and so on since the fingerprint last changed.
    fingerprint: str = ""
    since_change: SearchTotals = SearchTotals()
    kinds: dict[str, FaultKindStats] = {}
    crash_points: CoverageRecord = msgspec.field(default_factory=CoverageRecord)
    failed_points: list[FailedCrashPoint] = []
    requests: dict[str, RequestKindStats] = {}
    observations: list[Observation] = []  # of the latest runs, the oldest first
    avoided: dict[str, int] = {}  # the runs that did without each condition
    failover_seconds: list[float] = []  # the latest failovers that compound faults have measured
    # By kind of fault. Older time fades, or a change of the planner's shares would starve some types for nights.
    recent_seconds: dict[str, float] = {}
    outages: dict[str, float] = {}  # by kind of fault: `totals.seconds` at its latest outage
    served_absences: list[str] = []
    places: PlaceCounts = msgspec.field(default_factory=PlaceCounts)
    properties: PropertyStates = {}
    due_basics: dict[str, int] = {}  # with the tries that each has left
    suspect_crashes: dict[str, list[FailedCrashPoint]] = {}  # by the run, for those among the observations

    def add_run(self, run: SearchRunRecord) -> None:
        if run.fingerprint != self.fingerprint:
            self._reset_for_changed_store(run.fingerprint)
        self.totals += run.totals
        self.since_change += run.totals
        self.failover_seconds = [*self.failover_seconds, *run.failover_seconds][-MAX_FAILOVERS:]
        self.places.add(run.places)
        self.properties = merge_states([self.properties, run.properties])
        self.outages |= dict.fromkeys(run.outages, self.totals.seconds)
        self.served_absences = sorted({*self.served_absences, *run.served_absences})
        self._update_due_basics(run)
        decay = 0.5 ** (run.totals.seconds / RECENT_HALF_LIFE_SECONDS)
        self.recent_seconds = {kind: round(decay * seconds, 3) for kind, seconds in self.recent_seconds.items()}
        for attempt in run.attempts:
            self.recent_seconds[attempt.kind] = self.recent_seconds.get(attempt.kind, 0) + attempt.seconds
            stats = self.kinds.setdefault(attempt.kind, FaultKindStats())
            stats.attempts += 1
            stats.tries += attempt.took_effect
            stats.failures += attempt.failed
            stats.seconds = round(stats.seconds + attempt.seconds, 3)
        for kind, tries in run.request_tries.items():
            self.requests.setdefault(kind, RequestKindStats()).tries += tries
        for kind in run.suspect_requests:
            self.requests.setdefault(kind, RequestKindStats()).failures += 1
        for crash_attempt in run.crash_visits:
            self.crash_points.add_attempt(crash_attempt)
        for damaged_file in run.damaged_files:
            self.crash_points.add_damaged_file(damaged_file)
        if run.failed_point is not None and run.failed_point not in self.failed_points:
            self.failed_points.append(run.failed_point)
        for condition in run.avoided:
            self.avoided[condition] = self.avoided.get(condition, 0) + 1
        if run.observation:
            if crashes := run.list_suspect_crashes():
                self.suspect_crashes[run.observation.run] = crashes
            self.add_observations([run.observation])

    def _update_due_basics(self, run: SearchRunRecord) -> None:
        tries = self.due_basics | run.opened_basics
        for basic, is_over in run.played_basics.items():
            tries[basic] = 0 if is_over else tries.get(basic, 0) - 1
        self.due_basics = {basic: count for basic, count in tries.items() if count > 0}

    def add_observations(self, observations: Iterable[Observation]) -> None:
        """They outlive a change of the store, since most of its bugs do."""
        by_run = {observation.run: observation for observation in (*self.observations, *observations)}
        self.observations = list(by_run.values())[-MAX_OBSERVATIONS:]
        runs = {observation.run for observation in self.observations}
        self.suspect_crashes = {run: crashes for run, crashes in self.suspect_crashes.items() if run in runs}

    def _reset_for_changed_store(self, fingerprint: str) -> None:
        """Forgets which faults led to violations, because the store has changed and its bugs may be fixed.

        The counts of tried faults are kept, so that later runs still prefer the faults that have been tried least.
        """
        self.fingerprint = fingerprint
        self.since_change = SearchTotals()
        self.failed_points = []
        self.outages, self.served_absences = {}, []
        self.places = PlaceCounts()  # Their keys are valid for one build only.
        self.properties = {}
        self.crash_points.forget_failures()
        for stats in self.kinds.values():
            stats.failures = 0
        for request_stats in self.requests.values():
            request_stats.failures = 0

    def attempts_by_kind(self) -> Counter[str]:
        return Counter({kind: stats.attempts for kind, stats in self.kinds.items()})

    def stats_of_fault_type(self, fault_type: str) -> FaultKindStats:
        """Returns the summed statistics of all variants of one fault type, for example of all `kill:...` faults."""
        all_stats = [stats for kind, stats in self.kinds.items() if parse_fault_type_from_name(kind) == fault_type]
        return FaultKindStats(
            attempts=sum(stats.attempts for stats in all_stats),
            tries=sum(stats.tries for stats in all_stats),
            failures=sum(stats.failures for stats in all_stats),
            seconds=sum(stats.seconds for stats in all_stats),
        )
