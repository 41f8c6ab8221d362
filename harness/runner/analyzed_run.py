"""Joins a run's recordings with an analysis, into the form in which stories and reports take a run.

Of the folder, only the recordings are read, which are complete once the cluster has stopped. So the result is the same
before the results are written, and when a stored run is analyzed again.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.review.node_exits import NodeExits
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.nodes.output import mask_exit_details
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.reports.run_loader import RunFiles, assemble_run
from splitbrain.harness.reports.stored_run import StoredRun
from splitbrain.harness.reports.text.findings import format_findings_as_lines
from splitbrain.harness.runner.result_files import list_check_results, list_violation_timeline_lines


def join_analysis(folder: Path, stored: StoredRun, log: RunLog, analysis: RunAnalysis) -> RunFiles:
    judged_run = msgspec.structs.replace(
        stored,
        outcome=analysis.outcome,
        reasons=format_findings_as_lines(analysis.findings),
        explanation=analysis.explanation,
        findings=analysis.findings,
        symptoms=analysis.symptoms,
        excused_crashes=analysis.excused_crashes,
        lowered=analysis.lowered,
        skipped_checks=analysis.skipped_checks,
        caveats=analysis.caveats,
    )
    run = assemble_run(folder, judged_run, _as_json(list_check_results(analysis)))
    exits = {(each.at_ns, each.node, each.recorded.event.kind): each for each in NodeExits(log)}
    timeline = []
    for line in run.cluster_events:
        if judged := exits.get((line["t"], line.get("node", ""), line.get("kind", ""))):
            timeline.append(mask_exit_details(judged.timeline_line))
        elif not _is_from_analysis(line):
            timeline.append(line)
    return msgspec.structs.replace(run, cluster_events=[*timeline, *list_violation_timeline_lines(log, analysis)])


def _is_from_analysis(line: Mapping[str, Any]) -> bool:
    """The simulator records broken invariants too, each with its cause."""
    return line.get("kind") == EventKind.INVARIANT_BROKEN and "cause" not in line


def _as_json(value: object) -> Any:
    return msgspec.json.decode(msgspec.json.encode(value))
