"""Small runs of a store that writes no events: what clients, faults and logs said is written down, and the real checker judges it."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from splitbrain.checker import Budget, History, check
from splitbrain.checker.models.catalog import make_model
from splitbrain.harness.nodes.log_timestamps import LOG_TIMES_FILE, LOG_TIMES_START_EVENT

SECOND = 1_000_000_000
CLOCK = 7 * SECOND  # what the clock of the logs showed when the run began
OperationSpec = tuple[float, float | None, str, Any, Any, str]
"""Start, end (None: no answer came), f, value, answer and node of an operation of a client of its own."""


def write_black_box_run(
    folder: Path,
    operations: Sequence[OperationSpec],
    *,
    faults: Iterable[tuple[str, str, dict[str, Any], float, float]] = (),
    leaders: Iterable[tuple[float, str]] = (),
    logs: Mapping[str, Sequence[tuple[float, str]]] | None = None,
    model: str = "register",
    key: str = "x",
) -> Path:
    """A run of three nodes. `faults`: family, kind, what it became, start and end; `logs`: node -> when it wrote which line."""
    (folder / "checks").mkdir(parents=True)
    events: list[dict[str, Any]] = []
    for process, (start, end, f, value, answer, node) in enumerate(operations):
        common = {"process": process, "worker": process, "workload": "mine", "f": f, "key": key, "op": f"c{process}"}
        events.append({**common, "t": round(start * SECOND), "type": "invoke", "value": value})
        if end is not None:
            events.append({**common, "t": round(end * SECOND), "type": "ok", "value": answer, "node": node})
    events = [{"i": number, **each} for number, each in enumerate(sorted(events, key=lambda each: each["t"]))]
    verdict = check(History.from_events(events), make_model(model), Budget(seconds=60)).as_dict()
    steps = [
        {"fault": f"{family}-{number}", "family": family, "kind": kind, "says": kind, "phase": phase, "t": round(at * SECOND)}
        | {"resolved": resolved, "evidence": {}}
        for number, (family, kind, resolved, start, end) in enumerate(faults)
        for phase, at in (("installed", start), ("bitten", start), ("healed", end), ("heal-shown", end))
    ]  # fmt: skip
    cluster = [{"t": 0, "node": "", "kind": LOG_TIMES_START_EVENT, "clock": CLOCK}] if logs is not None else []
    cluster += [
        {"t": round(at * SECOND), "node": node, "kind": "leader-elected", "term": term}
        for term, (at, node) in enumerate(leaders, 1)
    ]
    for node, lines in (logs or {}).items():
        place, size, notes = folder / "nodes" / node, 0, []
        place.mkdir(parents=True)
        for at, line in lines:
            size += len(line.encode()) + 1
            notes.append(["stdout.log", round(at * SECOND) + CLOCK, size])
        (place / "stdout.log").write_text("".join(f"{line}\n" for _, line in lines))
        (place / LOG_TIMES_FILE).write_text("".join(json.dumps(note) + "\n" for note in notes))
    for name, found in (("history", events), ("faults", steps), ("cluster", cluster)):
        (folder / f"{name}.jsonl").write_text("".join(json.dumps(each) + "\n" for each in found))
    (folder / "checks" / "mine.json").write_text(json.dumps({"workload": "mine", **verdict}))
    about = {
        "outcome": "violation",
        "plan": {"nodes": 3, "system": "mine.py"},
        "workload": ["mine"],
        "cluster": "local",
    }
    about |= {"reasons": [f"safety: mine is not linearizable: {verdict['explanation']}"], "command": "./splitbrain run"}
    (folder / "run.json").write_text(json.dumps(about))
    return folder


def isolation_of(node: str) -> dict[str, Any]:
    """What a fault that cuts off this node became."""
    others = [each for each in ("n1", "n2", "n3") if each != node]
    return {"edges": [link for other in others for link in ([node, other], [other, node])]}
