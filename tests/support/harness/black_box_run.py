"""Writes the folder of a small run of a store without Raft events, from a list of operations, faults and log lines.

The real checker produces the verdict. All times in the arguments are seconds from the start of the run.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from splitbrain.checker import Budget, History, check
from splitbrain.checker.models.catalog import make_model
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.nodes.log_times import LOG_TIMES_FILE
from splitbrain.harness.util.units import SECOND
from tests.support.harness.run_file_edits import write_jsonl

LOG_CLOCK_AT_START_NS = 7 * SECOND

OperationSpec = tuple[float, float | None, str, Any, Any, str]
"""An operation is given as its start, its end (None without a response), function, value, result and node."""
FaultSpec = tuple[str, str, dict[str, Any], float, float]
"""A fault is given as its type, its kind, its resolved targets, its start and its end."""

STALE_READ_AT_N1: list[OperationSpec] = [
    (1.0, 1.01, "write", 1, 1, "n1"),
    (3.0, 3.01, "write", 2, 2, "n2"),
    (3.1, 3.11, "read", None, 1, "n1"),
    (3.2, 3.21, "read", None, 2, "n2"),
]


def write_black_box_run(
    folder: Path,
    operations: Sequence[OperationSpec],
    *,
    faults: Iterable[FaultSpec] = (),
    leaders: Iterable[tuple[float, str]] = (),
    logs: Mapping[str, Sequence[tuple[float, str]]] | None = None,
    model: str = "register",
    key: str = "x",
    workload: str = "mine",
) -> Path:
    """Writes a run of three nodes that ended in a violation. `logs` maps each node to its timed log lines."""
    (folder / "checks").mkdir(parents=True)
    events = _build_history(operations, key, workload)
    write_jsonl(folder / "history.jsonl", events)
    write_jsonl(folder / "faults.jsonl", _build_fault_lines(faults))
    cluster_events: list[dict[str, Any]] = []
    if logs is not None:
        cluster_events.append({"t": 0, "node": "", "kind": EventKind.LOG_TIMES_START, "clock": LOG_CLOCK_AT_START_NS})
        for node, lines in logs.items():
            _write_timestamped_log(folder / "nodes" / node, lines)
    for term, (seconds, node) in enumerate(leaders, start=1):
        cluster_events.append({"t": round(seconds * SECOND), "node": node, "kind": "leader-elected", "term": term})
    write_jsonl(folder / "cluster.jsonl", cluster_events)
    verdict = check(History.from_events(events), make_model(model), Budget(seconds=60)).as_dict()
    (folder / "checks" / f"{workload}.json").write_text(json.dumps({"workload": workload, **verdict}))
    metadata = {
        "outcome": "violation",
        "plan": {"nodes": 3, "system": "mine.py"},
        "workload": [workload],
        "cluster": "local",
        "reasons": [f"safety: {workload} is not linearizable: {verdict['explanation']}"],
        "command": "./splitbrain run",
    }
    (folder / "run.json").write_text(json.dumps(metadata))
    return folder


def isolation_of(node: str) -> dict[str, Any]:
    """Returns the resolved targets of a partition that isolates one of the three nodes."""
    peers = [peer for peer in ("n1", "n2", "n3") if peer != node]
    return {"edges": [link for peer in peers for link in ([node, peer], [peer, node])]}


def _build_history(operations: Sequence[OperationSpec], key: str, workload: str) -> list[dict[str, Any]]:
    """Returns the events in chronological order. Each operation has its own client process."""
    events: list[dict[str, Any]] = []
    for process, (start, end, f, value, result, node) in enumerate(operations):
        common = {"process": process, "worker": process, "workload": workload, "f": f, "key": key, "op": f"c{process}"}
        events.append({**common, "t": round(start * SECOND), "type": "invoke", "value": value})
        if end is not None:
            events.append({**common, "t": round(end * SECOND), "type": "ok", "value": result, "node": node})
    events.sort(key=lambda event: event["t"])
    return [{"i": index, **event} for index, event in enumerate(events)]


def _build_fault_lines(faults: Iterable[FaultSpec]) -> list[dict[str, Any]]:
    lines = []
    for number, (family, kind, resolved, start, end) in enumerate(faults):
        common = {"fault": f"{family}-{number}", "family": family, "kind": kind, "says": kind, "resolved": resolved}
        for phase, seconds in (
            (FaultPhase.INSTALLED, start),
            (FaultPhase.TOOK_EFFECT, start),
            (FaultPhase.HEALED, end),
            (FaultPhase.HEAL_CONFIRMED, end),
        ):
            lines.append({**common, "phase": phase, "t": round(seconds * SECOND), "evidence": {}})
    return lines


def _write_timestamped_log(node_folder: Path, lines: Sequence[tuple[float, str]]) -> None:
    node_folder.mkdir(parents=True)
    (node_folder / "stdout.log").write_text("".join(f"{line}\n" for _, line in lines))
    log_size = 0
    size_records = []
    for seconds, line in lines:
        log_size += len(line.encode()) + 1
        size_records.append(["stdout.log", round(seconds * SECOND) + LOG_CLOCK_AT_START_NS, log_size])
    write_jsonl(node_folder / LOG_TIMES_FILE, size_records)
