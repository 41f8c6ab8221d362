"""Defines `Diagnosis`: the reason why an operation cannot be linearized, and the operations that show it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ..history import Op
from . import rules


class Diagnosis(NamedTuple):
    """The reason why an operation cannot be linearized."""

    reason: str | None
    """The second half of the explanation's sentence, or None if there is no specific reason."""
    core: list[Op]
    """The operations that the argument relies on. If this is empty, a search has to find them."""
    from_any_state: bool = False
    """Whether these operations are impossible regardless of the state before them."""
    rule: str = rules.NO_ORDER
    """The rule that was violated; see `rules.py`."""


def sort_and_deduplicate_operations(operations: Sequence[Op | None]) -> list[Op]:
    """Returns the operations in order of invocation, without duplicates and without None."""
    by_invocation = {op.invoked: op for op in operations if op is not None}
    return [by_invocation[position] for position in sorted(by_invocation)]
