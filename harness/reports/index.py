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

from splitbrain.harness.analysis.findings import OUTCOMES, worst
from splitbrain.harness.analysis.legacy import findings_in
from splitbrain.harness.analysis.signature import signatures_of
from splitbrain.harness.reports.headline import WORDS, first_of
from splitbrain.harness.reports.templates import page_of
from splitbrain.harness.util.files import DAMAGED, UNREADABLE, as_text, draft_of, locked, write_whole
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
NAME_OF_TIME = "%Y%m%dT%H%M%S.%fZ"
Whole = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]  # what a column of a table holds

T = TypeVar("T")


class Entry(msgspec.Struct, frozen=True):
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
    with locked(results, wait=True):  # whoever writes last has seen every run that ended before
        entries = Shelf(results).entries()
        draft = draft_of(results / "runs.parquet")
        table_of(entries).to_parquet(draft, index=False)
        draft.replace(results / "runs.parquet")
        return write_whole(results / "index.html", render_index(entries))


class IndexEntry(msgspec.Struct, frozen=True, array_like=True):
    """An entry with the moments when its run.json and its folder were changed: the report comes last."""

    file: int
    folder: int
    entry: Entry | None


class Shelf:
    """The runs below a folder. Only what has changed since the last look is read again, be it that of another process."""

    def __init__(self, results: Path) -> None:
        self.results = results.absolute()
        self._kept = _read_cache(self.results / CACHE)

    def entries(self) -> list[Entry]:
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
    except UNREADABLE:
        return {}
    return kept if version == CACHE_VERSION else {}


def _write_cache(path: Path, kept: dict[str, IndexEntry]) -> None:
    """Without it the next look takes longer, and no more."""
    draft = draft_of(path)
    with contextlib.suppress(OSError, UnicodeEncodeError):
        draft.write_bytes(msgspec.msgpack.encode((CACHE_VERSION, kept)))
        draft.replace(path)


def table_of(entries: list[Entry]) -> pd.DataFrame:
    """One row a run."""
    return pd.DataFrame([msgspec.to_builtins(entry) for entry in entries], columns=list(Entry.__struct_fields__))


def read_entry(path: Path, results: Path) -> Entry | None:
    """The entry of one run.json; None where it is gone. An odd value in it counts as a missing one."""
    try:
        facts = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
    except OSError:
        return None
    except DAMAGED as error:  # it is written whole, so something else damaged it
        facts = {"reasons": [f"its run.json is damaged: {error}"]}
    folder, outcome = path.parent, facts.get("outcome")
    build = _taken(facts.get("build"), dict[str, Any], {"name": facts.get("build")}).get("name")
    planned = _taken(facts.get("plan"), dict[str, Any], {}).get("build")
    counts = _taken(facts.get("operations"), dict[str, Whole], {})
    stopped = [f"it stopped in the phase {facts.get('phase', '?')!r}"]
    found = findings_in({**facts, "reasons": _taken(facts.get("reasons"), list[str], []) or stopped})
    page = folder / "report.html"
    return Entry(
        outcome=outcome if outcome in OUTCOMES else UNFINISHED,
        campaign=as_text(folder.parent.name),
        name=as_text(folder.name),
        started=started(folder.name),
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
        kind=" and ".join(signatures_of(found)),
        command=str(facts.get("command", "")),
        run=as_text(folder.relative_to(results)),
        link=quote(os.fsencode(page.relative_to(results))) if page.is_file() else "",
    )


def _taken(value: Any, kind: type[T], otherwise: T) -> T:
    """A value of a run's file, if it is of its kind."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError:
        return otherwise


def started(name: str) -> str:
    """When a run began, from the name of its folder; empty where the name does not tell."""
    try:
        moment = dt.datetime.strptime(name.split("-", 1)[0], NAME_OF_TIME).replace(tzinfo=dt.UTC)
    except ValueError:
        return ""
    return f"{moment:%Y-%m-%d %H:%M:%S} UTC"


def render_index(entries: list[Entry]) -> str:
    """The page as one string."""
    words = {**WORDS, UNFINISHED: "Unfinished"}
    judged = worst(entry.outcome for entry in entries if entry.outcome in OUTCOMES)
    return page_of(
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


def tally(entries: Iterable[Entry]) -> list[tuple[str, int]]:
    """How many runs had each outcome, in the order of the list."""
    counts = Counter(entry.outcome for entry in entries)
    return [(outcome, counts[outcome]) for outcome in ORDER]


def choices(entries: Iterable[Entry]) -> list[tuple[str, str, list[str]]]:
    """By what a reader can choose runs: how it is called, its field, and the values that there are."""
    found = []
    for name, field in CHOICES.items():
        texts = {getattr(entry, field) for entry in entries}
        found.append((name, field, sorted({value for text in texts for value in text.split(", ")})))
    return found
