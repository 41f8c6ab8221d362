"""Shrinks a failure of real nodes to a short run with few faults and few clients that still fails often.

A real run takes seconds and does not fail every time, so only a few smaller scenarios ("candidates") can be tried. Each
repeats its faults in rounds, and stops at its first violation. The first candidates are the attempts of
`replay --budget`. The one that brings the failure back is reduced by `real_passes.py`.

Candidates can be accepted by luck. So the result is measured in further runs, in turn with runs without faults. Those
counts are also the experiment on the failure's cause.
"""

from __future__ import annotations

import itertools
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.load_variation import describe_varied_load, list_enabled_requests, list_optional_requests
from splitbrain.harness.diagnosis.anomalies import LAG
from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.diagnosis.findings import find_primary_violation
from splitbrain.harness.diagnosis.presence import Presence
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.scenario import Scenario, record_failure, unroll_rounds
from splitbrain.harness.failures.episode_names import name_faults, name_holds
from splitbrain.harness.failures.episodes import Episode
from splitbrain.harness.failures.held_places import HeldPlaces
from splitbrain.harness.failures.other_violations import keep_other_violations
from splitbrain.harness.failures.recurrence import plan_attempts
from splitbrain.harness.failures.replay import replay_on_real_cluster
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource
from splitbrain.harness.failures.same_failure import (
    find_expected_failure,
    find_violation_to_reproduce,
    has_repeat,
    judge_findings,
    judge_repeat,
)
from splitbrain.harness.failures.shrink import real_passes, step_passes
from splitbrain.harness.failures.shrink.metrics import FailureRate, scenario_digest, scenario_size
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.shrink.simulated import ShrinkBudgetExceeded, ShrinkEnd, ShrinkResult
from splitbrain.harness.failures.stand_ins import has_stand_ins
from splitbrain.harness.failures.suspect_faults import (
    rank_suspect_episodes,
)
from splitbrain.harness.faults.catalog import describe_fault
from splitbrain.harness.faults.compound.simple_steps import describe_steps
from splitbrain.harness.faults.process.hold_records import describe_places, list_held_places
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import (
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
from splitbrain.harness.runner.real_cluster_session import CLUSTER_OPENERS
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries, open_series
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import SECOND

MAX_ATTEMPT_SERIES = 4
NARROWING_CHANCES = 2
NARROWING_BUDGET_SHARE = 0.8  # A place says more than a precise failure rate.
FEW_EPISODES = 2
# A candidate must fail in this many runs in a row, once few episodes are left. Until then one failure is enough.
REQUIRED_FAILURES = 2
REQUIRED_FAILURES_WHEN_SHORTER = 4  # Fewer rounds always make a race rarer, and explain nothing.
# The estimated time that each run needs to start the cluster, stop it, and check the history.
ESTIMATED_OVERHEAD_SECONDS = 6.0
# How long a trial run waits for the cluster to recover, if the failure being shrunk is a node exiting with an error.
# Such a node often cannot start again, so a longer wait would waste time.
SHORT_RECOVERY_SECONDS = 6.0
LASTING_OUTAGE_RULES = frozenset({"reads", "updates", "node", "outage"})

MEASUREMENT_RUNS = 8
CONTROL_RUNS = 3
MIN_RUNS_TO_GO_BACK = 3
MEASUREMENT_BUDGET_SHARE = 0.4
MIN_MEASURED_FAILURE_SHARE = 0.5
MAX_REPRODUCTION_ATTEMPTS = 8
# A smaller scenario gets at most this many attempts to produce one usable run. A run is unusable if it ends in an
# infrastructure error, or stops early at a different violation than the one being reproduced.
MAX_ATTEMPTS_PER_RUN = 3
MAX_FAULTS_IN_SUMMARY = 6
# The name of the folder for the shrinker's trial runs. It must be short, because nodes may create Unix sockets below
# this folder, and a socket's path is limited to 107 characters.
CANDIDATE_RUNS_FOLDER = "r"


def shrink_real_cluster_run(
    scenario: Scenario,
    failed_run: Path,
    scratch_folder: Path,
    budget_seconds: float,
    progress: ProgressReporter,
    *,
    only_measure: bool = False,
) -> tuple[ShrinkResult, Path]:
    """Shrinks a scenario that fails on real nodes, within a time budget.

    Returns the smallest scenario found that still fails often, and the folder of a run that shows the failure. Trial
    runs are stored in `scratch_folder`.

    With `only_measure`, the scenario is not shrunk, and only its failure rate is measured.
    Raises `ClusterError` if the scenario cannot be run on this machine.
    """
    with open_series(budget_seconds) as series:
        shrinker = _RealShrinker(scenario, read_run(failed_run), scratch_folder, series, progress)
        progress.print_message(shrinker.describe_cost())
        ended_by = ShrinkEnd.COMPLETED
        try:
            if not only_measure:
                shrinker.run_all_passes()
        except ShrinkBudgetExceeded:
            ended_by = ShrinkEnd.BUDGET
        except KeyboardInterrupt:
            ended_by = ShrinkEnd.INTERRUPT
        rate = FailureRate(0, 0) if ended_by == ShrinkEnd.INTERRUPT else shrinker.measure_and_confirm_best()
    example_run = shrinker.choose_run_for_bug_report()
    shrunk_scenario = replace_scenario_fields(
        record_failure(shrinker.best, scenario.failure, read_run(example_run).findings),
        recurrence=(rate.failed, rate.tried),
        stop_at_violation=False,
        summary=describe_scenario_settings_and_faults(shrinker.best),
    )
    result = ShrinkResult(
        scenario=shrunk_scenario,
        before=scenario_size(scenario),
        after=scenario_size(shrinker.best),
        minimal=False,
        ended_by=ended_by,
        asked=(),
        rate=rate,
        candidates=shrinker.candidate_count,
        runs=len(series.results),
        wall_seconds=series.elapsed_seconds,
    )
    run_folders = {failed_run, example_run}
    if has_stand_ins(shrinker.best.faults) and not has_stand_ins(scenario.faults):
        run_folders.remove(failed_run)  # A fault that it did not have is not its cause.
    shrinker.record_experiment(rate, run_folders)
    return result, example_run


def describe_scenario_settings_and_faults(scenario: Scenario) -> tuple[str, ...]:
    """Describes a scenario in a few lines: its randomly chosen store settings, its faults if few, and its load."""
    plan = scenario.plan
    lines = []
    if plan.varied_options:
        lines.append(f"settings: {' '.join(plan.varied_options)}")
    if len(scenario.faults) <= MAX_FAULTS_IN_SUMMARY:
        lines += [f"{fault.family}: {describe_fault(fault, has_leader=plan.has_leader)}" for fault in scenario.faults]
    lines += filter(None, (describe_steps(step_passes.list_given_steps(fault)) for fault in scenario.faults))
    lines += dict.fromkeys(filter(None, map(name_holds, scenario.faults)))
    if len(unroll_rounds(scenario).faults) > len(scenario.faults):
        lines.append(f"the faults repeat every {scenario.round_ns / SECOND:.1f} s")
    if description := describe_varied_load(plan):
        lines.append(f"varied load: {description}")
    if plan.omitted_requests or list_optional_requests(plan):
        lines.append(f"kinds of request left: {', '.join(list_enabled_requests(plan))}")
    return tuple(lines)


def find_or_reproduce_failed_run(source: ReplaySource, results_folder: Path, progress: ProgressReporter) -> Path:
    """Returns the folder of a failed run to shrink.

    If the user gave a scenario file instead of a run folder, this function runs the scenario until it fails. Raises
    `UsageError` if it has not failed after `MAX_REPRODUCTION_ATTEMPTS` runs.
    """
    if source.scenario.failure is None:
        raise UsageError(f"{source.scenario_path} did not fail: name a run that ended as a violation")
    cluster = source.scenario.plan.cluster
    if cluster not in CLUSTER_OPENERS:
        raise UsageError("only runs with --cluster local or docker can be shrunk: each attempt needs a new cluster")
    if source.run_folder is not None:
        return source.run_folder

    def replay_once(_attempt: int) -> RunResult:
        return replay_on_real_cluster(source, cluster, 1, results_folder.absolute(), "", progress, []).runs[0]

    with open_series() as series:
        for result in series.run_each(range(MAX_REPRODUCTION_ATTEMPTS), replay_once):
            primary = find_primary_violation(result.findings)
            if primary and judge_findings(find_expected_failure(source.scenario), [primary]).is_same_or_related:
                return Path(result.run)
    if other := next((result for result in series.results if result.outcome == Outcome.VIOLATION), None):
        raise UsageError(
            f"{source.scenario_path} failed, but not as recorded. To shrink that failure, name {other.run}"
        )
    raise UsageError(f"{source.scenario_path} did not fail in {MAX_REPRODUCTION_ATTEMPTS} runs")


def _merge_experiments(
    earlier: Experiment | None, measured: Experiment, others: Sequence[OtherViolation]
) -> Experiment:
    """Keeps the earlier experiment's runs, and also its conclusion if that says more."""
    merged = earlier or measured
    says_more = merged.conclusion == Conclusion.NEEDS_NO_FAULT or measured.conclusion == Conclusion.UNDECIDED
    is_refuted = merged.needs.faults and measured.conclusion == Conclusion.NEEDS_NO_FAULT
    other_violations = (*merged.other_violations, *others)
    if is_refuted or not (says_more or merged.needs):
        merged = replace(measured, observations=merged.observations, setups=merged.setups)
    elif measured.sufficient_places and not says_more:
        needs = [clause for clause in merged.list_clauses() if clause.need]
        merged = replace(merged, conclusion=measured.conclusion, control=measured.control, trials=measured.trials)
        merged = merged.with_clauses([*needs, *measured.list_clauses()])
    return replace(merged, other_violations=other_violations)


def _is_about_as_simple(earlier: Scenario, best: Scenario) -> bool:
    has_more_places = len(list_held_places(earlier.faults)) > max(1, len(list_held_places(best.faults)))
    return len(earlier.faults) <= max(FEW_EPISODES, len(best.faults)) and not has_more_places


class _FailingCandidate(NamedTuple):
    scenario: Scenario
    failed_run: RunFiles


class _RealShrinker:
    """Shrinks a failing scenario on real nodes, within a time budget. The result must still fail often."""

    def __init__(
        self, scenario: Scenario, run: RunFiles, scratch_folder: Path, series: RunSeries, progress: ProgressReporter
    ) -> None:
        violation = find_violation_to_reproduce(run.stored)
        if violation is None:
            raise UsageError(f"{run.folder} did not fail: name a run that ended as a violation")
        self.best = scenario
        self.candidate_count = 0
        self._original_run = self._best_run = run
        self._other_violations: list[OtherViolation] = []
        self._violation, self._failure = violation, identify(violation)
        self._scratch_folder = scratch_folder
        self._series = series
        self._progress = progress
        self._failed_runs = [run.folder]
        self._accepted: list[_FailingCandidate] = []
        self._tried_digests: set[bytes] = set()
        self._control = Trial()
        self._contrasts: dict[str, Trial] = {}
        self._overhead_seconds = ESTIMATED_OVERHEAD_SECONDS
        self._stops_at_violation = True

    def run_all_passes(self) -> None:
        """Brings the failure back, and then removes as much as possible."""
        if not self._accept_first_attempt():
            return
        self._narrow_holds()
        self._reduce_to_few_episodes()
        self._shorten_scripts()
        if self.best.faults:
            self._accept_first_candidate([real_passes.keep_faults(self.best, [])])
        self._run_passes(
            lambda best: real_passes.remove_episodes(best, self._rank_episodes()),
            lambda best: real_passes.remove_single_faults(best, self._rank_episodes()),
            real_passes.omit_holds,
            lambda best: real_passes.simplify_scripted_faults(best, self._best_run),
            real_passes.reset_varied_settings,
            real_passes.flatten_load,
            real_passes.shorten_run,
        )
        for kinds in real_passes.group_optional_requests(self.best, self._best_run):
            self._remove_requests(kinds)
        self._run_passes(
            real_passes.remove_nodes_and_clients,
            lambda best: real_passes.reduce_load(best, self._violation, self._best_run),
        )

    def _shorten_scripts(self) -> None:
        """Given steps leave little to chance, so one failure is enough. The final measurement catches luck."""
        if any(map(step_passes.list_given_steps, self.best.faults)):
            self._accept_first_candidate(real_passes.remove_episodes(self.best, self._rank_episodes()), 1)
            while self._accept_first_candidate(step_passes.shorten_scripts(self.best), required_failures=1):
                pass

    def _run_passes(self, *passes: Callable[[Scenario], Iterable[Scenario]]) -> None:
        for generate_candidates in passes:
            is_shorter = generate_candidates is real_passes.shorten_run
            required_failures = REQUIRED_FAILURES_WHEN_SHORTER if is_shorter else REQUIRED_FAILURES
            while self._accept_first_candidate(generate_candidates(self.best), required_failures):
                pass

    def _remove_requests(self, kinds: Sequence[str]) -> None:
        """Omits all of these kinds of request, or else what it can of each half."""
        if not self._accept_first_candidate(real_passes.omit_requests(self.best, kinds)) and len(kinds) > 1:
            self._remove_requests(kinds[: len(kinds) // 2])
            self._remove_requests(kinds[len(kinds) // 2 :])

    def describe_cost(self) -> str:
        minutes = self._series.budget_seconds / 60
        return f"making further runs for at most {minutes:.3g} minutes; Ctrl-C keeps the best scenario so far"

    def choose_run_for_bug_report(self) -> Path:
        """Returns a failed run, of the best scenario if possible, whose primary violation is the one being shrunk.

        A bug report takes its name and text from a run's primary violation. The original run always qualifies.
        """
        folders = self._failed_runs[::-1]
        if self._accepted:
            folders.insert(0, self._best_run.folder)
        for folder in folders:
            primary = find_primary_violation(read_run(folder).findings)
            if primary and judge_findings(self._failure, [primary]).is_same_or_related:
                return folder
        return self._failed_runs[0]

    def record_experiment(self, rate: FailureRate, run_folders: Iterable[Path]) -> None:
        """Adds the measured counts to the runs and their reports."""
        if not self._accepted or not rate.tried:
            return
        if faults := self.best.faults:
            name = name_faults(faults, self.best.plan, self._best_run.faults)
            ids, contrasts = tuple(fault.id for fault in faults), tuple(self._contrasts.values())
            trial = Trial(name, ids, rate.failed, rate.tried, list_held_places(faults), contrasts)
            experiment = conclude_experiment(self._control, [trial])
        else:
            experiment = conclude_experiment(self._control, [])
        self._progress.print_message(experiment.sentence)
        for folder in run_folders:
            try:
                write_experiment(
                    folder, _merge_experiments(read_experiment(folder), experiment, self._other_violations)
                )
                if (folder / "report.html").is_file():
                    write_report(folder)
            except OSError as error:
                self._progress.print_message(f"the result could not be added to {folder}: {error}")

    def _rank_episodes(self) -> list[Episode]:
        return rank_suspect_episodes(self.best, self._best_run)

    def _accept_first_attempt(self) -> bool:
        series = itertools.islice(plan_attempts(self.best, self._best_run), MAX_ATTEMPT_SERIES)
        for attempt in itertools.chain.from_iterable(series):
            self._tried_digests.clear()  # One run without the failure rules out nothing.
            if self._accept_first_candidate([attempt], required_failures=1):
                return True
        return False

    def _narrow_holds(self) -> None:
        for _ in range(NARROWING_CHANCES):
            self._tried_digests.clear()
            while self._accept_first_candidate(
                real_passes.narrow_holds(self.best, self._best_run), 1, NARROWING_BUDGET_SHARE
            ):
                pass

    def _reduce_to_few_episodes(self) -> None:
        """This matters more than all other passes, so its candidates get several chances."""
        for _ in range(MAX_ATTEMPT_SERIES):
            self._tried_digests.clear()
            while len(suspects := self._rank_episodes()) > FEW_EPISODES:
                candidates = real_passes.remove_episodes(self.best, suspects)
                if not self._accept_first_candidate(candidates, required_failures=1):
                    break

    def _accept_first_candidate(
        self,
        candidates: Iterable[Scenario],
        required_failures: int = REQUIRED_FAILURES,
        budget_share: float = 1 - MEASUREMENT_BUDGET_SHARE,
    ) -> bool:
        """Makes the first candidate that fails in enough runs the new `best`. Skips those that were tried before."""
        for candidate in candidates:
            digest = scenario_digest(candidate)
            if digest in self._tried_digests:
                continue
            self._tried_digests.add(digest)
            self.candidate_count += 1
            label = f"candidate {self.candidate_count} ({scenario_size(candidate)})"
            if omitted := set(candidate.plan.omitted_requests).difference(self.best.plan.omitted_requests):
                label += f" without {format_count(len(omitted), 'kind')} of request"
            if places := list_held_places(candidate.faults):
                label += f" with holds {describe_places(places)}"
            quick_candidate = self._shorten_recovery_timeout(candidate)
            failed = tried = 0
            while failed == tried < required_failures:
                failed += self._reproduces_violation(quick_candidate, label, budget_share)
                tried += 1
            self._progress.print_message(f"{label}: failed in {failed} of {format_count(tried, 'run')}")
            if failed == required_failures:
                self.best, self._best_run = candidate, read_run(self._failed_runs[-1])
                self._accepted.append(_FailingCandidate(self.best, self._best_run))
                return True
        return False

    def _shorten_recovery_timeout(self, candidate: Scenario) -> Scenario:
        """Returns the candidate with a shorter recovery timeout, if the failure prevents recovery.

        Each trial run would spend most of its time waiting.
        The final measurement of the failure rate still uses the full timeout.
        """
        violation = self._violation
        exits_with_error = violation.check == Check.EXIT and violation.part
        stays_unavailable = violation.check == Check.LIVENESS and violation.rule in LASTING_OUTAGE_RULES
        if not (exits_with_error or stays_unavailable or (violation.check, violation.part) == (Check.REPLICAS, LAG)):
            return candidate
        recovery_seconds = min(candidate.plan.recovery_seconds, SHORT_RECOVERY_SECONDS)
        return replace_scenario_fields(candidate, recovery_seconds=recovery_seconds)

    def _reproduces_violation(self, scenario: Scenario, status: str, budget_share: float) -> bool:
        """Runs the scenario, and returns whether the original violation occurs again.

        A run is retried if it ends in an infrastructure error, or stops early at a different violation.

        Raises:
            ShrinkBudgetExceeded: There is no time left for another run.
            KeyboardInterrupt: The user has interrupted the run.
            ClusterError: No scenario can run on this machine.
        """
        for attempt in range(1, MAX_ATTEMPTS_PER_RUN + 1):
            result = self._run_within_budget(scenario, status, budget_share)
            if self._judge_run(scenario, result):
                self._failed_runs.append(Path(result.run))
                return True
            self._keep_other_violations(result)
            if result.outcome == Outcome.INFRASTRUCTURE and attempt == MAX_ATTEMPTS_PER_RUN and not self._accepted:
                raise ClusterError(f"the scenario cannot be run here: {result.reasons[0]} (files: {result.run})")
            shutil.rmtree(result.run, ignore_errors=True)
            if result.outcome == Outcome.VIOLATION and self._stops_at_violation:
                # The expected violation might have come later. So from now on, let every run finish.
                self._stops_at_violation = False
            elif result.outcome != Outcome.INFRASTRUCTURE:
                return False
        # Every attempt to run this scenario ended without a usable result. Perhaps the store cannot run it at all, for
        # example because shrinking has left too few nodes. Treat it as not reproducing the failure.
        return False

    def _keep_other_violations(self, result: RunResult) -> None:
        if signatures := compute_violation_signatures(result.findings):
            self._progress.print_message(f"a run had another failure: {', '.join(signatures)}")
        try:
            others = keep_other_violations(self._original_run, result, self._other_violations)
        except OSError as error:
            self._progress.print_message(f"that run could not be kept: {error}")
            return
        self._other_violations += others
        if others:
            self._progress.print_message(f"that run is kept in {others[0].run}")

    def _judge_run(self, scenario: Scenario, result: RunResult) -> bool:
        """Returns whether the run has the same failure. Adds a run without faults to the control."""
        answer = judge_repeat(self._failure, result)
        if not scenario.faults:
            is_repeat = has_repeat(self._failure, result.findings)  # A related form may come from another bug.
            if is_repeat or answer.presence is Presence.ABSENT:
                self._control = Trial(failed=self._control.failed + is_repeat, runs=self._control.runs + 1)
            if self._accepted and self.best.faults:
                return is_repeat
        return answer.is_same_or_related

    def _run_within_budget(self, scenario: Scenario, status: str, budget_share: float) -> RunResult:
        """Runs the scenario once, if there is enough time left.

        Raises `ShrinkBudgetExceeded` if the run would end too late. `budget_share` is the fraction of the total time
        budget that may be used.
        """
        series = self._series
        start_seconds = series.elapsed_seconds
        self._progress.update_progress(start_seconds, series.budget_seconds, status)
        if not series.has_time_for(scenario.plan.seconds + self._overhead_seconds, budget_share):
            raise ShrinkBudgetExceeded
        scenario = replace_scenario_fields(
            scenario,
            out=str(self._scratch_folder),
            name=CANDIDATE_RUNS_FOLDER,
            signature=self._failure.signature,
            stop_at_violation=self._stops_at_violation,
        )
        result = series.run_once(lambda: run_scenario(scenario, SilentProgress(), report=False))
        run_seconds = series.elapsed_seconds - start_seconds
        self._overhead_seconds = max(self._overhead_seconds, run_seconds - scenario.plan.seconds)
        return result

    def measure_and_confirm_best(self) -> FailureRate:
        """Measures how often the smallest scenario fails in fresh runs.

        If it fails too rarely, the shrinker goes back to the previously accepted scenario and measures that. It does
        not go back to many faults or to more places, which would undo the main result.
        """
        while True:
            can_go_back = len(self._accepted) > 1 and _is_about_as_simple(self._accepted[-2].scenario, self.best)
            rate = FailureRate(0, 0)
            try:
                for rate in self._measure_best():
                    if can_go_back and rate.tried >= MIN_RUNS_TO_GO_BACK and rate.share < MIN_MEASURED_FAILURE_SHARE:
                        break
                else:
                    return rate
            except (ShrinkBudgetExceeded, KeyboardInterrupt):
                return rate
            self._progress.print_message(f"it failed in {rate} further runs: going back a step")
            self._accepted.pop()
            self.best, self._best_run = self._accepted[-1]

    def _measure_best(self) -> Iterator[FailureRate]:
        """Yields the counts after each run. The runs without faults come in between, in case the budget ends early."""
        if not self._control.failed:
            self._control = Trial()  # Its runs so far had another load.
        contrasts = HeldPlaces(self._original_run).list_contrasts(self.best.faults) if self._accepted else {}
        self._contrasts = {name: Trial(name) for name in contrasts}
        failed = 0
        for tried in range(1, MEASUREMENT_RUNS + 1):
            status = f"measuring how often it fails: in {failed} of {tried - 1}"
            failed += self._reproduces_violation(self.best, status, 1.0)
            yield FailureRate(failed, tried)
            if self._accepted and self.best.faults and 1 < tried <= 1 + CONTROL_RUNS:
                control = replace(real_passes.keep_faults(self.best, []), operations=self.best.operations)
                self._reproduces_violation(control, "the same load without faults", 1.0)
            if CONTROL_RUNS < tried <= 2 * CONTROL_RUNS:
                for name, faults in contrasts.items():
                    self._measure_contrast(name, faults)

    def _measure_contrast(self, name: str, faults: Episode) -> None:
        scenario = replace(real_passes.keep_faults(self.best, faults), operations=self.best.operations)
        has_failed = self._reproduces_violation(scenario, f"the same load {name}", 1.0)
        if has_failed or judge_repeat(self._failure, self._series.results[-1]).presence is Presence.ABSENT:
            trial = self._contrasts[name]
            self._contrasts[name] = replace(trial, failed=trial.failed + has_failed, runs=trial.runs + 1)
