"""Checks many keys together in one search, if each key has only a few operations.

For such a key, setting up a search costs far more than running it. Sharing one search therefore saves most of the time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise

import numpy as np

from .. import algorithms
from ..budget import BudgetMeter, OutOfBudgetError
from ..models.base import Model
from ..search.batched_register_search import can_prove_all_by_zones, find_linearizable_registers
from ..subhistories import SelectedOperations
from ..verdict import Valid
from .key_check import KeyCheck, KeyResult

_MIN_KEYS_FOR_ZONES = 16
_MAX_OPS_PER_OBJECT = 1 << 10
"""The maximum number of operations of a key in a batch. A key with more is checked separately."""
_OPS_PER_BATCH = 1 << 13


def check_small_keys_in_batches(
    model: Model, checks: Sequence[KeyCheck], meter: BudgetMeter
) -> Iterator[list[KeyCheck]]:
    """Checks many keys with short histories in one search, which is much faster than one search per key.

    After each batch, yields the keys that were proved valid, with the result recorded in their `KeyCheck`. The caller
    must check all other keys one by one.
    """
    if type(model).assignment is Model.assignment:
        return
    small_checks = []
    small_objects = []
    for check in checks:
        if isinstance(check.operations, SelectedOperations) and len(check.operations) <= _MAX_OPS_PER_OBJECT:
            small_checks.append(check)
            small_objects.append(check.operations)
    cumulative_ops = np.cumsum([len(operations) for operations in small_objects])
    if len(small_checks) < 2 or cumulative_ops[-1] < algorithms.MIN_OPS_FOR_COMPILER:
        if _prove_by_zones(model, small_checks, small_objects, meter):
            yield small_checks
        return
    steps_left = meter.steps_left()
    op_boundaries = np.arange(0, cumulative_ops[-1] + _OPS_PER_BATCH, _OPS_PER_BATCH)
    batch_boundaries = np.unique(np.searchsorted(cumulative_ops, op_boundaries, "right"))
    for start, stop in pairwise(batch_boundaries.tolist()):
        batch = small_checks[start:stop]
        seconds_before = meter.elapsed_seconds()
        steps_before = meter.steps
        step_limit = None
        if steps_left is not None:
            step_limit = steps_left * len(batch) // len(small_checks)
        share = meter.make_sub_meter(steps=step_limit)
        try:
            validity = find_linearizable_registers(model, small_objects[start:stop], share)
        except OutOfBudgetError:
            return
        if validity is None:
            return
        seconds_per_object = (meter.elapsed_seconds() - seconds_before) / len(batch)
        steps_per_object = (meter.steps - steps_before) // len(batch)
        result = KeyResult(Valid(()), "depth first", seconds_per_object, steps_per_object)
        valid_checks = [check for check, is_valid in zip(batch, validity, strict=True) if is_valid]
        for check in valid_checks:
            check.record_result(result)
        yield valid_checks


def _prove_by_zones(
    model: Model, checks: Sequence[KeyCheck], objects: Sequence[SelectedOperations], meter: BudgetMeter
) -> bool:
    """Returns whether zones prove all keys valid, and records their results if so."""
    seconds_before = meter.elapsed_seconds()
    if len(checks) < _MIN_KEYS_FOR_ZONES or meter.is_exhausted() or not can_prove_all_by_zones(model, objects):
        return False
    result = KeyResult(Valid(()), "zones", (meter.elapsed_seconds() - seconds_before) / len(checks))
    for check in checks:
        check.record_result(result)
    return True
