"""Recognizes a store whose reads return *siblings*: the list of a key's concurrent values, as in Riak."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any

from ..budget import Budget, BudgetMeter
from ..fate.trace import Response
from ..history import OK, History, Op, freeze
from .traces import RegularRegisterTrace, Write

_READS = frozenset({"read", "get"})
_UPDATES = frozenset({"write", "put", "set", "delete"})


def may_return_siblings(history: History) -> bool:
    """Returns whether reads return lists of written values, none of which had been superseded (`freshness.py`)."""
    if not (_READS | _UPDATES).issuperset(history.functions()):
        return False
    if not any(op.f in _READS and _is_list(op.result) for op in history):
        return False
    by_key: dict[Hashable, list[Op]] = {}
    for op in history:
        by_key.setdefault(op.key, []).append(op)
    return all(map(_are_siblings_fresh, by_key.values()))


def _are_siblings_fresh(operations: Sequence[Op]) -> bool:
    writes = [Write(op, freeze(None if op.f == "delete" else op.value)) for op in operations if op.f in _UPDATES]
    reads = [op for op in operations if op.f in _READS and op.type == OK]
    responses = [Response(read, freeze(value)) for read in reads for value in _list_siblings(read.result)]
    return not RegularRegisterTrace(writes, responses, freeze(None), BudgetMeter(Budget(seconds=None))).wrong_reads


def _list_siblings(result: Any) -> list[Any]:
    """Some clients return a lone value without a list."""
    if _is_list(result):
        return list(result) or [None]
    return [result]


def _is_list(result: Any) -> bool:
    return isinstance(result, list | tuple | set | frozenset)
