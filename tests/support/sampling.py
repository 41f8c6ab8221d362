"""How many seeds the loops of the tests take: a share in the gate, all of them in the thorough suite."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from random import Random
from typing import TypeVar

T = TypeVar("T")

GATE = 0.2
"""The one number that scales them. What the thorough suite finds becomes a test of its own, with its seed."""
THOROUGH = "SPLITBRAIN_THOROUGH"
"""Set in the environment by `--thorough`, before any test module is read, and for the processes that tests start."""


def some(count: int) -> int:
    """So many of `count`: all in the thorough suite, at least one in the gate."""
    return count if THOROUGH in os.environ else max(1, round(GATE * count))


def seeds(first: int, end: int | None = None) -> range:
    """`range(first, end)` in the thorough suite, or `range(first)`; in the gate its beginning."""
    everything = range(first) if end is None else range(first, end)
    return everything[: some(len(everything))]


def drawn(items: Iterable[T]) -> Iterator[T]:
    """All items in the thorough suite; in the gate a share, always the same."""
    draw = Random(1)
    return (item for item in items if THOROUGH in os.environ or draw.random() < GATE)
