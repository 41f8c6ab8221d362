"""Scales the loops of randomized tests: the gate runs a share of their seeds, and the thorough suite runs all."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Iterator
from random import Random
from typing import TypeVar

import pytest

T = TypeVar("T")

GATE_SHARE = 0.1
"""The share of the seeds that the gate runs. If another seed fails in the thorough suite, give it its own test."""
THOROUGH = "SPLITBRAIN_THOROUGH"
"""`--thorough` sets this environment variable before test modules are imported. Subprocesses of tests inherit it."""
REPETITION = pytest.mark.extra("repetitions")
"""Marks further seeds or cases of a test, for which the thorough suite has no time."""


def scaled_count(count: int) -> int:
    """Returns `count` in the thorough suite, and a share of it, but at least 1, in the gate."""
    if THOROUGH in os.environ:
        return count
    return max(1, round(GATE_SHARE * count))


def seeds(first: int, end: int | None = None) -> range:
    """Returns a range of seeds, with the arguments of `range`. The gate gets only the first part of the range."""
    all_seeds = range(first) if end is None else range(first, end)
    return all_seeds[: scaled_count(len(all_seeds))]


def sample_for_tier(items: Iterable[T]) -> Iterator[T]:
    """Yields all items in the thorough suite, and a fixed random sample of them in the gate."""
    rng = Random(1)
    return (item for item in items if THOROUGH in os.environ or rng.random() < GATE_SHARE)


def tiered_params(values: Iterable[T], *, gate: Collection[T]) -> list[object]:
    """Returns the values of one test parameter. Those that are not in `gate` run only in the thorough suite."""
    values = list(values)
    assert all(value in values for value in gate), gate
    return [pytest.param(value, marks=() if value in gate else pytest.mark.thorough) for value in values]
