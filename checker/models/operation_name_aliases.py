"""Translates a history's function names to the model's, and splits composite operations such as a queue drain."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import msgspec

from ..history import OK, ColumnarOperations, History, Op
from ..history_columns import OK_CODE
from ..value_interning import NONE_CODE
from .base import Model
from .revisions.etcd_watches import WATCH_STREAM


def translate_operation_names_for_model(history: History, model: Model) -> History:
    """Renames the history's functions to the model's names, and splits composite operations into simple ones.

    For example, the drain of a queue becomes a series of dequeues. If the drain ran alone, the dequeues keep their
    order. If other operations began or ended during the drain, it is unknown which dequeues came before those events.
    The dequeues are then treated as concurrent with each other. That is a weaker check, so the returned history then
    carries a warning.

    Returns the same history object if there is nothing to change.
    """
    if model.functions.issuperset(history.functions()) and not _has_nil_results(history, model):
        return history
    operations = [resolve_function_alias(op, model) for op in history]
    expansions = [_expand_composite_operation(op, operations, model) for op in operations]
    if all(parts is None for parts in expansions):
        return History(operations)
    expanded = _build_expanded_history(operations, expansions)
    if WATCH_STREAM in history.functions():
        expanded.warnings.append(f"the watches were not checked: that needs the model etcd, not {model.name}")
    return expanded


def _has_nil_results(history: History, model: Model) -> bool:
    if not model.nil_results:
        return False
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        codes = columns.f[(columns.type == OK_CODE) & (columns.result == NONE_CODE)]
        return any(columns.function_code(f) in codes for f in model.nil_results)
    return any(op.f in model.nil_results and op.type == OK and op.result is None for op in history)


def normalize_function_name(function_name: str, model: Model | None) -> str:
    """Returns a function name as the model spells it. For example, `PUT` becomes `put`.

    Names are matched case-insensitively, as they are when a history is read from a table such as a CSV file. A name
    that the model does not know is returned in lowercase.
    """
    if model is None:
        return function_name.casefold()
    if function_name in model.functions:
        return function_name
    names = {*model.functions, *model.aliases, *model.unfolds}
    if function_name in names:
        return function_name
    return next(
        (name for name in sorted(names) if name.casefold() == function_name.casefold()), function_name.casefold()
    )


def resolve_function_alias(op: Op, model: Model) -> Op:
    """Renames an operation's function to the name that the model uses.

    A missing argument gets its default. For example, a counter's `increment` without an argument becomes `add` 1.
    A result of nil is replaced as `Model.nil_results` says.
    """
    if op.result is None and op.type == OK and (f := model.aliases.get(op.f, op.f)) in model.nil_results:
        op = msgspec.structs.replace(op, result=model.nil_results[f])
    if op.f in model.functions or op.f not in model.aliases:
        return op
    value = op.value
    if value is None:
        value = model.defaults.get(op.f)
    return msgspec.structs.replace(op, f=model.aliases[op.f], value=value)


def _expand_composite_operation(op: Op, operations: Sequence[Op], model: Model) -> list[Op] | None:
    """Splits an operation such as a queue's drain into simple ones. Returns None if it needs no splitting."""
    if op.f in model.functions:
        return None
    parts = model.unfolded(op, operations)
    if parts is None:
        return None
    return [resolve_function_alias(part, model) for part in parts]


def _build_expanded_history(operations: Sequence[Op], expansions: Sequence[Sequence[Op] | None]) -> History:
    """Builds a history in which operations such as a queue's drain are replaced by their parts, such as dequeues.

    The events are renumbered with gaps between them, to make room for the new events.
    """
    scale = 2 * max(len(parts) for parts in expansions if parts is not None) + 2
    positions = {op.invoked for op in operations} | {op.returned for op in operations if op.returned is not None}
    next_position = dict(pairwise(sorted(positions)))
    expanded: list[Op] = []
    warnings: list[str] = []
    for op, parts in zip(operations, expansions, strict=True):
        start = op.invoked * scale
        if parts is None:
            end = None if op.returned is None else op.returned * scale
            expanded.append(_reposition_sub_operation(op, op, start, end))
            continue
        ran_alone = op.returned is not None and next_position.get(op.invoked) == op.returned
        if len(parts) > 1 and op.returned is not None and not ran_alone:
            warnings.append(
                f"the {op.f} of process {op.process} ran concurrently with others, "
                "so the order of its parts was not used"
            )
        # `op` was split into parts, such as the dequeues of a drain. Start each part at a different event number,
        # because the checker identifies an operation by the event number of its invocation.
        for index, part in enumerate(parts):
            if ran_alone:
                expanded.append(_reposition_sub_operation(part, op, start + 2 * index, start + 2 * index + 1))
            elif op.returned is None:
                expanded.append(_reposition_sub_operation(part, op, start + index, None))
            else:
                expanded.append(_reposition_sub_operation(part, op, start + index, op.returned * scale + index))
    history = History(expanded)
    history.warnings = warnings
    return history


def _reposition_sub_operation(part: Op, original: Op, invoked: int, returned: int | None) -> Op:
    """Returns a copy of the operation `part` with a new start and end.

    `part` was split off from `original`. For example, draining a queue is split into single dequeues. Messages still
    show the event numbers of `original`, because that is the operation in the user's file.
    """
    invoke_index = original.invoke_index
    if invoke_index is None:
        invoke_index = original.invoked
    return_index = original.return_index
    if return_index is None:
        return_index = original.returned
    return msgspec.structs.replace(
        part, invoked=invoked, returned=returned, invoke_index=invoke_index, return_index=return_index
    )
