"""Picks one operation of each shape, so that `VersionLayout` need not parse a long history to find its fields.

The *shape* of an operation is all that decides which fields its request and response have. For example, reads that
return {"value": "a", "version": 3} and {"value": "b", "version": 4} have the same shape.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence

import numpy as np

from ...history import ColumnarOperations, History, Op
from ...history_columns import OK_CODE
from ..value_maps import map_distinct_values
from .version_fields import WRITES, describe_shape, extract_protocol_fields


def pick_examples(history: History) -> Sequence[Op]:
    # Without writes, a single delete can decide whether there are versions, by an argument that looks like one.
    if not isinstance(history.operations, ColumnarOperations) or WRITES.isdisjoint(history.functions()):
        return list(history)
    if history.shape_examples is None:
        history.shape_examples = [history.operations[row] for row in _find_first_rows_of_shapes(history)]
    return history.shape_examples


def _find_first_rows_of_shapes(history: History) -> list[int]:
    columns, values = history.columns, history.columns.values
    results = columns.result.copy()
    if columns.result_fields is not None:
        is_not_ok = columns.type != OK_CODE
        results[is_not_ok] = map_distinct_values(
            lambda fields: values.find_code(extract_protocol_fields(fields).get("value")) or 0,
            columns.result_fields[is_not_ok],
            values,
        )
    groups = (columns.f * 3 + columns.type) * 2 + (results == columns.value)
    numbers: dict[Hashable, int] = {}
    for codes in (columns.value, columns.result, columns.fields, columns.result_fields):
        if codes is not None:
            shapes = map_distinct_values(
                lambda value: numbers.setdefault(describe_shape(value), len(numbers)), codes, values
            )
            groups = np.unique(groups * len(numbers) + shapes, return_inverse=True)[1]
    return sorted(np.unique(groups, return_index=True)[1].tolist())
