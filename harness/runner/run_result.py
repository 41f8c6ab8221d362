"""Writes the results of a run into its folder: checks, outcome, scenario, trace, tables, pages. Nothing is decided here."""

from __future__ import annotations

import gzip
import logging
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.builtin.log_dump import write_log_dump
from splitbrain.harness.analysis.analyze import RunAnalysis, moments_of, promises_of
from splitbrain.harness.analysis.client_errors import ClientError, most_frequent_errors
from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE, Failure, Finding, extract_failures, worst_outcome
from splitbrain.harness.analysis.legacy import parse_legacy_reasons
from splitbrain.harness.analysis.raft.consensus_properties import PROPERTIES_FILE, ConsensusProperty
from splitbrain.harness.analysis.run_log import RunLog, schedule_as_run
from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_coverage import PointSummary
from splitbrain.harness.driver.scenario import Scenario, scenario_as_run
from splitbrain.harness.reports.counterexample import violating_operation
from splitbrain.harness.reports.format_findings import format_reasons
from splitbrain.harness.reports.message_diagram import collect_messages
from splitbrain.harness.reports.run_index import write_index
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.tables import write_tables
from splitbrain.harness.reports.visualiser import write_visualiser
from splitbrain.harness.run_dir import LEFT_OUT_FILE, RunFolder
from splitbrain.harness.search.coverage import SearchCoverage
from splitbrain.harness.sim.env.host import StepObserver
from splitbrain.harness.sim.invariants.step_checks import InvariantChecker
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.sim.trace import TraceRecorder
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter

log_of_ours = logging.getLogger("splitbrain")


class RunResult(msgspec.Struct):
    """What a run came to; `run --json` prints it. Paths are absolute."""

    outcome: str
    reasons: list[str]
    run: str
    seed: int
    build: str
    cluster: str
    workload: list[str]
    faults: list[str]
    operations: dict[str, int]
    wall_seconds: float
    explanation: str | None
    command: str
    extended_seconds: float = 0.0  # how much longer than planned the load went on, and for which requirements
    extended_for: list[str] = []
    strategy: str = ""  # of chaos
    simulated_seconds: float | None = None  # of the simulator alone, as are the next two
    trace_hash: str | None = None
    failure: Failure | None = None  # what a replay must come to again
    promises: list[ConsensusProperty] = []  # of consensus, with what the run has seen of each
    findings: list[Finding] = []  # what the reasons say, for programs
    adapter_check_skipped: bool = False
    adapter_warnings: list[str] = []  # what the adapter check could not tell apart from a fault of the store
    client_errors: list[ClientError] = []  # the most frequent ones
    crash_points: list[PointSummary] = []  # all that are known of this store, and how often each was tried
    coverage: SearchCoverage | None = None  # of a search on real nodes

    @property
    def is_interrupted(self) -> bool:
        """Returns whether the run was interrupted, as by Ctrl-C, before it had finished."""
        return any(finding.check == "interrupted" for finding in self.findings)


def interrupted_result(plan: Plan) -> RunResult:
    """Returns the result of a run that was interrupted before it produced any result."""
    result = make_run_result(plan, "inconclusive", [INTERRUPTED_MESSAGE])
    result.findings = [Finding("inconclusive", "interrupted")]
    return result


def make_run_result(plan: Plan, outcome: str, reasons: list[str], command: str = "") -> RunResult:
    """What a run of this plan came to, with nothing else said of it."""
    return RunResult(
        outcome=outcome,
        reasons=reasons,
        run="",
        seed=plan.seed,
        build=plan.target_name,
        cluster=plan.cluster,
        workload=list(plan.workloads),
        faults=list(plan.faults),
        operations={},
        wall_seconds=0.0,
        explanation=None,
        command=command,
        findings=parse_legacy_reasons(reasons, outcome),
        adapter_check_skipped=plan.skip_adapter_check,
    )


def result_from_analysis(scenario: Scenario, log: RunLog, judgement: RunAnalysis, command: str) -> RunResult:
    """The result of a run that was judged."""
    types = [type_ for *_, type_ in log.completions]
    result = msgspec.structs.replace(
        make_run_result(log.plan, judgement.outcome, format_reasons(judgement.findings), command),
        operations={type_: types.count(type_) for type_ in ("ok", "fail", "info")},
        explanation=judgement.explanation,
        extended_seconds=round(log.extended_ns / NANOSECONDS, 3),
        extended_for=log.extended_for,
        strategy=scenario.strategy,
        failure=next(iter(extract_failures(judgement.findings)), None),
        findings=judgement.findings,
        client_errors=most_frequent_errors(log.failed),
        crash_points=log.crash_points,
    )
    if log.simulated:
        result.simulated_seconds, result.trace_hash = log.simulated_ns / NANOSECONDS, log.trace_hash
    return result


def write_results(
    scenario: Scenario,
    folder: RunFolder,
    facts: dict[str, Any],
    log: RunLog,
    judgement: RunAnalysis,
    progress: ProgressReporter,
    *,
    draw: bool = True,
    coverage: SearchCoverage | None = None,
) -> RunResult:
    """Writes everything, and returns the result. Where a file cannot be written, what was found stands, and the trouble beside it."""
    result = result_from_analysis(scenario, log, judgement, facts["command"])
    result.run, result.wall_seconds, result.promises = (
        str(folder.path),
        round(folder.age_seconds(), 3),
        promises_of(log, judgement),
    )
    result.coverage = coverage
    if not result.adapter_check_skipped:
        result.adapter_warnings = (facts.get("trial") or {}).get("warnings", [])
    whole = {
        **facts,
        **msgspec.to_builtins(result),
        "build": facts["build"],
        "floors": judgement.criteria,
        "worst_stall_ms": log.worst_stall_ns * 1000 // NANOSECONDS,
    }
    del whole["run"]  # where it lies is no part of a run: folders are moved and sent to others
    try:
        _write_checks(folder, log, judgement, result.promises)
        if not log.simulated and not log.extended_for:  # the schedule may have adapted to the cluster meanwhile
            folder.write_json("schedule.json", schedule_as_run(log))
        if log.simulated or scenario.operations is not None or log.extended_ns:
            folder.write_json("scenario.json", scenario_as_run(scenario, log, result.failure))
        folder.write_json("run.json", {**whole, "phase": "checked"})
        folder.update_latest_links(result.outcome)
    except OSError as error:  # whoever asked for the run hears it now, since no file tells it
        result.reasons.append(f"the outcome could not be written: {error}")
        result.outcome = worst_outcome([result.outcome, "infrastructure"])
        return result
    if result.outcome == "pass":
        folder.delete_node_data()
    if not draw:
        _thin_out(folder, progress)
        return result
    try:
        if result.outcome == "violation" and log.simulated:
            _trace(scenario, folder, progress)
        _draw(folder, whole, result.outcome, progress)
    except KeyboardInterrupt:
        again = f"{PROGRAM} report {shlex.quote(str(folder.path))}"
        progress.print_message(f"interrupted before the report was written; {again} does it")
        # Whoever makes many runs must hear of it; what was proved stands.
        proved = result.outcome == "violation"
        result.outcome = result.outcome if proved else "inconclusive"
        result.reasons = list(
            dict.fromkeys([*result.reasons, INTERRUPTED_MESSAGE] if proved else [INTERRUPTED_MESSAGE, *result.reasons])
        )
        result.findings = [*result.findings, Finding("inconclusive", "interrupted")]
    return result


def _thin_out(folder: RunFolder, progress: ProgressReporter) -> None:
    """Removes what is too large of the nodes' files. Where that fails, the run is as good."""
    try:
        if gone := folder.prune_node_files(lambda: _broke_at(folder.path)):
            progress.print_message(
                f"left out {gone / 2**20:.0f} MiB of the nodes' files; nodes/{LEFT_OUT_FILE} in the run's folder lists them"
            )
    except OSError as error:
        progress.print_message(f"the nodes' files could not be thinned out: {error}")


def _broke_at(folder: Path) -> float:
    """When the run failed, by this machine's clock; its end, if no operation tells."""
    run, history = read_run(folder), folder / "history.jsonl"
    operation = violating_operation(run)
    end = max((each.end_ns or each.start_ns for each in run.operations), default=0)
    broke = operation.start_ns if operation else run.broken_invariant.at_ns if run.broken_invariant else end
    return (history if history.exists() else folder).stat().st_mtime - (end - broke) / NANOSECONDS


def _write_checks(folder: RunFolder, log: RunLog, judgement: RunAnalysis, promises: list[ConsensusProperty]) -> None:
    for name, verdict in judgement.verdicts.items():
        folder.write_json(f"checks/{name}.json", {"workload": name, **verdict.as_dict()})
    broken = log.findings_of_checks("invariant")
    raft = msgspec.structs.replace(
        judgement.raft,
        verdict="invalid" if broken else judgement.raft.verdict,
        disks=len(judgement.disks.readable_nodes) if judgement.disks else 0,
        messages=[f"{each.rule}: {each.evidence}" for each in broken],
    )
    folder.write_json("checks/invariants.json", raft)
    folder.write_json(PROPERTIES_FILE, {"promises": promises})
    for line in moments_of(log, judgement.raft):
        folder.append_json_line("cluster.jsonl", line)
    if judgement.disks is not None:
        folder.write_json("checks/disks.json", judgement.disks)
        write_log_dump(folder.path, judgement.logs)
    if judgement.resources is not None:
        folder.write_json("checks/resources.json", judgement.resources)


def _trace(scenario: Scenario, folder: RunFolder, progress: ProgressReporter) -> None:
    """Runs what failed once more to write down who sent what and why; nothing rests on it."""
    progress.print_message("running it again to record every message")
    trace = TraceRecorder(StepObserver() if scenario.black_box else InvariantChecker())
    said = "the messages could not be written; the run itself is complete"
    with _harmless(f"the trace of {folder.path} could not be written", progress, said):
        simulate(scenario, observer=trace)
        lines = b"".join(msgspec.json.encode(record) + b"\n" for record in trace.records)
        (folder.path / "trace.jsonl.gz").write_bytes(gzip.compress(lines, mtime=0))


@contextmanager
def _harmless(what: str, progress: ProgressReporter, said: str) -> Iterator[None]:
    """Says what could not be drawn. That never changes the outcome: the run's files are all there."""
    try:
        yield
    except Exception:
        log_of_ours.exception(what)
        progress.print_message(said)


def _draw(folder: RunFolder, whole: dict[str, Any], outcome: str, progress: ProgressReporter) -> None:
    """Tables, report and the list of runs."""
    progress.print_message(f"the outcome is {outcome}; writing tables and report")
    said = f"the report could not be written; try again: {PROGRAM} report {shlex.quote(str(folder.path))}"
    with _harmless(f"the report of {folder.path} could not be drawn", progress, said):
        write_tables(folder.path)
        if figures := collect_messages(folder.path):
            progress.print_message(figures)
        _thin_out(folder, progress)
        if outcome == "violation":
            write_counterexample(folder.path)
            said = "the page that plays the run step by step could not be written"
            with _harmless(f"the steps of {folder.path} could not be drawn", progress, said):
                write_visualiser(folder.path)
        folder.write_json("run.json", {**whole, "phase": "reported"})
        write_report(folder.path)
    said = f"the list of runs, {folder.out / 'index.html'}, could not be written; the run itself is complete"
    with _harmless(f"the list of runs below {folder.out} could not be written", progress, said):
        write_index(folder.out)
