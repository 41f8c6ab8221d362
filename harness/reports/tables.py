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

import itertools
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import numpy as np
import pandas as pd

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
    run = read_run(folder)
    tables_folder = folder / "tables"
    tables_folder.mkdir(exist_ok=True)
    operations = build_operations_table(run.operations)
    operations.to_parquet(tables_folder / "operations.parquet", index=False)
    _build_history_table(run.events).to_parquet(folder / "history.parquet", index=False)
    build_latency_table(operations, run).to_csv(tables_folder / "latency.csv", index=False)
    _build_availability_table(operations).to_csv(tables_folder / "availability.csv", index=False)
    write_gaps = build_unavailability_table(run)
    write_gaps.to_csv(tables_folder / "unavailability.csv", index=False)
    build_summary_table(operations, write_gaps, run).to_csv(tables_folder / "summary.csv", index=False)


def build_typed_table(rows: Iterable[Sequence[Any]], dtype_by_column: dict[str, str]) -> pd.DataFrame:
    return pd.DataFrame(rows, columns=list(dtype_by_column)).astype(dtype_by_column)


def build_operations_table(operations: list[RecordedOperation]) -> pd.DataFrame:
    return build_typed_table([_to_operations_table_row(operation) for operation in operations], OPERATION_COLUMNS)


def _to_operations_table_row(operation: RecordedOperation) -> tuple[Any, ...]:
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


def _build_history_table(events: list[RecordedEvent]) -> pd.DataFrame:
    rows = map(msgspec.structs.astuple, events)
    table = pd.DataFrame(rows, columns=RecordedEvent.__struct_fields__, dtype="object")[list(EVENT_COLUMNS)]
    table["key"] = table["key"].map(format_value_without_quotes)
    for column in ("value", "error", "attempts"):
        table[column] = table[column].map(format_json)
    return table.astype(EVENT_COLUMNS)


def build_latency_table(operations: pd.DataFrame, run: RunFiles) -> pd.DataFrame:
    """Returns the latency quantiles of successful operations, by type of operation and by phase of the run.

    The phases are before, during and after the faults. Rows with the value `all` combine all phases, or all types.
    """
    successful = operations[operations["type"] == "ok"]
    # These are numpy arrays, because pandas takes milliseconds for each selection.
    phases = _label_fault_phases(successful["start"], run.faults).to_numpy(dtype=str)
    functions = successful["f"].to_numpy(dtype=str)
    latencies_ms = successful["latency"].astype("float64").to_numpy() / MILLISECOND
    rows = []
    for phase, f in itertools.product(("all", "before", "during", "after"), ("all", *sorted(successful["f"].unique()))):
        is_selected = ((phases == phase) | (phase == "all")) & ((functions == f) | (f == "all"))
        if count := int(is_selected.sum()):
            quantiles_ms = np.quantile(latencies_ms[is_selected], list(LATENCY_QUANTILES.values())).tolist()
            rows.append((phase, f, count, *(round(value, 3) for value in quantiles_ms)))
    return pd.DataFrame(rows, columns=["phase", "f", "count", *LATENCY_QUANTILES])


def _label_fault_phases(times_ns: pd.Series[int], faults: list[RecordedFault]) -> pd.Series[str]:
    """Labels each timestamp as `before`, `during` or `after` the faults. A gap between two faults is `during`."""
    labels = pd.Series("before", index=times_ns.index, dtype="str")
    if faults:
        first_start_ns = min(fault.start_ns for fault in faults)
        end_times_ns = [fault.end_ns for fault in faults]
        last_end_ns = max((end_ns for end_ns in end_times_ns if end_ns is not None), default=first_start_ns)
        labels[times_ns >= first_start_ns] = "during"
        labels[times_ns > last_end_ns] = "during" if None in end_times_ns else "after"
    return labels


def _build_availability_table(operations: pd.DataFrame) -> pd.DataFrame:
    """Returns a table of how many operations completed in each second, and what fraction of them succeeded.

    Each second has one row per type of operation (`f`), such as read, and a row `all` with the totals. A second in
    which nothing completed still gets its rows, with the fraction left empty. Without these rows, an unresponsive store
    would look as if it had received no requests.
    """
    columns = ["second", "f", *COMPLETION_TYPES, "share_ok"]
    completed = operations[operations["end"].notna()]
    if completed.empty:
        return pd.DataFrame(columns=columns)
    seconds = (completed["end"] // SECOND).astype("int64").tolist()
    functions, types = completed["f"].tolist(), completed["type"].tolist()
    counts = Counter(zip(seconds, functions, types, strict=True))
    counts |= Counter(zip(seconds, itertools.repeat("all"), types))
    rows = [
        (second, f, *(counts[second, f, name] for name in COMPLETION_TYPES))
        for f in ("all", *sorted(set(functions)))
        for second in range(min(seconds), max(seconds) + 1)
    ]
    table = pd.DataFrame(rows, columns=columns[:-1])
    totals = table[list(COMPLETION_TYPES)].sum(axis=1)
    table["share_ok"] = (table["ok"] / totals.where(totals > 0)).round(4)
    return table


def build_unavailability_table(run: RunFiles) -> pd.DataFrame:
    """Returns a table of write outages, which are periods in which no write succeeded.

    The table lists the run's longest outage, and the outage that followed each kill of a leader.
    """
    updates = [operation for operation in run.operations if operation.invocation.f in UPDATES]
    if not updates:  # A user's workload has its own names for them.
        updates = [operation for operation in run.operations if not operation.is_read]
    rows = []
    for gap in (*_find_longest_write_gap(updates), *_find_gaps_after_leader_kills(run, updates)):
        duration_ns = None if gap.end_ns is None else gap.end_ns - gap.start_ns
        seconds = (_to_rounded_seconds(time_ns) for time_ns in (gap.start_ns, gap.end_ns, duration_ns))
        rows.append((gap.kind, gap.fault_id, gap.killed_leader, gap.killed_node_count, *seconds))
    return pd.DataFrame(rows, columns=["kind", "fault", "node", "nodes_killed", "start_s", "end_s", "seconds"])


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


def _to_rounded_seconds(time_ns: int | None) -> float | None:
    if time_ns is None:
        return None
    return round(time_ns / SECOND, 6)


def build_summary_table(operations: pd.DataFrame, write_gaps: pd.DataFrame, run: RunFiles) -> pd.DataFrame:
    """Returns the key figures of a run, with the columns name, value and unit."""
    counts = {name: int((operations["type"] == name).sum()) for name in COMPLETION_TYPES}
    latencies_ms = operations[operations["type"] == "ok"]["latency"].astype("float64") / MILLISECOND
    run_seconds = run.end_ns / SECOND
    leader_kill_gaps = write_gaps[write_gaps["kind"] == "leader-kill"]["seconds"].astype("float64")
    longest_gap = write_gaps[write_gaps["kind"] == "longest"]["seconds"].astype("float64")
    figures: list[tuple[str, float | None, str]] = [
        ("seconds", round(run_seconds, 3), "s"),
        ("operations", len(operations), "operations"),
        *((name, count, "operations") for name, count in counts.items()),
        ("ok_per_second", round(counts["ok"] / run_seconds, 2), "1/s"),
        ("share_ok", round(counts["ok"] / len(operations), 5) if len(operations) else None, "share"),
        *(
            (f"latency_{column.removesuffix('_ms')}", _round_unless_nan(float(latencies_ms.quantile(quantile))), "ms")
            for column, quantile in LATENCY_QUANTILES.items()
        ),
        ("longest_without_ok_write", _round_unless_nan(float(longest_gap.max())), "s"),
        ("leader_kills", len(leader_kill_gaps), "kills"),
        ("unavailable_after_leader_kill_median", _round_unless_nan(float(leader_kill_gaps.median())), "s"),
        ("unavailable_after_leader_kill_max", _round_unless_nan(float(leader_kill_gaps.max())), "s"),
        ("faults", len(run.faults), "faults"),
        ("faults_not_reached", len(run.unreached_faults), "faults"),
        ("faults_shown_to_bite", sum(fault.took_effect for fault in run.faults), "faults"),
        ("elections", len(list_elections(run)), "elections"),
    ]
    return pd.DataFrame(figures, columns=["name", "value", "unit"])


def _round_unless_nan(value: float) -> float | None:
    if math.isnan(value):
        return None
    return round(value, 3)
