"""Compares what was answered with what was asked: a completion that contradicts its invocation."""

from __future__ import annotations

from typing import Any

from ..history import freeze
from ..values import truncate_text
from .base import show

READS = frozenset({"r", ":r", "read", ":read"})
WRITES = frozenset({"w", ":w", "write", ":write"})
APPENDS = frozenset({"append", ":append"})


def transaction_format_error(asked: Any, known: frozenset[str], names: str, what: str = "a transaction") -> str:
    """Why this is no list of micro-operations with one of these functions, a key and a value; empty if it is one."""
    if not isinstance(asked, list | tuple):
        return f"{what} must be a list of micro-operations, this is {asked!r}"
    for each in asked:
        is_triple = isinstance(each, list | tuple) and len(each) == 3 and isinstance(each[0], str)
        if not is_triple or each[0] not in known:
            return f"a micro-operation must be [{names}, key, value], this is {each!r}"
    return ""


def response_mismatch_error(asked: Any, answered: Any) -> str:
    """Why this is no answer to that transaction: other micro-operations, or other values written; empty if it may be one.

    What is no list of micro-operations at all is for others to refuse, and where nobody noted what was asked nothing can differ.
    """
    if not isinstance(asked, list | tuple) or not isinstance(answered, list | tuple):
        return ""
    if len(asked) == len(answered) and all(map(_fits, asked, answered)):
        return ""
    return (
        f"was asked {_short(asked)}, but answered {_short(answered)}: "
        "the answer of a transaction must hold the micro-operations that were asked, in their order, with the values written"
    )


def _fits(asked: Any, answered: Any) -> bool:
    if asked == answered:  # so far the cheapest question, and a million transactions are asked it
        return True
    if not isinstance(asked, list | tuple) or not isinstance(answered, list | tuple):
        return True
    reads = bool(answered) and isinstance(answered[0], str) and answered[0] in READS
    count = 2 if reads else 3
    return tuple(asked[:count]) == tuple(answered[:count]) or freeze(asked[:count]) == freeze(answered[:count])


def _short(value: Any) -> str:
    return truncate_text(show(freeze(value)))
