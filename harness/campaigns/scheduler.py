"""Chooses which configuration in a campaign's test matrix runs next. The code calls a configuration a cell.

First the configurations take turns until each has its minimum number of runs, so that a campaign that stops early has
still tried each of them. Regressions begin each turn, and all their runs are their minimum.

A time budget is then divided according to the weights; without one, the turns go on. A configuration also stops if it
has used up a time limit of its own, or if its build does not start. Rechecks share a time of their own, in which no
other run starts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from splitbrain.harness.campaigns.jobs import Job, JobResult
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.outcome import Outcome


class Scheduler:
    """Hands out each job of a campaign exactly once."""

    def __init__(
        self,
        cells: Sequence[Cell],
        out: str,
        folder_name: str,
        *,
        has_time_budget: bool,
        is_settled: Callable[[int], bool],
    ) -> None:
        """`is_settled` says whether the results of a configuration make its further runs needless."""
        self.is_rechecking = False
        self._cells: list[Cell] = []
        self._out = out
        self._folder_name = folder_name
        self._has_time_budget = has_time_budget
        self._is_settled = is_settled
        # Each of these lists has one element per campaign configuration.
        self._assigned_job_numbers: list[set[int]] = []
        self._next_job_number: list[int] = []
        self._spent_seconds: list[float] = []
        self._finished_job_count: list[int] = []
        self._violation_count: list[int] = []
        self.add_cells(cells)

    def add_cells(self, cells: Sequence[Cell]) -> None:
        self._cells += cells
        self._assigned_job_numbers += [set() for _ in cells]
        self._next_job_number += [0] * len(cells)
        self._spent_seconds += [0.0] * len(cells)
        self._finished_job_count += [0] * len(cells)
        self._violation_count += [0] * len(cells)

    def record_job_result(self, result: JobResult) -> None:
        """Records that a job has finished, either just now or before the campaign was interrupted and resumed."""
        if result.is_rerun:
            return
        self._assigned_job_numbers[result.cell].add(result.number)
        # A run that could not start reports a duration of 0, so its planned duration is counted instead. Otherwise a
        # configuration whose runs never start would never use up its time budget.
        self._spent_seconds[result.cell] += result.record.wall_seconds or self._cells[result.cell].plan.seconds
        self._finished_job_count[result.cell] += 1
        self._violation_count[result.cell] += sum(row.outcome == Outcome.VIOLATION for row in result.rows)

    def take_next_job(self, lacks_cluster: Callable[[str], bool]) -> Job | None:
        """Returns the next job to run, or None if no job is left that the workers can run."""
        missing_clusters = self.find_missing_clusters(lacks_cluster)
        candidates = [i for i in self.find_unfinished_cells() if self._cells[i].plan.cluster not in missing_clusters]
        if not candidates:
            return None
        index = min(candidates, key=self._compute_cell_priority)
        number = self._next_job_number[index]
        self._assigned_job_numbers[index].add(number)
        return make_job_for_test_matrix_cell(index, self._cells[index], number, self._out, self._folder_name)

    def find_unfinished_cells(self) -> list[int]:
        """Returns the indexes of the test configurations that still have runs to start."""
        return [i for i in range(len(self._cells)) if self._has_jobs_left(i) and not self._has_enough_violations(i)]

    def find_stopped_cells(self) -> list[int]:
        """Returns the indexes of the configurations that would go on without their limit on violations."""
        return [i for i in range(len(self._cells)) if self._has_jobs_left(i) and self._has_enough_violations(i)]

    def count_dropped_work(self) -> tuple[int, int]:
        """Returns how many planned jobs and seeds the stopped configurations will never start."""
        jobs = seeds = 0
        for index in self.find_stopped_cells():
            cell = self._cells[index]
            if not cell.unlimited:
                jobs += cell.job_count - len(self._assigned_job_numbers[index])
                seeds += self._count_untried_seeds_of_cell(index)
        return jobs, seeds

    def find_missing_clusters(self, lacks_cluster: Callable[[str], bool]) -> tuple[str, ...]:
        """Returns the types of cluster that the remaining jobs need, but that no worker can run."""
        clusters = dict.fromkeys(self._cells[index].plan.cluster for index in self.find_unfinished_cells())
        return tuple(filter(lacks_cluster, clusters))

    def requeue_job(self, job: Job) -> None:
        """Takes back a job that could not start, so that `take_next_job` can hand it out again later."""
        self._assigned_job_numbers[job.cell].discard(job.number)
        self._next_job_number[job.cell] = min(self._next_job_number[job.cell], job.number)

    def _has_enough_violations(self, index: int) -> bool:
        return 0 < self._cells[index].max_violations <= self._violation_count[index]

    def _has_jobs_left(self, index: int) -> bool:
        cell = self._cells[index]
        while self._next_job_number[index] in self._assigned_job_numbers[index]:
            self._next_job_number[index] += 1
        if bool(cell.recheck) != self.is_rechecking or self._is_settled(index):
            return False
        has_min_runs = len(self._assigned_job_numbers[index]) * cell.seeds_per_job >= cell.min_runs
        if cell.budget_seconds and has_min_runs and self._estimate_spent_seconds(index) >= cell.budget_seconds:
            return False
        return self._next_job_number[index] < cell.job_count

    def _compute_cell_priority(self, index: int) -> tuple[int, float, int]:
        """Returns a configuration's priority as a sort key. The lowest key runs next."""
        cell, assigned_jobs = self._cells[index], len(self._assigned_job_numbers[index])
        if assigned_jobs * cell.seeds_per_job < cell.min_runs:
            return 0, assigned_jobs, index
        if not (self._has_time_budget or cell.budget_seconds):
            return 1, assigned_jobs, index
        # The configuration that has used the least time, relative to its weight, goes next.
        return 2, self._estimate_spent_seconds(index) / cell.weight, index

    def _estimate_spent_seconds(self, index: int) -> float:
        """Estimates the total run time of a configuration's jobs, including those that are still running.

        A running job is assumed to take as long as the average finished job.
        """
        finished_jobs = self._finished_job_count[index]
        if not finished_jobs:
            return 0.0
        return self._spent_seconds[index] * len(self._assigned_job_numbers[index]) / finished_jobs

    def sum_remaining_budget_seconds(self) -> float:
        """Returns the total time that is left in the time budgets of all unfinished configurations."""
        return sum(
            max(0.0, self._cells[index].budget_seconds - self._spent_seconds[index])
            for index in self.find_unfinished_cells()
        )

    def count_untried_seeds(self) -> int:
        """Counts the requested seeds that were never started, ignoring configurations with unlimited seeds."""
        return sum(self._count_untried_seeds_of_cell(i) for i, cell in enumerate(self._cells) if not cell.unlimited)

    def _count_untried_seeds_of_cell(self, index: int) -> int:
        cell, job_numbers = self._cells[index], self._assigned_job_numbers[index]
        return max(0, cell.count - sum(len(cell.select_seeds_of_job(number)) for number in job_numbers))


def make_job_for_test_matrix_cell(
    cell_index: int, cell: Cell, job_number: int, results_folder: str, folder_name: str
) -> Job:
    seeds = tuple(cell.select_seeds_of_job(job_number))
    plan = cell.make_plan_for_seed(seeds[0], results_folder, folder_name)
    return Job(cell_index, job_number, plan, seeds, keeps_folder=not cell.in_memory, scenario=cell.scenario)


def make_job_to_rerun_failing_seed(
    cell_index: int, cell: Cell, seed: int, results_folder: str, folder_name: str
) -> Job:
    """Returns a job that simulates a failing seed again, this time writing a results folder.

    The simulator is deterministic, so the job repeats the original run exactly.
    """
    return Job(cell_index, seed, cell.make_plan_for_seed(seed, results_folder, folder_name), (seed,), is_rerun=True)
