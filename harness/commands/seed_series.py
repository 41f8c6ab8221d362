"""Decides which runs and experiments `run --seeds` and `run --budget` make on real nodes, and for how long."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean

from msgspec.structs import replace

from splitbrain.checker.scheduling.machine_limits import measure_cpu_quota
from splitbrain.harness.commands.idle_cores import advise_on_idle_cores, read_cpu_seconds
from splitbrain.harness.commands.run_groups import is_mainly_about, summarize_groups
from splitbrain.harness.config.spec import EXTERNAL_CLUSTER, RunSpec
from splitbrain.harness.failures.experiment import EXPERIMENT_BUDGET_SHARE, can_experiment_with, run_experiment
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import read_experiment
from splitbrain.harness.runner.run import ReportPolicy, run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries
from splitbrain.harness.search.known_outages import should_stop_at_anomaly
from splitbrain.harness.search.run_length import choose_run_seconds
from splitbrain.harness.util.progress import ProgressReporter, make_progress_reporter

RUN_DURATION_MARGIN = 1.2  # for predicting whether a run is the last one
# The runs of chaos vary the conditions too, and the more so the longer it searches.
EXPERIMENT_SHARE_OF_CHAOS = 1 / 6
EXPERIMENT_SHARE_OF_LONG_CHAOS = 1 / 10
LONG_CHAOS_SECONDS = 720


@dataclass
class SeedSeries:
    """Makes the same decisions for any number of jobs. The runs of experiments are not among the results."""

    runs: RunSeries
    spec: RunSpec
    seeds: range
    jobs: int = 1
    keep_going: bool = False
    with_experiments: bool = True
    after_run: Callable[[Sequence[RunResult]], None] | None = None  # gets the results so far
    experiment_seconds: float = 0.0  # summed over all jobs
    _overheads_seconds: list[float] = field(default_factory=list)

    @property
    def has_budget(self) -> bool:
        return math.isfinite(self.runs.budget_seconds)

    def can_start_run(self) -> bool:
        results = self.runs.results
        if any(result.is_interrupted for result in results) or (self.runs.has_violation and not self.keep_going):
            return False
        has_operations = any(sum(result.operations.values()) for result in results)
        if self.has_budget and results and results[-1].outcome == Outcome.INFRASTRUCTURE and not has_operations:
            return False  # The store probably cannot start, so more runs would not help.
        return self.runs.has_time_for(0)

    def make_spec(self, seed: int) -> RunSpec:
        runs, remaining_seconds = self.runs, self.runs.budget_seconds - self.runs.elapsed_seconds
        seconds = choose_run_seconds(
            self.spec, self._overhead_seconds, runs.budget_seconds, remaining_seconds, has_violation=runs.has_violation
        )
        return replace(self.spec, seed=seed, seconds=seconds)

    def perform_run(self, spec: RunSpec, progress: ProgressReporter) -> RunResult:
        # To save time, most passing runs of a budget get no HTML report. The last run needs one, because its report
        # shows which faults all the runs together have tried.
        expected_seconds = RUN_DURATION_MARGIN * (spec.seconds + self._overhead_seconds)
        may_be_last = spec.seed in self.seeds[-self.jobs :] or not self.runs.has_time_for(expected_seconds)
        report: ReportPolicy = True if may_be_last or not self.has_budget else "unless-pass"
        earlier = self.runs.results
        stops = should_stop_at_anomaly(result.observation for result in earlier)
        opens_search = spec.seed == self.seeds[0] and bool(self.has_budget or self.seeds[1:])
        return run_plan(
            spec,
            progress,
            sys.argv[1:],
            report=report,
            earlier_results=earlier,
            stops_at_anomaly=stops,
            opens_search=opens_search,
        )

    def add_result(self, result: RunResult, overhead_seconds: float) -> None:
        self.runs.results.append(result)
        self._overheads_seconds.append(overhead_seconds)
        if self.after_run:
            self.after_run(self.runs.results)

    def plan_experiment(self) -> float | None:
        """Returns the seconds for an experiment on the latest run, or None if it gets none."""
        if not (self.with_experiments and can_experiment_with(self.spec) and _needs_experiment(self.runs.results)):
            return None
        total_seconds = self.runs.budget_seconds
        if not self.has_budget:
            total_seconds = self.estimate_seconds_of_all_seeds() / (1 - EXPERIMENT_BUDGET_SHARE)
        remaining_seconds = total_seconds - self.runs.elapsed_seconds
        if not self.keep_going or self.runs.results[-1].seed == self.seeds[-1]:
            return remaining_seconds
        allowed_seconds = EXPERIMENT_BUDGET_SHARE * total_seconds
        if self.spec.varies_settings:
            allowed_seconds = max(
                EXPERIMENT_SHARE_OF_CHAOS * min(total_seconds, LONG_CHAOS_SECONDS),
                EXPERIMENT_SHARE_OF_LONG_CHAOS * total_seconds,
            )
        if self.has_budget:
            allowed_seconds *= self.jobs
        return min(remaining_seconds, allowed_seconds - self.experiment_seconds)

    def find_cause(self, result: RunResult, budget_seconds: float, progress: ProgressReporter) -> None:
        observations = [each.observation for each in self.runs.results if each.observation]
        run_experiment(Path(result.run), Path(self.spec.out), budget_seconds, progress, observations)
        if experiment := read_experiment(Path(result.run)):
            progress.print_message("\n".join(experiment.lines))

    def estimate_seconds_of_all_seeds(self) -> float:
        """Returns the time that one job would need."""
        return (self.seeds.stop - self.seeds.start) * (self.spec.seconds + max(0, self._overhead_seconds))

    @property
    def _overhead_seconds(self) -> float:
        return fmean(self._overheads_seconds or [0])


def run_seeds_sequentially(series: SeedSeries) -> None:
    """Makes the runs and experiments in this process. The first run always starts."""
    runs, cpu_seconds = series.runs, read_cpu_seconds()
    for seed in series.seeds:
        spec, start_seconds = series.make_spec(seed), runs.elapsed_seconds
        result = series.perform_run(spec, make_progress_reporter())
        series.add_result(result, runs.elapsed_seconds - start_seconds - spec.seconds)
        progress = make_progress_reporter()
        if (budget_seconds := series.plan_experiment()) is not None:
            start_seconds = runs.elapsed_seconds
            series.find_cause(result, budget_seconds, progress)
            series.experiment_seconds += runs.elapsed_seconds - start_seconds
        if seed == series.seeds[-1] or not series.can_start_run():
            return
        if series.has_budget:
            spent = f"{runs.elapsed_seconds:.0f} of {runs.budget_seconds:g} s are spent"
            progress.print_message(f"run {len(runs.results)}: {result.outcome}; {spent}")
        may_advise = len(runs.results) == 1 and spec.cluster != EXTERNAL_CLUSTER
        if may_advise and (advice := advise_on_idle_cores(cpu_seconds, read_cpu_seconds(), measure_cpu_quota())):
            progress.print_message(advice)


def _needs_experiment(results: Sequence[RunResult]) -> bool:
    """Returns whether the latest run is the first one with its primary violation."""
    latest = results[-1]
    if latest.is_interrupted or latest.outcome != Outcome.VIOLATION:
        return False
    groups = summarize_groups(results)
    return any(group.run == latest.run and is_mainly_about(latest, group.signature) for group in groups)
