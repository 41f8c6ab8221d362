"""Sorts a campaign's runs into the samples of `rates.py`."""

from __future__ import annotations

import math
from collections import Counter
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.failure_groups import SUMMARY_FILE
from splitbrain.harness.campaigns.matrix import format_campaign_configuration_label
from splitbrain.harness.campaigns.rates import JudgedRun, Sample
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.search.chaos_planner import PLANNER_VERSION
from splitbrain.harness.util.files import JSON_READ_ERRORS


class _StoredSamples(msgspec.Struct):
    samples: list[Sample] = []


def collect_samples(results: CampaignResults) -> list[Sample]:
    """Regressions and scenarios are left out, since they were chosen for failing."""
    cells_by_setup: dict[tuple[str, str], list[int]] = {}
    for index, cell in enumerate(results.cells):
        if not (cell.regression or cell.scenario):
            cells_by_setup.setdefault((_name_setup(cell.plan), cell.plan.target_name), []).append(index)
    target_counts = Counter(setup for setup, _ in cells_by_setup)
    samples = []
    for (setup, target), indexes in cells_by_setup.items():
        runs: Counter[JudgedRun] = sum((results.tallies[index].judged_runs for index in indexes), Counter())
        seconds = math.ceil(max(_find_run_seconds(results, index) for index in indexes))
        # A build or a setting is named only if it must be, since that of a nightly build changes every night.
        name = f"{setup}, {target}" if target_counts[setup] > 1 else setup
        samples.append(Sample(results.targets[indexes[0]], name, seconds, list(runs.items())))
    return samples


def read_samples(folder: Path) -> list[Sample]:
    try:
        return msgspec.json.decode((folder / SUMMARY_FILE).read_bytes(), type=_StoredSamples).samples
    except JSON_READ_ERRORS:
        return []


def _name_setup(plan: Plan) -> str:
    usual = Plan()
    label = format_campaign_configuration_label(
        replace(plan, build=usual.build, options=(), seconds=usual.seconds, block=usual.block)
    )
    return f"{label}, planner {PLANNER_VERSION}" if CHAOS in plan.faults else label


def _find_run_seconds(results: CampaignResults, index: int) -> float:
    plan, tally = results.cells[index].plan, results.tallies[index]
    is_chosen_by_search = CHAOS in plan.faults and "seconds" not in plan.explicit_fields
    return max(1, plan.seconds, tally.wall_seconds / max(1, tally.run_count) if is_chosen_by_search else 0)
