"""A history from elsewhere as a run of its own, so that its page can be drawn: `check --report`.

Jepsen's and Porcupine's users get the same picture as those whose run this was: the operations that are impossible together, and all others
about them.
"""

from __future__ import annotations

import shutil
from collections import Counter
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checker import HistoryError, Verdict
from splitbrain.checker.formats.convert import convert, load_events_for_json
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.reports.run_index import write_index
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.tables import write_tables
from splitbrain.harness.run_dir import RunFolder

NAME = "checked"  # the folder below the results
HISTORY = "history.jsonl"
OUTCOMES = {"valid": "pass", "invalid": "violation", "unknown": "inconclusive"}
STEP = 1_000_000  # ns between two events of a history without times
LONGEST = 10 * 86_400 * 10**9  # ns: what begins later counts from 1970, and not from its own start


def import_history(file: Path, out: Path, format_: str | None, *, allow_torn_tail: bool) -> tuple[RunFolder, Path]:
    """Copies the history into a folder of its own, each event with a number, by which the verdict on it names operations.

    Also returns the copy to be judged. JSON has no sets, nor maps with numbers as keys: a history with these is judged as EDN, and drawn with
    their texts.

    Raises:
        StoreError, OSError: the results cannot be written, or the file cannot be read.
        HistoryError: it is no history.
    """
    folder = RunFolder(out, NAME, file.stem)
    copy = folder.path / HISTORY
    try:
        try:
            convert(file, copy, format_, "jsonl", allow_torn_tail=allow_torn_tail)
            events = read_json_lines(copy)
        except HistoryError:
            copy = copy.with_suffix(".edn")
            convert(file, copy, format_, "edn", allow_torn_tail=allow_torn_tail)
            events = load_events_for_json(copy)
    except (OSError, HistoryError):
        shutil.rmtree(folder.path)
        raise
    _write(folder, [{"i": place, **event} for place, event in enumerate(events)])
    return folder, copy


def write_imported_report(folder: RunFolder, file: Path, verdict: Verdict, promise: str, command: str) -> Path:
    """Draws the page of what was found, and returns it. Raises OSError."""
    events = read_json_lines(folder.path / HISTORY)
    _write(folder, _timed(events))
    types = Counter(event["type"] for event in events)
    outcome = OUTCOMES[verdict.verdict]
    says = verdict.explanation or verdict.reason or promise
    check = "history" if outcome == "violation" else "said"
    folder.write_json("checks/history.json", verdict.as_dict())
    folder.write_json(
        "run.json",
        {
            "history_of": str(file),
            "outcome": outcome,
            "reasons": [f"safety: {says}" if outcome == "violation" else says],
            "findings": [Finding(outcome, check, verdict.rule, promise=promise, evidence=says)],
            "explanation": verdict.explanation,
            "workload": [verdict.model],
            "plan": {"workloads": [verdict.model]},
            "operations": {
                "ok": types["ok"],
                "fail": types["fail"],
                "info": types["invoke"] - types["ok"] - types["fail"],
            },
            "command": command,
            "phase": "reported",
        },
    )
    write_tables(folder.path)
    if outcome == "violation":
        write_counterexample(folder.path)
    page = write_report(folder.path)
    folder.update_latest_links(outcome)
    write_index(folder.out)
    return page


def _timed(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Each event with a time in whole ns: its own, from the first one on if that is of a calendar; or that of the one before."""
    times = [event["t"] for event in events if isinstance(event.get("t"), int | float)]
    first = min(times, default=0) if min(times, default=0) > LONGEST else 0
    last = 0
    for place, event in enumerate(events):
        time = event.get("t")
        last = round(time - first) if isinstance(time, int | float) else last if times else place * STEP
        event["t"] = last
    return events


def _write(folder: RunFolder, events: list[dict[str, Any]]) -> None:
    (folder.path / HISTORY).write_bytes(b"".join(msgspec.json.encode(event) + b"\n" for event in events))
