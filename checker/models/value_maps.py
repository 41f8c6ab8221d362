"""Applies a function to a column of a history, once for each distinct value and without creating `Op` objects."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from ..history_columns import Columns
from ..value_interning import Flags, Integers, ValueTable


def map_distinct_values(function: Callable[[Any], int], codes: Integers, values: ValueTable) -> Integers:
    distinct, inverse = np.unique(codes, return_inverse=True)
    results: Integers = np.array([function(values[code]) for code in distinct.tolist()], np.int64)[inverse]
    return results


def flag_rejected_values(columns: Columns, codes: Integers, rows: Flags, accepts: Callable[[Any], bool]) -> Flags:
    """Marks those of the `rows` whose value in the column `codes` is not accepted."""
    is_rejected = rows.copy()
    is_rejected[rows] = map_distinct_values(accepts, codes[rows], columns.values) == 0
    return is_rejected
