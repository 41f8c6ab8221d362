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
    functions = set(history.functions())
    f = "append" if "append" in functions else "add"
    values = [op.value for op in history if op.f == f] if f in functions else []
    results = [op.result for op in history if op.f in _READS and op.type == OK and op.result] if values else []
    if not results:
        return
    if all(isinstance(each, list) for each in (*values, *results)):
        parts = [part for op in history for part in (_split_batch(op) if op.f == f else [op])]
        split = History.placed(parts, [(op.invoked, op.returned) for op in parts])
        model = "grow-only-set" if f == "add" else "key-value"
        yield Reading(f"{f} takes a batch of elements", f"record one {f} for each element", split, model)
    elif f == "append" and "cas" not in functions and all(isinstance(result, str) for result in results):
        written, read = "".join(map(str, values)), "".join(set(results))
        separator = next((each for each in _SEPARATORS if each in read and each not in written), "")
        if separator or not all(isinstance(value, str) for value in values):
            condition = f"append joins its values as text{f', with {separator!r} between them' if separator else ''}"
            texts = History(_convert_to_text(op, separator) for op in history)
            yield Reading(condition, "record each read as a list of the values", texts, "kv")


def _split_batch(op: Op) -> list[Op]:
    return [replace(op, value=element, result=None) for element in op.value]


def _convert_to_text(op: Op, separator: str) -> Op:
    if op.f in _READS:
        return replace(op, result=_terminate(op.result, separator))
    return replace(op, value=_terminate(op.value, separator), result=None)


def _terminate(value: Any, separator: str) -> str:
    text = "" if value is None else str(value).removeprefix(separator).removesuffix(separator)
    return text and text + separator
