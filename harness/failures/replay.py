"""A run made again: in the simulator exactly, on real clusters as nearly as they can, so many times.

What is replayed is what was resolved: the faults with their triggers, the operations as data, and the limits of the
nodes. In the simulator the failure must be the same one, and with the same build, simulator and Python the trace as well.
On a real cluster the same failure is the one that stands for it there (`harness/failures/sim_to_real.py`).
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
from splitbrain.harness.analysis.legacy import is_interrupted, load_stored_findings
from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Fault
from splitbrain.harness.config.plan import ADAPTER_CHECK_SKIPPED_WARNING, CHAOS, Plan
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures.exclusive_faults import has_exclusive_faults, prepare_replay
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.sim_to_real import is_failure_reproduced, node_error_signature, translate_faults
from splitbrain.harness.failures.validate_scenario import validate_scenario
from splitbrain.harness.faults.catalog import fault_type_of
from splitbrain.harness.faults.crash import CRASH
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
from splitbrain.workloads.scripted import planned_ops_from_events

REPLAYS_FOLDER = "replays"  # below --out
SCENARIO_FILE = "scenario.json"

FILES = re.compile(r"[^\s:,]*[./][^\s:,]*")  # what may be one in store.py:Class, or in maelstrom:python3 node.py

T = TypeVar("T")


class ReplaySource(msgspec.Struct, frozen=True):
    """What is to be replayed, and what is known of how it went."""

    scenario_path: Path  # its scenario's file, or where it would be
    scenario: Scenario
    trace_hash: str = ""  # "": not known, or not of the simulator
    trace_dependencies: dict[str, str] = {}  # what a trace depends on beside the scenario, by name


class _RunPlan(msgspec.Struct, frozen=True):
    """The plan in run.json."""

    plan: Plan = Plan()


class SimulatedReplay(msgspec.Struct, frozen=True):
    """What a replay in the simulator came to."""

    outcome: str
    expected: Failure | None
    same_failure: bool | None  # None: it is not known that the first run failed
    same_trace: bool | None  # None: the first run's trace is not known
    differences: list[str] = msgspec.field(name="differs")  # why the trace need not be the same
    run: RunResult

    @property
    def nondeterministic(self) -> bool:
        """The same node in the same simulator under the same Python went another way: a fault of ours."""
        return self.same_trace is False and not self.differences


class ReplayStatistics(msgspec.Struct, frozen=True):
    """How often a failure came again. Each run is one of: the same failure, another one, passed, could not run."""

    cluster: str
    expected: Failure | None
    times: int  # runs that count: all but those that could not run
    same: int
    another: int
    passed: int  # nothing failed; that may be inconclusive, too
    could_not_run: int  # the cluster did not come up, or something of ours failed: they say nothing
    rate: Estimate  # of the same among those that count
    failures: dict[str, int]  # by their names there
    changed: tuple[str, ...]  # sentences on what the cluster could not do as it was asked
    left_out: tuple[str, ...]
    runs: list[RunResult]

    @property
    def interrupted(self) -> bool:
        return any(is_interrupted(record) for record in self.runs)


# --- what is replayed ---------------------------------------------------------------------------------------------------


def load_replay_source(out: Path, text: str) -> ReplaySource:
    """The scenario file, or the run by its folder or name, that a user named.

    Raises:
        UsageError: there is none, or it cannot be read.
    """
    if (file := Path(text)).is_file():
        scenario = _read(file, Scenario)
        scenario = msgspec.structs.replace(scenario, plan=rebase_plan_paths(scenario.plan, file.parent, Path()))
        return ReplaySource(file, validate_scenario(scenario, text))
    folder = find_run_folder(out, text)
    facts = _read(folder / "run.json", dict[str, Any])
    place = folder / SCENARIO_FILE
    if place.is_file():
        scenario = validate_scenario(_read(place, Scenario), str(place))
        original = ReplaySource(place, scenario, facts.get("trace_hash") or "", read_trace_dependencies(facts))
    elif facts.get("cluster") == "sim":
        raise UsageError(f"{folder} has no {SCENARIO_FILE}, so it cannot be repeated")
    else:
        original = ReplaySource(place, _as_scenario(folder, facts))
    if has_exclusive_faults(original.scenario):
        return msgspec.structs.replace(original, scenario=prepare_replay(original.scenario, _reached_faults(folder)))
    return original


def _reached_faults(folder: Path) -> set[str]:
    """Returns the ids of the faults that a run has started and not given up."""
    steps = {(line["fault"], line["phase"]) for line in read_json_lines(folder / "faults.jsonl")}
    return {fault for fault, phase in steps if phase == "requested" and (fault, "not-reached") not in steps}


def rebase_file_paths(text: str, here: Path, there: Path) -> str:
    """A system or a workload, with the files that it names as seen from `here` as they are named from `there`."""

    def new(name: re.Match[str]) -> str:
        path = os.path.relpath(here / name[0], there)
        return name[0] if not (here / name[0]).is_file() else path if FILES.fullmatch(path) else f"./{path}"

    return text if here.resolve() == there.resolve() else FILES.sub(new, text)


def rebase_plan_paths(plan: Plan, here: Path, there: Path) -> Plan:
    """The same plan for somebody who stands elsewhere."""
    own, system = (
        (rebase_file_paths(each, here, there) for each in plan.workload_files),
        rebase_file_paths(plan.system, here, there),
    )
    return msgspec.structs.replace(plan, system=system, workload_files=tuple(own))


def encode_portable_scenario(scenario: Scenario, folder: Path) -> bytes:
    """The scenario as a file of that folder, wherever the folder is by then."""
    plan = msgspec.structs.replace(rebase_plan_paths(scenario.plan, Path(), folder), out=Plan().out, name=Plan().name)
    return encode_scenario(msgspec.structs.replace(scenario, plan=plan))


def _read(path: Path, type_: type[T]) -> T:
    try:
        return msgspec.json.decode(path.read_bytes(), type=type_)
    except (OSError, msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{path} cannot be replayed: {error}") from error


def _as_scenario(folder: Path, facts: dict[str, Any]) -> Scenario:
    """Rebuilds the scenario of a run on real nodes from its files. Raises `UsageError`."""
    try:
        plan = msgspec.convert(facts["plan"], Plan)
        failure = msgspec.convert(facts.get("failure"), Failure | None)
        events = read_json_lines(folder / "history.jsonl")
    except (KeyError, msgspec.DecodeError) as error:
        raise UsageError(f"{folder} cannot be replayed: {error}") from error
    faults = _read(folder / "schedule.json", tuple[Fault, ...])
    scenario = validate_scenario(
        Scenario(plan, Conditions(), faults, planned_ops_from_events(events), failure=failure), str(folder)
    )
    # The plan alone decides on the limits of the built-in nodes, such as the short logs for snapshot faults.
    return replace_scenario_fields(scenario, conditions=generate_scenario(plan).conditions)


def read_trace_dependencies(facts: dict[str, Any]) -> dict[str, str]:
    """What the trace of a simulated run depends on beside its scenario, from its run.json."""
    host = facts.get("host") or {}
    return {
        "Python": ".".join(str(host.get("python", "?")).split(".")[:2]),
        "machine": str(host.get("machine", "?")),
        "node": str((facts.get("build") or {}).get("digest", "?")),
        "simulator": str(facts.get("simulator", "?")),
    }


def plan_with_schedule_file(plan: Plan, path: str) -> Plan:
    """The plan with the faults of a file, or of a run's folder, in the place of drawn ones. Raises `UsageError`."""
    file = Path(path, "schedule.json") if Path(path).is_dir() else Path(path)
    try:
        faults = msgspec.json.decode(file.read_bytes(), type=tuple[Fault, ...])
    except (OSError, msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{path} is not a schedule, such as schedule.json in the folder of a run: {error}") from error
    if not faults:
        raise UsageError(f"{path} has no faults; use --faults none to run without")
    nodes = max(len(fault.parameters.get("order", ())) for fault in faults)
    if nodes > plan.nodes:
        raise UsageError(f"{path} is for a cluster of {nodes} nodes: use --nodes {nodes}")
    families = tuple(dict.fromkeys(fault.family for fault in faults))
    plan = msgspec.structs.replace(plan, faults=families, schedule=path, scheduled_faults=faults)
    plan = msgspec.structs.replace(plan, varied_options=_varied_options_of(file.parent, plan))
    validate_scenario(generate_scenario(plan), path)
    starts = [fault.at for fault in faults if isinstance(fault.at, int)]
    if max(starts, default=0) >= plan.faults_end_ns:
        needed = max(starts) / NANOSECONDS + 4
        raise UsageError(f"{path} has faults after the end of this run: use --time {needed:.0f} or more")
    return plan


def _varied_options_of(folder: Path, plan: Plan) -> tuple[str, ...]:
    """Returns the settings that chaos chose for the run in this folder, if it tested the same store. `--set` wins."""
    if not (folder / "run.json").is_file():
        return ()
    earlier = _read(folder / "run.json", _RunPlan).plan
    if earlier.system != plan.system:
        return ()
    given = option_names(plan.options)
    return tuple(option for option in earlier.varied_options if option.partition("=")[0] not in given)


# --- in the simulator -----------------------------------------------------------------------------------------------------


def replay_simulated(
    original: ReplaySource, out: Path, build: str, progress: ProgressReporter, argv: list[str]
) -> SimulatedReplay:
    """Runs it again in the simulator, with a folder of its own; `build` "": the one that it was made with.

    Raises what `run_scenario` raises.
    """
    scenario = _placed(original.scenario, "sim", out, build)
    command = _command(original, out, build=build)
    if is_other_revision(scenario.plan.build):
        told = run_json_command_in_revision(scenario.plan.build, shlex.split(command)[1:])
        told.pop("nondeterministic")
        return msgspec.convert(told, SimulatedReplay)
    record = run_scenario(scenario, progress, argv, command)
    now = read_trace_dependencies(_read(Path(record.run) / "run.json", dict[str, Any]))
    differs = [
        f"{name} {before} then, {now[name]} now"
        for name, before in original.trace_dependencies.items()
        if before not in {"?", now[name]}
    ]
    if original.scenario.plan.stop_at_violation:
        differs.append("the first run was stopped by --stop-at-violation")
    expected = original.scenario.failure
    same = None
    if original.trace_hash and scenario.plan.build == original.scenario.plan.build:
        same = record.trace_hash == original.trace_hash
    return SimulatedReplay(
        outcome=record.outcome,
        expected=expected,
        same_failure=record.failure == expected if expected else None,
        same_trace=same,
        differences=differs,
        run=record,
    )


def _placed(scenario: Scenario, cluster: str, out: Path, build: str) -> Scenario:
    """The scenario on another cluster, perhaps of another build, with a folder among the replays."""
    build = build or scenario.plan.build
    return replace_scenario_fields(
        scenario, cluster=cluster, build=build, out=str(out), name=REPLAYS_FOLDER, stop_at_violation=False
    )


def _command(original: ReplaySource, out: Path, **options: str) -> str:
    """The command that does it again: it names the place itself, since `latest` is another run by then."""
    folder = original.scenario_path.parent
    is_run = original.scenario_path.name == SCENARIO_FILE and (folder / "run.json").is_file()
    if out.absolute() != Path(Plan().out).absolute():
        options["out"] = relative_to_cwd(out)
    words = [word for name, value in options.items() if value for word in (f"--{name}", value)]
    return shlex.join([PROGRAM, "replay", relative_to_cwd(folder if is_run else original.scenario_path), *words])


def repeat_command(plan: Plan, run: Path, command: str) -> str:
    """Returns the command that repeats a run: the one that made it, unless that would continue a search."""
    if uses_search_memory(plan):
        return shlex.join([PROGRAM, "replay", relative_to_cwd(run), "--cluster", plan.cluster])
    return command


def replay_with_salts(
    original: ReplaySource, first: int, times: int, out: Path, build: str, progress: ProgressReporter
) -> ReplayStatistics:
    """Runs it in the simulator's memory, each time with other delays, disks, clocks and timeouts: the worlds from `first` on.

    Raises what `run_scenario` raises.
    """
    scenario = _placed(original.scenario, "sim", out, build)
    command = _command(original, out, build=build)
    if is_other_revision(scenario.plan.build):
        words = [*shlex.split(command)[1:], "--times", str(times), "--world", str(first)]
        return msgspec.convert(run_json_command_in_revision(scenario.plan.build, words, quiet=True), ReplayStatistics)
    records = []
    for salt in range(first, first + times):
        records.append(_simulate_in_memory(msgspec.structs.replace(scenario, salt=salt), command))
        progress.update_progress(len(records), times, f"{len(records)} of {times} simulations")
    return _recurrence("sim", original.scenario.failure, records, (), ())


def _simulate_in_memory(scenario: Scenario, command: str) -> RunResult:
    """One run that leaves no folder."""
    try:
        done = simulate(scenario)
    except Exception as error:  # noqa: BLE001 - a node of another revision may fail in any way, and each run counts for itself
        return make_run_result(scenario.plan, "infrastructure", [f"{type(error).__name__}: {error}"], command)
    return result_from_analysis(scenario, done.log, done.judgement, command)


# --- on real clusters -------------------------------------------------------------------------------------------------------


def replay_on_real_cluster(
    original: ReplaySource,
    cluster: str,
    times: int,
    out: Path,
    build: str,
    progress: ProgressReporter,
    argv: list[str],
    *,
    with_reports: bool = True,
) -> ReplayStatistics:
    """Runs it `times` times on local processes or containers; says before the first one what they cannot do. `draw`: with reports.

    Ctrl-C ends the run under way and makes no more. Raises what `run_scenario` raises.
    """
    scenario = _placed(original.scenario, cluster, out, build)
    possible = translate_faults(scenario.faults, scenario.plan.nodes)
    for sentence in possible.changed:
        progress.print_message(f"not as in the simulator: {sentence}")
    for sentence in possible.left_out:
        progress.print_message(f"left out: {sentence}")
    plan = scenario.plan
    if CHAOS not in plan.faults:  # what is left out is not asked of the cluster
        left = {fault.family for fault in possible.faults}
        plan = msgspec.structs.replace(plan, faults=tuple(name for name in plan.faults if fault_type_of(name) in left))
    scenario = msgspec.structs.replace(scenario, plan=plan, faults=possible.faults)
    command = _command(original, out, cluster=cluster, build=build)
    records: list[RunResult] = []
    while len(records) < times and not (records and is_interrupted(records[-1])):
        records.append(run_scenario(scenario, progress, argv, command, report=with_reports))
        progress.print_message(
            f"{len(records)} of {times}: {records[-1].outcome}, {records[-1].failure or 'no failure'}"
        )
    return _recurrence(cluster, original.scenario.failure, records, possible.changed, possible.left_out)


def assert_scenario_passes(
    file: Path,
    times: int,
    folder: Path,
    build: str = "",
    seconds: float = math.inf,
    *,
    skip_adapter_check: bool = False,
) -> None:
    """For tests: a scenario is run `times` times. The first violation fails, with its report in `folder`.

    So do runs that take longer than `seconds` in all, or that tested nothing: no client was answered, or no fault took effect.
    """
    __tracebackhide__ = True  # for pytest: what matters is the line of the test
    original, begun = load_replay_source(folder, str(file)), time.monotonic()
    scenario = _placed(original.scenario, original.scenario.plan.cluster, folder, build)
    if skip_adapter_check:
        scenario = replace_scenario_fields(scenario, skip_adapter_check=True)
    tested, seen = False, ""
    crashes = [fault.parameters for fault in scenario.faults if fault.family == CRASH.name]
    missed_points = {str(crash["point"]) for crash in crashes if crash.get("point")}
    for number in range(1, times + 1):
        if time.monotonic() - begun > seconds:
            raise AssertionError(f"only {number - 1} of {times} runs could be made in {seconds:g} s: allow more time")
        record = run_scenario(scenario, SilentProgress(), report=False)
        if is_interrupted(record):
            raise KeyboardInterrupt
        if record.outcome == "violation":
            lines = [record.reasons[0], f"run {number} of {times}; its report: {ensure_report_page(Path(record.run))}"]
            if record.adapter_check_skipped:
                lines.append(ADAPTER_CHECK_SKIPPED_WARNING)
            raise AssertionError(escape_for_terminal("\n".join(lines)))
        if record.outcome == "infrastructure":
            raise ClusterError(escape_for_terminal(record.reasons[0]))
        effects = [line for line in read_json_lines(Path(record.run, "faults.jsonl")) if line["phase"] == "bitten"]
        tested |= bool(record.operations.get("ok")) and (not scenario.faults or bool(effects))
        missed_points -= {line.get("evidence", {}).get("point") for line in effects}
        seen = record.reasons[0]
    if missed_points:
        seen = f"no node came to {join_with_and([f'`{point}`' for point in sorted(missed_points)])}"
    if not tested:
        raise AssertionError(escape_for_terminal(f"nothing was tested in any of {times} runs: {seen}"))
    if missed_points:  # a fix may remove the very call, so this is no failure
        warnings.warn(escape_for_terminal(f"{file.name}: {seen} in any of {times} runs"), stacklevel=1)


def ensure_report_page(run: Path) -> Path:
    """The report of a run, which is drawn if that was left out."""
    if not (page := run / "report.html").is_file():
        write_tables(run)
        write_counterexample(run)
        write_report(run)
    return page


def _failures_in(record: RunResult) -> list[Failure]:
    """Returns the failures of a run. The error with which a node has exited is in its log, too."""
    findings = load_stored_findings(record)
    return [
        *extract_failures(findings),
        *(Failure("log", error) for error in map(node_error_signature, findings) if error),
    ]


def _recurrence(
    cluster: str,
    expected: Failure | None,
    records: list[RunResult],
    changed: tuple[str, ...],
    left_out: tuple[str, ...],
) -> ReplayStatistics:
    counted = [record for record in records if record.outcome != "infrastructure"]
    failed = [record for record in counted if record.failure]
    same = sum(is_failure_reproduced(expected, _failures_in(record)) for record in failed)
    return ReplayStatistics(
        cluster=cluster,
        expected=expected,
        times=len(counted),
        same=same,
        another=len(failed) - same,
        passed=len(counted) - len(failed),
        could_not_run=len(records) - len(counted),
        rate=wilson_interval(same, len(counted)),
        failures=dict(Counter(str(record.failure) for record in counted if record.failure)),
        changed=changed,
        left_out=left_out,
        runs=records,
    )


# --- what happened ------------------------------------------------------------------------------------------------------------


MOST_LINES = 40


def format_run_timeline(folder: Path) -> list[str]:
    """The elections and the faults of a run in the order in which they came, each in a line; the last ones of many."""
    told: list[tuple[int, str]] = []
    for line in read_json_lines(folder / "faults.jsonl"):
        if line["phase"] in {"installed", "healed", "not-reached"}:
            nodes = ", ".join((line.get("resolved") or {}).get("nodes") or ())
            phase = f"{line['phase']}{f' ({nodes})' if nodes else ''}"
            told.append((line["t"], f"{line['fault']}: {line['says']}: {phase}"))
    for line in read_json_lines(folder / "cluster.jsonl"):
        if line["kind"] == "leader-elected":
            told.append((line["t"], f"{line['node']} is elected in term {line['term']}"))
        elif line["kind"] == "started" and line["t"] > 0:
            told.append((line["t"], f"{line['node']} starts again"))
        elif line["kind"] in {"process-exited", "invariant-broken"}:
            told.append((line["t"], f"{line['node']}: {line.get('sentence') or line['kind']}"))
    told.sort(key=lambda each: each[0])
    lines = [f"{at / NANOSECONDS:9.4f} s  {sentence}" for at, sentence in told]
    left_out = len(lines) - MOST_LINES
    return lines if left_out <= 0 else [f"({left_out} earlier lines left out)", *lines[-MOST_LINES:]]
