"""Limits the size of a history file, and the time and memory that reading it may take.

A `BudgetMeter` enforces the time and memory limits. Loops in every parser must check the meter, even the loop over a
single EDN vector. So the meter is kept in a context variable, instead of being passed to each function.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TypeVar

from ..budget import BudgetMeter, OutOfBudgetError, read_resident_set_bytes
from ..history import HistoryError

MAX_LINE_BYTES = 64 << 20
MAX_SHEET_CELLS = 20_000_000
MAX_WORKBOOK_BYTES = 1 << 30
"""The limit for the unpacked content of a workbook."""
ITEMS_PER_BUDGET_CHECK = 512

_Item = TypeVar("_Item")
_METER: ContextVar[BudgetMeter | None] = ContextVar("reading meter", default=None)


@contextmanager
def enforce_budget_while_reading(meter: BudgetMeter | None) -> Iterator[None]:
    """Makes the readers raise `OutOfBudgetError` when the meter's time or memory limit is exceeded."""
    token = _METER.set(meter)
    try:
        yield
    finally:
        _METER.reset(token)


@contextmanager
def exempt_from_memory_budget() -> Iterator[None]:
    """Lets a reader load a library without leaving less memory for the history."""
    before_bytes = read_resident_set_bytes()
    yield
    if (meter := _METER.get()) is not None:
        meter.exempt_memory(max(0, read_resident_set_bytes() - before_bytes))


def raise_if_read_budget_exhausted() -> None:
    """Raises `OutOfBudgetError` if reading has used up its budget."""
    meter = _METER.get()
    if meter is not None:
        meter.check_limits()


def raise_if_over_memory_budget(size_bytes: int) -> None:
    """Raises `OutOfBudgetError` if `size_bytes` is more than the check's memory limit.

    Call it before a large allocation that cannot be interrupted once it has started.
    """
    meter = _METER.get()
    if meter is not None and meter.budget.bytes is not None and size_bytes > meter.budget.bytes:
        raise OutOfBudgetError(
            f"it needs at least {size_bytes:,} bytes, more than the {meter.budget.bytes:,} of the budget",
            out_of_memory=True,
        )


def iter_with_budget_checks(items: Iterable[_Item]) -> Iterator[_Item]:
    """Yields the items, and checks the time and memory limits once every `ITEMS_PER_BUDGET_CHECK` items."""
    for count, item in enumerate(items, 1):
        if count % ITEMS_PER_BUDGET_CHECK == 0:
            raise_if_read_budget_exhausted()
        yield item


def make_line_too_long_error(line: int) -> HistoryError:
    return HistoryError(
        f"the line is longer than the limit of {MAX_LINE_BYTES >> 20} MiB: write one event per line", line
    )
