"""Summarizes what a search has covered, and what it has never tried."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

import msgspec

from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES, fault_type_of
from splitbrain.harness.search.fault_kinds import allowed_fault_kinds, equivalent_kinds, unrequested_kinds
from splitbrain.harness.search.memory import (
    FailedCrashPoint,
    FaultKindStats,
    SearchMemory,
    SearchRunRecord,
    SearchTotals,
)


class FaultKindSummary(msgspec.Struct, frozen=True):
    """One kind of fault. Only faults that took effect count as tries."""

    kind: str  # as in `--faults`, for example "kill:leader"
    tries: int  # in this run
    total_tries: int  # in all runs with this store so far
    failures: int  # how often it was the last fault before a violation

    @property
    def fault_type(self) -> str:
        return fault_type_of(self.kind)


class SearchCoverage(msgspec.Struct, frozen=True):
    """The coverage of a store after a run. The crash points are listed separately."""

    this_run: SearchTotals
    so_far: SearchTotals  # includes this run
    kinds: list[FaultKindSummary]  # all that the run could choose from
    ruled_out: list[str] = []  # families that chaos left out because of the user, the adapter or the machine
    failed_points: list[FailedCrashPoint] = []
    since_change: SearchTotals | None = (
        None  # the part of `so_far` after the store or its adapter last changed, if one did
    )
    on_request: list[str] = []  # kinds that suit the store, but run only if the user names them


def summarize_search(
    plan: Plan, memory: SearchMemory, run: SearchRunRecord, unavailable: Collection[str]
) -> SearchCoverage:
    """`memory` already includes `run`."""
    allowed = allowed_fault_kinds(plan, unavailable)
    tries = Counter(attempt.kind for attempt in run.attempts if attempt.took_effect)
    kinds = []
    for kind in dict.fromkeys(kind for names in allowed.values() for kind in names):
        names = equivalent_kinds(kind, plan.nodes)
        records = [memory.kinds.get(name, FaultKindStats()) for name in names]
        summary = FaultKindSummary(
            kind,
            tries=sum(tries[name] for name in names),
            total_tries=sum(record.tries for record in records),
            failures=sum(record.failures for record in records),
        )
        kinds.append(summary)
    ruled_out = [family for family in SCHEDULABLE_TYPES if family not in allowed and CHAOS in plan.faults]
    since_change = memory.since_change if memory.since_change != memory.totals else None
    on_request = unrequested_kinds(plan, unavailable)
    return SearchCoverage(run.totals, memory.totals, kinds, ruled_out, memory.failed_points, since_change, on_request)
