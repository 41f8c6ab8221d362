"""Summarizes what a search has covered, and what it has never tried."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

import msgspec

from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.faults.catalog import SCHEDULED, family_of
from splitbrain.harness.search.kinds import allowed_kinds, equivalent_kinds, unrequested_kinds
from splitbrain.harness.search.memory import FailedPoint, KindRecord, RunRecord, SearchMemory, Totals


class KindSummary(msgspec.Struct, frozen=True):
    """One kind of fault. Only faults that took effect count as tries."""

    kind: str  # as in `--faults`, for example "kill:leader"
    tries: int  # in this run
    total_tries: int  # in all runs with this store so far
    failures: int  # how often it was the last fault before a violation

    @property
    def family(self) -> str:
        return family_of(self.kind)


class SearchCoverage(msgspec.Struct, frozen=True):
    """The coverage of a store after a run. The crash points are listed separately."""

    this_run: Totals
    so_far: Totals  # includes this run
    kinds: list[KindSummary]  # all that the run could choose from
    ruled_out: list[str] = []  # families that chaos left out because of the user, the adapter or the machine
    failed_points: list[FailedPoint] = []
    since_change: Totals | None = None  # the part of `so_far` after the store or its adapter last changed, if one did
    on_request: list[str] = []  # kinds that suit the store, but run only if the user names them


def summarize_search(plan: Plan, memory: SearchMemory, run: RunRecord, unavailable: Collection[str]) -> SearchCoverage:
    """`memory` already includes `run`."""
    allowed = allowed_kinds(plan, unavailable)
    tries = Counter(attempt.kind for attempt in run.attempts if attempt.took_effect)
    kinds = []
    for kind in dict.fromkeys(kind for names in allowed.values() for kind in names):
        names = equivalent_kinds(kind, plan.nodes)
        records = [memory.kinds.get(name, KindRecord()) for name in names]
        summary = KindSummary(
            kind,
            tries=sum(tries[name] for name in names),
            total_tries=sum(record.tries for record in records),
            failures=sum(record.failures for record in records),
        )
        kinds.append(summary)
    ruled_out = [family for family in SCHEDULED if family not in allowed and CHAOS in plan.faults]
    since_change = memory.since_change if memory.since_change != memory.totals else None
    on_request = unrequested_kinds(plan, unavailable)
    return SearchCoverage(run.totals, memory.totals, kinds, ruled_out, memory.failed_points, since_change, on_request)
