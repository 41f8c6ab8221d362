"""Histories as a model reads them: functions by their aliases, and operations that stand for several as these."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import msgspec

from ..history import History, Op
from .base import Model


def normalize_history(history: History, model: Model) -> History:
    """The history in the words of the model, its warnings those of the reading; the same one if it is in them already.

    An operation that stands for several (a drain of a queue) becomes as many, one after the other between its events. Where other
    operations have events there as well, nobody knows which of the parts came before these, so each part may be anywhere in
    the whole, and that they came one after the other is given up: a weaker claim, of which a warning tells.
    """
    if model.functions.issuperset(history.functions()):
        return history
    operations = [resolve_alias(op, model) for op in history]
    parts = [model.unfolded(op, operations) if op.f not in model.functions else None for op in operations]
    if all(part is None for part in parts):
        return History(operations)
    return _unfolded(operations, [part and [resolve_alias(each, model) for each in part] for part in parts])


def normalize_function_name(f: str, model: Model | None) -> str:
    """Ignores the case of a function's name, as the reader of tables does: `PUT` is `put`, and `getall` is `getAll`."""
    if model is None:
        return f.casefold()
    if f in model.functions:
        return f
    names = {*model.functions, *model.aliases, *model.unfolds}
    if f in names:
        return f
    return next((name for name in sorted(names) if name.casefold() == f.casefold()), f.casefold())


def resolve_alias(op: Op, model: Model) -> Op:
    """Returns the operation with the model's name for its function, and with the default argument if it has none."""
    if op.f in model.functions or op.f not in model.aliases:
        return op
    value = model.defaults.get(op.f) if op.value is None else op.value
    return msgspec.structs.replace(op, f=model.aliases[op.f], value=value)


def _unfolded(operations: Sequence[Op], parts: Sequence[Sequence[Op] | None]) -> History:
    """All operations, with room between their events for the parts; indices of events stay what they were."""
    room = 2 * max(len(part) for part in parts if part is not None) + 2
    places = sorted({place for op in operations for place in (op.invoked, op.returned) if place is not None})
    following = dict(pairwise(places))
    found: list[Op] = []
    told: list[str] = []
    for op, part in zip(operations, parts, strict=True):
        alone = op.returned is not None and following.get(op.invoked) == op.returned
        if part is not None and len(part) > 1 and op.returned is not None and not alone:
            told.append(
                f"the {op.f} of process {op.process} ran concurrently with others, so the order of its parts was not used"
            )
        for place, each in enumerate([op] if part is None else part):
            begin, end = op.invoked * room, None if op.returned is None else op.returned * room
            if part is not None and alone:
                begin, end = begin + 2 * place, begin + 2 * place + 1
            elif part is not None:
                # No two begin or end at one place: operations are known by these.
                begin, end = begin + place, None if end is None else end + place
            found.append(
                msgspec.structs.replace(
                    each,
                    invoked=begin,
                    returned=end,
                    invoke_index=op.invoked if op.invoke_index is None else op.invoke_index,
                    return_index=op.returned if op.return_index is None else op.return_index,
                )
            )
    unfolded = History(found)
    unfolded.warnings = told
    return unfolded
