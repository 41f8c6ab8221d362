"""Recognizes reads that return a written value together with metadata, such as {"value": "a", "revision": 830}."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .formats.field_roles import ENTRY_PREFIX, normalize_field_name
from .history import OK, History, Op, freeze
from .models.revisions.version_fields import READS, WRITES

_VERSION_ENDINGS = ("rev", "revision", "version", "etag")


def suggest_entry_roles(history: History) -> dict[str, str]:
    """Returns the roles for `--field` that would strip the metadata, or {} if reads do not seem to have any."""
    if READS.isdisjoint(history.functions()):
        return {}
    first_read = next((op for op in history if op.f in READS and op.type == OK and op.result is not None), None)
    if first_read is None or not (isinstance(first_read.value, Mapping) or _is_record(first_read.result)):
        return {}
    reads = [op for op in history if op.f in READS and op.type == OK]
    values = [op.value for op in history if op.f in WRITES and op.value is not None]
    if roles := _suggest_key_entries(reads, values):
        return roles
    results = [op.result for op in reads if op.result is not None]
    written = set(map(freeze, values))
    if "append" in history.functions() or not all(map(_is_record, results)) or written >= set(map(freeze, results)):
        return {}
    if not written.isdisjoint(map(freeze, results)):
        # Clients may write a document back as they read it, with its revision.
        return {name: "ignored" for result in results for name, _ in _iter_entries(result) if is_version_name(name)}
    results = [dict(enumerate(result)) if isinstance(result, list) else result for result in results]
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


def _is_record(result: Any) -> bool:
    return isinstance(result, Mapping) or (isinstance(result, list) and len(result) in {2, 3})


def _suggest_key_entries(reads: Sequence[Op], values: Sequence[Any]) -> dict[str, str]:
    """Recognizes reads of {"id": "x"} after writes of {"id": "x", "text": "a"}."""
    if not values or any(op.key is not None or op.value == op.result for op in reads):
        return {}
    requests = [dict(_iter_entries(value)) for value in (*values, *(op.value for op in reads))]
    roles = {name: "key" for name in requests[0] if all(request.get(name) is not None for request in requests)}
    others = {name for request in requests for name in request} - roles.keys()
    if roles and len(others) == 1:
        roles[others.pop()] = "value"
    return roles


def is_version_name(name: str) -> bool:
    return name.casefold().endswith(_VERSION_ENDINGS)


def _iter_entries(value: Any, prefix: str = ENTRY_PREFIX) -> Iterator[tuple[str, Any]]:
    if isinstance(value, Mapping):
        for key, content in value.items():
            name = prefix + normalize_field_name(key)
            yield name, content
            yield from _iter_entries(content, f"{name}.")
