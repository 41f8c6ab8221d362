"""Writes the results of an analyzed run into its folder: the checks, the outcome, the scenario, tables and reports.

The pages and the simulator are imported where they are used, since many runs need neither.
"""

from __future__ import annotations

import gzip
import logging
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.adapters.builtin.log_dump import write_log_dump
from splitbrain.harness.analysis.analyze import RunAnalysis, summarize_consensus_properties
from splitbrain.harness.analysis.raft.consensus_properties import PROPERTIES_FILE, ConsensusProperty
from splitbrain.harness.diagnosis.findings import INTERRUPTED_MESSAGE, Finding, worst_outcome
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.driver.scenario import Scenario, build_replay_scenario
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.fault_history import build_fault_schedule_for_replay
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.reports.counterexample import find_violating_operation
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, MIB, RunFolder
from splitbrain.harness.run_pruning import LEFT_OUT_FILE, prune_node_files
from splitbrain.harness.runner.run_metadata import RunMetadata
from splitbrain.harness.runner.run_result import RunResult, make_run_result_from_analysis
from splitbrain.harness.search.fault_coverage import SearchCoverage
from splitbrain.harness.simenv.host import StepObserver
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.units import MILLISECOND, SECOND

logger = logging.getLogger("splitbrain")


def write_results(
    scenario: Scenario,
    folder: RunFolder,
    metadata: RunMetadata,
    log: RunLog,
    analysis: RunAnalysis,
    progress: ProgressReporter,
    observation: Observation | None = None,
    *,
    with_report: bool = True,
    coverage: SearchCoverage | None = None,
) -> RunResult:
    """Writes a run's result files and returns its `RunResult`. A write error never hides a violation."""
    result = make_run_result_from_analysis(scenario, log, analysis, metadata["command"])
    result.run = str(folder.path)
    result.build_identity = metadata["build_identity"]
    result.other_build_identity = metadata.get("other_build_identity", BuildIdentity())
    result.wall_seconds = round(folder.age_seconds(), 3)
    result.promises = summarize_consensus_properties(log, analysis)
    result.coverage = coverage
    result.observation = observation
    if not result.adapter_check_skipped:
        result.adapter_warnings = (metadata.get("trial") or {}).get("warnings", [])
    run_json = {
        **metadata,
        **msgspec.to_builtins(result),
        "build": metadata["build"],
        "floors": analysis.criteria,
        "worst_stall_ms": log.machine.worst_stall_ns // MILLISECOND,
        "overrun": log.machine.overrun,
    }
    del run_json["run"]  # Do not store the path of the run's folder, because users move and share these folders.
    try:
        _write_check_files(folder, log, analysis, result.promises)
        _write_replay_files(folder, scenario, log, result)
        folder.write_json("run.json", {**run_json, "phase": "checked"})
        folder.update_latest_links(result.outcome)
    except OSError as error:
        # The result file could not be written, so the error is reported through the returned result.
        result.reasons.append(f"the outcome could not be written: {error}")
        result.outcome = worst_outcome([result.outcome, Outcome.INFRASTRUCTURE])
        return result
    if not with_report:
        _prune_node_files(folder, analysis, progress)
        return result
    try:
        if result.outcome == Outcome.VIOLATION and log.capabilities.is_deterministic:
            _write_message_trace(scenario, folder, progress)
        _write_tables_and_reports(folder, run_json, analysis, progress)
    except KeyboardInterrupt:
        progress.print_message(f"interrupted before the report was written; to write it, run {_report_command(folder)}")
        _mark_result_interrupted(result)
    return result


def _mark_result_interrupted(result: RunResult) -> None:
    """Marks the result as interrupted by Ctrl-C, which tells a series of runs to stop.

    A violation that was already found still counts. Any other outcome becomes inconclusive.
    """
    if result.outcome == Outcome.VIOLATION:
        reasons = [*result.reasons, INTERRUPTED_MESSAGE]
    else:
        result.outcome = Outcome.INCONCLUSIVE
        reasons = [INTERRUPTED_MESSAGE, *result.reasons]
    result.reasons = list(dict.fromkeys(reasons))
    result.findings = [*result.findings, Finding(Outcome.INCONCLUSIVE, Check.INTERRUPTED)]


def _report_command(folder: RunFolder) -> str:
    return f"{PROGRAM} report {shlex.quote(str(folder.path))}"


def _write_check_files(
    folder: RunFolder, log: RunLog, analysis: RunAnalysis, properties: list[ConsensusProperty]
) -> None:
    """Writes the result of each check into checks/, and adds the violations to the timeline."""
    for name, result in list_check_results(analysis).items():
        folder.write_json(f"checks/{name}.json", result)
    folder.write_json(PROPERTIES_FILE, {"promises": properties})
    for line in list_violation_timeline_lines(log, analysis):
        folder.append_json_line("cluster.jsonl", line)
    if analysis.disks is not None:
        write_log_dump(folder.path, analysis.logs)


def list_check_results(analysis: RunAnalysis) -> dict[str, object]:
    """Returns the result of each check, by the name of its file in checks/."""
    broken_invariants = analysis.findings_of_checks(Check.INVARIANT)
    raft = msgspec.structs.replace(
        analysis.raft,
        verdict="invalid" if broken_invariants else analysis.raft.verdict,
        disks=len(analysis.disks.readable_nodes) if analysis.disks else 0,
        messages=[f"{finding.rule}: {finding.evidence}" for finding in broken_invariants],
    )
    histories = {name: {"workload": name, **verdict.as_dict()} for name, verdict in analysis.verdicts.items()}
    others = {"invariants": raft, "disks": analysis.disks, "resources": analysis.resources}
    return {**histories, **{name: result for name, result in others.items() if result is not None}}


def list_violation_timeline_lines(log: RunLog, analysis: RunAnalysis) -> Iterator[dict[str, Any]]:
    """Yields the violations that have a known time as events for cluster.jsonl, so that the timeline can show them.

    This covers errors in the nodes' logs, broken properties, differences between replicas, and broken Raft invariants.
    """
    for finding in analysis.findings_of_checks(Check.LOG, Check.PROPERTY, Check.REPLICAS):
        evidence = ": ".join(finding.lines[:2])
        yield _violation_timeline_line(max(0, finding.at_ns or 0), finding.node, finding.check, evidence)
    # Nodes stamp their events with the machine's clock, but the timeline counts from the start of the run. The first
    # election was recorded with both clocks, so it gives the offset between them.
    election = analysis.raft.first_election
    run_time_by_election = {(node, str(term)): at_ns for at_ns, node, term in log.nodes.elections}
    if election is None or (election.node, election.message) not in run_time_by_election:
        return
    clock_offset_ns = election.t - run_time_by_election[election.node, election.message]
    evidence_by_rule = {finding.rule: finding.evidence for finding in analysis.raft.findings}
    for event in analysis.raft.violation_events:
        yield _violation_timeline_line(event.t - clock_offset_ns, event.node, event.rule, evidence_by_rule[event.rule])


def _violation_timeline_line(at_ns: int, node: str, rule: str, evidence: str) -> dict[str, Any]:
    return {
        "t": at_ns,
        "node": node,
        "kind": EventKind.INVARIANT_BROKEN,
        "sentence": f"{rule}: {evidence}",
        "rule": rule,
        "evidence": evidence,
    }


def _write_replay_files(folder: RunFolder, scenario: Scenario, log: RunLog, result: RunResult) -> None:
    """Writes the files that `splitbrain replay` needs to repeat the run: schedule.json, scenario.json or both."""
    is_deterministic = log.capabilities.is_deterministic
    if not is_deterministic and not log.times.extended_for:
        # schedule.json is rewritten, because faults may have been postponed or prolonged during the run.
        folder.write_json("schedule.json", build_fault_schedule_for_replay(log))
    if is_deterministic or scenario.operations is not None or log.times.extended_ns:
        folder.write_json("scenario.json", build_replay_scenario(scenario, log, result.failure, result.findings))


def _write_message_trace(scenario: Scenario, folder: RunFolder, progress: ProgressReporter) -> None:
    """Repeats a failed simulation, this time recording every message between nodes, so the report can show them.

    An error during this second simulation does not change the run's outcome.
    """
    from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker
    from splitbrain.harness.sim.run import simulate
    from splitbrain.harness.sim.trace import TraceRecorder

    progress.print_message("running it again to record every message")
    trace = TraceRecorder(StepObserver() if scenario.black_box else InvariantChecker())
    message = "the messages could not be written; the run itself is complete"
    with _log_and_ignore_errors(f"the trace of {folder.path}", progress, message):
        simulate(scenario, observer=trace)
        lines = b"".join(msgspec.json.encode(record) + b"\n" for record in trace.records)
        (folder.path / "trace.jsonl.gz").write_bytes(gzip.compress(lines, mtime=0))


def _write_tables_and_reports(
    folder: RunFolder, run_json: dict[str, Any], analysis: RunAnalysis, progress: ProgressReporter
) -> None:
    from splitbrain.harness.reports.animation.page import write_run_animation_page
    from splitbrain.harness.reports.message_diagram import merge_network_message_logs
    from splitbrain.harness.reports.run_index import write_run_index_page
    from splitbrain.harness.reports.run_report import write_counterexample, write_report
    from splitbrain.harness.reports.tables import write_csv_and_parquet_tables

    outcome = analysis.outcome
    progress.print_message(f"the outcome is {outcome}; writing tables and report")
    message = f"the report could not be written; try again: {_report_command(folder)}"
    with _log_and_ignore_errors(f"the report of {folder.path}", progress, message):
        write_csv_and_parquet_tables(folder.path)
        if message_statistics := merge_network_message_logs(folder.path):
            progress.print_message(message_statistics)
        _prune_node_files(folder, analysis, progress)
        if outcome == Outcome.VIOLATION:
            write_counterexample(folder.path)
            message = "the page that plays the run step by step could not be written"
            with _log_and_ignore_errors(f"the visualiser of {folder.path}", progress, message):
                write_run_animation_page(folder.path)
        folder.write_json("run.json", {**run_json, "phase": "reported"})
        write_report(folder.path)
    message = f"the list of runs, {folder.out / 'index.html'}, could not be written; the run itself is complete"
    with _log_and_ignore_errors(f"the list of runs below {folder.out}", progress, message):
        write_run_index_page(folder.out)


@contextmanager
def _log_and_ignore_errors(output_name: str, progress: ProgressReporter, user_message: str) -> Iterator[None]:
    """Logs and suppresses any error while an optional file is written. Such an error does not change the outcome."""
    try:
        yield
    except Exception as error:
        if isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS:
            logger.warning("%s could not be written: the disk is full", output_name)
        else:
            logger.exception("%s could not be written", output_name)
        progress.print_message(user_message)


def _prune_node_files(folder: RunFolder, analysis: RunAnalysis, progress: ProgressReporter) -> None:
    """Shrinks the nodes' files if they are too large. A failure to do so does not affect the outcome."""
    try:
        removed_bytes = prune_node_files(folder.path, lambda: _unix_time_of_failure(folder.path), analysis.error_ranges)
    except OSError as error:
        progress.print_message(f"the nodes' files could not be pruned: {error}")
        return
    if removed_bytes:
        progress.print_message(
            f"left out {removed_bytes / MIB:.0f} MiB of the nodes' files;"
            f" nodes/{LEFT_OUT_FILE} in the run's folder lists them"
        )


def _unix_time_of_failure(folder: Path) -> float:
    """Returns the wall-clock time at which the run failed, or at which it ended if the failure has no known time."""
    run = read_run(folder)
    end_ns = max((operation.end_ns or operation.start_ns for operation in run.operations), default=0)
    if operation := find_violating_operation(run):
        failure_ns = operation.start_ns
    elif run.broken_invariant:
        failure_ns = run.broken_invariant.at_ns
    else:
        failure_ns = end_ns
    # Convert `failure_ns`, which counts from the start of the run, to Unix time. The history file was last modified at
    # the end of the run, so count backwards from its modification time.
    history = folder / "history.jsonl"
    end_unix_time = (history if history.exists() else folder).stat().st_mtime
    return end_unix_time - (end_ns - failure_ns) / SECOND
