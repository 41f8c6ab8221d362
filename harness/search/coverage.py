"""Summarizes which faults a search has covered, and which it has never tried."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

import msgspec

from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES, fault_type_of
from splitbrain.harness.search.fault_kinds import allowed_fault_kinds, equivalent_kind_names, unrequested_opt_in_kinds
from splitbrain.harness.search.memory import (
    FailedCrashPoint,
    FaultKindStats,
    SearchMemory,
    SearchRunRecord,
    SearchTotals,
)


class FaultKindSummary(msgspec.Struct, frozen=True):
    """The coverage of one kind of fault. A try is a fault that took effect and, if it is a script, ran to its end."""

    kind: str  # The kind is named as in `--faults`, for example "kill:leader".
    tries: int  # This field counts only the tries of the latest run.
    total_tries: int  # This field counts the tries of all runs with this store.
    failures: int  # A failure is a try that was the last fault before a violation.

    @property
    def fault_type(self) -> str:
        return fault_type_of(self.kind)


class SearchCoverage(msgspec.Struct, frozen=True):
    """The coverage of a store after a run. The coverage of crash points is reported separately."""

    this_run: SearchTotals
    # The totals so far include this run.
    so_far: SearchTotals
    # This list has every kind of fault that the run could choose from.
    kinds: list[FaultKindSummary]
    # Chaos left out these fault types because of the user, the adapter or the machine.
    ruled_out: list[str] = []
    failed_points: list[FailedCrashPoint] = []
    # If the store or its adapter has changed during the search, these totals cover the runs since the last change.
    since_change: SearchTotals | None = None
    # These kinds of faults suit the store, but run only if the user names them.
    on_request: list[str] = []


def summarize_search(
    plan: Plan, memory: SearchMemory, run: SearchRunRecord, unavailable: Collection[str]
) -> SearchCoverage:
    """Returns the coverage after a run. The `memory` must already include that `run`."""
    kinds_by_type = allowed_fault_kinds(plan, unavailable)
    tries_in_run = Counter(attempt.kind for attempt in run.attempts if attempt.took_effect)
    summaries = []
    for kind in dict.fromkeys(kind for kinds in kinds_by_type.values() for kind in kinds):
        names = equivalent_kind_names(kind, plan.nodes)
        all_stats = [memory.kinds.get(name, FaultKindStats()) for name in names]
        summary = FaultKindSummary(
            kind,
            tries=sum(tries_in_run[name] for name in names),
            total_tries=sum(stats.tries for stats in all_stats),
            failures=sum(stats.failures for stats in all_stats),
        )
        summaries.append(summary)
    ruled_out = []
    if CHAOS in plan.faults:
        ruled_out = [fault_type for fault_type in SCHEDULABLE_TYPES if fault_type not in kinds_by_type]
    since_change = memory.since_change if memory.since_change != memory.totals else None
    opt_in_kinds = unrequested_opt_in_kinds(plan, unavailable)
    return SearchCoverage(
        run.totals, memory.totals, summaries, ruled_out, memory.failed_points, since_change, opt_in_kinds
    )
