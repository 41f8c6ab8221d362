"""Says what each request on a key has found, and what it may have changed.

A *read* is any response that shows the key's state, even that of an update: a refused `write:if-absent` has found some
value, and a sum of 8 has found 7. A *setter* is an update that decides when the key ends.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

from ..history import FAIL, OK, Op, freeze

# These are named as variants, so that they are off whenever `scan`, `delete` or `add` is, but not the other way round.
CREATE, REPLACE, ADD, DELETE = "write:if-absent", "write:if-exists", "add:timed", "delete:timed"
EXISTS, SCAN = "read:exists", "scan:timed"
QUERIES = frozenset({"read", EXISTS, SCAN})
WRITES = frozenset({"write", CREATE, REPLACE})
TTL_CHANGES = frozenset({"expire", "persist"})

SOME_VALUE = object()


def is_read(op: Op) -> bool:
    return op.type == OK and (op.f in QUERIES or op.f in {CREATE, REPLACE, ADD, DELETE})


def is_update(op: Op) -> bool:
    return op.f not in QUERIES and op.type != FAIL and op.result is not False


def is_setter(op: Op) -> bool:
    """An addition keeps the timer, unless it creates the key."""
    return is_update(op) and (op.f != ADD or op.result in {None, 1})


def get_found_value(read: Op) -> Hashable:
    """Returns None for a missing key, and `SOME_VALUE` if the response does not tell which value it had."""
    if read.f == "read":
        return freeze(read.result)
    if read.f == ADD:
        return int(read.result) - 1 or None
    return SOME_VALUE if read.result != (read.f == CREATE) else None


def get_written_value(op: Op) -> Any:
    if op.f == ADD:
        return op.result if op.type == OK else SOME_VALUE
    return freeze(op.value["value"])
