"""Defines the events of the fast reader, and finds their non-standard fields."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Literal

import msgspec
from msgspec import UNSET, UnsetType

from ...history import EVENT_FIELDS, extract_nonstandard_event_fields
from ..tabular.column_roles import is_result_column_name, is_time_column_name
from ..tabular.rows import rename_aliased_fields


class FastPathError(Exception):
    """Raised when the fast reader cannot handle the input, so that the caller falls back to the general reader."""


class FastEvent(msgspec.Struct, gc=False, forbid_unknown_fields=True):
    """An event with the standard fields.

    For some fields, it matters whether the field is absent or null. Those fields are UNSET when they are absent.
    """

    type: Literal["invoke", "ok", "fail", "info"]
    process: int | str
    f: str | UnsetType | None = UNSET
    key: Any = None
    value: Any = None
    error: Any = None
    i: int | UnsetType | None = UNSET
    index: int | None = None
    t: int | UnsetType | None = UNSET
    time: int | None = None
    node: str | UnsetType | None = UNSET
    op: str | None = None
    workload: str | None = None
    # The event's non-standard fields, which are set after decoding. The attribute has an unlikely name in files, so
    # that a real field called "extra" is not decoded into it.
    extra: dict[str, Any] | None = msgspec.field(default=None, name="extra fields of the event")


class _RunEvent(FastEvent, kw_only=True):
    """An event from a Splitbrain run, whose bookkeeping fields are no extra fields."""

    worker: int
    workload: str
    patience: Any = None
    final: Any = None
    readonly: Any = None
    attempts: Any = None
    waited: Any = None
    request_kinds: Any = None


class _ExtendedEvent(FastEvent, forbid_unknown_fields=False):
    """An event whose non-standard fields are decoded separately."""

    final: Any = None


def decode_events(decode: Callable[[Any], list[Any]]) -> list[FastEvent]:
    """`decode` returns all events as the given type. Raises `ValueError` or `FastPathError`, as `convert_event`."""
    for event_type in (FastEvent, _RunEvent):
        with suppress(msgspec.ValidationError):
            return decode(event_type)
    events = decode(_ExtendedEvent)
    for event, fields in zip(events, decode(dict[str, Any]), strict=True):
        event.extra = _extract_extra_fields(fields)
    return events


def convert_event(fields: Mapping[str, Any]) -> FastEvent:
    """Raises `ValueError` if a field has an unusual type.

    Raises `FastPathError` if a non-standard field may be another name for a standard one, such as `register` for `key`.
    """
    event = msgspec.convert({name: fields[name] for name in EVENT_FIELDS.intersection(fields)}, _ExtendedEvent)
    event.final = fields.get("final")
    event.extra = _extract_extra_fields(fields)
    return event


def _extract_extra_fields(fields: Mapping[str, Any]) -> dict[str, Any] | None:
    if EVENT_FIELDS.issuperset(fields):
        return None
    null_names = tuple(name for name in fields if fields[name] is None) if None in fields.values() else ()
    names, time_names, may_have_alias = _classify_field_names(tuple(fields), null_names)
    if may_have_alias and rename_aliased_fields(dict(fields)):
        raise FastPathError
    if time_names and any(type(fields[name]) is float for name in time_names):  # The general reader keeps all digits.
        raise FastPathError
    return {name: fields[name] for name in names} or None


@lru_cache(1 << 10)
def _classify_field_names(names: Sequence[str], null_names: Sequence[str]) -> tuple[list[str], list[str], bool]:
    """Returns an event's extra fields, those that hold times, and whether one may stand for a standard field."""
    if any(is_result_column_name(name) or name.startswith(":") or name == "client" for name in names):
        raise FastPathError
    event = {name: None if name in null_names else "" for name in names}
    extra_names = list(extract_nonstandard_event_fields(event) or ())
    time_names = list(filter(is_time_column_name, extra_names))
    return extra_names, time_names, bool(extra_names) and rename_aliased_fields(event)
