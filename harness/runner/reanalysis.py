"""Analyzes a stored run again, and compares the result with its stored verdict. It writes nothing."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.catalog import find_adapter
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.config.plan_resolution import resolve_plan
from splitbrain.harness.config.spec import register_user_workloads
from splitbrain.harness.config.trust import require_trusted_files
from splitbrain.harness.diagnosis.excused_crashes import describe_excused_crashes
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.nodes.output import STDERR, STDOUT
from splitbrain.harness.nodes.shortened_logs import measure_original_size
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.message_diagram import MESSAGES_FILE
from splitbrain.harness.reports.run_loader import RunFiles, read_run
from splitbrain.harness.reports.stored_run import StoredRun
from splitbrain.harness.reports.text.findings import format_finding_for_terminal
from splitbrain.harness.run_pruning import LEFT_OUT_FILE
from splitbrain.harness.runner.analyzed_run import join_analysis
from splitbrain.harness.runner.run_log_file import RUN_LOG_FILE, read_run_log
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.secrets.references import list_needed_variables
from splitbrain.workloads.catalog import WORKLOADS


class Reanalysis(msgspec.Struct, frozen=True):
    original: RunFiles
    current: RunFiles
    gaps: list[str]  # what the first analysis saw, and this one could not

    def list_differences(self) -> list[str]:
        """Returns the lines of a unified diff."""
        before, after = outline_verdict(self.original), outline_verdict(self.current)
        return list(difflib.unified_diff(before, after, "stored", "now", lineterm=""))


def reanalyze_run(
    folder: Path, print_message: Callable[[str], None] = lambda _: None, trusted: Collection[Path] = ()
) -> Reanalysis:
    """Raises `UsageError` if the folder lacks what the analysis needs."""
    if not (folder / RUN_LOG_FILE).exists():
        raise UsageError(
            f"{folder.name} has no {RUN_LOG_FILE}, so it cannot be analyzed again. It may be from release 1.1 or"
            f" earlier, an imported history, or a run that was killed. `{PROGRAM} check` checks its history alone"
        )
    run, log = read_run(folder), read_run_log(folder)
    if len(log.history) < 2 * len(log.operations.completions):
        raise UsageError(f"the history of {folder.name} was deleted or cut short, so it cannot be analyzed again")
    lost_logs = _replace_lost_logs(log, run.stored)
    require_trusted_files(log.plan.workload_files, folder, trusted)
    register_user_workloads(log.plan)
    if not WORKLOADS.keys() >= set(log.plan.workloads):  # Only then is the adapter needed.
        require_trusted_files([find_adapter(log.plan.system).file], folder, trusted)
        resolve_plan(log.plan)
    analysis = analyze_run(log, print_message)
    analysis.caveats += run.stored.masking_caveats
    current = join_analysis(folder, run.stored, log, analysis)
    return Reanalysis(run, current, list(_list_gaps(folder, log, lost_logs)))


def outline_verdict(run: RunFiles) -> list[str]:
    """Returns the outcome, the findings with their signatures, and the story, as lines for a diff."""
    lines = [f"outcome: {run.stored.outcome or 'none'}"]
    for finding in run.findings:
        lines += _outline_finding(finding)
    symptoms = (f"symptom: {compute_finding_signature(each)}, of {each.explained_by}" for each in run.stored.symptoms)
    lines += dict.fromkeys(symptoms)
    lines += (f"expected: {line}" for line in describe_excused_crashes(run.stored.excused_crashes))
    lines += (f"caveat: {line}" for line in run.stored.caveats)
    if story := tell_story(run):
        lines += (f"story: {line}" for line in story.lines)
        lines += (f"log of {quote.node}: {quote.text}" for quote in story.quotes)
    return lines


def _outline_finding(finding: Finding) -> list[str]:
    name = compute_finding_signature(finding) if finding.is_failure else finding.check
    details = "\n".join(format_finding_for_terminal(finding)).splitlines()
    return [f"{finding.outcome}: {name}", *(f"    {line}" for line in details)]


def _replace_lost_logs(log: RunLog, stored: StoredRun) -> list[Path]:
    """Returns the logs that hold less than the run recorded. The stored findings of their nodes take their place."""
    lost = []
    for node, spans in log.nodes.logs.spans.items() if log.nodes.logs else ():
        sizes = {span.path: span.end for span in spans}
        if paths := [path for path, size in sizes.items() if measure_original_size(path) < size]:
            lost += paths
            spans.clear()
            findings = (*stored.findings, *stored.symptoms)
            own = (each for each in findings if each.check == Check.LOG and each.node == node)
            log.findings += (msgspec.structs.replace(each, explained_by="", link="") for each in own)
    return lost


def _list_gaps(folder: Path, log: RunLog, lost_logs: list[Path]) -> Iterator[str]:
    if lost_logs:
        names = ", ".join(str(path.relative_to(folder)) for path in lost_logs)
        yield f"logs were emptied or removed, so the errors that the first analysis found in them still count: {names}"
    if log.nodes.data_dir is None and (folder / "checks/disks.json").exists():
        yield "the nodes' disks were not compared again, since the run has not kept them"
    left_out = folder / "nodes" / LEFT_OUT_FILE
    if left_out.exists() and any(name in left_out.read_text() for name in (STDERR, STDOUT)):
        yield f"the logs in nodes/{LEFT_OUT_FILE} were shortened; they keep the errors that the first analysis found"
    if (folder / MESSAGES_FILE).exists():
        yield f"the nodes' standard output was not searched for errors again, since {MESSAGES_FILE} has replaced it"
    if list_needed_variables(log.plan.options):
        yield "secrets were masked after the first analysis, so a line that had one may be judged differently"
