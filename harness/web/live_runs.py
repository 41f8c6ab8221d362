"""All runs of a results folder as they are now. Only what has changed since the last question is read again."""

from __future__ import annotations

import os
import time
from collections import Counter
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.campaigns.failure_groups import JOURNAL_FILE, METADATA_FILE, read_campaign_outline
from splitbrain.harness.reports.run_index import UNFINISHED, RunIndex, RunIndexRow
from splitbrain.harness.util.files import JSON_READ_ERRORS

LIVELY = 20.0  # seconds: a run that has written nothing for so long is not under way any more
TAIL = 8192  # bytes of a history in which its last event stands


class Underway(msgspec.Struct, frozen=True):
    """A run or a campaign that goes on."""

    name: str
    says: str
    share: float | None = None  # of what there is to do


class LiveRunIndex(RunIndex):
    """The runs below a folder, and what is being done there at the moment."""

    def __init__(self, results: Path) -> None:
        super().__init__(results)
        # How far each was read: bytes, runs, seconds that were spent.
        self._journals: dict[Path, tuple[int, int, float]] = {}

    def underway(self) -> list[Underway]:
        """What is being done at the moment."""
        unfinished = [entry for entry in self.list_runs() if entry.outcome == UNFINISHED]
        runs = [(entry.campaign, told) for entry in unfinished if (told := _run(self.results / entry.run, entry))]
        lively = {campaign for campaign, _ in runs}
        folders = [place.parent for place in self.results.glob(f"*/{METADATA_FILE}") if not place.parent.is_symlink()]
        campaigns = [self._campaign(each) for each in folders if each.name in lively or _is_lively(each)]
        return [*filter(None, campaigns), *(told for _, told in runs)]

    def _campaign(self, folder: Path) -> Underway | None:
        """One that goes on: how much of its runs, or of its time, is over. Its journal may have a million lines: only new ones are read."""
        read, done, spent = self._journals.get(folder, (0, 0, 0.0))
        last = b""
        try:
            facts = read_campaign_outline(folder)
            with (folder / JOURNAL_FILE).open("rb") as journal:
                journal.seek(read)
                for line in journal:
                    if line.endswith(b"\n"):
                        read, done, last = read + len(line), done + 1, line
            spent = msgspec.json.decode(last, type=dict[str, Any])["at"] if last else spent
        except (*JSON_READ_ERRORS, KeyError):
            return None
        self._journals[folder] = read, done, spent
        if facts.ended:
            return None
        share = (
            spent / facts.budget_seconds
            if facts.budget_seconds
            else done / facts.planned_jobs
            if facts.planned_jobs
            else None
        )
        says = (
            f"{done} of {facts.planned_jobs} runs"
            if facts.planned_jobs and not facts.budget_seconds
            else f"{done} runs"
        )
        return Underway(folder.name, says, share)


def _is_lively(folder: Path) -> bool:
    """Whether something was written there a moment ago."""
    try:
        return time.time() - max(each.stat().st_mtime for each in (folder, *folder.iterdir())) < LIVELY
    except OSError:
        return False


def _run(folder: Path, entry: RunIndexRow) -> Underway | None:
    if not _is_lively(folder):
        return None
    says = f"{entry.build} on {entry.cluster}, seed {entry.seed}"
    try:
        with (folder / "history.jsonl").open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL))
            last = msgspec.json.decode(file.read().splitlines()[-2], type=dict[str, Any])
        says += f": {last['i'] + 1:,} events in {last['t'] / 1e9:.0f} s"
    except (*JSON_READ_ERRORS, IndexError, KeyError, TypeError):
        pass  # it has asked for nothing yet
    return Underway(entry.name, says)


def kinds(entries: list[RunIndexRow]) -> list[tuple[str, int]]:
    """The kinds of violations, the most frequent first."""
    return Counter(each.kind for each in entries if each.outcome == "violation").most_common(12)


def trends(entries: list[RunIndexRow]) -> list[tuple[str, list[RunIndexRow]]]:
    """The last runs of each build in the order in which they were made; the build that was run last comes first."""
    by_build: dict[str, list[RunIndexRow]] = {}
    for each in sorted(entries, key=lambda each: each.name, reverse=True):
        by_build.setdefault(each.build, []).append(each)
    return [(build, runs[:40][::-1]) for build, runs in list(by_build.items())[:20]]
