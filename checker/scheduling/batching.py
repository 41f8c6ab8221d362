"""Small objects of a large history, decided many at once where that is possible: one by one each of them costs far more than its search."""

from __future__ import annotations

import importlib
from collections.abc import Iterator, Sequence
from itertools import pairwise

import numpy as np

from ..budget import BudgetMeter, OutOfBudgetError
from ..by_key import SelectedOperations
from ..models.base import Model
from ..verdict import Valid
from .key_check import KeyCheck, KeyResult

_MIN_TOTAL_OPS = 1 << 13
"""So many operations take longer one object at a time than it takes to load the compiled search."""
_LARGEST = 1 << 10
"""An object of more operations is worth a search of its own."""
_OPS_PER_BATCH = 1 << 13
"""How many operations are searched at once."""


def check_in_batches(model: Model, todo: Sequence[KeyCheck], meter: BudgetMeter) -> Iterator[list[KeyCheck]]:
    """The parts that were found valid, by and by; all others are left as they are."""
    if type(model).assignment is Model.assignment:
        return
    small = [
        part for part in todo if isinstance(part.operations, SelectedOperations) and len(part.operations) <= _LARGEST
    ]
    ends = np.cumsum([len(part.operations) for part in small])
    if len(small) < 2 or ends[-1] < _MIN_TOTAL_OPS:
        return
    trains = importlib.import_module("..search.batch", __package__)  # by name and only now: numba takes a second
    left = meter.steps_left()
    bounds = np.unique(np.searchsorted(ends, np.arange(0, ends[-1] + _OPS_PER_BATCH, _OPS_PER_BATCH), "right"))
    for begin, end in pairwise(bounds.tolist()):
        train = small[begin:end]
        began, steps = meter.elapsed_seconds(), meter.steps
        own = meter.make_share(steps=None if left is None else left * len(train) // len(small))
        try:
            ordered = trains.find_valid_objects(model, [part.operations for part in train], own)
        except OutOfBudgetError:
            return
        if ordered is None:
            return
        seconds, steps = (meter.elapsed_seconds() - began) / len(train), (meter.steps - steps) // len(train)
        valid = [part for part, is_ordered in zip(train, ordered, strict=True) if is_ordered]
        finding = KeyResult(Valid(()), "depth first", seconds, steps)
        for part in valid:
            part.record_result(finding)
        yield valid
