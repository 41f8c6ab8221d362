"""Replays an earlier run or a scenario file, with the same faults, operations and Raft settings.

A replay in the simulator is exact, and must end in the same failure. If the build, the simulator and Python are
unchanged, it must also produce the same trace.

A replay on a real cluster is only approximate, so it is repeated several times. The same bug may cause a different
symptom there. `harness/diagnosis/presence.py` decides which symptoms count as the same failure.
"""

from __future__ import annotations

import math
import shlex
import warnings
from collections import Counter
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.pass_criteria import STORED_PLACES_CRITERION
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import ADAPTER_CHECK_SKIPPED_WARNING, CHAOS
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.diagnosis.presence import Answer, Presence
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario, unroll_rounds
from splitbrain.harness.failures.replay_scenario_loader import (
    UNKNOWN_VERSION,
    ReplaySource,
    load_run_or_scenario_to_replay,
    read_recorded_code_versions,
    read_run_to_replay,
)
from splitbrain.harness.failures.same_failure import (
    find_expected_failure,
    has_repeat,
    judge_repeat,
)
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.sim_to_real import (
    TranslatedSchedule,
    convert_sim_faults_to_real_faults,
)
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import parse_fault_type_from_name
from splitbrain.harness.faults.crashes.records import CrashParameters
from splitbrain.harness.faults.process.hold_records import list_held_places
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.overview.summary import REPLAY_BUDGET
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.tables import write_csv_and_parquet_tables
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.classification import classify_run
from splitbrain.harness.runner.revision_simulator import (
    is_build_from_other_git_revision,
    run_cli_on_revision_and_parse_json,
)
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.runner.run_result import RunResult, make_run_result, make_run_result_from_analysis
from splitbrain.harness.runner.series import open_series
from splitbrain.harness.search.allowed_faults import should_track_faults_across_runs
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.stats import Estimate, wilson_interval
from splitbrain.harness.util.text import escape_for_terminal, join_with_and

# Replays are stored in this subfolder of the folder that `--out` names.
REPLAYS_FOLDER = "replays"


# --- Replaying ---


class SimulatedReplay(msgspec.Struct, frozen=True):
    """Holds the result of an exact replay in the simulator.

    Attributes:
        same_failure: Whether the replay failed like the original run. None if no original failure is known.
        same_trace: Whether both runs have the same trace. None if the original trace is unknown or from another build.
        differences: Harmless reasons why the traces may differ, such as another Python version.
    """

    outcome: Outcome
    expected: FailedCheck | None
    same_failure: bool | None
    same_trace: bool | None
    differences: list[str] = msgspec.field(name="differs")
    run: RunResult
    signature: str = ""  # of the expected failure

    @property
    def nondeterministic(self) -> bool:
        """Returns whether the replay diverged from the original run although no code has changed.

        That would be a bug in Splitbrain, because the simulator must be deterministic.
        """
        return self.same_trace is False and not self.differences


class ReplayStatistics(msgspec.Struct, frozen=True):
    """Counts how often repeated replays have reproduced a failure. The field names are the keys of `replay --json`.

    Attributes:
        times: The number of runs that gave a result. It is the sum of `same`, `another` and `passed`.
        same: The number of runs with the expected failure.
        another: The number of runs with a different failure.
        passed: The number of runs without a failure, including inconclusive runs.
        could_not_run: The number of runs that ended with an infrastructure error.
        rate: `same` divided by `times`, with a confidence interval.
        failures: The number of runs for each failure that occurred.
        changed: Messages about simulated faults that had to be changed to run on real nodes.
        left_out: Messages about simulated faults that real nodes cannot run.
        signature: That of the expected failure, if the scenario records it.
        possible: The number of runs among `same` whose failure is only possibly the same.
        untested: The number of runs among `another` and `passed` that do not show that the failure is absent.
    """

    cluster: str
    expected: FailedCheck | None
    times: int
    same: int
    another: int
    passed: int
    could_not_run: int
    rate: Estimate
    failures: dict[str, int]
    changed: tuple[str, ...]
    left_out: tuple[str, ...]
    runs: list[RunResult]
    signature: str = ""
    possible: int = 0
    untested: int = 0

    @property
    def interrupted(self) -> bool:
        return any(result.is_interrupted for result in self.runs)


def replay_in_simulator(
    source: ReplaySource, results_folder: Path, build: str, progress: ProgressReporter, argv: list[str]
) -> SimulatedReplay:
    """Replays the scenario once in the simulator, in a new run folder. An empty `build` means the original build."""
    original = source.scenario
    scenario = _configure_replay(original, "sim", results_folder, build)
    command = _format_replay_command(source, results_folder, build=build)
    if is_build_from_other_git_revision(scenario.plan.build):
        output = run_cli_on_revision_and_parse_json(scenario.plan.build, shlex.split(command)[1:])
        output.pop("nondeterministic")
        return msgspec.convert(output, SimulatedReplay)
    result = run_scenario(scenario, progress, argv, command)
    current_versions = read_recorded_code_versions(read_run_to_replay(Path(result.run)))
    differences = [
        f"{name} {version} then, {current_versions[name]} now"
        for name, version in source.trace_dependencies.items()
        if version not in {UNKNOWN_VERSION, current_versions[name]}
    ]
    if original.plan.stop_at_violation:
        differences.append("the first run was stopped by --stop-at-violation")
    same_failure = same_trace = None
    if original.signature:
        same_failure = has_repeat(Failure(original.signature), result.findings)
    elif original.failure:
        same_failure = result.failure == original.failure
    if source.trace_hash and scenario.plan.tested_build == original.plan.tested_build:
        same_trace = result.trace_hash == source.trace_hash
    return SimulatedReplay(
        Outcome(result.outcome), original.failure, same_failure, same_trace, differences, result, original.signature
    )


def replay_with_varied_timing(
    saved_run: ReplaySource,
    first_timing_seed: int,
    replay_count: int,
    results_folder: Path,
    build: str,
    progress: ProgressReporter,
) -> ReplayStatistics:
    """Simulates the scenario repeatedly, each time with another seed for its delays, disks, clocks and timeouts."""
    scenario = _configure_replay(saved_run.scenario, "sim", results_folder, build)
    command = _format_replay_command(saved_run, results_folder, build=build)
    if is_build_from_other_git_revision(scenario.plan.build):
        arguments = [*shlex.split(command)[1:], "--times", str(replay_count), "--world", str(first_timing_seed)]
        output = run_cli_on_revision_and_parse_json(scenario.plan.build, arguments, quiet=True)
        return msgspec.convert(output, ReplayStatistics)
    results = []
    for salt in range(first_timing_seed, first_timing_seed + replay_count):
        results.append(_simulate_in_memory(msgspec.structs.replace(scenario, salt=salt), command))
        progress.update_progress(len(results), replay_count, f"{len(results)} of {replay_count} simulations")
    return compute_replay_statistics("sim", scenario, results, TranslatedSchedule(scenario.faults, (), ()))


def _simulate_in_memory(scenario: Scenario, command: str) -> RunResult:
    try:
        run = simulate(scenario)
    except Exception as error:  # noqa: BLE001 - A node of another revision may raise anything. Later runs must go on.
        return make_run_result(scenario.plan, Outcome.INFRASTRUCTURE, [f"{type(error).__name__}: {error}"], command)
    return make_run_result_from_analysis(scenario, run.log, run.analysis, command)


def replay_on_real_cluster(
    source: ReplaySource,
    cluster: str,
    times: int,
    results_folder: Path,
    build: str,
    progress: ProgressReporter,
    argv: list[str],
    *,
    with_reports: bool = True,
) -> ReplayStatistics:
    """Runs the scenario `times` times on processes or containers. Ctrl-C ends the current run and skips the rest."""
    scenario, schedule, command = prepare_real_replay(source, cluster, results_folder, build, progress)
    with open_series(keep_interrupted=True) as series:
        runs = series.run_each(
            range(times), lambda _: run_scenario(scenario, progress, argv, command, report=with_reports)
        )
        for number, result in enumerate(runs, 1):
            failures = ", ".join(compute_violation_signatures(result.findings)) or "no failure"
            progress.print_message(f"{number} of {times}: {result.outcome}, {failures}")
    return compute_replay_statistics(cluster, scenario, series.results, schedule)


def judge_replay(scenario: Scenario, result: RunResult) -> Answer:
    return judge_repeat(find_expected_failure(scenario), result)


def prepare_real_replay(
    source: ReplaySource, cluster: str, results_folder: Path, build: str, progress: ProgressReporter
) -> tuple[Scenario, TranslatedSchedule, str]:
    """Returns the scenario for real nodes, what had to be changed for them, and the command. Prints the changes."""
    scenario = _configure_replay(source.scenario, cluster, results_folder, build)
    schedule = convert_sim_faults_to_real_faults(scenario.faults, scenario.plan.nodes)
    for message in schedule.changed:
        progress.print_message(f"not as in the simulator: {message}")
    for message in schedule.left_out:
        progress.print_message(f"left out: {message}")
    plan = scenario.plan
    if CHAOS not in plan.faults:
        # The faults that this cluster does not support have been dropped from the schedule. Drop their types from
        # `plan.faults` too, because a run requires support for every type that is listed there.
        remaining_types = {fault.family for fault in schedule.faults}
        fault_names = tuple(name for name in plan.faults if parse_fault_type_from_name(name) in remaining_types)
        plan = msgspec.structs.replace(plan, faults=fault_names)
    scenario = msgspec.structs.replace(scenario, plan=plan, faults=schedule.faults)
    command = _format_replay_command(source, results_folder, cluster=cluster, build=build)
    return scenario, schedule, command


def _configure_replay(scenario: Scenario, cluster: str, results_folder: Path, build: str) -> Scenario:
    """Returns a copy of the scenario that uses the given cluster and build, and saves its runs in `replays/`."""
    plan = scenario.plan.replace_tested_build(build or scenario.plan.tested_build)
    return replace_scenario_fields(
        unroll_rounds(msgspec.structs.replace(scenario, plan=plan)),
        cluster=cluster,
        out=str(results_folder),
        name=REPLAYS_FOLDER,
        stop_at_violation=False,
    )


def _format_replay_command(source: ReplaySource, results_folder: Path, **options: str) -> str:
    """Returns the shell command that repeats this replay.

    The command gives the run's path and never the alias `latest`, which points to another run after the replay.
    """
    if results_folder.absolute() != Path(Plan().out).absolute():
        options["out"] = relative_to_cwd(results_folder)
    arguments = [PROGRAM, "replay", relative_to_cwd(source.run_folder or source.scenario_path)]
    for name, value in options.items():
        if value:
            arguments += [f"--{name}", value]
    for option in source.changed_options:
        arguments += ["--set", option]
    return shlex.join(arguments)


def format_command_to_repeat_run(plan: Plan, run_folder: Path, original_command: str, outcome: str) -> str:
    """Returns the command that repeats a run.

    This is usually the original command. But some commands, such as `--faults chaos` on real nodes, prefer faults that
    earlier runs have not tried. They would inject different faults the next time, so a `replay` command is returned.
    """
    if not should_track_faults_across_runs(plan):
        return original_command
    command = [PROGRAM, "replay", relative_to_cwd(run_folder), "--cluster", plan.cluster]
    if outcome == Outcome.VIOLATION:
        command += ["--budget", REPLAY_BUDGET]
    return shlex.join(command)


def compute_replay_statistics(
    cluster: str, scenario: Scenario, results: list[RunResult], schedule: TranslatedSchedule
) -> ReplayStatistics:
    completed = [result for result in results if result.outcome != Outcome.INFRASTRUCTURE]
    failed = [result for result in completed if result.failure]
    answers = Counter(judge_replay(scenario, result).presence for result in failed)
    reproduced_count = answers[Presence.SAME] + answers[Presence.RELATED]
    return ReplayStatistics(
        cluster=cluster,
        expected=scenario.failure,
        times=len(completed),
        same=reproduced_count,
        another=len(failed) - reproduced_count,
        passed=len(completed) - len(failed),
        could_not_run=len(results) - len(completed),
        rate=wilson_interval(reproduced_count, len(completed)),
        failures=dict(Counter(str(result.failure) for result in failed)),
        changed=schedule.changed,
        left_out=schedule.left_out,
        runs=results,
        signature=scenario.signature,
        possible=answers[Presence.RELATED],
        untested=sum(judge_replay(scenario, result).presence is Presence.UNTESTED for result in completed),
    )


# --- Replaying in a pytest test ---


def assert_scenario_passes(
    file: Path,
    times: int,
    folder: Path,
    build: str = "",
    seconds: float = math.inf,
    *,
    skip_adapter_check: bool = False,
) -> None:
    """Runs a scenario file `times` times, and stores the runs in `folder`. The pytest fixture `replay` calls this.

    Raises `AssertionError` if:

    - a run has a violation or an unexplained failure,
    - the runs do not fit into `seconds`,
    - no run held a thread at the scenario's places, or
    - no run tested anything, because each of them had a gap, or no fault took effect in it.
    """
    __tracebackhide__ = True  # pytest omits this frame, so that a failure points to the user's test.
    original = load_run_or_scenario_to_replay(folder, str(file)).scenario
    scenario = _configure_replay(original, original.plan.cluster, folder, build)
    if skip_adapter_check:
        scenario = replace_scenario_fields(scenario, skip_adapter_check=True)
    missed_points = {point for fault in scenario.faults if (point := CrashParameters.from_fault(fault).point)}
    has_tested_anything = False
    explanation = ""
    with open_series(seconds) as series:
        runs = series.run_each(range(times), lambda _: run_scenario(scenario, SilentProgress(), report=False))
        for number, result in enumerate(runs, 1):
            _raise_if_run_failed(result, f"run {number} of {times}")
            fault_steps = read_json_lines(Path(result.run, "faults.jsonl"))
            effects = [step for step in fault_steps if step["phase"] == FaultPhase.TOOK_EFFECT]
            if _shows_no_failure(result) and (effects or not scenario.faults):
                has_tested_anything = True
            missed_points -= {step.get("evidence", {}).get("point") for step in effects}
            explanation = result.reasons[0]
    if (run_count := len(series.results)) < times:
        raise AssertionError(f"only {run_count} of {times} runs could be made in {seconds:g} s: allow more time")
    if list_held_places(scenario.faults):
        _raise_if_places_were_missed(series.results)
    if missed_points:
        explanation = f"no node reached {join_with_and([f'`{point}`' for point in sorted(missed_points)])}"
    if not has_tested_anything:
        raise AssertionError(escape_for_terminal(f"nothing was tested in any of {times} runs: {explanation}"))
    if missed_points:
        # The node never reached the system call at which the scenario crashes it. This is only a warning, because a bug
        # fix may have removed that call.
        warnings.warn(escape_for_terminal(f"{file.name}: {explanation} in any of {times} runs"), stacklevel=1)


def _shows_no_failure(result: RunResult) -> bool:
    return judge_repeat(None, result, needs_depth=False).presence is Presence.ABSENT


def _raise_if_places_were_missed(results: list[RunResult]) -> None:
    __tracebackhide__ = True
    observed = "none"
    for result in results:
        for criterion in read_run_to_replay(Path(result.run)).criteria:
            if criterion.name == STORED_PLACES_CRITERION:
                if criterion.met:
                    return
                observed = criterion.observed
    raise AssertionError(escape_for_terminal(f"no run had {STORED_PLACES_CRITERION}: observed {observed}"))


def _raise_if_run_failed(result: RunResult, run_label: str) -> None:
    __tracebackhide__ = True
    if classify_run(result).has_failure:
        lines = [result.reasons[0], f"{run_label}; its report: {render_html_report_if_missing(Path(result.run))}"]
        if result.adapter_check_skipped:
            lines.append(ADAPTER_CHECK_SKIPPED_WARNING)
        raise AssertionError(escape_for_terminal("\n".join(lines)))
    if result.outcome == Outcome.INFRASTRUCTURE:
        raise ClusterError(escape_for_terminal(result.reasons[0]))


def render_html_report_if_missing(run_folder: Path) -> Path:
    """Returns the path of a run's HTML report, and renders the report first if the run was made without one."""
    page = run_folder / "report.html"
    if not page.is_file():
        write_csv_and_parquet_tables(run_folder)
        write_counterexample(run_folder)
        write_report(run_folder)
    return page
