"""Finds out by further runs on real nodes which faults a failure needs.

`harness/reports/causes/experiment.py` defines the terms, and draws the conclusion. This module chooses the runs. All
of them have the same load and the same planned length. The control runs first, and then keeps pace with the trial that
has run most often. Among the trials, the one that is most likely to fail runs next. Once a few faults have
caused the failure together, each of them is tried alone.
"""

from __future__ import annotations

import logging
import shutil
import textwrap
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import NODE_FAILURE_CHECKS, Finding, find_primary_violation
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episode_names import name_faults
from splitbrain.harness.failures.episodes import Episode, build_repeating_scenario
from splitbrain.harness.failures.incident_load import focus_load_on_incident
from splitbrain.harness.failures.other_violations import keep_other_violations
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.same_failure import (
    has_repeat,
    is_repeat,
    may_be_repeat,
)
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.suspect_faults import has_failed_before_any_fault, rank_suspect_episodes
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import (
    FAILED_BEFORE_ANY_FAULT,
    Conclusion,
    Experiment,
    OtherViolation,
    Trial,
    conclude_experiment,
    read_experiment,
    write_experiment,
)
from splitbrain.harness.reports.run_loader import RunFiles, read_run
from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner.real_cluster_session import CLUSTER_OPENERS
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries, open_series
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress

logger = logging.getLogger("splitbrain")

# Of the budget of a search or a campaign, experiments take at most this share away from the search for failures.
EXPERIMENT_BUDGET_SHARE = 1 / 3
MAX_EXPERIMENT_SECONDS = 600.0
LOAD_SECONDS = 12.0  # scaled up for slow stores
ESTIMATED_OVERHEAD_SECONDS = 6.0  # to start and stop the cluster, and to check the history
# A trial that needs longer runs makes all runs longer. So it may need only this many times as long as the first trial.
MAX_LENGTH_FACTOR = 1.75
MIN_RUNS_PER_TRIAL = 3
MAX_RUNS_PER_TRIAL = 8
MAX_FAULTS_TO_SPLIT = 4
MAX_REASON_LENGTH = 160


def can_experiment_with(plan: Plan) -> bool:
    """Each run needs a new cluster, so an external one is never touched. A run without faults leaves no question."""
    return plan.cluster in CLUSTER_OPENERS and bool(plan.faults)


def run_experiment(failed_run: Path, results_folder: Path, budget_seconds: float, progress: ProgressReporter) -> None:
    """Makes or continues the experiment on a run's primary violation, and adds it to the run's folder and report.

    An error is only printed, because it must not hide the violation. Ctrl-C keeps the counts so far, and is raised.
    """
    # The name is short, because nodes may create Unix sockets below it. It does not change, so that the next attempt
    # removes what a killed one has left.
    scratch_folder = results_folder.absolute() / f".{zlib.crc32(failed_run.name.encode()):x}"
    try:
        run = read_run(failed_run)
        if not run.operations:
            return  # The cluster never came up. The run itself has then tried a start without faults.
        if has_failed_before_any_fault(run):
            write_experiment(failed_run, FAILED_BEFORE_ANY_FAULT)
            write_report(failed_run)
            return
        with open_series(min(budget_seconds, MAX_EXPERIMENT_SECONDS)) as series:
            _Experimenter(run, scratch_folder, series, progress).run_trials()
    except (ClusterError, UsageError, ResultsWriteError, OSError) as error:
        progress.print_message(f"the experiment could not go on: {error}")
    except Exception:
        logger.exception("internal error in the experiment on %s", failed_run)
    finally:
        shutil.rmtree(scratch_folder, ignore_errors=True)


@dataclass
class _RunningTrial:
    scenario: Scenario
    record: Trial
    prior_rate: float = 0.0  # the guess at its failure rate before the first run; with 0, it does not run yet
    runs_without_verdict: int = 0
    # This saves time. It ends if a run stops at another violation, which may have come before the expected one.
    stops_at_violation: bool = True

    @property
    def attempts(self) -> int:
        return self.record.runs + self.runs_without_verdict

    @property
    def estimated_rate(self) -> float:
        return (self.record.failed + self.prior_rate) / (self.attempts + 1)

    @property
    def is_worth_another_run(self) -> bool:
        if self.record.failed:
            return self.attempts < MAX_RUNS_PER_TRIAL
        return self.prior_rate > 0 and self.attempts < MIN_RUNS_PER_TRIAL


def _list_suspect_combinations(episodes: Sequence[Episode]) -> list[list[Episode]]:
    """Returns the main suspect alone, its whole episode, the next episode, both episodes, and the third one."""
    if not episodes:
        return []
    first, *others = episodes
    combinations = [[first[:1]], [first]] if len(first) > 1 else [[first]]
    if others:
        combinations += [[others[0]], [first, others[0]]]
    return combinations + [[third] for third in others[1:2]]


def _plan_trials(run: RunFiles) -> tuple[_RunningTrial, list[_RunningTrial]]:
    """Returns the control and the other trials."""
    original = focus_load_on_incident(load_run_or_scenario_to_replay(run.folder.parent, str(run.folder)).scenario, run)
    seconds = min(original.plan.seconds, LOAD_SECONDS * max(1.0, original.plan.time_scale))
    combinations = _list_suspect_combinations(rank_suspect_episodes(original, run))
    lengths = [build_repeating_scenario(original, episodes, seconds).plan.seconds for episodes in combinations]
    seconds = max((length for length in lengths if length <= MAX_LENGTH_FACTOR * lengths[0]), default=seconds)
    combinations = [episodes for episodes, length in zip(combinations, lengths, strict=True) if length <= seconds]
    trials: dict[tuple[str, ...], _RunningTrial] = {}

    def add_trial(episodes: Sequence[Episode], prior_rate: float) -> None:
        faults = list(chain.from_iterable(episodes))
        record = Trial(name_faults(faults, original.plan, run.faults), tuple(fault.id for fault in faults))
        scenario = build_repeating_scenario(original, episodes, seconds)
        trials.setdefault(record.fault_ids, _RunningTrial(scenario, record, prior_rate))

    for rank, episodes in enumerate(combinations):
        add_trial(episodes, 1 / (rank + 2))
    for episodes in combinations:
        for fault in chain.from_iterable(episodes):
            add_trial([(fault,)], 0.0)
    return _RunningTrial(build_repeating_scenario(original, [], seconds), Trial()), list(trials.values())


def _has_same_failure(expected: Finding, result: RunResult, *, stops_at_violation: bool) -> bool | None:
    """Returns None if the run has no verdict on that, for example because another violation has cut it short."""
    if result.outcome == Outcome.PASS:
        return False
    if has_repeat(expected, result):
        return True
    if stops_at_violation or any(is_repeat(expected, symptom) for symptom in result.symptoms):
        return None
    for found in result.findings:
        has_ended_load = found.check in {*NODE_FAILURE_CHECKS, Check.LIVENESS}
        if has_ended_load or not found.is_violation or may_be_repeat(expected, found):
            return None
    return False


class _Experimenter:
    def __init__(self, run: RunFiles, scratch_folder: Path, series: RunSeries, progress: ProgressReporter) -> None:
        violation = find_primary_violation(run.findings)
        if violation is None:
            raise UsageError(f"{run.folder} records no violation")
        self._folder = run.folder
        self._run = run
        self._violation = violation
        self._scratch_folder = scratch_folder
        self._series = series
        self._progress = progress
        self._control, self._trials = _plan_trials(run)
        self._other_violations: list[OtherViolation] = []
        self._earlier_seconds = 0.0
        self._run_seconds = self._control.scenario.plan.seconds + ESTIMATED_OVERHEAD_SECONDS

    def run_trials(self) -> None:
        earlier = read_experiment(self._folder)
        if earlier and earlier.conclusion != Conclusion.UNDECIDED:
            return
        if earlier:
            self._restore_counts(earlier)
        series = self._series
        if not series.has_time_for(self._run_seconds):
            self._progress.print_message("the budget has no time left for an experiment on the cause")
            return
        self._progress.print_message(f"finding the cause by experiment, in at most {series.budget_seconds:.0f} s")
        try:
            while (trial := self._choose_next_trial()) and series.has_time_for(self._run_seconds):
                start_seconds = series.elapsed_seconds
                series.run_once(partial(self._run_and_count, trial))
                self._run_seconds = max(self._run_seconds, series.elapsed_seconds - start_seconds)
        finally:
            if read_experiment(self._folder) != earlier:
                write_report(self._folder)

    def _restore_counts(self, earlier: Experiment) -> None:
        records = {record.fault_ids: record for record in (earlier.control, *earlier.trials)}
        for trial in (self._control, *self._trials):
            if record := records.get(trial.record.fault_ids):
                trial.record = replace(trial.record, failed=record.failed, runs=record.runs)
        self._other_violations = list(earlier.other_violations)
        self._earlier_seconds = earlier.wall_seconds

    def _conclude(self) -> Experiment:
        experiment = conclude_experiment(
            self._control.record, [trial.record for trial in self._trials], self._other_violations
        )
        return replace(experiment, wall_seconds=round(self._earlier_seconds + self._series.elapsed_seconds, 1))

    def _choose_next_trial(self) -> _RunningTrial | None:
        control = self._control
        if control.record.failed or not self._trials:
            return control if control.attempts < MIN_RUNS_PER_TRIAL else None
        if control.runs_without_verdict >= MIN_RUNS_PER_TRIAL:
            return None  # Nothing can be concluded without the control.
        if control.record.runs < max(1, *(trial.record.runs for trial in self._trials)):
            return control
        if self._conclude().conclusion != Conclusion.UNDECIDED:
            return None
        self._prefer_parts_of_failed_trials()
        open_trials = [trial for trial in self._trials if trial.is_worth_another_run]
        return max(open_trials, key=lambda trial: trial.estimated_rate, default=None)

    def _prefer_parts_of_failed_trials(self) -> None:
        failed_ids = [set(trial.record.fault_ids) for trial in self._trials if trial.record.failed]
        for trial in self._trials:
            is_part = any(set(trial.record.fault_ids) < ids for ids in failed_ids if len(ids) <= MAX_FAULTS_TO_SPLIT)
            if is_part and not trial.attempts:
                trial.prior_rate = 1.0

    def _run_and_count(self, trial: _RunningTrial) -> RunResult:
        label = f"with {trial.record.faults}" if trial.record.faults else "without faults"
        scenario = replace_scenario_fields(
            trial.scenario, out=str(self._scratch_folder), name="r", stop_at_violation=trial.stops_at_violation
        )
        result = run_scenario(scenario, _TrialProgress(self._series, self._progress, label), report=False)
        has_failed = _has_same_failure(self._violation, result, stops_at_violation=trial.stops_at_violation)
        if has_failed is not None:
            trial.record = replace(trial.record, failed=trial.record.failed + has_failed, runs=trial.record.runs + 1)
            self._progress.print_message(f"  {label}: the same failure in {trial.record.counts}")
        else:
            trial.runs_without_verdict += 1
            if result.outcome == Outcome.VIOLATION:
                trial.stops_at_violation = False
            reason = textwrap.shorten(result.reasons[0], MAX_REASON_LENGTH)
            self._progress.print_message(f"  {label}: not counted ({result.outcome}: {reason})")
        self._other_violations += keep_other_violations(self._run, result, self._other_violations)
        shutil.rmtree(result.run, ignore_errors=True)
        write_experiment(self._folder, self._conclude())
        return result


class _TrialProgress(SilentProgress):
    """Shows the progress of the whole experiment in place of that of one run."""

    def __init__(self, series: RunSeries, progress: ProgressReporter, label: str) -> None:
        self._series = series
        self._progress = progress
        self._status = f"experiment {label}"

    def update_progress(self, elapsed_seconds: float, total_seconds: float, status: str) -> None:
        self._progress.update_progress(self._series.elapsed_seconds, self._series.budget_seconds, self._status)
