"""Stores a campaign's progress on disk, so that a killed campaign can resume without losing or repeating jobs.

`campaign.json` describes what to run, and with which code. `runs.jsonl` gets one line for each finished job. Format
version 1 kept both in `campaign.json`. A campaign in that format can still be read, but it cannot be resumed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import msgspec

from splitbrain.harness.campaigns.failure_groups import JOURNAL_FILE, METADATA_FILE
from splitbrain.harness.campaigns.jobs import JobResult, format_failures
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.migrations.decoding import decode_upgraded, decode_versioned, read_version
from splitbrain.harness.migrations.nights import upgrade_campaign_metadata, upgrade_job_result
from splitbrain.harness.util.files import JSON_DECODE_ERRORS, JSON_READ_ERRORS, write_atomically

METADATA_VERSION = 3  # It is that of the journal too.
READABLE_VERSIONS = (2, METADATA_VERSION)


class CampaignMetadata(msgspec.Struct, frozen=True):
    """The contents of campaign.json."""

    version: int
    campaign: str
    file: str
    digest: str
    began: str  # The campaign's start time in UTC, which the folder's name uses too.
    cells: tuple[Cell, ...]
    # The number of planned jobs. It leaves out tests that have no fixed number of seeds and run until the time is up.
    planned_jobs: int = msgspec.field(name="asked")
    revision: str = ""  # of Splitbrain, and so of the built-in store
    dirty: bool = False  # whether the built-in store had uncommitted changes
    known_failures_file: str = msgspec.field(default="", name="known")
    budget_seconds: float = msgspec.field(default=0.0, name="seconds")  # 0 means that there is no time budget.
    ended: bool = False
    splitbrain_version: str = ""  # Earlier releases did not record it.
    regressions_file: str = ""  # absolute; empty if the campaign names none
    lacks_regressions_file: bool = False  # when it began
    repairs: tuple[str, ...] = ()  # sentences about what it has pruned, set aside or closed before its first run
    is_abandoned: bool = False  # A later night has closed it.
    may_be_pruned: bool = False  # Releases up to 1.4 have promised to delete nothing without `[keep]`.

    def describe_splitbrain(self) -> str:
        """Returns a text such as "1.0.0, revision 9f0248c7817d". An installed Splitbrain has no revision.

        If the built-in store is tested, the revision is shown as that of its build instead.
        """
        parts = [self.splitbrain_version] if self.splitbrain_version else []
        if self.revision and all(cell.plan.system != BUILTIN for cell in self.cells):
            parts.append(f"revision {self.revision[:12]}")
        return ", ".join(parts) or "unknown version"


def read_campaign_metadata(folder: Path) -> CampaignMetadata | None:
    """Returns the metadata in a campaign's folder, or None if it is missing, damaged, or from another version."""
    try:
        content = (folder / METADATA_FILE).read_bytes()
        metadata = decode_versioned(content, CampaignMetadata, METADATA_VERSION, upgrade_campaign_metadata)
    except JSON_READ_ERRORS:
        return None
    return metadata if metadata.version in READABLE_VERSIONS else None


def write_campaign_metadata(folder: Path, metadata: CampaignMetadata) -> None:
    content = msgspec.json.format(msgspec.json.encode(metadata), indent=1).decode()
    write_atomically(folder / METADATA_FILE, f"{content}\n")


def read_journal(folder: Path) -> Iterator[JobResult]:
    """Yields the results of a campaign's finished jobs, in the order in which they finished."""
    decode = _choose_journal_decoder(folder)
    with contextlib.suppress(FileNotFoundError), (folder / JOURNAL_FILE).open("rb") as file:
        for line in file:
            try:
                result = decode(line)
            except JSON_DECODE_ERRORS:
                # A kill or a power cut can leave a line half written. The line is skipped, so its job runs again.
                continue
            if result.record.run:
                # The journal has absolute paths, but the campaign's folder may have been moved since.
                result.record.run = str(folder / Path(result.record.run).name)
            yield result


def _choose_journal_decoder(folder: Path) -> Callable[[bytes], JobResult]:
    with contextlib.suppress(*JSON_READ_ERRORS):
        if read_version((folder / METADATA_FILE).read_bytes()) >= METADATA_VERSION:
            return msgspec.json.Decoder(JobResult).decode
    upgrade = partial(upgrade_job_result, format_failures=format_failures)
    return partial(decode_upgraded, record=JobResult, upgrade=upgrade)


class Journal:
    """Appends job results to the runs.jsonl of a campaign."""

    def __init__(self, folder: Path) -> None:
        path = folder / JOURNAL_FILE
        if path.exists():
            # A killed campaign may have left a partial last line. Remove it, or the next result would be appended to it
            # and be unreadable too.
            complete_length = path.read_bytes().rfind(b"\n") + 1
            with path.open("r+b") as file:
                file.truncate(complete_length)
        self._file = path.open("ab")

    def append_result(self, result: JobResult) -> None:
        """Writes and flushes a result, so that it survives if this process is killed."""
        self._file.write(msgspec.json.encode(result) + b"\n")
        self._file.flush()

    def close(self) -> None:
        self._file.close()
