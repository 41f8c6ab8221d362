"""Replays a run or a scenario file: exactly in the simulator, or repeatedly and approximately on a real cluster.

A replay uses the run's resolved data: the faults with their triggers, the operations, and the nodes' limits. In the
simulator it must end in the same failure, and with the same build, simulator and Python it must have the same trace.
On a real cluster, the failure's counterpart counts as the same failure; see `sim_to_real.py`.
"""

from __future__ import annotations

import math
import os
import re
import shlex
import time
import warnings
from collections import Counter
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from splitbrain.harness.adapters.varied_settings import option_names
from splitbrain.harness.analysis.findings import Failure, extract_failures
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.config.plan import ADAPTER_CHECK_SKIPPED_WARNING, CHAOS, Plan
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures.exclusive_faults import has_exclusive_faults, prepare_replay
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.sim_to_real import is_failure_reproduced, node_error_signature, translate_faults
from splitbrain.harness.failures.validate_scenario import validate_scenario
from splitbrain.harness.fault_phase import FaultPhase
from splitbrain.harness.faults.catalog import fault_type_of
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.tables import write_tables
from splitbrain.harness.run_dir import find_run_folder, relative_to_cwd
from splitbrain.harness.runner.other_revision import is_other_revision, run_json_command_in_revision
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.runner.run_result import RunResult, make_run_result, result_from_analysis
from splitbrain.harness.search.fault_kinds import uses_search_memory
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.stats import Estimate, wilson_interval
from splitbrain.harness.util.text import escape_for_terminal, join_with_and
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.scripted import planned_ops_from_events

# Replays are stored in this subfolder of the folder that `--out` names.
REPLAYS_FOLDER = "replays"
SCENARIO_FILE = "scenario.json"
UNKNOWN_VERSION = "?"
# This pattern matches the parts of a name that may be paths, as in "store.py:Class" or "maelstrom:python3 node.py".
POSSIBLE_PATH_PATTERN = re.compile(r"[^\s:,]*[./][^\s:,]*")
# If a schedule does not fit into the run, the error message suggests a run that lasts this long after the last fault.
SUGGESTED_SECONDS_AFTER_LAST_FAULT = 4
MAX_TIMELINE_LINES = 40

Decoded = TypeVar("Decoded")


# --- Loading the scenario to replay ---


class ReplaySource(msgspec.Struct, frozen=True):
    """Holds a scenario to replay, and what is known about its original run.

    Attributes:
        scenario_path: The scenario's file. It does not exist if the scenario was rebuilt from the other files of a run.
        trace_hash: The hash of the original trace. It is empty if it is unknown, or if the run was not simulated.
        trace_dependencies: The versions of everything besides the scenario that the original trace depends on.
    """

    scenario_path: Path
    scenario: Scenario
    trace_hash: str = ""
    trace_dependencies: dict[str, str] = {}

    @property
    def run_folder(self) -> Path | None:
        """Returns the folder of the original run, or None if the scenario is a standalone file."""
        folder = self.scenario_path.parent
        if self.scenario_path.name == SCENARIO_FILE and (folder / "run.json").is_file():
            return folder
        return None


def load_replay_source(results_folder: Path, name_or_path: str) -> ReplaySource:
    """Loads a scenario file, or a run by its folder or name. Raises `UsageError` if it is missing or invalid."""
    if (file := Path(name_or_path)).is_file():
        scenario = _decode_json_file(file, Scenario)
        scenario = msgspec.structs.replace(scenario, plan=rebase_plan_paths(scenario.plan, file.parent, Path()))
        return ReplaySource(file, validate_scenario(scenario, name_or_path))
    folder = find_run_folder(results_folder, name_or_path)
    metadata = _decode_json_file(folder / "run.json", dict[str, Any])
    scenario_path = folder / SCENARIO_FILE
    if scenario_path.is_file():
        scenario = validate_scenario(_decode_json_file(scenario_path, Scenario), str(scenario_path))
        trace_hash = metadata.get("trace_hash") or ""
        source = ReplaySource(scenario_path, scenario, trace_hash, read_trace_dependencies(metadata))
    elif metadata.get("cluster") == "sim":
        raise UsageError(f"{folder} has no {SCENARIO_FILE}, so it cannot be repeated")
    else:
        source = ReplaySource(scenario_path, _rebuild_scenario_from_run(folder, metadata))
    if has_exclusive_faults(source.scenario):
        return msgspec.structs.replace(source, scenario=prepare_replay(source.scenario, _read_reached_faults(folder)))
    return source


def _decode_json_file(path: Path, expected_type: type[Decoded]) -> Decoded:
    try:
        return msgspec.json.decode(path.read_bytes(), type=expected_type)
    except (OSError, msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{path} cannot be replayed: {error}") from error


def _read_reached_faults(run_folder: Path) -> set[str]:
    """Returns the ids of the faults that a run has started and not given up."""
    steps = read_json_lines(run_folder / "faults.jsonl")
    requested_ids = {step["fault"] for step in steps if step["phase"] == FaultPhase.REQUESTED}
    return requested_ids - {step["fault"] for step in steps if step["phase"] == FaultPhase.NOT_REACHED}


def _rebuild_scenario_from_run(run_folder: Path, metadata: dict[str, Any]) -> Scenario:
    """Rebuilds the scenario of a run on real nodes from the run's files. Raises `UsageError`."""
    try:
        plan = msgspec.convert(metadata["plan"], Plan)
        failure = msgspec.convert(metadata.get("failure"), Failure | None)
        history = read_json_lines(run_folder / "history.jsonl")
    except (KeyError, msgspec.DecodeError) as error:
        raise UsageError(f"{run_folder} cannot be replayed: {error}") from error
    faults = _decode_json_file(run_folder / "schedule.json", tuple[Fault, ...])
    scenario = Scenario(plan, Conditions(), faults, planned_ops_from_events(history), failure=failure)
    validate_scenario(scenario, str(run_folder))
    # The plan alone determines the limits of the built-in nodes, such as the short logs for snapshot faults.
    return replace_scenario_fields(scenario, conditions=generate_scenario(plan).conditions)


def read_trace_dependencies(metadata: dict[str, Any]) -> dict[str, str]:
    """Returns the versions in run.json that a simulated trace depends on, in addition to its scenario."""
    host = metadata.get("host") or {}
    python_version = str(host.get("python", UNKNOWN_VERSION))
    return {
        "Python": ".".join(python_version.split(".")[:2]),
        "machine": str(host.get("machine", UNKNOWN_VERSION)),
        "node": str((metadata.get("build") or {}).get("digest", UNKNOWN_VERSION)),
        "simulator": str(metadata.get("simulator", UNKNOWN_VERSION)),
    }


# --- Making the paths in a scenario portable ---


def rebase_file_paths(text: str, old_base: Path, new_base: Path) -> str:
    """Rewrites the paths of existing files in the name of an adapter or workload, to be relative to `new_base`."""
    if old_base.resolve() == new_base.resolve():
        return text

    def rebase_matched_path(match: re.Match[str]) -> str:
        file = old_base / match[0]
        if not file.is_file():
            return match[0]
        path = os.path.relpath(file, new_base)
        # A path without a dot or a slash gets a prefix, so that it is still recognized as a path later.
        return path if POSSIBLE_PATH_PATTERN.fullmatch(path) else f"./{path}"

    return POSSIBLE_PATH_PATTERN.sub(rebase_matched_path, text)


def rebase_plan_paths(plan: Plan, old_base: Path, new_base: Path) -> Plan:
    """Returns the plan with the paths of its adapter and workload files relative to `new_base`."""
    return msgspec.structs.replace(
        plan,
        system=rebase_file_paths(plan.system, old_base, new_base),
        workload_files=tuple(rebase_file_paths(file, old_base, new_base) for file in plan.workload_files),
    )


def encode_portable_scenario(scenario: Scenario, folder: Path) -> bytes:
    """Encodes the scenario for a file in `folder`, with relative paths, so that the project can be moved or cloned."""
    defaults = Plan()
    plan = rebase_plan_paths(scenario.plan, Path(), folder)
    plan = msgspec.structs.replace(plan, out=defaults.out, name=defaults.name)
    return encode_scenario(msgspec.structs.replace(scenario, plan=plan))


# --- Reusing the fault schedule of an earlier run ---


class _StoredPlan(msgspec.Struct, frozen=True):
    """Decodes only the plan from run.json."""

    plan: Plan = Plan()


def plan_with_schedule_file(plan: Plan, path: str) -> Plan:
    """Returns the plan with the faults of a schedule file or run folder instead of random ones. Raises `UsageError`."""
    file = Path(path, "schedule.json") if Path(path).is_dir() else Path(path)
    try:
        faults = msgspec.json.decode(file.read_bytes(), type=tuple[Fault, ...])
    except (OSError, msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{path} is not a schedule, such as schedule.json in the folder of a run: {error}") from error
    if not faults:
        raise UsageError(f"{path} has no faults; use --faults none to run without")
    node_count = max(len(fault.parameters.get("order", ())) for fault in faults)
    if node_count > plan.nodes:
        raise UsageError(f"{path} is for a cluster of {node_count} nodes: use --nodes {node_count}")
    plan = msgspec.structs.replace(
        plan,
        faults=tuple(dict.fromkeys(fault.family for fault in faults)),
        schedule=path,
        scheduled_faults=faults,
        varied_options=_read_varied_options(file.parent, plan),
    )
    validate_scenario(generate_scenario(plan), path)
    last_start_ns = max((fault.at for fault in faults if isinstance(fault.at, int)), default=0)
    if last_start_ns >= plan.faults_end_ns:
        needed_seconds = last_start_ns / SECOND + SUGGESTED_SECONDS_AFTER_LAST_FAULT
        raise UsageError(f"{path} has faults after the end of this run: use --time {needed_seconds:.0f} or more")
    return plan


def _read_varied_options(run_folder: Path, plan: Plan) -> tuple[str, ...]:
    """Returns the settings that chaos chose for an earlier run of the same store, except those that `--set` names."""
    if not (run_folder / "run.json").is_file():
        return ()
    earlier_plan = _decode_json_file(run_folder / "run.json", _StoredPlan).plan
    if earlier_plan.system != plan.system:
        return ()
    explicit_names = option_names(plan.options)
    return tuple(option for option in earlier_plan.varied_options if option.partition("=")[0] not in explicit_names)


# --- Replaying ---


class SimulatedReplay(msgspec.Struct, frozen=True):
    """Holds the result of an exact replay in the simulator.

    Attributes:
        same_failure: This is None if the original run is not known to have failed.
        same_trace: This is None if the original trace is unknown, or came from another build.
        differences: The reasons why the trace may legitimately differ from the original trace.
    """

    outcome: Outcome
    expected: Failure | None
    same_failure: bool | None
    same_trace: bool | None
    differences: list[str] = msgspec.field(name="differs")
    run: RunResult

    @property
    def nondeterministic(self) -> bool:
        """Returns whether the trace differs with the same node, simulator and Python, which is a bug in Splitbrain."""
        return self.same_trace is False and not self.differences


class ReplayStatistics(msgspec.Struct, frozen=True):
    """Counts how often repeated replays have reproduced a failure. The field names are the keys of `replay --json`.

    Attributes:
        times: The number of runs that gave a result. It is the sum of `same`, `another` and `passed`.
        same: The number of runs with the expected failure.
        another: The number of runs with a different failure.
        passed: The number of runs without a failure, including inconclusive runs.
        could_not_run: The number of runs that ended with an infrastructure error, and so say nothing about the store.
        rate: The share of `same` in `times`, with its confidence interval.
        failures: The number of runs for each failure that occurred.
        changed: Messages about faults that the cluster has run differently than the simulator.
        left_out: Messages about faults that the cluster could not run.
    """

    cluster: str
    expected: Failure | None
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

    @property
    def interrupted(self) -> bool:
        return any(result.is_interrupted for result in self.runs)


def replay_simulated(
    source: ReplaySource, results_folder: Path, build: str, progress: ProgressReporter, argv: list[str]
) -> SimulatedReplay:
    """Replays the scenario once in the simulator, in a new run folder. An empty `build` means the original build."""
    original = source.scenario
    scenario = _configure_replay(original, "sim", results_folder, build)
    command = _format_replay_command(source, results_folder, build=build)
    if is_other_revision(scenario.plan.build):
        output = run_json_command_in_revision(scenario.plan.build, shlex.split(command)[1:])
        output.pop("nondeterministic")
        return msgspec.convert(output, SimulatedReplay)
    result = run_scenario(scenario, progress, argv, command)
    current_versions = read_trace_dependencies(_decode_json_file(Path(result.run) / "run.json", dict[str, Any]))
    differences = [
        f"{name} {version} then, {current_versions[name]} now"
        for name, version in source.trace_dependencies.items()
        if version not in {UNKNOWN_VERSION, current_versions[name]}
    ]
    if original.plan.stop_at_violation:
        differences.append("the first run was stopped by --stop-at-violation")
    same_failure = same_trace = None
    if original.failure:
        same_failure = result.failure == original.failure
    if source.trace_hash and scenario.plan.build == original.plan.build:
        same_trace = result.trace_hash == source.trace_hash
    return SimulatedReplay(Outcome(result.outcome), original.failure, same_failure, same_trace, differences, result)


def replay_with_salts(
    source: ReplaySource, first_salt: int, times: int, results_folder: Path, build: str, progress: ProgressReporter
) -> ReplayStatistics:
    """Simulates the scenario in memory with consecutive salts, which vary its delays, disks, clocks and timeouts."""
    scenario = _configure_replay(source.scenario, "sim", results_folder, build)
    command = _format_replay_command(source, results_folder, build=build)
    if is_other_revision(scenario.plan.build):
        arguments = [*shlex.split(command)[1:], "--times", str(times), "--world", str(first_salt)]
        output = run_json_command_in_revision(scenario.plan.build, arguments, quiet=True)
        return msgspec.convert(output, ReplayStatistics)
    results = []
    for salt in range(first_salt, first_salt + times):
        results.append(_simulate_in_memory(msgspec.structs.replace(scenario, salt=salt), command))
        progress.update_progress(len(results), times, f"{len(results)} of {times} simulations")
    return _compute_replay_statistics("sim", source.scenario.failure, results, (), ())


def _simulate_in_memory(scenario: Scenario, command: str) -> RunResult:
    try:
        run = simulate(scenario)
    except Exception as error:  # noqa: BLE001 - A node of another revision may raise anything. Later runs must go on.
        return make_run_result(scenario.plan, Outcome.INFRASTRUCTURE, [f"{type(error).__name__}: {error}"], command)
    return result_from_analysis(scenario, run.log, run.analysis, command)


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
    """Runs the scenario repeatedly on processes or containers, after printing the faults that they cannot run.

    Ctrl-C ends the current run and skips the remaining runs.
    """
    scenario = _configure_replay(source.scenario, cluster, results_folder, build)
    schedule = translate_faults(scenario.faults, scenario.plan.nodes)
    for message in schedule.changed:
        progress.print_message(f"not as in the simulator: {message}")
    for message in schedule.left_out:
        progress.print_message(f"left out: {message}")
    plan = scenario.plan
    if CHAOS not in plan.faults:
        # Omitted fault types are removed from the plan, so that the cluster does not have to support them.
        remaining_types = {fault.family for fault in schedule.faults}
        fault_names = tuple(name for name in plan.faults if fault_type_of(name) in remaining_types)
        plan = msgspec.structs.replace(plan, faults=fault_names)
    scenario = msgspec.structs.replace(scenario, plan=plan, faults=schedule.faults)
    command = _format_replay_command(source, results_folder, cluster=cluster, build=build)
    results: list[RunResult] = []
    for number in range(1, times + 1):
        result = run_scenario(scenario, progress, argv, command, report=with_reports)
        results.append(result)
        progress.print_message(f"{number} of {times}: {result.outcome}, {result.failure or 'no failure'}")
        if result.is_interrupted:
            break
    return _compute_replay_statistics(cluster, source.scenario.failure, results, schedule.changed, schedule.left_out)


def _configure_replay(scenario: Scenario, cluster: str, results_folder: Path, build: str) -> Scenario:
    """Returns the scenario for the given cluster and build, with its runs stored in the folder for replays."""
    return replace_scenario_fields(
        scenario,
        cluster=cluster,
        build=build or scenario.plan.build,
        out=str(results_folder),
        name=REPLAYS_FOLDER,
        stop_at_violation=False,
    )


def _format_replay_command(source: ReplaySource, results_folder: Path, **options: str) -> str:
    """Returns the command for this replay. It names the path, because `latest` means another run after the replay."""
    if results_folder.absolute() != Path(Plan().out).absolute():
        options["out"] = relative_to_cwd(results_folder)
    arguments = [PROGRAM, "replay", relative_to_cwd(source.run_folder or source.scenario_path)]
    for name, value in options.items():
        if value:
            arguments += [f"--{name}", value]
    return shlex.join(arguments)


def repeat_command(plan: Plan, run_folder: Path, original_command: str) -> str:
    """Returns the command that repeats a run: its original command, unless that command would continue a search."""
    if uses_search_memory(plan):
        return shlex.join([PROGRAM, "replay", relative_to_cwd(run_folder), "--cluster", plan.cluster])
    return original_command


def _collect_failures(result: RunResult) -> list[Failure]:
    """Returns the failures of a run. The error with which a node has exited also counts as an error in its log."""
    error_signatures = filter(None, map(node_error_signature, result.findings))
    return [*extract_failures(result.findings), *(Failure(Check.LOG, signature) for signature in error_signatures)]


def _compute_replay_statistics(
    cluster: str,
    expected: Failure | None,
    results: list[RunResult],
    changed: tuple[str, ...],
    left_out: tuple[str, ...],
) -> ReplayStatistics:
    completed = [result for result in results if result.outcome != Outcome.INFRASTRUCTURE]
    failed = [result for result in completed if result.failure]
    reproduced_count = sum(is_failure_reproduced(expected, _collect_failures(result)) for result in failed)
    return ReplayStatistics(
        cluster=cluster,
        expected=expected,
        times=len(completed),
        same=reproduced_count,
        another=len(failed) - reproduced_count,
        passed=len(completed) - len(failed),
        could_not_run=len(results) - len(completed),
        rate=wilson_interval(reproduced_count, len(completed)),
        failures=dict(Counter(str(result.failure) for result in failed)),
        changed=changed,
        left_out=left_out,
        runs=results,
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
    """Runs a scenario file repeatedly for the pytest fixture `replay`, and keeps the runs in `folder`.

    Raises `AssertionError` at the first violation, or if the runs take longer than `seconds` in total. It also raises
    that error if no run has tested anything, because no operation succeeded or no fault took effect.
    """
    __tracebackhide__ = True  # pytest omits this frame, so that a failure points to the user's test.
    original = load_replay_source(folder, str(file)).scenario
    start_time = time.monotonic()
    scenario = _configure_replay(original, original.plan.cluster, folder, build)
    if skip_adapter_check:
        scenario = replace_scenario_fields(scenario, skip_adapter_check=True)
    crash_parameters = [fault.parameters for fault in scenario.faults if fault.family == CRASH.name]
    missed_points = {str(parameters["point"]) for parameters in crash_parameters if parameters.get("point")}
    has_tested_anything = False
    explanation = ""
    for number in range(1, times + 1):
        if time.monotonic() - start_time > seconds:
            raise AssertionError(f"only {number - 1} of {times} runs could be made in {seconds:g} s: allow more time")
        result = run_scenario(scenario, SilentProgress(), report=False)
        _raise_if_run_failed(result, f"run {number} of {times}")
        fault_steps = read_json_lines(Path(result.run, "faults.jsonl"))
        effects = [step for step in fault_steps if step["phase"] == FaultPhase.TOOK_EFFECT]
        if result.operations.get("ok") and (effects or not scenario.faults):
            has_tested_anything = True
        missed_points -= {step.get("evidence", {}).get("point") for step in effects}
        explanation = result.reasons[0]
    if missed_points:
        explanation = f"no node reached {join_with_and([f'`{point}`' for point in sorted(missed_points)])}"
    if not has_tested_anything:
        raise AssertionError(escape_for_terminal(f"nothing was tested in any of {times} runs: {explanation}"))
    if missed_points:
        # A fix may remove the very system call that was the crash point, so a missed point is only a warning.
        warnings.warn(escape_for_terminal(f"{file.name}: {explanation} in any of {times} runs"), stacklevel=1)


def _raise_if_run_failed(result: RunResult, run_label: str) -> None:
    __tracebackhide__ = True
    if result.is_interrupted:
        raise KeyboardInterrupt
    if result.outcome == Outcome.VIOLATION:
        lines = [result.reasons[0], f"{run_label}; its report: {ensure_report_page(Path(result.run))}"]
        if result.adapter_check_skipped:
            lines.append(ADAPTER_CHECK_SKIPPED_WARNING)
        raise AssertionError(escape_for_terminal("\n".join(lines)))
    if result.outcome == Outcome.INFRASTRUCTURE:
        raise ClusterError(escape_for_terminal(result.reasons[0]))


def ensure_report_page(run_folder: Path) -> Path:
    """Returns the path of a run's HTML report, and renders the report first if the run was made without one."""
    page = run_folder / "report.html"
    if not page.is_file():
        write_tables(run_folder)
        write_counterexample(run_folder)
        write_report(run_folder)
    return page


# --- The timeline that `replay` prints ---


def format_run_timeline(run_folder: Path) -> list[str]:
    """Returns one line for each fault phase, election, restart and exit of a run. Only the last lines are kept."""
    entries: list[tuple[int, str]] = []
    for step in read_json_lines(run_folder / "faults.jsonl"):
        if step["phase"] in {FaultPhase.INSTALLED, FaultPhase.HEALED, FaultPhase.NOT_REACHED}:
            text = f"{step['fault']}: {step['says']}: {step['phase']}"
            if nodes := (step.get("resolved") or {}).get("nodes"):
                text += f" ({', '.join(nodes)})"
            entries.append((step["t"], text))
    for event in read_json_lines(run_folder / "cluster.jsonl"):
        if event["kind"] == "leader-elected":
            entries.append((event["t"], f"{event['node']} is elected in term {event['term']}"))
        elif event["kind"] == "started" and event["t"] > 0:
            entries.append((event["t"], f"{event['node']} starts again"))
        elif event["kind"] in {"process-exited", "invariant-broken"}:
            entries.append((event["t"], f"{event['node']}: {event.get('sentence') or event['kind']}"))
    entries.sort(key=lambda entry: entry[0])
    lines = [f"{at_ns / SECOND:9.4f} s  {text}" for at_ns, text in entries]
    if len(lines) <= MAX_TIMELINE_LINES:
        return lines
    return [f"({len(lines) - MAX_TIMELINE_LINES} earlier lines left out)", *lines[-MAX_TIMELINE_LINES:]]
