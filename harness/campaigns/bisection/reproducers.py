"""The ways to try a commit for a failure: replaying a scenario, and running fresh seeds of a combination.

A *reproducer* is one such way. The scenario may be that of a failed run, a shrunk one, or a kept regression.

Nearly all of a bisection's time is the load of its runs on real nodes, so they do as little as they can:

- A run stops at its first violation. That ends once a run has had another one, which may have hidden the failure.
- Once replays have failed early, the later ones are *cut* soon after that time. Most runs of a search pass, so this
  saves more than stopping. An older commit may fail later, so a confirmation has whole runs too.
- The adapter is not checked again. It is the same for all revisions, and has already shown the failure.
"""

from __future__ import annotations

import math
import shutil
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import CodeUnderTest, inspect_code_under_test
from splitbrain.harness.analysis.pass_criteria import (
    ANY_EFFECT_CRITERION,
    CRASH_POINT_CRITERION,
    STORED_PLACES_CRITERION,
)
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.defaults import MIN_RUN_SECONDS
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.replay import REPLAYS_FOLDER, prepare_real_replay, replay_with_varied_timing
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.crashes.records import CRASH_TYPE_NAME
from splitbrain.harness.faults.process.hold_records import HOLD_TYPE_NAME
from splitbrain.harness.faults.scheduling.triggers import drop_references_to_removed_faults
from splitbrain.harness.outcome import Check
from splitbrain.harness.runner.classification import classify_run
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.units import NEVER_NS, SECOND

# Starting a simulator with another revision takes about as long as ten runs.
SIMULATED_BATCH_SIZE = 10
CUT_FACTORS = (3.0, 2.0, 1.25)  # of the latest time of a failure, after one, two and more of them
CUT_MARGIN_SECONDS = 2.0
MAX_CUT_SHARE = 0.8  # A smaller saving is not worth any loss of failures.
REPLAY, FRESH_SEEDS = "replay", "fresh seeds"
# These coverage requirements count as effects of every run that does not miss them.
FAULT_REQUIREMENTS = (ANY_EFFECT_CRITERION, CRASH_POINT_CRITERION, STORED_PLACES_CRITERION)
TARGET_PARAMETERS = {CRASH_TYPE_NAME: ("point", "method", "again"), HOLD_TYPE_NAME: ("places",)}


class ObservedRun(NamedTuple):
    result: RunResult
    effects: dict[str, int]  # when each fault that took effect began
    seconds: float


class Reproducer(ABC):
    """`make_plan` and `learn` are called in the searching process, and `run_batch` in a forked one."""

    batch_size = 1

    def __init__(
        self, name: str, plan: Plan, earlier_counts: tuple[int, int] = (0, 0), *, keeps_passes: bool = True
    ) -> None:
        """`earlier_counts` are its failures and its runs on the bad end, before the search."""
        self.name = name
        self.plan = replace(plan, block=1, stop_at_violation=plan.cluster != "sim")
        self.earlier_counts = earlier_counts
        self.run_seconds = plan.seconds  # an estimate; in the simulator, only its ratio to the others' matters
        self.cut_seconds: float | None = None  # the length of a cut run
        self._keeps_passes = keeps_passes

    def build_commit(self, commit: str, progress: ProgressReporter, /, *, clean: bool) -> CodeUnderTest:
        """Raises `UsageError` or `ClusterError` if it does not build."""
        plan, build = self.plan, f"git:{commit}"
        return inspect_code_under_test(
            plan.system, build, plan.cluster, progress.print_message, plan.options, clean=clean
        )

    def make_plan(self, commit: str, *, is_cut: bool = False) -> Plan:
        skips_check = self.plan.skip_adapter_check or self.plan.cluster != "sim"
        plan = self.plan
        if is_cut and self.cut_seconds:
            # So little is left after a failure that the live check would cost more than it saves.
            plan = replace(plan, seconds=self.cut_seconds, stop_at_violation=False)
        return replace(plan.replace_tested_build(f"git:{commit}"), skip_adapter_check=skips_check)

    def learn(self, failed_ns: int | None, *, is_complete: bool) -> None:
        """Adapts the later runs to one that had the failure at this time, or not at all."""
        if failed_ns is None and not is_complete:
            self.plan = replace(self.plan, stop_at_violation=False)

    def run_batch(self, plan: Plan, first_number: int) -> list[ObservedRun]:
        """The numbers of a search's runs never repeat, and so can vary them."""
        runs = self._run(plan, first_number)
        observed = [self.observe(run) for run in runs]
        if not self._keeps_passes:
            delete_runs_without_failure(runs)
        return observed

    def observe(self, run: RunResult) -> ObservedRun:
        missed = {finding.subject for finding in run.findings if finding.check == Check.PASS_CRITERION}
        effects = dict.fromkeys((name for name in FAULT_REQUIREMENTS if name not in missed), -NEVER_NS)
        if self.plan.cluster == "sim":  # Its faults do not depend on the store's files or code.
            return ObservedRun(run, effects, self.run_seconds)
        starts_ns: dict[str, int] = {}
        for step in read_json_lines(Path(run.run, "faults.jsonl")) if run.run else ():
            start_ns = starts_ns.setdefault(step["fault"], step["t"])
            if step["phase"] == FaultPhase.TOOK_EFFECT:
                effects.setdefault(self._name_effect(step), start_ns)
        return ObservedRun(run, effects, run.wall_seconds or self.run_seconds)

    def _name_effect(self, step: Mapping[str, Any]) -> str:
        """Takes a line of faults.jsonl. The same name in two runs stands for the same fault."""
        point = step["evidence"].get("point")
        return f"{step['fault']} at `{point}`" if point else str(step["fault"])

    @abstractmethod
    def _run(self, plan: Plan, first_number: int, /) -> list[RunResult]: ...


class FreshSeeds(Reproducer):
    """Keeps the failure's usual rate. The search history would give each commit other faults, so it is left out."""

    def __init__(self, plan: Plan, earlier_counts: tuple[int, int] = (0, 0), *, keeps_passes: bool = True) -> None:
        faults = tuple(map(_leave_target_open, plan.scheduled_faults))
        plan = replace(plan, seconds=max(plan.seconds, MIN_RUN_SECONDS), scheduled_faults=faults)
        super().__init__(FRESH_SEEDS, plan, earlier_counts, keeps_passes=keeps_passes)
        if plan.cluster == "sim":
            self.run_seconds *= SIMULATED_BATCH_SIZE

    def _name_effect(self, step: Mapping[str, Any]) -> str:
        return "a crash point" if step["evidence"].get("point") else f"{step['family']} faults"

    def _run(self, plan: Plan, first_number: int) -> list[RunResult]:
        plan = replace(plan, seed=plan.seed + first_number)
        return [run_plan(plan, SilentProgress(), report=False, use_search_memory=False)]


class SimulatedReplays(Reproducer):
    """Each has the same operations and faults, but other delays, disks and clocks."""

    batch_size = SIMULATED_BATCH_SIZE

    def __init__(self, name: str, source: ReplaySource, out: Path, earlier_counts: tuple[int, int] = (0, 0)) -> None:
        plan = replace(source.scenario.plan, cluster="sim", out=str(out), name=REPLAYS_FOLDER)
        super().__init__(name, plan, earlier_counts)
        self._source = source
        self._out = out

    def _run(self, plan: Plan, first_number: int) -> list[RunResult]:
        source, out = self._source, self._out
        return replay_with_varied_timing(
            source, first_number, self.batch_size, out, plan.tested_build, SilentProgress()
        ).runs


class RealReplays(Reproducer):
    def __init__(
        self, name: str, scenario: Scenario, earlier_counts: tuple[int, int] = (0, 0), *, keeps_passes: bool
    ) -> None:
        super().__init__(name, scenario.plan, earlier_counts, keeps_passes=keeps_passes)
        self._scenario = scenario
        self._failure_times_ns: list[int] = []

    def learn(self, failed_ns: int | None, *, is_complete: bool) -> None:
        super().learn(failed_ns, is_complete=is_complete)
        if failed_ns is not None:
            self._failure_times_ns.append(failed_ns)
        # Generated operations depend on the length of their run.
        if self._failure_times_ns and self._scenario.operations is not None:
            factor = CUT_FACTORS[: len(self._failure_times_ns)][-1]
            seconds = math.ceil(factor * max(self._failure_times_ns) / SECOND + CUT_MARGIN_SECONDS)
            self.cut_seconds = seconds if seconds <= MAX_CUT_SHARE * self.plan.seconds else None

    def _run(self, plan: Plan, _first_number: int) -> list[RunResult]:
        scenario = self._scenario
        if plan.seconds < scenario.plan.seconds:
            scenario = cut_scenario(scenario, plan.seconds)
            plan = replace(plan, faults=scenario.plan.faults)
        return [run_scenario(replace(scenario, plan=plan), SilentProgress(), report=False)]


def make_replays(
    name: str,
    source: ReplaySource,
    cluster: str,
    out: Path,
    progress: ProgressReporter,
    earlier_counts: tuple[int, int] = (0, 0),
    *,
    keeps_passes: bool = True,
) -> Reproducer:
    """Without `earlier_counts`, those that `shrink` has measured count."""
    counts = earlier_counts if earlier_counts[1] else source.scenario.recurrence
    if cluster == "sim":
        return SimulatedReplays(name, source, out, counts)
    scenario, _, _ = prepare_real_replay(source, cluster, out, "", progress)
    return RealReplays(name, scenario, counts, keeps_passes=keeps_passes)


def _leave_target_open(fault: Fault) -> Fault:
    """A schedule may name a file or a place in the code, which other revisions lack. The fault can choose its own."""
    names = TARGET_PARAMETERS.get(fault.family, ())
    return replace(fault, parameters={name: value for name, value in fault.parameters.items() if name not in names})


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
    if CHAOS not in plan.faults:  # A run requires a fault of each type that its plan names.
        types = {fault.family for fault in faults}
        plan = replace(plan, faults=tuple(name for name in plan.faults if parse_fault_type_from_name(name) in types))
    return replace_scenario_fields(
        scenario,
        plan=plan,
        faults=drop_references_to_removed_faults(faults, end_ns),
        operations=tuple(operation for operation in scenario.operations or () if operation.at < plan.end_ns),
        periods=(min(scenario.periods[0], end_ns), 0, 0),
    )
