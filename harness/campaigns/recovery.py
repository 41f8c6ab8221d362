"""Recovers run results that an interrupted campaign did not record, by reading them from the runs' own folders."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.campaigns.jobs import (
    JobKey,
    JobResult,
    can_retry,
    is_interrupted_without_failure,
    summarize_run_for_campaign,
)
from splitbrain.harness.campaigns.killed_runs import limit_node_files
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.scheduler import make_job_for_test_matrix_cell, make_job_to_rerun_failing_seed
from splitbrain.harness.cluster import Fault, FaultProgress, NodeEvent
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_rerun_command_outside_campaign
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.event_kinds import EXIT_EVENTS, EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog, create_empty_run_log
from splitbrain.harness.reports.run_loader import RunFiles, list_elections, read_run
from splitbrain.harness.reports.stored_run import StoredRun, try_read_stored_run
from splitbrain.harness.reports.text.findings import format_findings_as_lines
from splitbrain.harness.runner.observer import observe_run
from splitbrain.harness.runner.run_log_file import RUN_LOG_FILE, read_run_log
from splitbrain.harness.runner.run_result import RunResult, restore_run_result
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter


def recover_runs_missing_from_journal(
    folder: Path,
    cells: tuple[Cell, ...],
    progress: ProgressReporter,
    *,
    skip: Collection[JobKey] = (),
    only: JobKey | None = None,
) -> Iterator[JobResult]:
    """Recovers the results of runs whose process was killed before the result reached the campaign's journal.

    The results are read from the runs' folders. If a run had already been checked, its stored result is yielded.
    Otherwise its partial history is checked now, and a result is yielded only if that shows a violation.

    The jobs in `skip` are ignored. If `only` is given, all other jobs are ignored.
    """
    for path in sorted(folder.glob("*/run.json")):
        stored = try_read_stored_run(path.parent)
        if stored is None:
            continue
        key = stored.plan.job_key or _guess_job_key(cells, stored)
        if key is None or key in skip or only not in {None, key}:
            continue
        record = _recover_result(path.parent, stored, progress)
        if only:  # Tonight's further runs need the space.
            limit_node_files(path.parent)
        if record:
            cell_index, number, is_rerun = key
            yield JobResult(cell_index, number, record, [summarize_run_for_campaign(record)], is_rerun=is_rerun)


def recover_killed_run(plan: Plan, since_unix_seconds: float, progress: ProgressReporter) -> RunResult | None:
    """Does the same for one run outside a campaign, whose folder lies among those of earlier commands."""
    for path in Path(plan.out, plan.name).absolute().glob(f"*-{plan.seed}/run.json"):
        stored = try_read_stored_run(path.parent)
        if stored and stored.plan.target_name == plan.target_name and path.stat().st_mtime >= since_unix_seconds:
            return _recover_result(path.parent, stored, progress)
    return None


def _recover_result(folder: Path, stored: StoredRun, progress: ProgressReporter) -> RunResult | None:
    record: RunResult | None
    if stored.outcome and stored.reasons:
        record = restore_run_result(str(folder), stored)
    else:
        record = _find_violation_in_partial_history(folder, stored, progress)
    if record is None or is_interrupted_without_failure(record) or can_retry(record):
        return None
    progress.print_message(f"{folder.name} was interrupted: {record.outcome}: {record.headline}")
    return record


def _guess_job_key(cells: tuple[Cell, ...], stored: StoredRun) -> JobKey | None:
    """Finds the job of a run that lacks the key: one of an earlier release, or a simulation of another revision.

    A job matches if it has the same settings as the run, or the same command line. The command line is needed because
    `--faults chaos` replaces some of a run's settings with random values. It also appends the load that it has chosen.
    """
    seed = stored.plan.seed
    command = stored.command if stored.plan.vary_load else stored.command.rsplit(" --vary-load ", 1)[0]
    for cell_index, cell in enumerate(cells):
        plan = cell.make_plan_for_seed(seed)
        if plan.as_requested() != stored.plan.as_requested() and format_rerun_command_outside_campaign(plan) != command:
            continue
        if cell.in_memory:
            return make_job_to_rerun_failing_seed(cell_index, cell, seed, "", "").key
        if seed in cell.all_seeds:
            return make_job_for_test_matrix_cell(cell_index, cell, cell.all_seeds.index(seed), "", "").key
    return None


def _find_violation_in_partial_history(folder: Path, stored: StoredRun, progress: ProgressReporter) -> RunResult | None:
    """Checks the history of a run that was killed before its analysis. Returns a result only for a violation."""
    progress.print_message(f"{folder.name} was interrupted before it was evaluated: checking its history so far")
    try:
        run = read_run(folder)
        log = read_run_log(folder) if (folder / RUN_LOG_FILE).exists() else _rebuild_run_log(run, stored.plan)
    except (msgspec.DecodeError, UsageError) as error:
        progress.print_message(f"its history is damaged ({error})")
        return None
    analysis = analyze_run(log)
    if analysis.outcome != Outcome.VIOLATION:
        return None
    # Drop the findings that say that too few operations or faults happened. That is to be expected in a run that was
    # killed early.
    findings = [finding for finding in analysis.findings if finding.check != Check.PASS_CRITERION]
    observation = None
    if stored.plan.cluster != "sim":
        observation, _ = observe_run(
            folder, replace(log, ending=replace(log.ending, interrupted=True)), analysis, stored
        )
    return replace(
        restore_run_result(str(folder), stored),
        observation=observation,
        outcome=analysis.outcome,
        explanation=analysis.explanation,
        findings=findings,
        symptoms=analysis.symptoms,
        reasons=format_findings_as_lines(findings),
    )


def _rebuild_run_log(run: RunFiles, plan: Plan) -> RunLog:
    """A run that was killed while its cluster ran has only its recordings."""
    folder = run.folder
    history = read_json_lines(folder / "history.jsonl")
    faults: tuple[Fault, ...] = ()
    if (schedule_file := folder / "schedule.json").exists():
        faults = msgspec.json.decode(schedule_file.read_bytes(), type=tuple[Fault, ...])
    log = create_empty_run_log(plan, faults)
    log.history = history
    # Restore the elections and faults from the run's files. They show whether a node was a leader, a follower or just
    # restarted when it responded. That is needed for failure labels such as `stale-read/follower`.
    log.nodes.elections = [(election.start_ns, election.node, election.term) for election in list_elections(run)]
    log.nodes.resignations = [
        (event["t"], event["node"]) for event in run.cluster_events if event.get("kind") == EventKind.RESIGNED
    ]
    log.faults.steps = [
        FaultProgress(fault.id, FaultPhase(step.phase), step.at_ns, fault.resolved, step.evidence)
        for fault in (*run.faults, *run.unreached_faults)
        for step in fault.phases
    ]
    for line in run.cluster_events:
        if line.get("kind") in EXIT_EVENTS and "excuse" not in line:
            log.record_exit(NodeEvent(line["node"], line["kind"], line["t"], line), line["t"])
    return log
