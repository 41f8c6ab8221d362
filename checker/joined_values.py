"""Recognizes stores that join their updates otherwise than the guessed model does.

Every read of such a store looks impossible. Each *reading* here is the same history in the terms of a built-in model.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from msgspec.structs import replace

from .history import OK, History, Op

_SEPARATORS = (", ", ",", " ", ";", "|", "\n")
_READS = frozenset({"read", "get"})


class Reading(NamedTuple):
    condition: str
    remedy: str
    history: History
    model: str


def iter_readings(history: History) -> Iterator[Reading]:
    updates = set(history.functions()) - _READS
    if updates not in ({"append"}, {"add"}):
        return
    (f,) = updates
    values = [op.value for op in history if op.f == f]
    results = [op.result for op in history if op.f in _READS and op.type == OK and op.result]
    if not results:
        return
    if all(isinstance(each, list) for each in (*values, *results)):
        condition, remedy = f"{f} takes a batch of elements", f"record one {f} for each element"
        parts = [part for op in history for part in _split_batch(op)]
        yield Reading(
            condition,
            remedy,
            History.placed(parts, [(op.invoked, op.returned) for op in parts]),
            "grow-only-set" if f == "add" else "key-value",
        )
    elif f == "append" and all(isinstance(result, str) for result in results):
        separator = next((each for each in _SEPARATORS if any(each in result for result in results)), "")
        condition = f"append joins its values as text{f', with {separator!r} between them' if separator else ''}"
        texts = (
            replace(op, value=_terminate(op.value, separator), result=None)
            if op.f == f
            else replace(op, result=_terminate(op.result, separator))
            for op in history
        )
        if not (separator and any(separator in str(value) for value in values)):
            yield Reading(condition, "record each read as a list of the values", History(texts), "kv")


def _split_batch(op: Op) -> list[Op]:
    return [op] if op.f in _READS else [replace(op, value=element, result=None) for element in op.value]


def _terminate(value: Any, separator: str) -> str:
    text = "" if value is None else str(value).removeprefix(separator).removesuffix(separator)
    return text and text + separator
