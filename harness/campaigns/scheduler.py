"""Whose turn it is: which cell of a campaign gets the next run.

Without a budget the cells take turns, so that a campaign that is cut short has seen each of them. With one, each first gets its least number of runs,
and then they share the time by their weights.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from splitbrain.harness.campaigns.jobs import Job, JobResult
from splitbrain.harness.campaigns.matrix import Cell


class Scheduler:
    """Hands out errands, none of them twice."""

    def __init__(self, cells: Sequence[Cell], out: str, folder: str, *, by_time: bool) -> None:
        self._cells = cells
        self._place = out, folder
        self._by_time = by_time
        self._given: list[set[int]] = [set() for _ in cells]
        self._next = [0] * len(cells)
        self._spent = [0.0] * len(cells)  # seconds
        self._ended = [0] * len(cells)  # errands
        self._violations: Counter[int] = Counter()

    def take(self, done: JobResult) -> None:
        """What came of an errand, be it one of an earlier attempt."""
        if done.is_rerun:
            return
        self._given[done.cell].add(done.number)
        self._spent[done.cell] += done.record.wall_seconds
        self._ended[done.cell] += 1
        self._violations[done.cell] += sum(row.outcome == "violation" for row in done.rows)

    def next(self, lacks: Callable[[str], bool] = lambda _cluster: False) -> Job | None:
        """The next errand; None if there is none left that somebody can do. `lacks`: whether nobody runs such clusters."""
        open_cells, lacking = self.open(), self.lacking(lacks)
        open_cells = [place for place in open_cells if self._cells[place].plan.cluster not in lacking]
        if not open_cells:
            return None
        place = min(open_cells, key=self._rank)
        cell, number = self._cells[place], self._next[place]
        self._given[place].add(number)
        return errand_of(place, cell, number, *self._place)

    def open(self) -> list[int]:
        """The cells that have errands left."""
        return [place for place in range(len(self._cells)) if self._is_open(place)]

    def lacking(self, lacks: Callable[[str], bool]) -> tuple[str, ...]:
        """The clusters of these that nobody runs."""
        return tuple(filter(lacks, dict.fromkeys(self._cells[place].plan.cluster for place in self.open())))

    def put_back(self, errand: Job) -> None:
        """There was no room for it: by the time that there is, another one may be due."""
        self._given[errand.cell].discard(errand.number)
        self._next[errand.cell] = min(self._next[errand.cell], errand.number)

    def _is_open(self, place: int) -> bool:
        cell, given = self._cells[place], self._given[place]
        while self._next[place] in given:
            self._next[place] += 1
        enough = cell.max_violations and self._violations[place] >= cell.max_violations
        return self._next[place] < cell.errands and not enough

    def _rank(self, place: int) -> tuple[float, ...]:
        cell, given = self._cells[place], len(self._given[place])
        if cell.regression or not self._by_time or given * cell.at_once < cell.min_runs:
            return not cell.regression, 0, given, place
        ended = self._ended[place]
        under_way = (given - ended) * self._spent[place] / ended if ended else 0.0
        return 1, 1, (self._spent[place] + under_way) / cell.weight, place

    def untried(self) -> int:
        """How many seeds were not tried, of those that were asked for."""
        return sum(
            max(0, cell.count - sum(len(cell.seeds(number)) for number in given))
            for cell, given in zip(self._cells, self._given, strict=True)
            if not cell.unlimited
        )


def errand_of(place: int, cell: Cell, number: int, out: str, folder: str) -> Job:
    """One errand of a cell."""
    seeds = tuple(cell.seeds(number))
    plan = cell.with_seed(seeds[0], out, folder)
    return Job(place, number, plan, seeds, keeps_folder=not cell.in_memory, scenario=cell.scenario)


def witness_of(place: int, cell: Cell, seed: int, out: str, folder: str) -> Job:
    """A seed that has failed in memory, to be made again with a folder: in the simulator it fails again."""
    return Job(place, seed, cell.with_seed(seed, out, folder), (seed,), is_rerun=True)
