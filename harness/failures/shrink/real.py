"""Shrinks a failure of real nodes to a short run with few faults and few clients that still fails often.

A real run takes seconds and does not fail every time, so only a few smaller scenarios ("candidates") can be tried. The
faults closest in time to the violation are its most likely causes. So the first candidate has only the closest fault,
and few clients. Once a candidate fails often, it is reduced further.

To save time, each run stops at its first violation. A candidate is run only until a statistical test
(`is_frequent_failure`) can tell whether it fails often.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.fault_times import scheduled_end_time_ns, scheduled_start_time_ns
from splitbrain.harness.failures.replay import replay_on_real_cluster
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource
from splitbrain.harness.failures.same_failure import is_same_violation
from splitbrain.harness.failures.scripted_faults import (
    disable_torn_writes,
    generate_simpler_crash_faults,
    has_scripted_faults,
    is_scripted_fault,
    split_maintenance_fault_by_action,
)
from splitbrain.harness.failures.shrink.metrics import FailureRate, scenario_digest, scenario_size
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields, restrict_scenario_to_nodes
from splitbrain.harness.failures.shrink.simulated import ShrinkBudgetExceeded, ShrinkEnd, ShrinkResult
from splitbrain.harness.failures.sim_to_real import node_error_signature
from splitbrain.harness.failures.suspect_faults import (
    LOAD_BEFORE_FAULTS_NS,
    rank_suspect_faults,
    select_primary_violation,
    shorten_scenario_around_faults,
    time_gap_to_fault_ns,
    violation_interval_ns,
)
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, describe_fault
from splitbrain.harness.faults.scheduling.schedule import postpone_faults
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.real_cluster_session import CLUSTER_OPENERS
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries, open_series
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.stats import is_frequent_failure
from splitbrain.harness.util.text import format_count
from splitbrain.workloads.scripted_load import extract_operations_to_replay

SMALL_CLIENT_COUNT = 6
SMALL_NODE_COUNT = 3
MAX_TOP_SUSPECTS = 3
# A read may notice a lost update long after the fault that caused the loss. So the shrinker also tries the faults from
# around the time of the update, one per run. It tries at most this many of them.
MAX_EARLY_SUSPECTS = 2
FAULT_REPETITIONS = 3
LONG_RUN_SECONDS = 30.0
# A shortened run is worth trying only if it lasts less than this fraction of the current run.
MAX_SHORTENED_SHARE = 0.8
# The estimated time that each run needs to start the cluster, stop it, and check the history.
ESTIMATED_OVERHEAD_SECONDS = 6.0
# How long a trial run waits for the cluster to recover, if the failure being shrunk is a node exiting with an error.
# Such a node often cannot start again, so a longer wait would waste time.
SHORT_RECOVERY_SECONDS = 6.0

MEASUREMENT_RUNS = 8
MEASUREMENT_BUDGET_SHARE = 0.3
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
        shrinker = _RealShrinker(scenario, failed_run, scratch_folder, series, progress)
        progress.print_message(shrinker.describe_cost(only_measure=only_measure))
        ended_by = ShrinkEnd.COMPLETED
        try:
            if not only_measure:
                shrinker.run_all_passes()
        except ShrinkBudgetExceeded:
            ended_by = ShrinkEnd.BUDGET
        except KeyboardInterrupt:
            ended_by = ShrinkEnd.INTERRUPT
        shrinker.fall_back_to_best_rejected_candidate()
        rate = FailureRate(0, 0) if ended_by == ShrinkEnd.INTERRUPT else shrinker.measure_and_confirm_best()
    shrunk_scenario = replace_scenario_fields(
        shrinker.best,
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
    return result, shrinker.choose_run_for_bug_report()


def describe_scenario_settings_and_faults(scenario: Scenario) -> tuple[str, ...]:
    """Describes a scenario in a few lines: its randomly chosen store settings, and its faults if there are few."""
    plan = scenario.plan
    lines = []
    if plan.varied_options:
        lines.append(f"settings: {' '.join(plan.varied_options)}")
    if len(scenario.faults) <= MAX_FAULTS_IN_SUMMARY:
        lines += [f"{fault.family}: {describe_fault(fault, has_leader=plan.has_leader)}" for fault in scenario.faults]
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
            if result.outcome == Outcome.VIOLATION:
                return Path(result.run)
    raise UsageError(f"{source.scenario_path} did not fail in {MAX_REPRODUCTION_ATTEMPTS} runs")


class _FailingCandidate(NamedTuple):
    scenario: Scenario
    failed_run: Path


class _RealShrinker:
    """Shrinks a failing scenario on real nodes, within a time budget. The result must still fail often."""

    def __init__(
        self,
        scenario: Scenario,
        failed_run: Path,
        scratch_folder: Path,
        series: RunSeries,
        progress: ProgressReporter,
    ) -> None:
        run = read_run(failed_run)
        self.best = scenario
        self.last_failed_run = failed_run
        self.candidate_count = 0
        self._scratch_folder = scratch_folder
        self._series = series
        self._progress = progress
        self._violation = select_primary_violation(run.findings)
        self._suspects = rank_suspect_faults(scenario, run)
        self._violation_start_ns, self._violation_end_ns = violation_interval_ns(run)
        evidence = [span.phase_evidence(FaultPhase.INSTALLED) for span in run.faults]
        self._maintenance_actions = list(dict.fromkeys(name for item in evidence for name in item.get("actions", ())))
        self._failed_runs = [failed_run]
        self._accepted: list[_FailingCandidate] = []
        # Shrinking accepts only scenarios that fail often. If it accepts none, it returns this fallback: the scenario
        # with the highest estimated failure rate.
        self._fallback = _FailingCandidate(scenario, failed_run)
        self._fallback_rate = 0.0
        self._tried_digests: set[bytes] = set()
        self._overhead_seconds = ESTIMATED_OVERHEAD_SECONDS
        # To save time, trial runs normally stop at their first violation. But if the failure being shrunk is data loss
        # (severity 0), they must run to the end, because only the final reads can prove a loss.
        self._stops_at_violation = self._violation.check != Check.HISTORY or rules.severity(self._violation.rule) > 0

    def run_all_passes(self) -> None:
        """Finds a small scenario that fails often, and then removes as much from that scenario as possible."""
        if not self._accept_first_candidate(self._initial_candidates()):
            return
        for generate_candidates in (
            self._candidates_with_one_fault_less,
            self._candidates_with_simpler_scripted_faults,
            self._candidates_with_default_settings,
            self._candidates_with_fewer_nodes_or_clients,
            self._candidates_ending_at_violation,
            self._candidates_with_less_load,
        ):
            while self._accept_first_candidate(generate_candidates()):
                pass

    def describe_cost(self, *, only_measure: bool) -> str:
        """Returns a message that tells the user how long one trial run takes, and how many fit into the time budget."""
        first_scenario = self.best if only_measure else next(self._initial_candidates())
        run_seconds = first_scenario.plan.seconds + ESTIMATED_OVERHEAD_SECONDS
        budget_seconds = self._series.budget_seconds
        max_runs = int(budget_seconds / run_seconds)
        if only_measure:
            max_runs = min(MEASUREMENT_RUNS, max(1, max_runs))
        return (
            f"a run takes about {run_seconds:.0f} s: at most {max_runs} of them in {budget_seconds / 60:.3g}"
            " minutes; Ctrl-C keeps the best so far"
        )

    def fall_back_to_best_rejected_candidate(self) -> None:
        """If every smaller scenario failed too rarely, keeps the one with the highest estimated failure rate."""
        if not self._accepted and self._fallback_rate:
            self.best, self.last_failed_run = self._fallback

    def choose_run_for_bug_report(self) -> Path:
        """Returns the most recent failed run whose primary violation is the one being shrunk.

        A bug report takes its name and text from a run's primary violation. A run that also has a more severe violation
        would therefore produce a report about something else. The original run always qualifies.
        """
        return next(
            folder
            for folder in (self.last_failed_run, *reversed(self._failed_runs))
            if is_same_violation(self._violation, select_primary_violation(read_run(folder).findings))
        )

    # --- Generating candidates ---

    def _initial_candidates(self) -> Iterator[Scenario]:
        """Yields reduced scenarios that may still reproduce the failure, from smallest to largest.

        The first scenarios contain one fault from close to the violation. Later ones contain more faults, or run for
        longer.
        """
        plan, suspects, violation_ns = self.best.plan, self._suspects, self._violation_end_ns
        small_load: dict[str, Any] = {"concurrency": min(plan.concurrency, max(SMALL_CLIENT_COUNT, plan.nodes))}
        if self._violation.check == Check.HISTORY:
            small_load["workloads"] = (self._violation.subject,)
        yield shorten_scenario_around_faults(self.best, suspects[:1], violation_ns, **small_load)

        # An update can be lost during one fault, but a read may notice the loss only during a later fault. So also test
        # whether a fault from around the time of the update causes the failure alone.
        early_suspects = sorted(suspects, key=lambda fault: time_gap_to_fault_ns(fault, self._violation_start_ns))
        for fault in early_suspects[:MAX_EARLY_SUSPECTS]:
            yield shorten_scenario_around_faults(self.best, [fault], violation_ns, **small_load)
        yield from self._candidates_with_one_exclusive_fault(small_load)
        yield from self._candidates_with_file_damage()
        for count in range(2, min(MAX_TOP_SUSPECTS, len(suspects)) + 1):
            yield shorten_scenario_around_faults(self.best, suspects[:count], violation_ns, **small_load)
        if suspects:
            yield self._candidate_with_repeated_fault(suspects[0], small_load)

        # A multi-step fault, such as `crash`, can do damage that stays hidden until the end of the run. So try each
        # multi-step fault alone, even if it ran long before the violation.
        for fault in filter(is_scripted_fault, suspects[MAX_TOP_SUSPECTS:]):
            yield shorten_scenario_around_faults(self.best, [fault], violation_ns, **small_load)
        yield shorten_scenario_around_faults(self.best, suspects, violation_ns)

        # Some failures need many operations rather than many faults, so also try a long run with one fault. This is
        # cheap if it works, because the run stops as soon as the violation occurs.
        for plan_changes in (small_load, {}):
            candidate = shorten_scenario_around_faults(self.best, suspects[:1], violation_ns, **plan_changes)
            yield replace_scenario_fields(candidate, seconds=max(LONG_RUN_SECONDS, candidate.plan.seconds))

    def _candidates_with_one_exclusive_fault(self, small_load: dict[str, Any]) -> Iterator[Scenario]:
        """Yields scenarios that each contain a single multi-step fault from around the time of the violation.

        A multi-step fault often causes the failure without any other fault, because it sets up its own preconditions.
        For example, it may first make a node lag, and then crash that node.
        """
        violation_ns = self._violation_end_ns
        scripted_faults = [fault for fault in self._suspects[:MAX_TOP_SUSPECTS] if is_scripted_fault(fault)]
        for fault in scripted_faults:
            yield shorten_scenario_around_faults(self.best, [fault], violation_ns, **small_load)
            yield shorten_scenario_around_faults(self.best, [disable_torn_writes(fault)], violation_ns, **small_load)
        if scripted_faults:
            # Also try the fault at its original time, instead of early in the run. The bug may involve files that the
            # store creates only later, such as a snapshot.
            original_start_ns = scheduled_start_time_ns(scripted_faults[0])
            if original_start_ns > 2 * LOAD_BEFORE_FAULTS_NS:
                yield shorten_scenario_around_faults(
                    self.best, scripted_faults[:1], violation_ns, original_start_ns, **small_load
                )

    def _candidates_with_file_damage(self) -> Iterator[Scenario]:
        """Yields scenarios that each keep one file corruption from the failed run.

        Each corruption is tried alone first. But a node may not notice the damage until another fault restarts it, for
        example. So each corruption is then paired with one fault of another type: the one that `rank_suspect_faults`
        ranks first.

        The fault times and the load stay as in the failed run, so that the corrupted file grows to the same size.
        """
        damage_faults = [fault for fault in self._suspects if FAULT_TYPES[fault.family].damages_files]
        other_faults = [fault for fault in self._suspects if fault not in damage_faults]
        for companions in ([], other_faults[:1]):
            for fault in damage_faults[:MAX_TOP_SUSPECTS]:
                faults = [fault, *companions]
                start_ns = max(LOAD_BEFORE_FAULTS_NS, min(map(scheduled_start_time_ns, faults)))
                yield shorten_scenario_around_faults(self.best, faults, self._violation_end_ns, start_ns)

    def _candidate_with_repeated_fault(self, fault: Fault, small_load: dict[str, Any]) -> Scenario:
        period_ns = scheduled_end_time_ns(fault) - scheduled_start_time_ns(fault) + LOAD_BEFORE_FAULTS_NS
        repetitions = [
            replace(postpone_faults([fault], index * period_ns)[0], id=f"{fault.id}-{index + 1}")
            for index in range(FAULT_REPETITIONS)
        ]
        violation_ns = self._violation_end_ns + (FAULT_REPETITIONS - 1) * period_ns
        return shorten_scenario_around_faults(self.best, repetitions, violation_ns, **small_load)

    def _read_latest_violation_ns(self) -> int:
        _, end_ns = violation_interval_ns(read_run(self.last_failed_run))
        return end_ns

    def _candidates_with_one_fault_less(self) -> Iterator[Scenario]:
        for removed_fault in self.best.faults:
            remaining_faults = [fault for fault in self.best.faults if fault != removed_fault]
            yield shorten_scenario_around_faults(self.best, remaining_faults, self._read_latest_violation_ns())

    def _candidates_with_simpler_scripted_faults(self) -> Iterator[Scenario]:
        faults = self.best.faults
        for index, fault in enumerate(faults):
            for variant in (
                *generate_simpler_crash_faults(fault),
                *split_maintenance_fault_by_action(fault, self._maintenance_actions),
            ):
                yield replace(self.best, faults=(*faults[:index], variant, *faults[index + 1 :]))

    def _candidates_with_default_settings(self) -> Iterator[Scenario]:
        """Yields scenarios that reset the randomly chosen store settings: first all of them, then one at a time."""
        varied_options = self.best.plan.varied_options
        if varied_options:
            yield replace_scenario_fields(self.best, varied_options=())
        for removed_option in varied_options:
            remaining_options = tuple(option for option in varied_options if option != removed_option)
            yield replace_scenario_fields(self.best, varied_options=remaining_options)

    def _candidates_with_fewer_nodes_or_clients(self) -> Iterator[Scenario]:
        plan = self.best.plan
        if plan.nodes > SMALL_NODE_COUNT and not plan.roles:
            faults = restrict_scenario_to_nodes(self.best, plan.node_ids[:SMALL_NODE_COUNT]).faults
            yield replace(self.best, faults=faults, plan=replace(plan, nodes=SMALL_NODE_COUNT))
        for concurrency in (plan.concurrency // 2, plan.concurrency - 1):
            if concurrency:
                yield replace_scenario_fields(self.best, concurrency=concurrency)

    def _candidates_ending_at_violation(self) -> Iterator[Scenario]:
        """Yields a copy of the scenario that is cut off at the time of its violation.

        Yields nothing if the scenario has multi-step faults, because those always run until their last step is done.
        """
        if has_scripted_faults(self.best):
            return
        violation_ns = self._read_latest_violation_ns()
        faults = [
            replace(fault, until=min(scheduled_end_time_ns(fault), violation_ns))
            for fault in self.best.faults
            if scheduled_start_time_ns(fault) < violation_ns
        ]
        candidate = shorten_scenario_around_faults(self.best, faults, violation_ns)
        if candidate.plan.seconds < MAX_SHORTENED_SHARE * self.best.plan.seconds:
            yield candidate

    def _candidates_with_less_load(self) -> Iterator[Scenario]:
        """Yields scenarios with less client load: first only the operations on the violated key, then a lower rate.

        Yields nothing if the scenario has scripted (multi-step) faults. Those wait for client writes between their
        steps, so less load would only make the run longer.
        """
        if self.best.operations is not None or has_scripted_faults(self.best):
            return
        violated_key = (read_run(self.last_failed_run).invalid_verdict or {}).get("key")
        operations = extract_operations_to_replay(read_json_lines(self.last_failed_run / "history.jsonl"))
        if operations_on_key := tuple(operation for operation in operations if operation.key == violated_key):
            yield replace(self.best, operations=operations_on_key)
        yield replace_scenario_fields(self.best, rate=self.best.plan.rate / 4)

    # --- Running candidates ---

    def _accept_first_candidate(self, candidates: Iterable[Scenario]) -> bool:
        """Tries the given smaller scenarios in turn, and makes the first one that fails often the new `best`.

        Returns False if none fails often. Scenarios that were tried before are skipped.
        """
        for candidate in candidates:
            digest = scenario_digest(candidate)
            if digest in self._tried_digests:
                continue
            self._tried_digests.add(digest)
            self.candidate_count += 1
            if self._fails_frequently(candidate):
                self.best = candidate
                self._accepted.append(_FailingCandidate(candidate, self.last_failed_run))
                return True
        return False

    def _fails_frequently(self, candidate: Scenario) -> bool:
        """Runs a scenario until a statistical test can tell whether it fails often, and prints the result."""
        size = scenario_size(candidate)
        failed = tried = 0
        while (is_frequent := is_frequent_failure(failed, tried)) is None:
            status = f"{size}: failed in {failed} of {tried}" if tried else str(size)
            quick_candidate = self._shorten_recovery_timeout(candidate)
            failed += self._reproduces_violation(quick_candidate, status, 1 - MEASUREMENT_BUDGET_SHARE)
            tried += 1
            # Estimate how often this scenario fails. Dividing by `tried + 1` keeps a single lucky run from scoring an
            # unbeatable 100 %: 1 failure in 1 run gives 0.5, whereas 4 failures in 5 runs give 0.67.
            estimated_rate = failed / (tried + 1)
            if estimated_rate > self._fallback_rate:
                self._fallback = _FailingCandidate(candidate, self.last_failed_run)
                self._fallback_rate = estimated_rate
        message = f"candidate {self.candidate_count} ({size}): failed in {failed} of {format_count(tried, 'run')}"
        self._progress.print_message(message if is_frequent else f"{message}, which is too rare")
        return is_frequent

    def _shorten_recovery_timeout(self, candidate: Scenario) -> Scenario:
        """Returns the candidate with a shorter recovery timeout, if the failure prevents recovery.

        Each trial run would spend most of its time waiting.
        The final measurement of the failure rate still uses the full timeout.
        """
        violation = self._violation
        exits_with_error = violation.check == Check.EXIT and node_error_signature(violation)
        stays_unavailable = violation.check == Check.LIVENESS and violation.rule in {"reads", "updates"}
        if not exits_with_error and not stays_unavailable:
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
            if any(is_same_violation(self._violation, finding) for finding in result.findings):
                self.last_failed_run = Path(result.run)
                self._failed_runs.append(self.last_failed_run)
                return True
            if result.outcome == Outcome.INFRASTRUCTURE and attempt == MAX_ATTEMPTS_PER_RUN and not self._accepted:
                raise ClusterError(f"the scenario cannot be run here: {result.reasons[0]} (files: {result.run})")
            shutil.rmtree(result.run)
            if result.outcome == Outcome.VIOLATION and self._stops_at_violation:
                # The run stopped early at some other violation, but the one that we want might have come later. For
                # example, a lost update first looks like a stale read, and only the final reads show the loss. So from
                # now on, let every run finish.
                self._stops_at_violation = False
            elif result.outcome != Outcome.INFRASTRUCTURE:
                return False
        # Every attempt to run this scenario ended without a usable result. Perhaps the store cannot run it at all, for
        # example because shrinking has left too few nodes. Treat it as not reproducing the failure.
        return False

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
            stop_at_violation=self._stops_at_violation,
        )
        result = series.run_once(lambda: run_scenario(scenario, SilentProgress(), report=False))
        run_seconds = series.elapsed_seconds - start_seconds
        self._overhead_seconds = max(self._overhead_seconds, run_seconds - scenario.plan.seconds)
        return result

    def measure_and_confirm_best(self) -> FailureRate:
        """Measures how often the smallest scenario fails in fresh runs.

        If it fails too rarely, the shrinker goes back to the previously accepted scenario and measures that.
        """
        while True:
            failed = tried = 0
            try:
                while tried < MEASUREMENT_RUNS:
                    status = f"measuring how often it fails: in {failed} of {tried}"
                    failed += self._reproduces_violation(self.best, status, 1.0)
                    tried += 1
            except (ShrinkBudgetExceeded, KeyboardInterrupt):
                return FailureRate(failed, tried)
            if failed >= MIN_MEASURED_FAILURE_SHARE * tried or len(self._accepted) < 2:
                return FailureRate(failed, tried)
            self._progress.print_message(f"it failed in {failed} of {tried} further runs: going back a step")
            self._accepted.pop()
            self.best, self.last_failed_run = self._accepted[-1]
