"""Stores a history from another tool as a run folder, so that `check --report` can generate a report for it.

This gives users of Jepsen or Porcupine the same report as for a Splitbrain run. It shows the operations that contradict
each other, in the context of the surrounding operations.
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checker import HistoryError, Verdict
from splitbrain.checker.formats.convert import convert, load_json_serializable_events
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.run_index import write_run_index_page
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.stored_run import RUN_FILE_VERSION
from splitbrain.harness.reports.tables import write_csv_and_parquet_tables
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.util.units import MILLISECOND, SECOND

IMPORTED_RUNS_FOLDER = "checked"
HISTORY_FILE = "history.jsonl"
OUTCOME_BY_VERDICT = {"valid": Outcome.PASS, "invalid": Outcome.VIOLATION, "unknown": Outcome.INCONCLUSIVE}
DEFAULT_EVENT_INTERVAL_NS = MILLISECOND  # The spacing between events when an imported history has no timestamps.
# An imported history may use Unix timestamps, or count from the start of its test. If its earliest timestamp exceeds
# this limit (ten days), it is assumed to use Unix timestamps. They are then shifted to start at 0.
MAX_RELATIVE_START_NS = 10 * 86_400 * SECOND


def import_history(
    file: Path,
    results_dir: Path,
    format_: str | None,
    *,
    allow_torn_tail: bool,
    fields: Mapping[str, str] | None = None,
) -> tuple[RunFolder, Path]:
    """Copies a history into a new run folder, and returns the folder and the copy that is to be checked.

    The copy is normally JSON Lines. But JSON cannot express sets, or maps with numbers as keys. If the history has such
    values, the copy is in EDN, Jepsen's format, and the report shows these values as text.

    The events are numbered, so that the checker's verdict can refer to them.

    Raises:
        ResultsWriteError: The results cannot be written.
        OSError: The file cannot be read.
        HistoryError: The file does not contain a valid history.
    """
    folder = RunFolder(results_dir, IMPORTED_RUNS_FOLDER, file.stem)
    copy = folder.path / HISTORY_FILE
    try:
        try:
            convert(file, copy, format_, "jsonl", allow_torn_tail=allow_torn_tail, fields=fields)
            events = read_json_lines(copy)
        except HistoryError:
            copy = copy.with_suffix(".edn")
            convert(file, copy, format_, "edn", allow_torn_tail=allow_torn_tail, fields=fields)
            events = load_json_serializable_events(copy)
    except (OSError, HistoryError):
        shutil.rmtree(folder.path)
        raise
    _write_history_file(folder, [{"i": index, **event} for index, event in enumerate(events)])
    return folder, copy


def write_report_for_imported_history(
    folder: RunFolder, file: Path, verdict: Verdict, guarantee: str, command: str, *, has_only_completions: bool = False
) -> Path:
    """Writes the result files and the report for an imported history. Returns the report's path.

    Raises `OSError` if a file cannot be written.
    """
    events = read_json_lines(folder.path / HISTORY_FILE)
    _normalize_timestamps(events)
    _write_history_file(folder, events)
    count_by_type = Counter(event["type"] for event in events)
    outcome = OUTCOME_BY_VERDICT[verdict.verdict]
    evidence = verdict.explanation or verdict.reason or guarantee
    if outcome == Outcome.VIOLATION:
        check, reason = Check.HISTORY, f"safety: {evidence}"
    else:
        check, reason = Check.MESSAGE_ONLY, evidence
    folder.write_json("checks/history.json", verdict.as_dict())
    folder.write_json(
        "run.json",
        {
            "version": RUN_FILE_VERSION,
            "history_of": str(file),
            "has_only_completions": has_only_completions,
            "outcome": outcome,
            "reasons": [reason],
            "findings": [Finding(outcome, check, verdict.rule, promise=guarantee, evidence=evidence)],
            "explanation": verdict.explanation,
            "workload": [verdict.model],
            "plan": {"workloads": [verdict.model]},
            "operations": {
                "ok": count_by_type["ok"],
                "fail": count_by_type["fail"],
                "info": count_by_type["invoke"] - count_by_type["ok"] - count_by_type["fail"],
            },
            "command": command,
            "phase": "reported",
        },
    )
    write_csv_and_parquet_tables(folder.path)
    if outcome == Outcome.VIOLATION:
        write_counterexample(folder.path)
    report = write_report(folder.path)
    folder.update_latest_links(outcome)
    write_run_index_page(folder.out)
    return report


def _normalize_timestamps(events: list[dict[str, Any]]) -> None:
    """Gives each event a time `t` in whole nanoseconds from the start of the history.

    An event without a timestamp gets the time of the previous event. If no event has one, they are spaced evenly.
    """
    timestamps = [event["t"] for event in events if isinstance(event.get("t"), int | float)]
    if not timestamps:
        for index, event in enumerate(events):
            event["t"] = index * DEFAULT_EVENT_INTERVAL_NS
        return
    first_timestamp = min(timestamps)
    origin = first_timestamp if first_timestamp > MAX_RELATIVE_START_NS else 0
    time_ns = 0
    for event in events:
        if isinstance(event.get("t"), int | float):
            time_ns = round(event["t"] - origin)
        event["t"] = time_ns


def _write_history_file(folder: RunFolder, events: list[dict[str, Any]]) -> None:
    (folder.path / HISTORY_FILE).write_bytes(b"".join(msgspec.json.encode(event) + b"\n" for event in events))
