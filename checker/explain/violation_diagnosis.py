"""Defines `Diagnosis`: the reason why an operation cannot be linearized, and the operations that show it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ..history import Op
from . import rules


class Diagnosis(NamedTuple):
    """The reason why an operation cannot be linearized."""

    reason: str | None
    """The clause of the explanation that says why the result is illegal, or None if no specific reason is known."""
    core: list[Op]
    """The operations that prove the violation. If this is empty, a separate search has to find a counterexample."""
    from_any_state: bool = False
    """True if the operations in `core` are non-linearizable whatever state they start from."""
    rule: str = rules.NO_ORDER
    """The rule that was violated; see `rules.py`."""


def sort_and_deduplicate_operations(operations: Sequence[Op | None]) -> list[Op]:
    """Returns the operations in order of invocation, without duplicates and without None."""
    by_invocation = {op.invoked: op for op in operations if op is not None}
    return [by_invocation[position] for position in sorted(by_invocation)]
