"""Lists all runs in a results folder, and writes that list as index.html and runs.parquet.

Failed runs come first, and within each outcome the newest run comes first. Only the run.json of each run is read.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import os
from collections import Counter
from collections.abc import Iterable, Sequence
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

import msgspec

from splitbrain.harness.diagnosis.conditions import omit_secret_settings
from splitbrain.harness.diagnosis.findings import Finding, worst_outcome
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures, select_failures
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.index_row import RunIndexRow
from splitbrain.harness.reports.run_facts import RunFacts
from splitbrain.harness.reports.stored_run import StoredRun, read_stored_run
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.reports.text.outcome import OUTCOME_LABELS, format_root_cause
from splitbrain.harness.run_dir import CAMPAIGN_SUMMARY_FILE
from splitbrain.harness.util.files import (
    JSON_DECODE_ERRORS,
    JSON_READ_ERRORS,
    format_path_as_valid_unicode,
    lock_folder,
    write_atomically,
)
from splitbrain.harness.util.own_files import choose_page_path
from splitbrain.harness.util.program_name import PROGRAM

CACHE_FILE = ".runs"  # This file caches the rows of the index, and can be deleted at any time.
# The version of the cached rows. Increase it whenever you change how a row is computed from run.json.
CACHE_VERSION = 6
# The page has this many of the newest runs that passed, and as many of the others. A browser stalls on many more.
MAX_LISTED_RUNS = 1_000
UNFINISHED = "unfinished"
"""The index shows this outcome for a run that is still in progress, or that was killed before its analysis."""
OUTCOME_ORDER = (Outcome.VIOLATION, Outcome.INFRASTRUCTURE, Outcome.INCONCLUSIVE, UNFINISHED, Outcome.PASS)
FILTER_FIELDS = {
    "outcome": "outcome",
    "build": "build",
    "identity": "build_id",
    "cluster": "cluster",
    "workload": "workloads",
    "fault": "faults",
    "campaign": "campaign",
}
"""This maps the label of each filter on the page to the field of `RunIndexRow` that the filter tests."""
FOLDER_TIME_FORMAT = "%Y%m%dT%H%M%S.%fZ"


class FilterDropdown(NamedTuple):
    """A dropdown that filters the list of runs by one field."""

    label: str
    field: str
    options: list[str]


class _CachedRow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A cached row of the run list. It is valid while the mtimes of run.json and of the run's folder stay the same.

    The folder's mtime is needed to notice a new report. The report is written after run.json, and the row links to it.
    """

    metadata_mtime_ns: int
    folder_mtime_ns: int
    row: RunIndexRow | None


class _CachedGroup(msgspec.Struct, frozen=True, array_like=True):
    """The rows of the runs in one folder. Those of a night that has ended are valid while its mtime stays the same."""

    ended_mtime_ns: int | None
    rows: dict[str, _CachedRow]


class RunIndex:
    """Lists the runs in a results folder. A shared cache file avoids rereading the runs that have not changed."""

    def __init__(self, results: Path) -> None:
        self.results = results.absolute()
        self._cache = _read_index_cache(self.results / CACHE_FILE)

    def list_runs(self) -> list[RunIndexRow]:
        """Scans the results folder, and returns a summary of each run. Failed runs come first, then the newest."""
        fresh_cache = {folder: self._refresh_group(folder) for folder in _list_real_subfolders(str(self.results))}
        if fresh_cache != self._cache:
            _write_index_cache(self.results / CACHE_FILE, fresh_cache)
        self._cache = fresh_cache
        rows = [cached.row for group in fresh_cache.values() for cached in group.rows.values() if cached.row]
        rows.sort(key=lambda row: row.name, reverse=True)
        return sorted(rows, key=lambda row: OUTCOME_ORDER.index(row.outcome))

    def _refresh_group(self, folder: str) -> _CachedGroup:
        cached = self._cache.get(folder, _CachedGroup(None, {}))
        ended_mtime_ns = None
        with contextlib.suppress(OSError):
            if Path(folder, CAMPAIGN_SUMMARY_FILE).exists():
                ended_mtime_ns = Path(folder).stat().st_mtime_ns
        if ended_mtime_ns is not None and ended_mtime_ns == cached.ended_mtime_ns:
            return cached
        rows = ((run, self._refresh_row(run, cached.rows.get(run))) for run in _list_real_subfolders(folder))
        return _CachedGroup(ended_mtime_ns, {run: row for run, row in rows if row})

    def _refresh_row(self, run_folder: str, cached_row: _CachedRow | None) -> _CachedRow | None:
        # This method uses strings and `os` for speed. With `Path`, listing ten thousand runs would take twice as long.
        metadata_path = f"{run_folder}/run.json"
        try:
            mtimes_ns = os.stat(metadata_path).st_mtime_ns, os.stat(run_folder).st_mtime_ns  # noqa: PTH116
        except OSError:
            # The run has not written its run.json yet, or it has just been deleted.
            return None
        if cached_row and (cached_row.metadata_mtime_ns, cached_row.folder_mtime_ns) == mtimes_ns:
            return cached_row
        return _CachedRow(*mtimes_ns, _read_index_row(Path(run_folder), self.results))


def write_run_index_page(results: Path) -> Path:
    """Writes index.html and runs.parquet for all runs at <results>/<group>/<run>/, and returns the page's path.

    Raises:
        OSError: The results folder cannot be written.
    """
    from splitbrain.harness.reports.index_table import write_runs_table  # It is slow to import.

    # Several processes may update the index at once. The lock ensures that the last writer has seen all finished runs.
    with lock_folder(results, wait=True):
        rows = RunIndex(results).list_runs()
        write_runs_table(results, rows)
        return write_atomically(find_index_page(results), render_index_page(rows, results))


def find_index_page(results: Path) -> Path:
    return choose_page_path(results / "index.html", "Splitbrain runs")


def find_nights_page(results: Path) -> Path:
    """Campaigns write it."""
    return choose_page_path(results / "nights.html", "Splitbrain nights")


def _select_listed_runs(rows: list[RunIndexRow]) -> list[RunIndexRow]:
    """Takes the newest of each outcome, and of each failure, so that no frequent one displaces a rare one."""
    counts: Counter[str] = Counter()
    seen, listed = set(), []
    for row in sorted(rows, key=attrgetter("name"), reverse=True):
        counts[row.outcome] += 1
        if counts[row.outcome] <= MAX_LISTED_RUNS or (row.outcome, row.kind, row.signature) not in seen:
            seen.add((row.outcome, row.kind, row.signature))
            listed.append(row)
    return sorted(listed, key=lambda row: OUTCOME_ORDER.index(row.outcome))


def render_index_page(rows: list[RunIndexRow], results: Path) -> str:
    listed = _select_listed_runs(rows)
    return render_html_page(
        "run_index.html",
        worst_outcome(Outcome(outcome) for outcome in {row.outcome for row in rows} - {UNFINISHED}),
        scripts=["run_index.js"],
        title="Splitbrain runs",
        program=PROGRAM,
        outcome_counts=count_outcomes(rows),
        outcome_labels={**OUTCOME_LABELS, UNFINISHED: "Unfinished"},
        dropdowns=build_filter_dropdowns(listed),
        runs=listed,
        unlisted_count=len(rows) - len(listed),
        nights_page=page.name if (page := find_nights_page(results)).is_file() else "",
        night_pages=find_night_pages(listed, results),
    )


def find_night_pages(rows: Iterable[RunIndexRow], results: Path) -> dict[str, str]:
    """Returns the relative URL of the page of each campaign or comparison that the runs belong to."""
    return {
        name: quote(f"{name}/{page}")
        for name in {row.campaign for row in rows}
        for page in ("index.html", "compare.html")
        if (results / name / page).is_file()
    }


def count_outcomes(rows: Iterable[RunIndexRow]) -> dict[str, int]:
    """Returns the number of runs with each outcome, in the order in which the index lists the outcomes."""
    counts = Counter(row.outcome for row in rows)
    return {outcome: counts[outcome] for outcome in OUTCOME_ORDER}


def build_filter_dropdowns(rows: Sequence[RunIndexRow]) -> list[FilterDropdown]:
    dropdowns = []
    for label, field in FILTER_FIELDS.items():
        cells = set(map(attrgetter(field), rows))
        options = {option for cell in cells for option in cell.split(", ") if option}
        dropdowns.append(FilterDropdown(label, field, sorted(options)))
    return dropdowns


def format_start_time(folder_name: str) -> str:
    """Returns the start time that is encoded in the name of a run's folder, or "" if the name has no time."""
    try:
        start = dt.datetime.strptime(folder_name.split("-", 1)[0], FOLDER_TIME_FORMAT).replace(tzinfo=dt.UTC)
    except ValueError:
        return ""
    return f"{start:%Y-%m-%d %H:%M:%S} UTC"


def _list_real_subfolders(folder: str) -> list[str]:
    """Lists the subfolders of a folder. Symbolic links such as `latest` are skipped, so that no run appears twice."""
    try:
        with os.scandir(folder) as entries:
            return [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    except OSError:
        return []


def _read_index_cache(path: Path) -> dict[str, _CachedGroup]:
    try:
        version, cache = msgspec.msgpack.decode(path.read_bytes(), type=tuple[int, dict[str, _CachedGroup]])
    except JSON_READ_ERRORS:
        return {}
    if version == CACHE_VERSION:
        return cache
    return {}


def _write_index_cache(path: Path, cache: dict[str, _CachedGroup]) -> None:
    """Saves the cached rows of the list of runs. Errors are ignored, because they only make the next listing slower."""
    with contextlib.suppress(OSError, UnicodeEncodeError):
        write_atomically(path, msgspec.msgpack.encode((CACHE_VERSION, cache)))


def _read_index_row(folder: Path, results: Path) -> RunIndexRow | None:
    """Builds a row from a run.json, or returns None if the file is gone. A value of a wrong type counts as missing."""
    try:
        stored = read_stored_run(folder, skips_damage=True)
        build = stored.plan.builds_name if stored.plan.tests_other_build else stored.build_name
        problem = f"it is still running, or stopped in the phase {stored.phase!r}"
    except OSError:
        return None
    except JSON_DECODE_ERRORS as error:
        stored, build, problem = StoredRun(), "", f"its run.json is damaged: {error}"
    findings = stored.findings or [Finding(Outcome.INCONCLUSIVE, Check.MESSAGE_ONLY, evidence=problem)]
    report_path, identity = folder / "report.html", stored.identify_tested_build(stored.plan)
    row = RunIndexRow(
        outcome=str(stored.outcome or UNFINISHED),
        campaign=format_path_as_valid_unicode(folder.parent.name),
        name=format_path_as_valid_unicode(folder.name),
        started=format_start_time(folder.name),
        build=build,
        cluster=stored.cluster,
        workloads=", ".join(stored.workload),
        faults=", ".join(stored.faults) or "none",
        seed=_fit_into_column(stored.seed),
        ok=_fit_into_column(stored.operations.get("ok", 0)),
        fail=_fit_into_column(stored.operations.get("fail", 0)),
        info=_fit_into_column(stored.operations.get("info", 0)),
        wall_seconds=stored.wall_seconds,
        reason=format_root_cause(findings),
        kind=" and ".join(compute_violation_signatures(findings)),
        signature=next(iter(select_failures(findings)), ""),
        build_id=identity.label,
        commit=identity.commit,
        dirty=identity.dirty,
        command=stored.command,
        run=format_path_as_valid_unicode(folder.relative_to(results)),
        link=quote(os.fsencode(report_path.relative_to(results))) if report_path.is_file() else "",
    )
    return add_run_details(row, stored, stored.plan.options)


def add_run_details(row: RunIndexRow, run: RunFacts, options: Sequence[str]) -> RunIndexRow:
    """Only an observed run knows the defaults of its settings, and which values chaos has chosen."""
    settings = omit_secret_settings(run.observation.conditions.settings if run.observation else options)
    return msgspec.structs.replace(
        row,
        settings=", ".join(settings),
        longest_pause_seconds=run.longest_pause_seconds,
        caveats="\n".join(run.caveats),
    )


def _fit_into_column(number: int) -> int:
    return number if -(2**63) <= number < 2**63 else 0
