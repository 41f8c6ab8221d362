"""The cells of a campaign: each combination of a matrix, with the seeds that it is to be run with.

Fresh seeds are drawn from the folder's name, which has the campaign's name and the moment of its start, and from the cell: another night has
others, and whoever knows the folder finds them again.
"""

from __future__ import annotations

import hashlib
import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.campaigns.config import Campaign, Matrix, read_campaign
from splitbrain.harness.config.plan import (
    FIELDS_DRAWN_BY_CHAOS,
    Plan,
    describe_non_default_fields,
    mark_explicit_fields,
    parse_seed_range,
    validate_plan,
    with_workloads,
)
from splitbrain.harness.failures.replay import load_replay_source, rebase_file_paths
from splitbrain.harness.faults.catalog import qualify_fault_name
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.other_revision import is_other_revision
from splitbrain.harness.util.errors import UsageError

MOST_RUNS = 100_000  # that leave a folder
MOST_SEEDS = 10_000_000  # of one cell in one campaign: those of two nights lie so far apart
FRESH = re.compile(r"fresh(?:\s+(\d+))?")
SETTINGS = re.compile(r",\s*(?=[^,=]+=)")  # between two of them; a value may have commas
IN_MEMORY_AT_ONCE = 50  # fresh seeds that one process of the simulator gets


class Cell(msgspec.Struct, frozen=True):
    """One combination; `plan` has the first seed. The seeds are `listed`, or `count` from the first one on."""

    plan: Plan
    count: int
    listed: tuple[int, ...] = ()
    fresh: bool = False
    unlimited: bool = False  # as many seeds as the budget gives
    weight: float = 1.0
    min_runs: int = msgspec.field(default=1, name="least")
    max_violations: int = msgspec.field(default=0, name="enough")
    regression: bool = False  # something that failed once
    scenario: str = ""  # the file that is run again, whatever the seed
    against: str = ""  # the build that this one is compared with at the end
    limit: str = ""  # by how much it may be worse

    @property
    def in_memory(self) -> bool:
        """Whether seeds leave a folder only where they fail; not with a node that is in another process."""
        many = self.fresh or self.plan.block > 1
        return self.plan.cluster == "sim" and many and not is_other_revision(self.plan.build)

    @property
    def at_once(self) -> int:
        """How many seeds one errand has."""
        return 1 if not self.in_memory else self.plan.block if self.plan.block > 1 else IN_MEMORY_AT_ONCE

    @property
    def errands(self) -> int:
        return -(-self.count // self.at_once)

    @property
    def all_seeds(self) -> Sequence[int]:
        return self.listed or range(self.plan.seed, self.plan.seed + self.count)

    def seeds(self, number: int) -> Sequence[int]:
        """Those of one errand of this cell."""
        return self.all_seeds[number * self.at_once : (number + 1) * self.at_once]

    def with_seed(self, seed: int, out: str = "", folder: str = "runs") -> Plan:
        """The plan of one run."""
        return msgspec.structs.replace(self.plan, seed=seed, block=1, out=out or self.plan.out, name=folder)


def expand_campaign(campaign: Campaign, file: Path, folder: str) -> tuple[Cell, ...]:
    """All cells, those of kept regressions first.

    Raises:
        UsageError: a cell makes no sense, a run is asked for twice, or there are none or too many.
    """
    cells = [*_regressions(campaign, file), *_of(campaign, folder, file)]
    try:
        for cell in cells:
            if not cell.scenario:  # else it may be shorter than what people ask for
                validate_plan(cell.plan)
    except UsageError as error:
        raise UsageError(f"the campaign {campaign.name}: {error}") from error
    if not sum(cell.count for cell in cells):
        raise UsageError(f"the campaign {campaign.name} has no runs: a [[matrix]] with seeds is expected")
    if not (campaign.time or campaign.runs) and any(cell.unlimited for cell in cells):
        what = 'a budget (time = "6h", or runs = 1000) or a number of fresh seeds (seeds = "fresh 20")'
        raise UsageError(f"the campaign {campaign.name} would never end: give it {what}")
    if sum(cell.errands for cell in cells if not cell.unlimited) > MOST_RUNS:
        raise UsageError(f"the campaign {campaign.name} has more than {MOST_RUNS} runs, which is the limit")
    _must_differ(campaign.name, cells)
    return tuple(cells)


def _must_differ(name: str, cells: Iterable[Cell]) -> None:
    """Raises UsageError for a run that is asked for twice; those of kept failures may be."""
    seen: dict[Plan, set[int]] = {}
    for cell in cells:
        if cell.regression or cell.scenario:
            continue
        of_this = seen.setdefault(msgspec.structs.replace(cell.plan, seed=0, explicit_fields=()), set())
        for seed in (-1,) if cell.fresh else cell.all_seeds:
            if seed in of_this:
                runs, which = ("runs", "fresh seeds") if cell.fresh else ("run", f"seed {seed}")
                raise UsageError(
                    f"the campaign {name} has the same {runs} twice: {format_cell_label(cell.plan)}, {which}"
                )
            of_this.add(seed)


def _regressions(campaign: Campaign, file: Path) -> list[Cell]:
    path = file.parent / campaign.regressions
    kept = _of(read_campaign(path), campaign.name, path) if campaign.regressions and path.exists() else ()
    return [msgspec.structs.replace(cell, regression=True, min_runs=cell.count, max_violations=1) for cell in kept]


def _of(campaign: Campaign, folder: str, file: Path) -> Iterator[Cell]:
    """The cells of a campaign's file. Paths start beside it; where nothing is there, in the folder where the user is."""
    for each in campaign.scenario:
        path = relative_to_cwd(file.parent / each.file)
        if not Path(path).is_file():
            raise UsageError(f"{file} names the scenario {path}, and there is no such file")
        plan = load_replay_source(Path(), path).scenario.plan
        yield Cell(msgspec.structs.replace(plan, out="", block=1), each.times, scenario=path)
    for matrix in campaign.matrix:
        for plan in _expand_matrix(matrix, file.parent):
            yield _cell(matrix, plan, folder)


def _expand_matrix(matrix: Matrix, base: Path) -> Iterator[Plan]:
    """Yields a plan for each combination. `base` is the folder of the campaign's file."""
    values: dict[str, Any] = {
        "nodes": matrix.nodes,
        "seconds": matrix.time,
        "rate": matrix.rate,
        "concurrency": matrix.concurrency,
        "workloads": matrix.workloads,
        "faults": matrix.faults,
    }
    named = {field: value for field, value in values.items() if value is not msgspec.UNSET}
    numbers = {field: named[field] for field in FIELDS_DRAWN_BY_CHAOS if field in named}
    all_workloads = named.get("workloads", [",".join(Plan().workloads)])
    all_faults = named.get("faults", [",".join(Plan().faults)])
    for system, build, options, cluster, workloads, faults in itertools.product(
        matrix.systems, matrix.builds, matrix.settings, matrix.clusters, all_workloads, all_faults
    ):
        plan = Plan(
            system=rebase_file_paths(system, base, Path()),
            cluster=cluster,
            faults=tuple(map(qualify_fault_name, _names(faults))),
            block=matrix.block,
            build=build,
            options=tuple(filter(None, SETTINGS.split(options))),
            skip_adapter_check=matrix.skip_adapter_check,
            out="",
            **numbers,
        )
        yield mark_explicit_fields(with_workloads(plan, _names(rebase_file_paths(workloads, base, Path()))), named)


def _cell(matrix: Matrix, plan: Plan, folder: str) -> Cell:
    if matrix.limit and not matrix.against:
        raise UsageError(
            '`limit` needs `against` in the same [[matrix]]: the build to compare with, such as "git:v1.4"'
        )
    more: dict[str, object] = {}
    asked = {name: getattr(matrix, name) for name in ("weight", "least", "enough", "against", "limit")}
    cell = Cell(plan, 0, **asked)
    if isinstance(matrix.seeds, tuple):
        first, count, more["listed"] = matrix.seeds[0] if matrix.seeds else 0, len(matrix.seeds), matrix.seeds
    elif fresh := FRESH.fullmatch(matrix.seeds):
        first, count = drawn(folder, plan), min(int(fresh[1]), MOST_SEEDS) if fresh[1] else MOST_SEEDS
        more = {"fresh": True, "unlimited": fresh[1] is None}
    else:
        try:
            seeds = parse_seed_range(matrix.seeds, "seeds")
        except UsageError as error:
            others = 'or a list such as [1, 5], or others each time: "fresh 20", or "fresh"'
            raise UsageError(f"{error}; {others}") from error
        first, count = seeds[0], len(seeds)
    return msgspec.structs.replace(cell, plan=msgspec.structs.replace(plan, seed=first), count=count, **more)


def drawn(folder: str, plan: Plan) -> int:
    """The first of a cell's fresh seeds: a number of twelve digits, from the campaign's folder and the cell."""
    text = f"{folder} {format_cell_label(plan)}"
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest()) % 900_000 * MOST_SEEDS + MOST_SEEDS


def _names(text: str) -> tuple[str, ...]:
    return tuple(word.strip() for word in text.split(",") if word.strip() not in {"", "none"})


def format_cell_label(plan: Plan) -> str:
    """The cell that a run belongs to, in a few words. Workloads that nobody named are those that fit the store."""
    fitted = plan.system != BUILTIN and plan.workloads == Plan().workloads and "workloads" not in plan.explicit_fields
    parts = [f"{plan.target_name} on {plan.cluster}", *([] if fitted else ["+".join(plan.workloads)])]
    return ", ".join([*parts, "+".join(plan.faults) or "no faults"]) + describe_non_default_fields(plan)
