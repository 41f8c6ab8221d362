"""Turns one night's results into the records of the history."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity, identify_builtin_store
from splitbrain.harness.campaigns.compare.comparison_result import Comparison
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.campaigns.failure_groups import COMPARISONS_FOLDER
from splitbrain.harness.campaigns.history.records import (
    CombinationRuns,
    ComparedBuilds,
    HamperedRuns,
    identify_combinations,
    name_combinations,
)
from splitbrain.harness.campaigns.matrix import Cell, Combination
from splitbrain.harness.campaigns.night_table import RunRow
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.util.files import JSON_READ_ERRORS
from splitbrain.harness.util.stats import Estimate


class NightBuilds:
    """Tells the build of each run, also of one that has recorded none, such as a seed without a folder."""

    def __init__(self, metadata: CampaignMetadata, results: CampaignResults) -> None:
        self._cells = metadata.cells
        self._working_tree = identify_builtin_store(
            metadata.revision, dirty=metadata.dirty, release=metadata.splitbrain_version
        )
        self._recorded: dict[tuple[str, str], set[BuildIdentity]] = {}
        for cell, tally in zip(self._cells, results.tallies, strict=True):
            own = self._recorded.setdefault((cell.plan.builds_name, cell.plan.cluster), set())
            own.update(row.build for row, _ in tally.list_runs() if row.build)

    def identify(self, cell_index: int, recorded: BuildIdentity) -> BuildIdentity:
        plan = self._cells[cell_index].plan
        # A worker gets the built-in store's sources without their repository.
        if plan.system == BUILTIN and not plan.tested_build.startswith(("git:", "image:")) and not recorded.commit:
            return self._working_tree
        others = self._recorded.get((plan.builds_name, plan.cluster), set())
        return next(iter(others)) if not recorded and len(others) == 1 else recorded


def count_combinations(metadata: CampaignMetadata, results: CampaignResults) -> list[CombinationRuns]:
    """Returns them in the order of their cells. A combination without a run is left out."""
    builds, keys = NightBuilds(metadata, results), identify_combinations(metadata.cells)
    totals: dict[tuple[Combination, str, BuildIdentity], Counter[RunRow]] = {}
    scenarios = {key: cell for key, cell in zip(keys, metadata.cells, strict=True) if cell.scenario}
    for index, (cell, tally) in enumerate(zip(metadata.cells, results.tallies, strict=True)):
        for row, count in tally.list_runs():
            place = keys[index], cell.plan.builds_name, builds.identify(index, row.build)
            totals.setdefault(place, Counter())[row] += count
    return [_count_rows(*place, rows, scenarios.get(place[0])) for place, rows in totals.items()]


def _count_rows(
    key: Combination, build: str, identity: BuildIdentity, rows: Counter[RunRow], scenario_cell: Cell | None
) -> CombinationRuns:
    failures, gaps = Counter[tuple[str, ...]](), Counter[HamperedRuns]()
    judged = {row: count for row, count in rows.items() if row.classification.is_judged}
    for row, count in judged.items():
        if row.failures:
            failures[row.signatures] += count
        if row.avoided or row.is_cut_short or row.crash_points:
            gaps[HamperedRuns(row.signatures, row.avoided, row.is_cut_short, 0, row.crash_points)] += count
    hampered = [replace(each, count=count) for each, count in gaps.items()]
    runs = CombinationRuns(
        key.label, build, identity, rows.total(), sum(judged.values()), failures.most_common(), hampered, key=key
    )
    if scenario_cell and scenario_cell.recheck:
        return replace(runs, recheck=scenario_cell.recheck)
    if scenario_cell and (kept := _read_kept_failure(scenario_cell.scenario)).signature:
        return replace(runs, reproduces=Target.of(scenario_cell.plan).prefix + kept.signature, recurrence=kept.recurs)
    return runs


class _KeptFailure(msgspec.Struct, frozen=True):
    signature: str = ""
    recurs: tuple[int, int] = (0, 0)


def _read_kept_failure(scenario_file: str) -> _KeptFailure:
    try:
        return msgspec.json.decode(Path(scenario_file).read_bytes(), type=_KeptFailure)
    except JSON_READ_ERRORS:
        return _KeptFailure()


def summarize_comparisons(metadata: CampaignMetadata, comparisons: Sequence[Comparison]) -> list[ComparedBuilds]:
    """`comparisons` are in the order of the cells that have `against`."""
    pairs = zip(name_combinations(metadata.cells), metadata.cells, strict=True)
    compared_cells = [(name, cell) for name, cell in pairs if cell.against]
    keys = {metric.name: metric.key for metric in METRICS}
    return [
        ComparedBuilds(
            combination=name,
            identity=_identify_side(comparison, cell.plan),
            baseline=cell.against,
            baseline_identity=_identify_side(comparison, replace(cell.plan, build=cell.against)),
            outcome=comparison.outcome,
            headline=comparison.headline,
            ratios={
                keys[row.name]: Estimate(row.ratio.value, row.ratio.low, row.ratio.high)
                for row in comparison.rows
                if row.ratio and row.ratio.value and row.name in keys
            },
            limit=cell.limit,
            page=f"{COMPARISONS_FOLDER}/{Path(comparison.folder).name}/compare.html",
        )
        for (name, cell), comparison in zip(compared_cells, comparisons, strict=False)
    ]


def _identify_side(comparison: Comparison, plan: Plan) -> BuildIdentity:
    distinct = {run.build_identity for run in comparison.runs if run.build == plan.target_name and run.build_identity}
    return distinct.pop() if len(distinct) == 1 else BuildIdentity()
