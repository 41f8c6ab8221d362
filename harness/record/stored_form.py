"""Converts between a `RunLog` and its stored form, in which the fields of its parts stand side by side."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import fields

from splitbrain.harness.record.run_log import RunLog

FLATTENED_PARTS = frozenset({"times", "faults", "operations", "nodes", "final", "machine", "expected", "ending"})


def flatten_run_log(log: RunLog) -> dict[str, Any]:
    stored = {}
    for name, value in msgspec.structs.asdict(log).items():
        if name in FLATTENED_PARTS:
            stored.update({field.encode_name: getattr(value, field.name) for field in fields(value)})
        else:
            stored[name] = value
    return stored


def decode_run_log(text: msgspec.Raw) -> RunLog:
    """Raises `msgspec.DecodeError`."""
    stored = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
    parts = {part.name: _select(stored, part.type) for part in fields(RunLog) if part.name in FLATTENED_PARTS}
    grouped = msgspec.json.encode({**_select(stored, RunLog), **parts})
    return msgspec.json.decode(grouped, type=RunLog, dec_hook=lambda _type, path: Path(path))


def _select(stored: Mapping[str, msgspec.Raw], record: type[msgspec.Struct]) -> dict[str, msgspec.Raw]:
    return {field.encode_name: stored[field.encode_name] for field in fields(record) if field.encode_name in stored}
