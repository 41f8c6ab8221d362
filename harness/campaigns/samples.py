"""Sorts a campaign's runs into the samples of `rates.py`.

A mark finds its usual rate by the name of the setup, such as "etcd on local, chaos, load 5, planner 5". So the name
must change with whatever changes the rate apart from the store, so that each gets a rate of its own. And it must not
change with the store's nightly build, or no night would have such a rate to compare with.

A row's *peers* are the rows of the matrix that test the same store. The name has a build or a setting only if they
differ in it. The length of a run is no part of the name, since `rates.py` allows for it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.failure_groups import SUMMARY_FILE
from splitbrain.harness.campaigns.matrix import format_campaign_configuration_label
from splitbrain.harness.campaigns.rates import JudgedRun, Sample, find_rises
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.cluster import cluster_capabilities
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.conditions import omit_secret_settings
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.search.chaos_planner import PLANNER_VERSION
from splitbrain.harness.util.files import JSON_READ_ERRORS
from splitbrain.workloads.generator import GENERATOR_VERSION


class _StoredSamples(msgspec.Struct):
    samples: list[Sample] = []


def collect_samples(results: CampaignResults) -> list[Sample]:
    return [sample for sample, _ in _pair_samples_with_cells(results)]


def list_risen_cells(results: CampaignResults, mark: KnownFailure) -> list[int]:
    pairs = _pair_samples_with_cells(results)
    return [index for sample, indexes in pairs if any(find_rises([mark], [sample])) for index in indexes]


def _pair_samples_with_cells(results: CampaignResults) -> Iterator[tuple[Sample, list[int]]]:
    """Regressions, scenarios and planted bugs are left out, since they were chosen for failing."""
    plans = {
        index: cell.plan
        for index, cell in enumerate(results.cells)
        if not (cell.regression or cell.scenario or cell.plan.planted_build)
    }
    cells_by_setup: dict[str, list[int]] = {}
    for index, plan in plans.items():
        peers = [other for other in plans.values() if other.system == plan.system]
        cells_by_setup.setdefault(_name_setup(plan, peers), []).append(index)
    for setup, indexes in cells_by_setup.items():
        tallies = [results.tallies[index] for index in indexes]
        runs: Counter[JudgedRun] = Counter()
        for row, count in (each for tally in tallies for each in tally.list_runs()):
            if row.classification.is_judged:
                runs[JudgedRun(row.conditions, row.avoided, row.failures, row.suspects)] += count
        if runs:
            seconds = round(sum(tally.load_seconds for tally in tallies) / runs.total())
            yield Sample(results.targets[indexes[0]], setup, max(1, seconds), [*runs.items()]), indexes


def read_samples(folder: Path) -> list[Sample]:
    try:
        return msgspec.json.decode((folder / SUMMARY_FILE).read_bytes(), type=_StoredSamples).samples
    except JSON_READ_ERRORS:
        return []


def _name_setup(plan: Plan, peers: Sequence[Plan]) -> str:
    """Leaves out the build and the settings that all peers share, since those of a nightly build change every night."""
    usual = Plan()
    if all(peer.tested_build == plan.tested_build for peer in peers):
        plan = plan.replace_tested_build(usual.build)
    options = omit_secret_settings(each for each in plan.options if any(each not in peer.options for peer in peers))
    label = format_campaign_configuration_label(
        replace(
            plan,
            options=options,
            seconds=usual.seconds,
            block=usual.block,
            schedule_version=usual.schedule_version,
        )
    )
    if not cluster_capabilities(plan.cluster).is_deterministic:  # The load decides which losses a real run notices.
        label += f", load {GENERATOR_VERSION}"
    if CHAOS in plan.faults:
        return f"{label}, planner {PLANNER_VERSION}"
    return f"{label}, schedule version {plan.schedule_version}" if plan.faults and plan.schedule_version > 1 else label
