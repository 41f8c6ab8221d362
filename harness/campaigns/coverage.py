"""Combines the coverage of a campaign's runs, for each store that has a search memory of its own."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import msgspec

from splitbrain.harness.campaigns.aggregate import CampaignResults
from splitbrain.harness.disk.crash_coverage import NodePhase, PointSummary
from splitbrain.harness.reports.coverage_map import CoverageMap, map_coverage
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.search.coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.memory import SearchTotals
from splitbrain.harness.util.text import format_count


def coverage_by_store(results: CampaignResults) -> dict[str, CoverageMap]:
    """Maps names such as "etcd, 3 nodes" to their coverage. Stores without a search on real nodes are left out."""
    runs_by_store: dict[str, list[RunResult]] = defaultdict(list)
    for cell, runs in zip(results.cells, results.records_by_cell, strict=True):
        for run in runs:
            if run.coverage is not None:
                runs_by_store[f"{cell.plan.target_name}, {format_count(cell.plan.nodes, 'node')}"].append(run)
    return {store: combine_run_coverage(runs) for store, runs in runs_by_store.items()}


def combine_run_coverage(runs: Sequence[RunResult]) -> CoverageMap:
    """Returns the coverage after all of these runs, in which they together take the place of "this run"."""
    coverages = [run.coverage for run in runs if run.coverage is not None]
    kinds = _combine_kinds(coverages)
    allowed_families = {kind.fault_type for kind in kinds}
    ruled_out = dict.fromkeys(family for coverage in coverages for family in coverage.ruled_out)
    allowed_names = {kind.kind for kind in kinds}
    on_request = dict.fromkeys(kind for coverage in coverages for kind in coverage.on_request)
    combined = SearchCoverage(
        this_run=sum((coverage.this_run for coverage in coverages), SearchTotals()),
        so_far=_combine_totals(coverages),
        kinds=kinds,
        ruled_out=[family for family in ruled_out if family not in allowed_families],
        failed_points=[point for coverage in coverages for point in coverage.failed_points],
        on_request=[kind for kind in on_request if kind not in allowed_names],
    )
    return map_coverage(combined, _combine_points(runs))


def _total_after_all(counts: Sequence[tuple[float, float]]) -> float:
    """Takes each run's own count and the total that it reported, and returns the total after all of the runs.

    The largest total is not enough: runs that are made side by side on other machines do not include each other.
    """
    before_campaign = min(total - own for own, total in counts)
    return max(before_campaign + sum(own for own, _ in counts), *(total for _, total in counts))


def _combine_totals(coverages: Sequence[SearchCoverage]) -> SearchTotals:
    def combine(field: str) -> float:
        return _total_after_all(
            [(getattr(coverage.this_run, field), getattr(coverage.so_far, field)) for coverage in coverages]
        )

    return msgspec.convert({field: combine(field) for field in SearchTotals.__struct_fields__}, SearchTotals)


def _combine_kinds(coverages: Sequence[SearchCoverage]) -> list[FaultKindSummary]:
    by_name: dict[str, list[FaultKindSummary]] = defaultdict(list)
    for coverage in coverages:
        for summary in coverage.kinds:
            by_name[summary.kind].append(summary)
    return [
        FaultKindSummary(
            kind=name,
            tries=sum(summary.tries for summary in summaries),
            total_tries=int(_total_after_all([(summary.tries, summary.total_tries) for summary in summaries])),
            failures=max(summary.failures for summary in summaries),
        )
        for name, summaries in by_name.items()
    ]


def _combine_points(runs: Sequence[RunResult]) -> list[PointSummary]:
    counts: dict[tuple[NodePhase, str], list[tuple[int, int]]] = defaultdict(list)
    for run in runs:
        for summary in run.crash_points:
            counts[summary.phase, summary.point].append((summary.tries, summary.total_tries))
    points = [
        PointSummary(phase, point, sum(own for own, _ in pairs), int(_total_after_all(pairs)))
        for (phase, point), pairs in counts.items()
    ]
    return sorted(points, key=lambda summary: list(NodePhase).index(summary.phase))
