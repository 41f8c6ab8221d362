"""Reads the history of a results folder. The pages, `serve`, `triage`, bisections and `runs()` all get it from here.

A night that has ended has two files for it, which `[keep]` never deletes: findings.json and runs.parquet. For a night
that has not ended, or that release 1.2 or an earlier one made, their content is derived from its journal. That takes a
while, so the result is cached. The night's own files are never changed.
"""

from __future__ import annotations

import contextlib
import functools
import tempfile
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq
from msgspec.structs import replace

from splitbrain.harness.campaigns.compare.comparison_file import read_comparison
from splitbrain.harness.campaigns.compare.comparison_result import Comparison
from splitbrain.harness.campaigns.failure_groups import (
    COMPARISONS_FOLDER,
    JOURNAL_FILE,
    METADATA_FILE,
    SUMMARY_FILE,
    CampaignSummary,
    list_earlier_campaign_folders,
    read_campaign_summary,
)
from splitbrain.harness.campaigns.history.night_counts import count_combinations, summarize_comparisons
from splitbrain.harness.campaigns.history.seed_table import (
    OPTIONAL_COLUMNS,
    SEED_SCHEMA,
    SEED_TABLE_FILE,
    write_seed_table,
)
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata, read_campaign_metadata, read_journal
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.migrations.nights import read_markdown_verdict
from splitbrain.harness.reports.stored_run import try_read_stored_run
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.files import JSON_READ_ERRORS, write_atomically

MAX_EARLIER_NIGHTS = 60
CACHE_FOLDER = ".history"  # in the results folder; it can be deleted at any time
CACHE_VERSION = 3  # Increase it whenever you change what is derived from a journal.
MAX_REMEMBERED_NIGHTS = 2_000

_FileState = tuple[int, int] | None  # its size and mtime, or None if it is missing


def list_night_folders(results: Path) -> list[Path]:
    """Returns the folders of all campaigns. In CI, that of an earlier night may have only its findings.json."""
    return sorted(
        folder
        for folder in results.iterdir()
        if not folder.is_symlink() and any(_read_file_state(folder / name) for name in (METADATA_FILE, SUMMARY_FILE))
    )


def read_nights(results: Path) -> tuple[list[CampaignSummary], list[Path]]:
    """Returns the nights of all campaigns, the newest first, and the folders of those that cannot be read."""
    nights = {folder: read_night(folder) for folder in list_night_folders(results)}
    readable = sorted(filter(None, nights.values()), key=lambda night: (night.began, night.folder), reverse=True)
    return readable, [folder for folder, night in nights.items() if night is None]


def read_earlier_nights(folder: Path, name: str, limit: int | None = MAX_EARLIER_NIGHTS) -> Iterator[CampaignSummary]:
    """Yields the nights of this campaign that began before the one in `folder` and have ended, the newest first."""
    for earlier in list_earlier_campaign_folders(folder, name)[::-1][:limit]:
        if (earlier / SUMMARY_FILE).exists() and (night := read_night(earlier)) and night.ended:
            yield night


def read_night(folder: Path) -> CampaignSummary | None:
    """Returns None if the folder has neither a readable summary nor a readable journal."""
    states = tuple(_read_file_state(folder / name) for name in (SUMMARY_FILE, METADATA_FILE, JOURNAL_FILE))
    return _read_unchanged_night(folder, states)


@functools.lru_cache(maxsize=MAX_REMEMBERED_NIGHTS)
def _read_unchanged_night(folder: Path, _states: tuple[_FileState, ...]) -> CampaignSummary | None:
    stored = None
    with contextlib.suppress(*JSON_READ_ERRORS):
        stored = read_campaign_summary(folder)
    if stored and stored.outcome:
        return stored
    derived = _read_derived_night(folder)
    if derived is None:
        return stored
    night = derived[0]
    if stored is None:
        return night
    kept = {name: getattr(night, name) for name in ("combinations", "comparisons", "outcome", "headline")}
    return replace(stored, **kept)


def read_seed_table(folder: Path) -> pa.Table | None:
    """Returns a night's rows with the columns of `SEED_SCHEMA`, or None if it has neither a table nor a journal."""
    # The table of a night that has not ended lags behind its journal.
    if (folder / SUMMARY_FILE).exists() and (table := _read_table(folder / SEED_TABLE_FILE)) is not None:
        return table
    derived = _read_derived_night(folder)
    return derived[1] if derived else None


def _read_table(path: Path) -> pa.Table | None:
    """Returns None if it is missing or damaged, or lacks today's columns."""
    try:
        with path.open("rb") as file:
            table = pq.ParquetFile(file).read(use_threads=False)
    except (OSError, pa.ArrowException):
        return None
    for name in sorted(set(OPTIONAL_COLUMNS).difference(table.column_names)):
        table = table.append_column(name, pa.nulls(len(table), SEED_SCHEMA.field(name).type))
    return table.select(SEED_SCHEMA.names) if set(table.column_names) >= set(SEED_SCHEMA.names) else None


def _read_file_state(path: Path) -> _FileState:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_size, status.st_mtime_ns


def _read_derived_night(folder: Path) -> tuple[CampaignSummary, pa.Table] | None:
    journal_bytes, _ = _read_file_state(folder / JOURNAL_FILE) or (0, 0)
    has_ended = (folder / SUMMARY_FILE).exists()
    cache = folder.parent / CACHE_FOLDER / folder.name
    stem = f"{CACHE_VERSION}-{journal_bytes}-{'ended' if has_ended else 'open'}"
    if cached := _read_cached_night(cache / stem):
        return cached
    metadata = read_campaign_metadata(folder)
    if metadata is None:
        return None
    with contextlib.suppress(OSError):
        cache.mkdir(parents=True, exist_ok=True)
        for outdated in (*cache.glob("*.json"), *cache.glob("*.parquet")):
            outdated.unlink(missing_ok=True)
        _derive_night(folder, metadata, cache / stem)
        if cached := _read_cached_night(cache / stem):
            return cached
    # The results may belong to another user, or lie on a full disk.
    with tempfile.TemporaryDirectory(prefix="splitbrain-history-") as temporary, contextlib.suppress(OSError):
        _derive_night(folder, metadata, Path(temporary, stem))
        return _read_cached_night(Path(temporary, stem))
    return None


def _read_cached_night(stem: Path) -> tuple[CampaignSummary, pa.Table] | None:
    try:
        night = msgspec.json.decode(stem.with_suffix(".json").read_bytes(), type=CampaignSummary)
    except JSON_READ_ERRORS:
        return None
    table = _read_table(stem.with_suffix(".parquet"))
    return None if table is None else (night, table)


def _derive_night(folder: Path, metadata: CampaignMetadata, stem: Path) -> None:
    """Writes what the journal says. The summary has no groups, since those depend on the marks of that night."""
    jobs = [job for job in read_journal(folder) if job.cell < len(metadata.cells)]
    results = CampaignResults(metadata.cells, folder)
    for job in jobs:
        _add_build_identity(job.record, Path(job.record.run))
        results.add_job_result(job)
    outcome, headline = read_markdown_verdict(folder) if metadata.ended else (None, "")
    night = CampaignSummary(
        began=metadata.began,
        revision=metadata.revision,
        runs=results.run_count,
        groups=[],
        folder=folder.name,
        ended=False,
        outcome=outcome,
        headline=headline,
        combinations=count_combinations(metadata, results),
        comparisons=summarize_comparisons(metadata, _read_comparisons(folder, metadata)),
    )
    write_seed_table(stem.with_suffix(".parquet"), metadata, results, jobs)
    write_atomically(stem.with_suffix(".json"), msgspec.json.encode(night).decode())


def _add_build_identity(record: RunResult, run_folder: Path) -> None:
    """Until release 1.2, only a run's own folder said which code it had tested."""
    if record.run and not record.build_identity and (stored := try_read_stored_run(run_folder)):
        record.build_identity = stored.build_identity


def _read_comparisons(folder: Path, metadata: CampaignMetadata) -> list[Comparison]:
    """A resumed night repeats all its comparisons, so the last ones count. Without all, their cells are unknown."""
    count = sum(bool(cell.against) for cell in metadata.cells)
    paths = sorted(folder.glob(f"{COMPARISONS_FOLDER}/*/compare.json"))[-count:] if count and metadata.ended else []
    comparisons = []
    for path in paths:
        with contextlib.suppress(*JSON_READ_ERRORS):
            comparison = read_comparison(path)
            for record in comparison.runs:
                _add_build_identity(record, path.parent / Path(record.run).name)
            comparisons.append(comparison)
    return comparisons if len(comparisons) == count else []
