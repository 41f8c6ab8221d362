"""Adds up the fault coverage of a campaign's runs, for each store.

The coverage lists the injected faults, the kinds of node that they hit, and the system calls at which they killed a
node.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence

import msgspec

from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import NodePhase, PointSummary
from splitbrain.harness.reports.coverage.grid import CoverageMap, build_fault_coverage_grid
from splitbrain.harness.reports.coverage.properties import PropertyCoverage, summarize_properties
from splitbrain.harness.reports.coverage.role_table import RoleTable, tabulate_fault_counts_by_node_role
from splitbrain.harness.runner.run_result import RunResult, count_faults_in_conclusive_runs
from splitbrain.harness.search.fault_coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.history import SearchTotals
from splitbrain.harness.util.text import format_count


def sum_fault_coverage_by_store(results: CampaignResults) -> dict[str, CoverageMap]:
    """Returns, for each tested store, which faults the campaign has tried and at which system calls it crashed nodes.

    The keys are names such as "etcd, 3 nodes". Only runs with `--faults chaos` on real nodes record this information.
    Stores without such runs are left out.
    """
    runs_by_store = _group_runs_by_store(results, lambda run: run.coverage is not None)
    return {store: combine_run_coverage(runs) for store, runs in runs_by_store.items()}


def tabulate_node_fault_coverage_by_store(results: CampaignResults) -> dict[str, RoleTable]:
    """Returns a table for each store that shows which faults have hit each kind of node, such as "app" or "db".

    Only conclusive runs are counted. Stores that do not declare kinds of node (roles) are left out.
    """
    return {
        store: table
        for store, runs in _group_runs_by_store(results, lambda run: bool(run.roles)).items()
        if (table := tabulate_fault_counts_by_node_role(runs[-1].roles, count_faults_in_conclusive_runs(runs)))
    }


def sum_property_coverage_by_store(results: CampaignResults) -> dict[str, PropertyCoverage]:
    """Leaves out the stores that assert no properties."""
    return {
        store: coverage
        for store, runs in _group_runs_by_store(results, lambda run: bool(run.properties_so_far)).items()
        if (coverage := summarize_properties(run.properties_so_far for run in runs))
    }


def _group_runs_by_store(
    results: CampaignResults, is_included: Callable[[RunResult], bool]
) -> dict[str, list[RunResult]]:
    runs_by_store: dict[str, list[RunResult]] = defaultdict(list)
    for cell, runs in zip(results.cells, results.records_by_cell, strict=True):
        for run in filter(is_included, runs):
            runs_by_store[_name_store(cell.plan, run)].append(run)
    return runs_by_store


def _name_store(plan: Plan, run: RunResult) -> str:
    """Returns a name for the tested store, such as "etcd, 3 nodes".

    If the store has several kinds of node, such as "app" and "db", the count is their total. That total is taken from
    `run`, because `plan` does not list those nodes.
    """
    node_count = sum(len(role.nodes) for role in run.roles) or plan.nodes
    name = f"{plan.target_name}, {format_count(node_count, 'node')}"
    if plan.role_counts:
        name += f" ({','.join(plan.role_counts)})"
    return name


def combine_run_coverage(runs: Sequence[RunResult]) -> CoverageMap:
    """Combines the fault coverage of several runs: which faults they injected, and where they crashed nodes.

    In the result, `this_run` holds the sum over `runs`, and `so_far` also includes all earlier runs.
    """
    coverages = [run.coverage for run in runs if run.coverage is not None]
    kinds = _combine_kind_counts([kind for coverage in coverages for kind in coverage.kinds])
    allowed_fault_types = {kind.fault_type for kind in kinds}
    ruled_out = dict.fromkeys(name for coverage in coverages for name in coverage.ruled_out)
    allowed_names = {kind.kind for kind in kinds}
    on_request = dict.fromkeys(kind for coverage in coverages for kind in coverage.on_request)
    damaged_files: Counter[str] = Counter()
    avoided: Counter[str] = Counter()
    for coverage in coverages:
        avoided |= Counter(coverage.avoided)
        for name, tries in coverage.damaged_files.items():
            damaged_files[name] = max(damaged_files[name], tries)
    combined = SearchCoverage(
        this_run=sum((coverage.this_run for coverage in coverages), SearchTotals()),
        so_far=_combine_search_totals(coverages),
        kinds=kinds,
        ruled_out=[name for name in ruled_out if name not in allowed_fault_types],
        failed_points=[point for coverage in coverages for point in coverage.failed_points],
        on_request=[kind for kind in on_request if kind not in allowed_names],
        avoided=dict(avoided),
        places=max((coverage.places for coverage in coverages if coverage.places), default=None),
        unsupported={name: reason for coverage in coverages for name, reason in coverage.unsupported.items()},
        damaged_files=dict(damaged_files),
        requests=_combine_kind_counts([kind for coverage in coverages for kind in coverage.requests]),
    )
    return build_fault_coverage_grid(combined, _combine_crash_point_counts(runs))


def _compute_total_after_all_runs(counts: Sequence[tuple[float, float]]) -> float:
    """Returns the final value of a counter to which every run adds, such as the number of faults ever injected.

    `counts` has one pair per run: how much the run added, and the total that the run reported. The largest reported
    total may be too low, because parallel runs on different machines do not see each other's additions. For example,
    two runs that start at 100 and add 5 each both report 105. This function then returns 110.
    """
    before_campaign = min(total - own for own, total in counts)
    return max(before_campaign + sum(own for own, _ in counts), *(total for _, total in counts))


def _combine_search_totals(coverages: Sequence[SearchCoverage]) -> SearchTotals:
    def combine_counter(field: str) -> float:
        return _compute_total_after_all_runs(
            [(getattr(coverage.this_run, field), getattr(coverage.so_far, field)) for coverage in coverages]
        )

    return msgspec.convert({field: combine_counter(field) for field in SearchTotals.__struct_fields__}, SearchTotals)


def _combine_kind_counts(kinds: Sequence[FaultKindSummary]) -> list[FaultKindSummary]:
    by_name: dict[str, list[FaultKindSummary]] = defaultdict(list)
    for summary in kinds:
        by_name[summary.kind].append(summary)
    return [
        FaultKindSummary(
            kind=name,
            tries=sum(summary.tries for summary in summaries),
            total_tries=int(
                _compute_total_after_all_runs([(summary.tries, summary.total_tries) for summary in summaries])
            ),
            failures=max(summary.failures for summary in summaries),
            was_started=any(summary.was_started for summary in summaries),
        )
        for name, summaries in by_name.items()
    ]


def _combine_crash_point_counts(runs: Sequence[RunResult]) -> list[PointSummary]:
    counts: dict[tuple[str, NodePhase, str], list[tuple[int, int]]] = defaultdict(list)
    for run in runs:
        for summary in run.crash_points:
            counts[summary.role, summary.phase, summary.point].append((summary.tries, summary.total_tries))
    points = [
        PointSummary(phase, point, sum(own for own, _ in pairs), int(_compute_total_after_all_runs(pairs)), role=role)
        for (role, phase, point), pairs in counts.items()
    ]
    roles = list(dict.fromkeys(summary.role for summary in points))
    return sorted(points, key=lambda summary: (roles.index(summary.role), list(NodePhase).index(summary.phase)))
