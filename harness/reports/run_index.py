"""The list of all runs below a results folder: `index.html`, one file without a network, and `runs.parquet`.

Runs that failed stand first, the newest of them on top. What a run is made of is read from its `run.json` alone.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import os
from collections import Counter
from collections.abc import Iterable
from operator import attrgetter
from pathlib import Path
from typing import Annotated, Any, TypeVar
from urllib.parse import quote

import msgspec
import pandas as pd

from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.analysis.findings import OUTCOMES, worst_outcome
from splitbrain.harness.analysis.legacy import load_stored_findings
from splitbrain.harness.reports.headline import OUTCOME_LABELS, first_of
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.util.files import (
    JSON_DECODE_ERRORS,
    JSON_READ_ERRORS,
    lock_folder,
    path_to_text,
    temporary_path_for,
    write_atomically,
)
from splitbrain.harness.util.program import PROGRAM

CACHE = ".runs"  # what was read of them; it may be removed
CACHE_VERSION = 3  # another one when entries are made in another way
UNFINISHED = "unfinished"  # a run that was killed before it was judged, or is still under way
ORDER = (*OUTCOMES[:-1], UNFINISHED, OUTCOMES[-1])
CHOICES = {
    "outcome": "outcome",
    "build": "build",
    "cluster": "cluster",
    "workload": "workloads",
    "fault": "faults",
    "campaign": "campaign",
}
FOLDER_TIME_FORMAT = "%Y%m%dT%H%M%S.%fZ"
Whole = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]  # what a column of a table holds

T = TypeVar("T")


class RunIndexRow(msgspec.Struct, frozen=True):
    """One run as the list shows it; `link` is relative to the list, empty where there is no report."""

    outcome: str
    campaign: str
    name: str
    started: str
    build: str
    cluster: str
    workloads: str
    faults: str
    seed: int
    ok: int
    fail: int
    info: int
    wall_seconds: float
    reason: str
    command: str
    run: str
    link: str
    kind: str = ""  # what a violation has in common with others of its cause


def write_index(results: Path) -> Path:
    """Writes results/index.html and results/runs.parquet over every run found at <name>/<run>/run.json; returns the page.

    Raises:
        OSError: the folder cannot be written.
    """
    with lock_folder(results, wait=True):  # whoever writes last has seen every run that ended before
        entries = RunIndex(results).list_runs()
        draft = temporary_path_for(results / "runs.parquet")
        table_of(entries).to_parquet(draft, index=False)
        draft.replace(results / "runs.parquet")
        return write_atomically(results / "index.html", render_index(entries))


class IndexEntry(msgspec.Struct, frozen=True, array_like=True):
    """An entry with the moments when its run.json and its folder were changed: the report comes last."""

    file: int
    folder: int
    entry: RunIndexRow | None


class RunIndex:
    """The runs below a folder. Only what has changed since the last look is read again, be it that of another process."""

    def __init__(self, results: Path) -> None:
        self.results = results.absolute()
        self._kept = _read_cache(self.results / CACHE)

    def list_runs(self) -> list[RunIndexRow]:
        """All runs as they are now: failures first, the newest of them on top."""
        now: dict[str, IndexEntry] = {}
        for path in runs_below(self.results):
            file = f"{path}/run.json"
            try:
                # Of ten thousand runs, Path would take as long as all the rest.
                written = os.stat(file).st_mtime_ns, os.stat(path).st_mtime_ns  # noqa: PTH116
            except OSError:
                continue  # it has no such file yet, or was removed a moment ago
            kept = self._kept.get(path)
            same = kept is not None and (kept.file, kept.folder) == written
            now[path] = kept if kept and same else IndexEntry(*written, read_entry(Path(file), self.results))
        if now != self._kept:
            _write_cache(self.results / CACHE, now)
        self._kept = now
        found = sorted((kept.entry for kept in now.values() if kept.entry), key=attrgetter("name"), reverse=True)
        return sorted(found, key=lambda entry: ORDER.index(entry.outcome))


def runs_below(results: Path) -> list[str]:
    """The folders of runs; `latest` and its kin are links, and would name runs twice."""
    return [run for group in _folders(str(results)) for run in _folders(group)]


def _folders(place: str) -> list[str]:
    try:
        with os.scandir(place) as entries:
            return [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    except OSError:
        return []


def _read_cache(path: Path) -> dict[str, IndexEntry]:
    try:
        version, kept = msgspec.msgpack.decode(path.read_bytes(), type=tuple[int, dict[str, IndexEntry]])
    except JSON_READ_ERRORS:
        return {}
    return kept if version == CACHE_VERSION else {}


def _write_cache(path: Path, kept: dict[str, IndexEntry]) -> None:
    """Without it the next look takes longer, and no more."""
    draft = temporary_path_for(path)
    with contextlib.suppress(OSError, UnicodeEncodeError):
        draft.write_bytes(msgspec.msgpack.encode((CACHE_VERSION, kept)))
        draft.replace(path)


def table_of(entries: list[RunIndexRow]) -> pd.DataFrame:
    """One row a run."""
    return pd.DataFrame([msgspec.to_builtins(entry) for entry in entries], columns=list(RunIndexRow.__struct_fields__))


def read_entry(path: Path, results: Path) -> RunIndexRow | None:
    """The entry of one run.json; None where it is gone. An odd value in it counts as a missing one."""
    try:
        facts = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
    except OSError:
        return None
    except JSON_DECODE_ERRORS as error:  # it is written whole, so something else damaged it
        facts = {"reasons": [f"its run.json is damaged: {error}"]}
    folder, outcome = path.parent, facts.get("outcome")
    build = _taken(facts.get("build"), dict[str, Any], {"name": facts.get("build")}).get("name")
    planned = _taken(facts.get("plan"), dict[str, Any], {}).get("build")
    counts = _taken(facts.get("operations"), dict[str, Whole], {})
    stopped = [f"it stopped in the phase {facts.get('phase', '?')!r}"]
    found = load_stored_findings({**facts, "reasons": _taken(facts.get("reasons"), list[str], []) or stopped})
    page = folder / "report.html"
    return RunIndexRow(
        outcome=outcome if outcome in OUTCOMES else UNFINISHED,
        campaign=path_to_text(folder.parent.name),
        name=path_to_text(folder.name),
        started=format_start_time(folder.name),
        build=str(build or planned or ""),
        cluster=str(facts.get("cluster", "")),
        workloads=", ".join(_taken(facts.get("workload"), list[str], [])),
        faults=", ".join(_taken(facts.get("faults"), list[str], [])) or "none",
        seed=_taken(facts.get("seed"), Whole, 0),
        ok=counts.get("ok", 0),
        fail=counts.get("fail", 0),
        info=counts.get("info", 0),
        wall_seconds=_taken(facts.get("wall_seconds"), float, 0.0),
        reason=first_of(found),
        kind=" and ".join(violation_signatures(found)),
        command=str(facts.get("command", "")),
        run=path_to_text(folder.relative_to(results)),
        link=quote(os.fsencode(page.relative_to(results))) if page.is_file() else "",
    )


def _taken(value: Any, kind: type[T], otherwise: T) -> T:
    """A value of a run's file, if it is of its kind."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError:
        return otherwise


def format_start_time(name: str) -> str:
    """When a run began, from the name of its folder; empty where the name does not tell."""
    try:
        moment = dt.datetime.strptime(name.split("-", 1)[0], FOLDER_TIME_FORMAT).replace(tzinfo=dt.UTC)
    except ValueError:
        return ""
    return f"{moment:%Y-%m-%d %H:%M:%S} UTC"


def render_index(entries: list[RunIndexRow]) -> str:
    """The page as one string."""
    words = {**OUTCOME_LABELS, UNFINISHED: "Unfinished"}
    judged = worst_outcome(entry.outcome for entry in entries if entry.outcome in OUTCOMES)
    return render_html_page(
        "index.html",
        judged,
        scripts=["index.js"],
        title="Splitbrain runs",
        program=PROGRAM,
        worst=judged,
        tally=[(outcome, words[outcome].lower(), count) for outcome, count in tally(entries) if count],
        choices=choices(entries),
        runs=entries,
    )


def tally(entries: Iterable[RunIndexRow]) -> list[tuple[str, int]]:
    """How many runs had each outcome, in the order of the list."""
    counts = Counter(entry.outcome for entry in entries)
    return [(outcome, counts[outcome]) for outcome in ORDER]


def choices(entries: Iterable[RunIndexRow]) -> list[tuple[str, str, list[str]]]:
    """By what a reader can choose runs: how it is called, its field, and the values that there are."""
    found = []
    for name, field in CHOICES.items():
        texts = {getattr(entry, field) for entry in entries}
        found.append((name, field, sorted({value for text in texts for value in text.split(", ")})))
    return found
