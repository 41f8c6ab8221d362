"""Reads, writes and edits the JSON files in a run's folder, so that tests of reports can set up special cases."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.util.units import MILLISECOND


def read_jsonl(path: Path) -> list[Any]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def write_jsonl(path: Path, records: Iterable[Any]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(record) + "\n" for record in records))


def append_jsonl(path: Path, records: Iterable[Any]) -> None:
    with path.open("a") as file:
        file.writelines(json.dumps(record) + "\n" for record in records)


def update_json_file(path: Path, **changes: Any) -> None:
    """Replaces some top-level keys of the JSON object in a file."""
    path.write_bytes(msgspec.json.encode(json.loads(path.read_bytes()) | changes))


def write_minimal_run(folder: Path, events: list[dict[str, Any]], **other_files: list[dict[str, Any]]) -> Path:
    """Writes a run with only a history. Each keyword argument adds a JSON Lines file of that name, such as `faults`."""
    for name, records in {"history": events, **other_files}.items():
        write_jsonl(folder / f"{name}.jsonl", records)
    (folder / "run.json").write_text(json.dumps({"version": 1, "phase": "ran"}))
    return folder


def make_operation_events(
    process: int, f: str, start_ms: int, end_ms: int, completion_type: str = "ok", **completion_fields: Any
) -> list[dict[str, Any]]:
    """Returns the invocation and the completion of a register operation with the value 1."""
    common = {"process": process, "worker": process, "workload": "register", "f": f, "key": "r0", "value": 1}
    common["op"] = f"c{process}-1"
    invocation = {"i": 2 * process, "t": start_ms * MILLISECOND, "type": "invoke", **common}
    completion = {"i": 2 * process + 1, "t": end_ms * MILLISECOND, "type": completion_type, **common}
    return [invocation, completion | completion_fields]
