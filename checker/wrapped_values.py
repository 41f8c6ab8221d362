"""Recognizes reads that return a written value together with metadata, such as {"value": "a", "revision": 830}."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from .formats.field_roles import ENTRY_PREFIX, normalize_field_name
from .history import OK, History, freeze
from .models.version_field_parsing import READS, WRITES

_VERSION_ENDINGS = ("rev", "revision", "version", "etag")


def suggest_entry_roles(history: History) -> dict[str, str]:
    """Returns the roles for `--field` that would strip the metadata, or {} if reads do not seem to have any."""
    if READS.isdisjoint(history.functions()):
        return {}
    results = []
    for op in history:
        if op.f in READS and op.type == OK and op.result is not None:
            if not isinstance(op.result, Mapping):
                return {}
            results.append(op.result)
    values = [op.value for op in history if op.f in WRITES and op.value is not None]
    written = set(map(freeze, values))
    if not written.isdisjoint(map(freeze, results)):
        return {}
    returned_entries = [entry for result in results for entry in _iter_entries(result)]
    holders = [name for name, content in returned_entries if freeze(content) in written]
    if holders:
        return {max(dict.fromkeys(holders), key=lambda name: (not is_version_name(name), holders.count(name))): "value"}
    written_names = {name for value in values for name, _ in _iter_entries(value)}
    returned_names = dict(returned_entries)
    if written_names.isdisjoint(returned_names):
        return {}
    added = [name for name in returned_names if name not in written_names or is_version_name(name)]
    return {name: "ignored" for name in added if name.rpartition(".")[0] not in added}


def is_version_name(name: str) -> bool:
    return name.casefold().endswith(_VERSION_ENDINGS)


def _iter_entries(value: Any, prefix: str = ENTRY_PREFIX) -> Iterator[tuple[str, Any]]:
    if isinstance(value, Mapping):
        for key, content in value.items():
            name = prefix + normalize_field_name(key)
            yield name, content
            yield from _iter_entries(content, f"{name}.")
