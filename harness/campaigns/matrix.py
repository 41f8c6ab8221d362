"""Expands a campaign's test matrices into "cells". A cell is one combination of settings, with the seeds to run.

A campaign may request "fresh" seeds, which differ each time it runs. They are derived from the settings and from the
name of the results folder, which contains the start time. So the same seeds can be recomputed later from the folder's
name.
"""

from __future__ import annotations

import hashlib
import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.config import Campaign, Matrix, read_campaign
from splitbrain.harness.config.node_counts import parse_node_counts
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_resolution import resolve_spec
from splitbrain.harness.config.rerun_command import list_non_default_settings
from splitbrain.harness.config.spec import (
    CHAOS,
    FIELDS_DRAWN_BY_CHAOS,
    NEWEST_BUILDS,
    copy_spec_with_workloads,
    parse_seed_range,
    record_settings_given_by_user,
)
from splitbrain.harness.defaults import BUILTIN, SCHEDULE_VERSION
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_paths import rebase_file_paths
from splitbrain.harness.faults.admin.version import UPGRADE_KIND, VERSION
from splitbrain.harness.faults.catalog import expand_short_fault_name, parse_fault_type_from_name
from splitbrain.harness.migrations.plans import find_moved_adapter
from splitbrain.harness.migrations.regressions import was_added_by_keep
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.revision_simulator import is_build_from_other_git_revision
from splitbrain.harness.util.durations import parse_duration_seconds
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.secrets.references import hide_secrets_in_options

MAX_JOBS = 100_000
# With `seeds = "fresh"`, a test configuration gets a new range of consecutive seeds in every campaign. This is the size
# of that range. Each range starts at a pseudo-random multiple of the size, so two different ranges never overlap.
MAX_FRESH_SEEDS = 10_000_000
FRESH_SEEDS_PATTERN = re.compile(r"fresh(?:\s+(\d+))?")
# A comma separates two settings only if NAME= follows it, because a value may contain commas.
SETTINGS_SEPARATOR = re.compile(r",\s*(?=[^,=]+=)")
FRESH_SEEDS_PER_SIMULATED_JOB = 50


class Combination(msgspec.Struct, frozen=True, omit_defaults=True):
    """What tells a cell's runs from those of others. Nights and bisections store its label, which must not change."""

    target: str = ""
    cluster: str = ""
    workloads: tuple[str, ...] = ()  # empty if the adapter chooses them
    faults: tuple[str, ...] = ()
    settings: tuple[str, ...] = ()  # the others that are not at their defaults, such as "nodes 3"
    origin: str = ""  # unless its runs are those of a matrix

    @classmethod
    def of(cls, plan: Plan) -> Combination:
        workloads = plan.workloads if has_chosen_workloads(plan) else ()
        return cls(plan.target_name, plan.cluster, workloads, plan.faults, tuple(list_non_default_settings(plan)))

    @property
    def parts(self) -> list[str]:
        """Those of its label, apart from the origin."""
        workloads = ["+".join(self.workloads)] if self.workloads else []
        return [f"{self.target} on {self.cluster}", *workloads, "+".join(self.faults) or "no faults", *self.settings]

    @property
    def label(self) -> str:
        if not self.target:
            return self.origin
        settings = ", ".join(self.parts)
        return f"{self.origin} ({settings})" if self.origin else settings


class RecheckGoal(msgspec.Struct, frozen=True):
    """A failure to look for. Either number of runs gives the answer."""

    signatures: tuple[str, ...]
    failures: int
    clean_runs: int
    crash_points: frozenset[str] = frozenset()  # of which a clean run must reach one


class Recheck(msgspec.Struct, frozen=True):
    """What a cell of `rechecks.py` replays, and why."""

    run: str  # relative to the results
    combination: str  # of that run
    cell: int  # tonight's, of that combination
    goals: tuple[RecheckGoal, ...] = ()

    @property
    def signature(self) -> str:
        return self.goals[0].signatures[0]


class Cell(msgspec.Struct, frozen=True):
    """One configuration in a campaign's test matrix, with the seeds to run.

    The seeds are `listed_seeds`, or else `count` consecutive seeds that start at `plan.seed`.
    """

    plan: Plan
    count: int
    listed_seeds: tuple[int, ...] = msgspec.field(default=(), name="listed")
    fresh: bool = False  # Whether new seeds are generated each time the campaign runs.
    unlimited: bool = False  # Whether to keep running more seeds until the campaign's budget is spent.
    weight: float = 1.0
    budget_seconds: float = 0.0  # How long the configuration's runs may take in total. 0 means no limit.
    min_runs: int = msgspec.field(default=1, name="least")
    max_violations: int = msgspec.field(default=0, name="enough")
    regression: bool = False  # Whether this is a regression test: an earlier failure that `splitbrain keep` has saved.
    scenario: str = ""  # The path of a scenario file that every job runs, or "" to generate scenarios from the seeds.
    against: str = ""  # A baseline build with which the tested build is compared at the end of the campaign.
    limit: str = ""  # How much worse than the baseline the tested build's metrics may be, such as "p99=20%".
    recheck: Recheck | None = None  # Set for a regression that the night has added by itself.

    @property
    def combination(self) -> Combination:
        if self.recheck:
            return Combination(origin=f"the rechecks of {Path(self.recheck.run).name}")
        origin = self.scenario and f"the scenario {self.scenario}"
        if self.regression:
            origin = f"the regression {self.scenario or f'from seed {self.all_seeds[0]}'}"
        return replace(Combination.of(self.plan), origin=origin)

    @property
    def label(self) -> str:
        return self.combination.label if self.regression else Combination.of(self.plan).label

    @property
    def in_memory(self) -> bool:
        """Returns whether each job simulates many seeds in one process, without writing a results folder for each seed.

        Such a job uses the store code that is already imported, so it cannot test a build from another git revision.
        """
        has_many_seeds = self.fresh or self.plan.block > 1
        return self.plan.cluster == "sim" and has_many_seeds and not is_build_from_other_git_revision(self.plan.build)

    @property
    def seeds_per_job(self) -> int:
        if not self.in_memory:
            return 1
        return self.plan.block if self.plan.block > 1 else FRESH_SEEDS_PER_SIMULATED_JOB

    @property
    def job_count(self) -> int:
        return (self.count + self.seeds_per_job - 1) // self.seeds_per_job

    @property
    def all_seeds(self) -> Sequence[int]:
        return self.listed_seeds or range(self.plan.seed, self.plan.seed + self.count)

    def select_seeds_of_job(self, job_number: int) -> Sequence[int]:
        return self.all_seeds[job_number * self.seeds_per_job : (job_number + 1) * self.seeds_per_job]

    def make_plan_for_seed(self, seed: int, out: str = "", folder_name: str = "runs") -> Plan:
        return replace(self.plan, seed=seed, block=1, out=out or self.plan.out, name=folder_name)


def expand_campaign(campaign: Campaign, file: Path, folder_name: str) -> tuple[Cell, ...]:
    """Returns all configurations that a campaign will run, starting with its regression tests.

    Raises:
        UsageError: A configuration is invalid, a run is listed twice, or the campaign has no runs or too many.
    """
    cells = [*_load_regression_cells(campaign, file), *_generate_cells(campaign, folder_name, file)]
    try:
        # The settings of a scenario file are not validated. `splitbrain shrink` may have cut the scenario to less than
        # the minimum duration of a run, which validation would reject.
        cells = [cell if cell.scenario else replace(cell, plan=resolve_spec(cell.plan)) for cell in cells]
    except UsageError as error:
        raise UsageError(f"the campaign {campaign.name}: {error}") from error
    if not sum(cell.count for cell in cells):
        raise UsageError(f"the campaign {campaign.name} has no runs: a [[matrix]] with seeds is expected")
    if not (campaign.time or campaign.runs) and any(cell.unlimited and not cell.budget_seconds for cell in cells):
        raise UsageError(
            f'the campaign {campaign.name} would never end: give it a budget (time = "6h", or runs = 1000)'
            ' or a number of fresh seeds (seeds = "fresh 20")'
        )
    if sum(cell.job_count for cell in cells if not cell.unlimited) > MAX_JOBS:
        raise UsageError(f"the campaign {campaign.name} has more than {MAX_JOBS} runs, which is the limit")
    _reject_duplicate_runs(campaign.name, cells)
    return tuple(cells)


def _reject_duplicate_runs(campaign_name: str, cells: Iterable[Cell]) -> None:
    """Raises `UsageError` if a campaign lists the same settings and seed twice.

    Regression tests and scenario files are exempt.
    """
    spans_by_plan: dict[Plan, list[range]] = {}
    for cell in cells:
        if cell.regression or cell.scenario:
            continue
        earlier_spans = spans_by_plan.setdefault(replace(cell.plan, seed=0, explicit_fields=()), [])
        # Two configurations with equal settings are also duplicates if both have `seeds = "fresh"`. That option
        # generates seeds from the settings, so both would get the same seeds. Use -1 to stand for all generated seeds,
        # so that the loop below detects the duplicate.
        spans = [range(seed, seed + 1) for seed in ((-1,) if cell.fresh else cell.listed_seeds)]
        earlier_spans += spans or [range(cell.plan.seed, cell.plan.seed + cell.count)]
        earlier_spans.sort(key=lambda span: span.start)
        for first, second in itertools.pairwise(filter(None, earlier_spans)):
            if second.start < first.stop:
                noun, duplicate = ("runs", "fresh seeds") if cell.fresh else ("run", f"seed {second.start}")
                label = format_campaign_configuration_label(cell.plan)
                raise UsageError(f"the campaign {campaign_name} has the same {noun} twice: {label}, {duplicate}")


def _load_regression_cells(campaign: Campaign, file: Path) -> list[Cell]:
    path = file.parent / campaign.regressions
    if not campaign.regressions or not path.exists():
        return []
    cells = _generate_cells(read_campaign(path), campaign.name, path, are_regressions=True)
    return [replace(cell, regression=True, min_runs=cell.count) for cell in cells]


def _generate_cells(
    campaign: Campaign, folder_name: str, file: Path, *, are_regressions: bool = False
) -> Iterator[Cell]:
    """Yields a configuration for each `[[scenario]]` table, and then for each combination in a `[[matrix]]` table."""
    for entry in campaign.scenario:
        path = relative_to_cwd(file.parent / entry.file)
        if not Path(path).is_file():
            raise UsageError(f"{file} names the scenario {path}, and there is no such file")
        plan = load_run_or_scenario_to_replay(Path(), path).scenario.plan
        yield Cell(replace(plan, out="", block=1), entry.times, scenario=path)
    for index, matrix in enumerate(campaign.matrix):
        version = matrix.schedule_version
        if version is msgspec.UNSET:
            is_kept = isinstance(matrix.seeds, tuple) and (
                are_regressions or was_added_by_keep(matrix.seeds, file, index)
            )
            version = 1 if is_kept else SCHEDULE_VERSION
        for plan in _expand_matrix(matrix, file.parent):
            yield _make_cell_with_seeds(matrix, select_schedule_version(plan, version), folder_name)


def select_schedule_version(plan: Plan, version: int) -> Plan:
    """Only named faults have one."""
    return replace(plan, schedule_version=version) if plan.faults and CHAOS not in plan.faults else plan


def _expand_matrix(matrix: Matrix, base: Path) -> Iterator[Plan]:
    """Yields the run settings for each combination of values in a `[[matrix]]` table.

    Paths of adapters and workloads are relative to `base`, the folder of the campaign's file. If no such file exists
    there, they are relative to the working directory.
    """
    node_counts = parse_node_counts(None if matrix.nodes is msgspec.UNSET else matrix.nodes, "nodes")
    optional_fields: dict[str, Any] = {
        "nodes": msgspec.UNSET if node_counts.total is None else node_counts.total,
        "seconds": matrix.time,
        "rate": matrix.rate,
        "concurrency": matrix.concurrency,
        "workloads": matrix.workloads,
        "faults": matrix.faults,
    }
    explicit_fields = {field: value for field, value in optional_fields.items() if value is not msgspec.UNSET}
    if matrix.other_build:
        _validate_upgrades(matrix, explicit_fields.setdefault("faults", (VERSION.name,)))
    numeric_fields = {field: explicit_fields[field] for field in FIELDS_DRAWN_BY_CHAOS if field in explicit_fields}
    all_workloads = explicit_fields.get("workloads", [",".join(Plan().workloads)])
    all_faults = explicit_fields.get("faults", [",".join(Plan().faults)])
    for system, build, options, cluster, workloads, faults in itertools.product(
        matrix.systems, matrix.builds, matrix.settings, matrix.clusters, all_workloads, all_faults
    ):
        plan = Plan(
            system=rebase_file_paths(find_moved_adapter(system, base), base, Path()),
            cluster=cluster,
            faults=tuple(map(expand_short_fault_name, _split_comma_list(faults))),
            role_counts=node_counts.by_role,
            block=matrix.block,
            build=build,
            other_build=matrix.other_build,
            tests_other_build=bool(matrix.other_build) and build not in NEWEST_BUILDS,
            options=hide_secrets_in_options(filter(None, SETTINGS_SEPARATOR.split(options))),
            skip_adapter_check=matrix.skip_adapter_check,
            skip_requests=matrix.skip_requests,
            vary_load=matrix.vary_load,
            out="",
            **numeric_fields,
        )
        plan = copy_spec_with_workloads(plan, _split_comma_list(rebase_file_paths(workloads, base, Path())))
        yield record_settings_given_by_user(plan, explicit_fields)


def _validate_upgrades(matrix: Matrix, all_faults: Iterable[str]) -> None:
    if matrix.against:
        raise UsageError("`other_build` and `against` each need a [[matrix]] of their own")
    if any(build == matrix.other_build or {build, matrix.other_build} <= {*NEWEST_BUILDS} for build in matrix.builds):
        raise UsageError(
            f"`other_build` is {matrix.other_build}, which the nodes also begin with: name the earlier build,"
            ' as in builds = ["git:v1.4"]'
        )
    for faults in all_faults:
        if not _can_upgrade([expand_short_fault_name(name) for name in _split_comma_list(faults)]):
            raise UsageError(
                f"with `other_build`, each entry of `faults` must upgrade the nodes, which {faults!r} does not:"
                f" add {UPGRADE_KIND}, or move it to another [[matrix]]"
            )


def _can_upgrade(faults: Sequence[str]) -> bool:
    if CHAOS in faults:
        return {f"-{VERSION.name}", f"-{UPGRADE_KIND}"}.isdisjoint(faults)
    return any(parse_fault_type_from_name(name) == VERSION.name and "downgrade" not in name for name in faults)


def _make_cell_with_seeds(matrix: Matrix, plan: Plan, folder_name: str) -> Cell:
    if matrix.limit and not matrix.against:
        raise UsageError(
            '`limit` needs `against` in the same [[matrix]]: the build to compare with, such as "git:v1.4"'
        )
    cell = Cell(
        plan,
        count=0,
        weight=matrix.weight,
        budget_seconds=parse_duration_seconds(matrix.budget, "budget"),
        min_runs=matrix.least,
        max_violations=matrix.enough,
        against=matrix.against,
        limit=matrix.limit,
    )
    if isinstance(matrix.seeds, tuple):
        first_seed = matrix.seeds[0] if matrix.seeds else 0
        cell = replace(cell, count=len(matrix.seeds), listed_seeds=matrix.seeds)
    elif match := FRESH_SEEDS_PATTERN.fullmatch(matrix.seeds):
        first_seed = _derive_first_fresh_seed(folder_name, plan)
        count = min(int(match[1] or MAX_FRESH_SEEDS), MAX_FRESH_SEEDS)
        cell = replace(cell, count=count, fresh=True, unlimited=match[1] is None)
    else:
        try:
            seeds = parse_seed_range(matrix.seeds, "seeds")
        except UsageError as error:
            raise UsageError(
                f'{error}; or a list such as [1, 5]; or, for new seeds each time, "fresh 20" or "fresh"'
            ) from error
        first_seed = seeds[0]
        cell = replace(cell, count=len(seeds))
    return replace(cell, plan=replace(plan, seed=first_seed))


def _derive_first_fresh_seed(folder_name: str, plan: Plan) -> int:
    digest = hashlib.blake2b(
        f"{folder_name} {format_campaign_configuration_label(plan)}".encode(), digest_size=8
    ).digest()
    return (int.from_bytes(digest) % 900_000 + 1) * MAX_FRESH_SEEDS


def _split_comma_list(text: str) -> tuple[str, ...]:
    return tuple(name.strip() for name in text.split(",") if name.strip() not in {"", "none"})


def has_named_workloads(plan: Plan) -> bool:
    return plan.workloads != Plan().workloads or "workloads" in plan.explicit_fields


def has_chosen_workloads(plan: Plan) -> bool:
    """If the user names no workload for a third-party store, its adapter chooses them only when a run starts."""
    return plan.system == BUILTIN or has_named_workloads(plan)


def format_campaign_configuration_label(plan: Plan) -> str:
    """Returns a short description of a campaign configuration, such as "current on local, register, kill"."""
    return Combination.of(plan).label
