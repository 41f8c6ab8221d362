"""Builds and writes the tables of a run for pandas and spreadsheets.

| file | one row is |
|---|---|
| `history.parquet` | one event of history.jsonl |
| `tables/operations.parquet` | one operation, with its times in nanoseconds |
| `tables/latency.csv` | the latency quantiles (ms) of one type of successful operation in one phase |
| `tables/availability.csv` | the ok, fail and info counts and the ok share of one operation type in one second |
| `tables/unavailability.csv` | a write outage: the longest one, or one after a leader was killed |
| `tables/summary.csv` | one figure of the run, with its unit |

Values, results, errors and attempts are stored as JSON.

The phases are before, during and after the faults. An operation belongs to the phase in which it started, because its
latency shows how the store treated requests at that time. Latency excludes the time that a client waited between
retries, so it can be less than `end - start`.
"""

from __future__ import annotations

import csv
import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.reports.leader_history import find_latest_election
from splitbrain.harness.reports.records import COMPLETION_TYPES, UPDATES, NodeInterval, RecordedEvent, RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections, read_run
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.reports.text.operations import format_json, format_value_without_quotes
from splitbrain.harness.util.units import MILLISECOND, SECOND

LATENCY_QUANTILES = {"p50_ms": 0.5, "p90_ms": 0.9, "p99_ms": 0.99, "max_ms": 1.0}
OPERATION_COLUMNS = {
    "index": "int64",
    "process": "str",
    "worker": "int64",
    "workload": "str",
    "f": "str",
    "key": "str",
    "value": "str",
    "result": "str",
    "type": "str",
    "start": "int64",
    "end": "Int64",
    "latency": "Int64",
    "node": "str",
    "attempts": "int64",
    "error": "str",
}
EVENT_COLUMNS = {
    "i": "int64",
    "t": "int64",
    "type": "str",
    "process": "str",
    "worker": "int64",
    "workload": "str",
    "f": "str",
    "key": "str",
    "value": "str",
    "node": "str",
    "op": "str",
    "error": "str",
    "attempts": "str",
}


class Latencies(NamedTuple):
    phase: str
    f: str
    operations: int
    quantiles_ms: list[float]


class WriteOutage(NamedTuple):
    """A row of unavailability.csv."""

    kind: str
    fault: str
    node: str
    nodes_killed: int
    start_s: float
    end_s: float | None
    seconds: float | None


class Figure(NamedTuple):
    """A row of summary.csv."""

    name: str
    value: float | None
    unit: str


class _WriteGap(NamedTuple):
    """A period without an acknowledged write. `end_ns` is None if no write succeeded afterwards."""

    kind: str
    start_ns: int
    end_ns: int | None
    fault_id: str = ""
    killed_leader: str = ""
    killed_node_count: int = 0


def write_csv_and_parquet_tables(folder: Path) -> None:
    """Writes all tables of a run into its folder. An empty or truncated history gives tables with fewer rows.

    Raises:
        FileNotFoundError: The folder has no run.json.
        OSError: The tables cannot be written.
    """
    from splitbrain.harness.reports.parquet import make_schema, write_rows  # It is slow to import.

    run = read_run(folder)
    tables_folder = folder / "tables"
    tables_folder.mkdir(exist_ok=True)
    operations = map(make_operation_row, run.operations)
    write_rows(tables_folder / "operations.parquet", operations, make_schema(OPERATION_COLUMNS))
    write_rows(folder / "history.parquet", map(_make_event_row, run.events), make_schema(EVENT_COLUMNS))
    latencies = [(row.phase, row.f, row.operations, *row.quantiles_ms) for row in list_latencies(run)]
    _write_csv(tables_folder / "latency.csv", ("phase", "f", "count", *LATENCY_QUANTILES), latencies)
    availability = _list_availability(run.operations)
    _write_csv(tables_folder / "availability.csv", ("second", "f", *COMPLETION_TYPES, "share_ok"), availability)
    outages = list_write_outages(run)
    _write_csv(tables_folder / "unavailability.csv", WriteOutage._fields, outages)
    _write_csv(tables_folder / "summary.csv", Figure._fields, list_figures(run, outages))


def _write_csv(path: Path, header: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows([header, *rows])


def make_operation_row(operation: RecordedOperation) -> tuple[Any, ...]:
    invocation, completion = operation.invocation, operation.completion
    result = completion.value if completion and completion.type == "ok" else None
    return (
        invocation.i,
        str(invocation.process),
        invocation.worker,
        invocation.workload,
        invocation.f,
        format_value_without_quotes(invocation.key),
        format_json(invocation.value),
        format_json(result),
        operation.type,
        operation.start_ns,
        operation.end_ns,
        operation.latency_ns,
        operation.node,
        operation.attempt_count,
        operation.error_code or "",
    )


def _make_event_row(event: RecordedEvent) -> tuple[Any, ...]:
    return (
        event.i,
        event.t,
        event.type,
        str(event.process),
        event.worker,
        event.workload,
        event.f,
        format_value_without_quotes(event.key),
        format_json(event.value),
        event.node,
        event.op,
        format_json(event.error),
        format_json(event.attempts),
    )


def list_latencies(run: RunFiles) -> list[Latencies]:
    """Returns the latency quantiles of successful operations, by type of operation and by phase of the run.

    The phases are before, during and after the faults. Rows with the value `all` combine all phases, or all types.
    """
    successful = [operation for operation in run.operations if operation.type == "ok"]
    phases = _label_fault_phases(np.array([operation.start_ns for operation in successful]), run.faults)
    functions = np.array([operation.invocation.f for operation in successful], dtype=str)
    latencies_ms = np.array([operation.latency_ns for operation in successful], dtype=np.float64) / MILLISECOND
    rows = []
    for phase, f in itertools.product(("all", "before", "during", "after"), ("all", *sorted(set(functions.tolist())))):
        is_selected = ((phases == phase) | (phase == "all")) & ((functions == f) | (f == "all"))
        if count := int(is_selected.sum()):
            quantiles_ms = np.quantile(latencies_ms[is_selected], list(LATENCY_QUANTILES.values())).tolist()
            rows.append(Latencies(phase, f, count, [round(value, 3) for value in quantiles_ms]))
    return rows


def _label_fault_phases(times_ns: NDArray[np.int64], faults: list[RecordedFault]) -> NDArray[np.str_]:
    """Labels each timestamp as `before`, `during` or `after` the faults. A gap between two faults is `during`."""
    labels = np.full(len(times_ns), "before")
    if faults:
        first_start_ns = min(fault.start_ns for fault in faults)
        end_times_ns = [fault.end_ns for fault in faults]
        last_end_ns = max((end_ns for end_ns in end_times_ns if end_ns is not None), default=first_start_ns)
        labels[times_ns >= first_start_ns] = "during"
        labels[times_ns > last_end_ns] = "during" if None in end_times_ns else "after"
    return labels


def _list_availability(operations: list[RecordedOperation]) -> Iterator[tuple[object, ...]]:
    """Yields how many operations completed in each second, and what fraction of them succeeded.

    Each second has one row per type of operation (`f`), such as read, and a row `all` with the totals. A second in
    which nothing completed still gets its rows, with the fraction left empty. Without these rows, an unresponsive store
    would look as if it had received no requests.
    """
    completions = [
        (operation.end_ns // SECOND, operation.invocation.f, operation.type)
        for operation in operations
        if operation.end_ns is not None
    ]
    if not completions:
        return
    seconds, functions, types = zip(*completions, strict=True)
    counts = Counter(completions) | Counter(zip(seconds, itertools.repeat("all"), types))
    for f, second in itertools.product(("all", *sorted(set(functions))), range(min(seconds), max(seconds) + 1)):
        by_type = [counts[second, f, name] for name in COMPLETION_TYPES]
        share_ok = float(np.round(counts[second, f, "ok"] / sum(by_type), 4)) if any(by_type) else None
        yield second, f, *by_type, share_ok


def list_write_outages(run: RunFiles) -> list[WriteOutage]:
    """Returns the run's longest period in which no write succeeded, and the one that followed each kill of a leader."""
    updates = [operation for operation in run.operations if operation.invocation.f in UPDATES]
    if not updates:  # A user's workload has its own names for them.
        updates = [operation for operation in run.operations if not operation.is_read]
    rows = []
    for gap in (*_find_longest_write_gap(updates), *_find_gaps_after_leader_kills(run, updates)):
        start_s, end_s, seconds = round(gap.start_ns / SECOND, 6), None, None
        if gap.end_ns is not None:
            end_s, seconds = round(gap.end_ns / SECOND, 6), round((gap.end_ns - gap.start_ns) / SECOND, 6)
        rows.append(
            WriteOutage(gap.kind, gap.fault_id, gap.killed_leader, gap.killed_node_count, start_s, end_s, seconds)
        )
    return rows


def _find_longest_write_gap(updates: list[RecordedOperation]) -> Iterator[_WriteGap]:
    boundaries_ns = [0, *sorted(update.last_event_ns for update in updates if update.type == "ok")]
    # Find the longest gap between two acknowledged writes. If the store never recovered, no acknowledged write ends the
    # last gap. So let that gap end at the last attempted write.
    last_invocation_ns = max((update.start_ns for update in updates), default=0)
    boundaries_ns.append(max(last_invocation_ns, boundaries_ns[-1]))
    start_ns, end_ns = max(itertools.pairwise(boundaries_ns), key=lambda pair: pair[1] - pair[0])
    if end_ns > start_ns:
        yield _WriteGap("longest", start_ns, end_ns)


def _find_gaps_after_leader_kills(run: RunFiles, updates: list[RecordedOperation]) -> Iterator[_WriteGap]:
    acknowledged = [update for update in updates if update.type == "ok"]
    steps = [step for step in list_fault_steps(run) if step.takes_nodes_down]
    for fault in run.faults:
        if fault.family != "kill":
            continue
        own = (step for step in steps if step.fault_id == fault.id)
        kills = [NodeInterval(node, step.start_ns, step.end_ns) for step in own for node in step.nodes]
        for kill in kills:
            role = run.role_of(kill.node)
            leader = find_latest_election(run, kill.start_ns - 1, role)
            if leader is None or leader.node != kill.node:
                continue
            # The outage ends with the first write that is acknowledged after the kill. Two kinds of write are ignored,
            # because they do not show a recovery:
            # - Writes that the old leader handled before it died, but whose response arrived later.
            # - Writes to another shard, which has its own leader.
            other_shards = [other for other in run.roles if other.has_leader and other.name != role]
            unrelated_nodes = {node for shard in other_shards for node in shard.nodes}
            recovery_times_ns = [
                update.last_event_ns
                for update in acknowledged
                if update.last_event_ns > kill.start_ns
                and update.node not in unrelated_nodes
                and (update.node != kill.node or update.start_ns >= kill.start_ns)
            ]
            end_ns = min(recovery_times_ns, default=None)
            yield _WriteGap("leader-kill", kill.start_ns, end_ns, fault.id, kill.node, len(kills))


def list_figures(run: RunFiles, outages: list[WriteOutage]) -> list[Figure]:
    """Returns the key figures of a run."""
    counts, total = Counter(operation.type for operation in run.operations), len(run.operations)
    latencies_ms = [(each.latency_ns or 0) / MILLISECOND for each in run.operations if each.type == "ok"]
    run_seconds = run.end_ns / SECOND
    leader_kills = [outage.seconds for outage in outages if outage.kind == "leader-kill"]
    longest = [outage.seconds for outage in outages if outage.kind == "longest"]
    figures: list[tuple[str, float | None, str]] = [
        ("seconds", round(run_seconds, 3), "s"),
        ("operations", total, "operations"),
        *((name, counts[name], "operations") for name in COMPLETION_TYPES),
        ("ok_per_second", round(counts["ok"] / run_seconds, 2), "1/s"),
        ("share_ok", round(counts["ok"] / total, 5) if total else None, "share"),
        *(
            (f"latency_{column.removesuffix('_ms')}", _compute_quantile(latencies_ms, quantile), "ms")
            for column, quantile in LATENCY_QUANTILES.items()
        ),
        ("longest_without_ok_write", _compute_quantile(longest, 1), "s"),
        ("leader_kills", len(leader_kills), "kills"),
        ("unavailable_after_leader_kill_median", _compute_quantile(leader_kills, 0.5), "s"),
        ("unavailable_after_leader_kill_max", _compute_quantile(leader_kills, 1), "s"),
        ("faults", len(run.faults), "faults"),
        ("faults_not_reached", len(run.unreached_faults), "faults"),
        ("faults_shown_to_bite", sum(fault.took_effect for fault in run.faults), "faults"),
        ("elections", len(list_elections(run)), "elections"),
    ]
    return [Figure(name, None if value is None else float(value), unit) for name, value, unit in figures]


def _compute_quantile(values: Sequence[float | None], quantile: float) -> float | None:
    known = [value for value in values if value is not None]
    return round(float(np.quantile(known, quantile)), 3) if known else None
