"""Finds the unfinished runs and campaigns (batches of runs) in a results folder, and estimates their progress."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from splitbrain.harness.campaigns.failure_groups import (
    JOURNAL_FILE,
    METADATA_FILE,
    SUMMARY_FILE,
    read_basic_campaign_info,
)
from splitbrain.harness.reports.index_row import RunIndexRow
from splitbrain.harness.reports.run_index import UNFINISHED, RunIndex
from splitbrain.harness.util.files import JSON_READ_ERRORS
from splitbrain.harness.util.units import SECOND

# The longest time that an unfinished run may go without writing to its files before it is presumed killed.
MAX_IDLE_SECONDS = 20.0
# The number of bytes to read from the end of a history file to find its last complete event.
HISTORY_TAIL_BYTES = 8192


class WorkInProgress(msgspec.Struct, frozen=True):
    """The progress of an unfinished test run or campaign (a batch of runs)."""

    name: str
    status: str = msgspec.field(name="says")
    fraction_done: float | None = msgspec.field(name="share", default=None)


class _JournalPosition(NamedTuple):
    """Remembers how much of a campaign's list of finished runs (runs.jsonl) has been read."""

    offset: int = 0
    finished_runs: int = 0
    elapsed_seconds: float = 0.0


class LiveRunIndex(RunIndex):
    """An index of runs that also lists the runs and campaigns in progress."""

    def __init__(self, results: Path) -> None:
        super().__init__(results)
        self._journal_positions: dict[Path, _JournalPosition] = {}

    def select_active_runs(self, runs: list[RunIndexRow]) -> list[RunIndexRow]:
        return [run for run in runs if run.outcome == UNFINISHED and _was_written_recently(self.results / run.run)]

    def list_work_in_progress(self) -> list[WorkInProgress]:
        """Returns the active campaigns, followed by the active runs."""
        active_runs = self.select_active_runs(self.list_runs())
        campaigns_with_active_runs = {run.campaign for run in active_runs}
        campaigns = []
        for metadata_path in self.results.glob(f"*/{METADATA_FILE}"):
            folder = metadata_path.parent
            if folder.is_symlink() or (folder / SUMMARY_FILE).exists():
                continue
            is_active = folder.name in campaigns_with_active_runs or _was_written_recently(folder)
            if is_active and (progress := self._read_campaign_progress(folder)):
                campaigns.append(progress)
        return [*campaigns, *(_read_run_progress(self.results / run.run, run) for run in active_runs)]

    def _read_campaign_progress(self, folder: Path) -> WorkInProgress | None:
        """Returns the progress of a running campaign, or None if it has ended or its files cannot be read."""
        try:
            outline = read_basic_campaign_info(folder)
            position = _advance_journal(folder / JOURNAL_FILE, self._journal_positions.get(folder, _JournalPosition()))
        except (*JSON_READ_ERRORS, KeyError):
            return None
        self._journal_positions[folder] = position
        if outline.ended:
            return None
        finished = position.finished_runs
        if outline.budget_seconds:
            return WorkInProgress(folder.name, f"{finished} runs", position.elapsed_seconds / outline.budget_seconds)
        if planned := outline.planned_jobs:
            return WorkInProgress(folder.name, f"{finished} of {planned} runs", finished / planned)
        return WorkInProgress(folder.name, f"{finished} runs")


def _advance_journal(path: Path, position: _JournalPosition) -> _JournalPosition:
    """Counts the runs that were added to runs.jsonl after `position`.

    Only the new lines are read, because the file may have a million lines.
    """
    offset, finished_runs, elapsed_seconds = position
    last_line = None
    with path.open("rb") as journal:
        journal.seek(offset)
        for line in journal:
            if line.endswith(b"\n"):
                offset += len(line)
                finished_runs += 1
                last_line = line
    if last_line is not None:
        elapsed_seconds = msgspec.json.decode(last_line, type=dict[str, Any])["at"]
    return _JournalPosition(offset, finished_runs, elapsed_seconds)


def _was_written_recently(folder: Path) -> bool:
    try:
        last_write = max(path.stat().st_mtime for path in (folder, *folder.iterdir()))
    except OSError:
        return False
    return time.time() - last_write < MAX_IDLE_SECONDS


def _read_run_progress(folder: Path, run: RunIndexRow) -> WorkInProgress:
    status = f"{run.build} on {run.cluster}, seed {run.seed}"
    try:
        with (folder / "history.jsonl").open("rb") as history:
            history.seek(max(0, history.seek(0, os.SEEK_END) - HISTORY_TAIL_BYTES))
            # Read the second-to-last line of the history, because the run may still be writing the last one.
            event = msgspec.json.decode(history.read().splitlines()[-2], type=dict[str, Any])
        status += f": {event['i'] + 1:,} events in {event['t'] / SECOND:.0f} s"
    except (*JSON_READ_ERRORS, IndexError, KeyError, TypeError):
        pass  # The run has not recorded any operations yet.
    return WorkInProgress(run.name, status)
