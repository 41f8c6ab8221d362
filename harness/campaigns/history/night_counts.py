"""Turns one night's results into the records of the history."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity, identify_builtin_store
from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.campaigns.compare.comparison_result import Comparison
from splitbrain.harness.campaigns.compare.metrics import METRICS
from splitbrain.harness.campaigns.failure_groups import COMPARISONS_FOLDER
from splitbrain.harness.campaigns.history.records import (
    CombinationRuns,
    ComparedBuilds,
    HamperedRuns,
    name_combinations,
)
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.campaigns.tallies import CampaignResults, RunVerdict
from splitbrain.harness.config.plan import Plan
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
        for cell_index, identity in results.verdicts:
            if identity:
                plan = self._cells[cell_index].plan
                self._recorded.setdefault((plan.builds_name, plan.cluster), set()).add(identity)

    def identify(self, cell_index: int, recorded: BuildIdentity) -> BuildIdentity:
        plan = self._cells[cell_index].plan
        # A worker gets the built-in store's sources without their repository.
        if plan.system == BUILTIN and not plan.tested_build.startswith(("git:", "image:")) and not recorded.commit:
            return self._working_tree
        others = self._recorded.get((plan.builds_name, plan.cluster), set())
        return next(iter(others)) if not recorded and len(others) == 1 else recorded


def count_combinations(metadata: CampaignMetadata, results: CampaignResults) -> list[CombinationRuns]:
    """Returns them in the order of their cells. A combination without a run is left out."""
    builds, names = NightBuilds(metadata, results), name_combinations(metadata.cells)
    totals: dict[tuple[str, str, BuildIdentity], Counter[RunVerdict]] = {}
    scenarios = {name: cell for name, cell in zip(names, metadata.cells, strict=True) if cell.scenario}
    for (cell_index, recorded), verdicts in sorted(results.verdicts.items(), key=lambda item: item[0][0]):
        key = names[cell_index], metadata.cells[cell_index].plan.builds_name, builds.identify(cell_index, recorded)
        totals.setdefault(key, Counter()).update(verdicts)
    return [_count_verdicts(*key, verdicts, scenarios.get(key[0])) for key, verdicts in totals.items()]


def _count_verdicts(
    combination: str, build: str, identity: BuildIdentity, verdicts: Counter[RunVerdict], scenario_cell: Cell | None
) -> CombinationRuns:
    failures, hampered = Counter[tuple[str, ...]](), []
    for verdict, count in verdicts.items():
        if verdict.signatures:
            failures[verdict.signatures] += count
        if verdict.is_judged and (verdict.avoided or verdict.is_cut_short or verdict.crash_points):
            hampered.append(
                HamperedRuns(verdict.signatures, verdict.avoided, verdict.is_cut_short, count, verdict.crash_points)
            )
    judged = sum(count for verdict, count in verdicts.items() if verdict.is_judged)
    runs = CombinationRuns(combination, build, identity, verdicts.total(), judged, failures.most_common(), hampered)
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
