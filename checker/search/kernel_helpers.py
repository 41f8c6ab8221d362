"""Provides what the compiled searches share: the transition function, hashing and bit tricks.

The kernel of a search (`machine_code/kernels.py`) pauses and returns to Python in three cases:

- It needs a state transition that is not cached, and only Python can ask the model.
- Its memory is full.
- Python is due to check the search's time and memory budget.

The next call resumes where the kernel stopped. The tests interrupt the kernels at every point where they can pause.

Kernels take a few arrays with several columns each, because passing twenty arrays made every call four times as slow.
"""

from __future__ import annotations

import numpy as np
from numpy import int64, uint64

from .problem_arrays import EMPTY_KEY, HASH_MULTIPLIER, NONE, UNKNOWN, StepArrays

_DE_BRUIJN = 0x03F79D71B4CB0A89
_DE_BRUIJN_SHIFT = 58
_DE_BRUIJN_BITS = np.zeros(64, np.int64)
for _bit in range(64):
    _DE_BRUIJN_BITS[((_DE_BRUIJN << _bit) & (2**64 - 1)) >> _DE_BRUIJN_SHIFT] = _bit


def find_lowest_set_bit_index(mask: int) -> int:
    """Returns the index of the lowest set bit, using a de Bruijn sequence (Leiserson, Prokop & Randall 1998)."""
    return int(_DE_BRUIJN_BITS[int64((uint64(mask & -mask) * uint64(_DE_BRUIJN)) >> uint64(_DE_BRUIJN_SHIFT))])


def hash_int(number: int) -> int:
    """Returns a hash whose low bits depend on all bits of the number (Fibonacci hashing)."""
    product = int64(number) * int64(HASH_MULTIPLIER)
    return int(product ^ int64(uint64(product) >> uint64(32)))


def look_up_model_state_after_operation(steps: StepArrays, state: int, op_class: int) -> int:
    """Returns the model's state after an operation, from the cached transitions.

    `op_class` identifies the operation: identical operations share this number. Returns NONE if the operation is
    illegal in `state`, and UNKNOWN if the transition has not been computed yet.
    """
    # A register-like model needs no transition table. Each operation is described by the value that it expects and the
    # value that it writes.
    if len(steps.cells) == 0:
        requires, produces = steps.requires[op_class], steps.produces[op_class]
        if requires != NONE and requires != state:  # noqa: PLR1714 - a tuple is slower to compile and to test
            return NONE
        if produces == NONE:
            return state
        return int(produces)
    key = state * steps.width + op_class
    size = len(steps.keys)
    if size == 0:  # A small table of state transitions is a plain array. Only a large one is a hash table.
        if key < len(steps.cells):
            return int(steps.cells[key])
        return UNKNOWN
    bucket = hash_int(key) & (size - 1)
    while steps.keys[bucket] != key:
        if steps.keys[bucket] == EMPTY_KEY:
            return UNKNOWN
        bucket = (bucket + 1) & (size - 1)
    return int(steps.cells[bucket])
