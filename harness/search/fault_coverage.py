"""Summarizes which faults the runs against a store have tried so far, and which they have never tried."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import msgspec

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES, parse_fault_type_from_name
from splitbrain.harness.holds.place_coverage import PlaceSummary
from splitbrain.harness.nodes.assertions.records import PropertyStates
from splitbrain.harness.search.allowed_faults import (
    allowed_variants_by_fault_type,
    list_equivalent_fault_names,
    list_opt_in_faults_not_enabled,
)
from splitbrain.harness.search.history import (
    FailedCrashPoint,
    FaultKindStats,
    RequestKindStats,
    SearchHistory,
    SearchRunRecord,
    SearchTotals,
)
from splitbrain.workloads.request_kinds import select_request_kinds


class FaultKindSummary(msgspec.Struct, frozen=True):
    """Says how often one kind of fault, such as `kill:leader`, has been tried against a store.

    A fault counts as tried if it took effect. A fault that consists of several steps must also have run to its end.
    """

    # `kind` is the fault's name as it is written in `--faults`, for example "kill:leader".
    kind: str
    # `tries` counts how often the fault took effect in the latest run.
    tries: int
    # `total_tries` counts how often the fault took effect in all runs against this store.
    total_tries: int
    # `failures` counts how often the fault was the last one to be injected before a violation.
    failures: int
    was_started: bool = False  # in any run, even if that was no try

    @property
    def fault_type(self) -> str:
        return parse_fault_type_from_name(self.kind)


class SearchCoverage(msgspec.Struct, frozen=True):
    """Says which faults have been tried against a store, in the latest run and in all runs so far.

    Crashes at individual file system calls are summarized separately, by `count_crashes_per_crash_point`.
    """

    this_run: SearchTotals
    # `so_far` is the sum over all runs against this store, including the latest run.
    so_far: SearchTotals
    # One entry for each fault, such as `kill:leader`, that the run was allowed to inject.
    kinds: list[FaultKindSummary]
    # `ruled_out` lists the fault types that the user has excluded, or that the adapter or the machine cannot support.
    ruled_out: list[str] = []
    failed_points: list[FailedCrashPoint] = []
    # The totals for only the runs since the store or its adapter last changed. None if neither has changed.
    since_change: SearchTotals | None = None
    # Faults that would work on this store, but are injected only if the user names them in `--faults`.
    on_request: list[str] = []
    # How often each kind of file damage has been tried in all runs. A key names the damage and the files, such as
    # `truncate wal/*.wal`.
    damaged_files: dict[str, int] = {}
    # The same counts for each kind of request that the search may send, and the suspects of the latest run.
    requests: list[FaultKindSummary] = []
    suspect_requests: list[str] = []
    # In how many runs the search has done without each condition of a failure, such as "a power cut".
    avoided: dict[str, int] = {}
    places: PlaceSummary | None = None  # of the holds in all runs
    unsupported: dict[str, str] = {}  # why a fault type in `ruled_out` does not work here
    properties: PropertyStates = {}  # the store's own, in all runs since it last changed


def summarize_fault_coverage(
    plan: Plan, search_history: SearchHistory, run: SearchRunRecord, unavailable_types: Mapping[str, str]
) -> SearchCoverage:
    """Summarizes which faults have been tried so far. The search history must already include the latest `run`."""
    kinds_by_type = allowed_variants_by_fault_type(plan, unavailable_types)
    tries_in_run = Counter(attempt.kind for attempt in run.attempts if attempt.took_effect)
    summaries = []
    for kind in dict.fromkeys(kind for kinds in kinds_by_type.values() for kind in kinds):
        names = list_equivalent_fault_names(kind, plan.nodes)
        all_stats = [search_history.kinds.get(name, FaultKindStats()) for name in names]
        summary = FaultKindSummary(
            kind,
            tries=sum(tries_in_run[name] for name in names),
            total_tries=sum(stats.tries for stats in all_stats),
            failures=sum(stats.failures for stats in all_stats),
            was_started=any(stats.attempts for stats in all_stats),
        )
        summaries.append(summary)
    ruled_out = []
    if CHAOS in plan.faults:
        ruled_out = [fault_type for fault_type in SCHEDULABLE_TYPES if fault_type not in kinds_by_type]
    since_change = search_history.since_change if search_history.since_change != search_history.totals else None
    opt_in_kinds = list_opt_in_faults_not_enabled(plan, unavailable_types)
    return SearchCoverage(
        run.totals,
        search_history.totals,
        summaries,
        ruled_out,
        search_history.failed_points,
        since_change,
        opt_in_kinds,
        search_history.crash_points.summarize_damaged_files(),
        _summarize_requests(plan, search_history, run),
        run.suspect_requests,
        dict(search_history.avoided),
        search_history.places.summarize(),
        dict(unavailable_types),
        search_history.properties,
    )


def _summarize_requests(plan: Plan, search_history: SearchHistory, run: SearchRunRecord) -> list[FaultKindSummary]:
    kinds = plan.list_request_kinds()
    ruled_out = select_request_kinds(kinds, plan.disabled_requests.keys() - plan.omitted_requests)
    summaries = []
    for kind in sorted(set(kinds).difference(ruled_out)):
        stats = search_history.requests.get(kind, RequestKindStats())
        summaries.append(FaultKindSummary(kind, run.request_tries.get(kind, 0), stats.tries, stats.failures))
    return summaries
