"""Decides whether a night has few enough runs without a verdict to pass."""

from __future__ import annotations

from splitbrain.harness.campaigns.tallies import CampaignResults

DEFAULT_RUNS = 2
DEFAULT_PERCENT = 2
MIN_JUDGED_SHARE = 4 / 5


def count_tolerated_runs(results: CampaignResults, tolerate: int | str | None) -> dict[int, int]:
    """Returns, by cell, the runs without a verdict that do not count. `tolerate` is a number, or such as "5%"."""
    tolerated, others, run_count = {}, {}, 0
    for index, (cell, tally) in enumerate(zip(results.cells, results.tallies, strict=True)):
        judged = tally.judged_runs.total()
        unjudged = tally.run_count - judged
        # Among many random runs, too little happens in some. That needs no allowance.
        idle = tally.idle_runs if (cell.fresh or cell.in_memory) and judged > unjudged else 0
        run_count += tally.run_count if cell.fresh else 0
        if unjudged == idle:
            tolerated[index] = idle
        elif cell.fresh and judged >= MIN_JUDGED_SHARE * tally.run_count:
            others[index] = unjudged
    if sum(count - results.tallies[index].idle_runs for index, count in others.items()) <= _allow(tolerate, run_count):
        tolerated.update(others)
    return tolerated


def _allow(tolerate: int | str | None, run_count: int) -> float:
    if tolerate is None:
        return max(DEFAULT_RUNS, run_count * DEFAULT_PERCENT / 100)
    return tolerate if isinstance(tolerate, int) else run_count * float(tolerate.removesuffix("%")) / 100
