"""The two ways to try a commit for a failure: replaying a failed run, and running fresh seeds of a combination.

Nearly all of a bisection's time is the load of its runs on real nodes, so they do as little as they can:

- A run stops at its first violation. That ends once a run has had another one, which may have hidden the failure.
- Once several replays have all failed early, the later ones are *cut* soon after that time. Most runs of a search
  pass, so this saves more than stopping. A cut can only make the failure rarer, and never makes a good commit fail.
- The adapter is not checked again. It is the same for all revisions, and has already shown the failure.
"""

from __future__ import annotations

import math
import shutil
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import inspect_code_under_test
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.replay import prepare_real_replay, replay_with_varied_timing
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.faults.scheduling.triggers import drop_references_to_removed_faults
from splitbrain.harness.runner.classification import classify_run
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.units import SECOND

# Starting a simulator with another revision takes about as long as ten runs.
SIMULATED_BATCH_SIZE = 10
MIN_FAILURES_FOR_CUT = 3
CUT_FACTOR = 1.25
CUT_MARGIN_SECONDS = 2.0
MAX_CUT_SHARE = 0.8  # A smaller saving is not worth any loss of failures.


class Recipe(ABC):
    """`make_plan` and `learn` are called in the searching process, and `run_batch` in a forked one."""

    batch_size = 1

    def __init__(self, plan: Plan, *, keeps_passes: bool = True) -> None:
        self.plan = replace(plan, block=1, stop_at_violation=plan.cluster != "sim")
        self._keeps_passes = keeps_passes

    def build_commit(self, commit: str, progress: ProgressReporter, /) -> None:
        """Raises `UsageError` or `ClusterError` if it does not build."""
        plan = self.plan
        inspect_code_under_test(plan.system, f"git:{commit}", plan.cluster, progress.print_message, plan.options)

    def make_plan(self, commit: str) -> Plan:
        skips_check = self.plan.skip_adapter_check or self.plan.cluster != "sim"
        return replace(self.plan, build=f"git:{commit}", skip_adapter_check=skips_check)

    def learn(self, runs: Sequence[RunResult], target: BisectedFailure) -> None:
        """Adapts the later runs to these."""
        if sum(target.count_runs(runs)) < len(runs):
            self.plan = replace(self.plan, stop_at_violation=False)

    def run_batch(self, plan: Plan, first_number: int) -> list[RunResult]:
        """The numbers of a search's runs never repeat, and so can vary them."""
        runs = self._run(plan, first_number)
        if not self._keeps_passes:
            delete_runs_without_failure(runs)
        return runs

    @abstractmethod
    def _run(self, plan: Plan, first_number: int, /) -> list[RunResult]: ...


class FreshSeeds(Recipe):
    """Keeps the failure's usual rate. The search history would give each commit other faults, so it is left out."""

    def _run(self, plan: Plan, first_number: int) -> list[RunResult]:
        plan = replace(plan, seed=plan.seed + first_number)
        return [run_plan(plan, SilentProgress(), report=False, use_search_memory=False)]


class SimulatedReplays(Recipe):
    """Each has the same operations and faults, but other delays, disks and clocks."""

    batch_size = SIMULATED_BATCH_SIZE

    def __init__(self, source: ReplaySource, out: Path) -> None:
        super().__init__(replace(source.scenario.plan, cluster="sim"))
        self._source = source
        self._out = out

    def _run(self, plan: Plan, first_number: int) -> list[RunResult]:
        source, out = self._source, self._out
        return replay_with_varied_timing(source, first_number, self.batch_size, out, plan.build, SilentProgress()).runs


class RealReplays(Recipe):
    def __init__(self, scenario: Scenario, *, keeps_passes: bool) -> None:
        super().__init__(scenario.plan, keeps_passes=keeps_passes)
        self._scenario = scenario
        self._failure_times_ns: list[int] = []

    def learn(self, runs: Sequence[RunResult], target: BisectedFailure) -> None:
        super().learn(runs, target)
        self._failure_times_ns += (at_ns for run in runs if (at_ns := target.find_time_ns(run)) is not None)
        # Generated operations depend on the length of their run.
        if len(self._failure_times_ns) < MIN_FAILURES_FOR_CUT or self._scenario.operations is None:
            return
        seconds: float = math.ceil(CUT_FACTOR * max(self._failure_times_ns) / SECOND + CUT_MARGIN_SECONDS)
        if seconds <= MAX_CUT_SHARE * self._scenario.plan.seconds:
            # So little is left after a failure that the live check would cost more than it saves.
            self.plan = replace(self.plan, seconds=seconds, stop_at_violation=False)
        else:
            self.plan = replace(self.plan, seconds=self._scenario.plan.seconds)

    def _run(self, plan: Plan, _first_number: int) -> list[RunResult]:
        scenario = self._scenario
        if plan.seconds < scenario.plan.seconds:
            scenario = cut_scenario(scenario, plan.seconds)
        return [run_scenario(replace(scenario, plan=plan), SilentProgress(), report=False)]


def make_replay_recipe(
    source: ReplaySource, cluster: str, out: Path, progress: ProgressReporter, *, keeps_passes: bool = True
) -> Recipe:
    if cluster == "sim":
        return SimulatedReplays(source, out)
    scenario, _, _ = prepare_real_replay(source, cluster, out, "", progress)
    return RealReplays(scenario, keeps_passes=keeps_passes)


def delete_runs_without_failure(runs: Sequence[RunResult]) -> None:
    for run in runs:
        if run.run and not classify_run(run).has_failure:
            shutil.rmtree(run.run, ignore_errors=True)


def cut_scenario(scenario: Scenario, seconds: float) -> Scenario:
    """Returns the start of a scenario with recorded operations. Faults that would outlast it end with it."""
    plan = replace(scenario.plan, seconds=seconds)
    end_ns = plan.faults_end_ns
    faults = [
        replace(fault, until=min(fault.until, end_ns)) if isinstance(fault.until, int) else fault
        for fault in scenario.faults
        if not isinstance(fault.at, int) or fault.at < end_ns
    ]
    return replace_scenario_fields(
        scenario,
        plan=plan,
        faults=drop_references_to_removed_faults(faults, end_ns),
        operations=tuple(operation for operation in scenario.operations or () if operation.at < plan.end_ns),
        periods=(min(scenario.periods[0], end_ns), 0, 0),
    )
