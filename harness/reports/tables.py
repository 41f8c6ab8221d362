"""The tables of a run for pandas and spreadsheets: operations, latency, availability, summary.

| file | one row is |
|---|---|
| `history.parquet` | one event of history.jsonl; values, errors and attempts as JSON |
| `tables/operations.parquet` | one operation: process, worker, workload, f, key, value and result (JSON), type, start, end, latency (ns), node, attempts, error |
| `tables/latency.csv` | the latency of answered (ok) operations in milliseconds, per phase (before, during, after the faults) and f |
| `tables/availability.csv` | one second: completions by type per f, and the share that was ok |
| `tables/unavailability.csv` | a stretch without an answered write: the longest one, and one after each kill of a leader |
| `tables/summary.csv` | one figure of the run with its unit |

An operation belongs to the phase in which it was invoked: its latency tells what a client met who came at that time. It is the store's:
the time that a client let pass between attempts, because no node could do it, lies between `start` and `end` but is not counted.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pandas as pd

from splitbrain.harness.reports import run_loader
from splitbrain.harness.reports.run_loader import UPDATES, RecordedEvent, RecordedFault, RecordedOperation, RunFiles
from splitbrain.harness.reports.timeline import text_of

SECOND = 1_000_000_000
MILLISECOND = 1_000_000
QUANTILES = {"p50_ms": 0.5, "p90_ms": 0.9, "p99_ms": 0.99, "max_ms": 1.0}
TYPES = ("ok", "fail", "info")

# Names and types of columns: texts, but for the numbers named last.
OPERATION_COLUMNS = {
    **dict.fromkeys(("index", "process", "worker", "workload", "f", "key", "value", "result", "type"), "str"),
    **dict.fromkeys(("start", "end", "latency", "node", "attempts", "error"), "str"),
    **dict.fromkeys(("index", "worker", "start", "attempts"), "int64"),
    **dict.fromkeys(("end", "latency"), "Int64"),
}
EVENT_COLUMNS = {
    **dict.fromkeys(("i", "t", "type", "process", "worker", "workload", "f"), "str"),
    **dict.fromkeys(("key", "value", "node", "op", "error", "attempts"), "str"),
    **dict.fromkeys(("i", "t", "worker"), "int64"),
}


def write_tables(folder: Path) -> None:
    """Writes every table of a run folder; an empty or torn history gives tables with fewer or no rows.

    Raises:
        FileNotFoundError: the folder has no run.json.
        OSError: the tables cannot be written.
    """
    run = run_loader.read_run(folder)
    place = folder / "tables"
    place.mkdir(exist_ok=True)
    table = operations_table(run.operations)
    table.to_parquet(place / "operations.parquet", index=False)
    history_table(run.events).to_parquet(folder / "history.parquet", index=False)
    latency_table(table, run).to_csv(place / "latency.csv", index=False)
    availability_table(table).to_csv(place / "availability.csv", index=False)
    gaps = unavailability_table(run)
    gaps.to_csv(place / "unavailability.csv", index=False)
    summary_table(table, gaps, run).to_csv(place / "summary.csv", index=False)


def typed(rows: Iterable[Sequence[Any]], columns: dict[str, str]) -> pd.DataFrame:
    """A table of rows; `columns`: their names and types."""
    return pd.DataFrame(rows, columns=list(columns)).astype(columns)


def operations_table(operations: list[RecordedOperation]) -> pd.DataFrame:
    """One row an operation, in the order of their invocations; times in nanoseconds."""
    return typed([_operation_row(operation) for operation in operations], OPERATION_COLUMNS)


def _operation_row(operation: RecordedOperation) -> tuple[Any, ...]:
    asked, done = operation.invocation, operation.completion
    return (
        asked.i,
        str(asked.process),
        asked.worker,
        asked.workload,
        asked.f,
        text_of(asked.key),
        _json(asked.value),
        _json(done.value) if done and done.type == "ok" else "null",
        operation.type,
        asked.t,
        operation.end_ns,
        operation.latency_ns,
        operation.node,
        operation.attempt_count,
        operation.error,
    )


def history_table(events: list[RecordedEvent]) -> pd.DataFrame:
    """One row an event."""
    fields = RecordedEvent.__struct_fields__
    table = pd.DataFrame(map(msgspec.structs.astuple, events), columns=fields, dtype="object")[list(EVENT_COLUMNS)]
    for name, written in (("key", text_of), ("value", _json), ("error", _json), ("attempts", _json)):
        table[name] = table[name].map(written)
    return table.astype(EVENT_COLUMNS)


def _json(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def latency_table(table: pd.DataFrame, run: RunFiles) -> pd.DataFrame:
    """Quantiles of the latency of ok operations per phase and f; `all` stands for all of them."""
    answered = table[table["type"] == "ok"].assign(
        phase=phases(table["start"], run.faults)[table["type"] == "ok"],
        latency_ms=lambda rows: rows["latency"].astype("float64") / MILLISECOND,
    )
    rows = []
    for phase in ("all", "before", "during", "after"):
        in_phase = answered if phase == "all" else answered[answered["phase"] == phase]
        for f in ("all", *sorted(answered["f"].unique())):
            latency = (in_phase if f == "all" else in_phase[in_phase["f"] == f])["latency_ms"]
            if len(latency):
                quantiles = latency.quantile(list(QUANTILES.values()))
                named = {name: round(float(value), 3) for name, value in zip(QUANTILES, quantiles, strict=True)}
                rows.append({"phase": phase, "f": f, "count": len(latency), **named})
    return pd.DataFrame(rows, columns=["phase", "f", "count", *QUANTILES])


def phases(moments: pd.Series[int], faults: list[RecordedFault]) -> pd.Series[str]:
    """before, during or after the faults, for each moment: from the first one installed to the last one healed."""
    found = pd.Series("before", index=moments.index, dtype="str")
    if faults:
        first = min(fault.start_ns for fault in faults)
        ends = [fault.end_ns for fault in faults]
        found[moments >= first] = "during"
        last = max((end for end in ends if end is not None), default=first)
        found[moments > last] = "during" if None in ends else "after"
    return found


def availability_table(table: pd.DataFrame) -> pd.DataFrame:
    """Completions in each second from the first to the last, per f and of `all`; share_ok is empty where nothing ended.

    Seconds in which nothing ended have their row, too: a store that answers nothing must not look like one nobody asked.
    """
    columns = ["second", "f", *TYPES, "share_ok"]
    ended = table[table["end"].notna()]
    if ended.empty:
        return pd.DataFrame(columns=columns)
    ended = ended.assign(second=(ended["end"] // SECOND).astype("int64"))
    seconds = range(int(ended["second"].min()), int(ended["second"].max()) + 1)
    parts = []
    for f in ("all", *sorted(ended["f"].unique())):
        rows = ended if f == "all" else ended[ended["f"] == f]
        counts = pd.crosstab(rows["second"], rows["type"]).reindex(index=seconds, columns=TYPES, fill_value=0)
        counts = counts.rename_axis(columns=None).rename_axis("second").reset_index().assign(f=f)
        parts.append(counts)
    counted = pd.concat(parts, ignore_index=True)
    whole = counted[list(TYPES)].sum(axis=1)
    counted["share_ok"] = (counted["ok"] / whole.where(whole > 0)).round(4)
    return counted[columns]


def unavailability_table(run: RunFiles) -> pd.DataFrame:
    """Stretches without an answered write, in seconds from the start of the run.

    `longest` is the longest one of the run. After each kill of a leader the stretch ends with the first write that was
    answered later, but for answers of the killed leader that were still on their way.
    """
    updates = [operation for operation in run.operations if operation.invocation.f in UPDATES]
    writes = sorted(
        (each.end_ns, each.start_ns, each.node) for each in updates if each.type == "ok" and each.end_ns is not None
    )
    rows: list[tuple[str, str, str, int, int, int | None]] = []
    # A store that stops answering for good must show as a gap, too: the time until the last write was asked counts.
    asked = max((operation.start_ns for operation in updates), default=0)
    ends = [0, *(end for end, _, _ in writes)]
    since, until = max(itertools.pairwise([*ends, max(asked, ends[-1])]), key=lambda pair: pair[1] - pair[0])
    if until > since:
        rows.append(("longest", "", "", 0, since, until))
    for fault in run.faults:
        kills = [
            span for span in run_loader.outages(run, "kill") if fault.family == "kill" and span.node in fault.nodes
        ]
        kills = [
            span
            for span in kills
            if fault.start_ns <= span.start_ns and (fault.end_ns is None or span.start_ns <= fault.end_ns)
        ]
        for kill in kills:
            leader = run_loader.leader_at(run, kill.start_ns - 1)
            if leader is not None and leader.node == kill.node:
                # Not the answers that the killed leader had sent before.
                new = [end for end, start, node in writes if node != kill.node or start >= kill.start_ns]
                later = [end for end in new if end > kill.start_ns]
                rows.append(("leader-kill", fault.id, kill.node, len(kills), kill.start_ns, min(later, default=None)))
    table = []
    for *what, start, end in rows:
        table.append((*what, _seconds(start), _seconds(end), _seconds(None if end is None else end - start)))
    return pd.DataFrame(table, columns=["kind", "fault", "node", "nodes_killed", "start_s", "end_s", "seconds"])


def _seconds(nanoseconds: int | None) -> float | None:
    return None if nanoseconds is None else round(nanoseconds / SECOND, 6)


def summary_table(table: pd.DataFrame, gaps: pd.DataFrame, run: RunFiles) -> pd.DataFrame:
    """The figures of a run, one a row: name, value, unit."""
    counts = {type_: int((table["type"] == type_).sum()) for type_ in TYPES}
    answered = table[table["type"] == "ok"]
    latency = answered["latency"].astype("float64") / MILLISECOND
    seconds = run.end_ns / SECOND
    after_kills = gaps[gaps["kind"] == "leader-kill"]["seconds"].astype("float64")
    longest = gaps[gaps["kind"] == "longest"]["seconds"].astype("float64")
    figures: list[tuple[str, float | None, str]] = [
        ("seconds", round(seconds, 3), "s"),
        ("operations", len(table), "operations"),
        *((type_, counts[type_], "operations") for type_ in TYPES),
        ("ok_per_second", round(counts["ok"] / seconds, 2) if counts["ok"] else 0.0, "1/s"),
        ("share_ok", round(counts["ok"] / len(table), 5) if len(table) else None, "share"),
        *((f"latency_{name[:-3]}", _round(float(latency.quantile(share))), "ms") for name, share in QUANTILES.items()),
        ("longest_without_ok_write", _round(float(longest.max())), "s"),
        ("leader_kills", len(after_kills), "kills"),
        ("unavailable_after_leader_kill_median", _round(float(after_kills.median())), "s"),
        ("unavailable_after_leader_kill_max", _round(float(after_kills.max())), "s"),
        ("faults", len(run.faults), "faults"),
        ("faults_not_reached", len(run.unreached_faults), "faults"),
        ("faults_shown_to_bite", sum(fault.took_effect for fault in run.faults), "faults"),
        ("elections", len(run_loader.list_elections(run)), "elections"),
    ]
    return pd.DataFrame(figures, columns=["name", "value", "unit"])


def _round(value: float) -> float | None:
    return None if math.isnan(value) else round(value, 3)
