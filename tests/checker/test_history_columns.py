"""Tests the columnar form of a history: it preserves operations and gives each distinct value one code."""

from __future__ import annotations

from random import Random
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from splitbrain.checker import Model, check
from splitbrain.checker.history import History, HistoryBuilder, Op, freeze
from splitbrain.checker.history_columns import NEVER, OK_CODE, UNKNOWN
from splitbrain.checker.value_interning import ValueTable, thaw
from tests.support.checker.random_histories import register_history
from tests.support.sampling import scaled_count

SCALARS = st.one_of(st.none(), st.booleans(), st.integers(-3, 3), st.sampled_from(["", "1", "nil", "map"]))
VALUES: st.SearchStrategy[Any] = st.recursive(
    SCALARS,
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(st.text(max_size=1), inner)),
    max_leaves=6,
)
NUMERIC = st.lists(
    st.sampled_from([1, 1.0, True, 0, -0.0, 0.5, 1 << 70, float(1 << 70), "1", [1], (1,), [1.0, 2]]), max_size=3
)
NUMBERS = st.one_of(st.none(), st.integers(-2, 2), st.sampled_from([1 << 70, -(1 << 70)]))
OPERATIONS = st.builds(
    Op,
    process=st.one_of(st.integers(-2, 5), st.sampled_from(["a", 1 << 80])),
    f=st.sampled_from(["read", "write"]),
    key=VALUES.map(freeze),
    value=VALUES,
    type=st.sampled_from(["ok", "fail", "info"]),
    result=VALUES,
    error=SCALARS,
    invoked=st.integers(0, 50),
    returned=st.one_of(st.none(), st.integers(50, 90)),
    invoke_index=NUMBERS,
    return_index=NUMBERS,
    invoke_time=st.one_of(NUMBERS, st.floats(allow_nan=False)),
    return_time=NUMBERS,
    node=st.one_of(st.none(), st.just("n1")),
    op=st.one_of(st.none(), st.just("o1")),
    workload=st.sampled_from(["", "register", "bank"]),
    line=st.one_of(st.none(), st.integers(1, 9)),
)


# The health check for slow data generation fails spuriously on a busy machine.
SETTINGS = settings(max_examples=scaled_count(100), suppress_health_check=[HealthCheck.too_slow])


@pytest.mark.thorough
@SETTINGS
@given(st.lists(OPERATIONS, max_size=6))
def test_operations_round_trip_through_columns(operations: list[Op]) -> None:
    """Includes numbers beyond 64 bits, fractional times, a time of -1, and named processes."""
    from_list = History(operations)
    builder = HistoryBuilder()
    builder.add_all(operations)
    from_columns = builder.finish()
    assert list(from_columns) == list(from_list.operations)
    assert [repr(op) for op in from_columns] == [repr(op) for op in from_list]
    assert from_columns.operations[1:3] == from_list.operations[1:3]
    assert from_columns.workloads() == from_list.workloads()
    for name in ("", "register", "counter"):
        assert list(from_columns.of_workload(name)) == list(from_list.of_workload(name))


@SETTINGS
@given(st.lists(st.one_of(VALUES, NUMERIC), max_size=8))
def test_values_share_a_code_if_and_only_if_they_are_equal(values: list[Any]) -> None:
    table = ValueTable()
    codes = [table.intern(value) for value in values]
    for value, code in zip(values, codes, strict=True):
        assert freeze(thaw(freeze(value))) == freeze(value)
        assert freeze(table[code]) == freeze(value) == table.frozen_value(code)
        assert table.find_code(value) == code
        for other, other_code in zip(values, codes, strict=True):
            assert (freeze(value) == freeze(other)) == (code == other_code)
    first, second = table.element_codes()
    assert len(first) == len(second) == len(table)
    for code in range(len(table)):
        value = table[code]
        if isinstance(value, list) and len(value) == 2:
            assert (freeze(table[first[code]]), freeze(table[second[code]])) == freeze(value)
        else:
            assert (first[code], second[code]) == (-1, -1)


SIMILAR_VALUES: list[tuple[Any, Any]] = [(["set", [1]], {1}), (["map", []], {}), (1, True), ("1", 1), (0, None)]
# In Python, -1 and -2 have the same hash, and so do sequences that differ only in these numbers.
SIMILAR_VALUES += [([[-1]], [[-2]]), ([["append", "x", -1]], [["append", "x", -2]])]


@pytest.mark.parametrize("one,other", SIMILAR_VALUES)
def test_similar_but_distinct_values_get_distinct_codes(one: Any, other: Any) -> None:
    table = ValueTable()
    assert table.intern(one) != table.intern(other)
    assert (table.intern(one), table.intern(other)) == (table.find_code(one), table.find_code(other))
    assert freeze(one) != freeze(other)


def value_or(value: int | None, default: int) -> int:
    if value is None:
        return default
    return value


def test_columns_match_the_fields_of_the_operations() -> None:
    history = register_history(Random(4), operations=300, clients=5, unanswered=0.05)
    columns = history.columns
    values = columns.values
    for row, op in enumerate(history):
        assert (columns.process[row], columns.names[columns.f[row]]) == (op.process, op.f)
        assert (values[columns.value[row]], values[columns.result[row]]) == (op.value, op.result)
        assert (columns.type[row] == OK_CODE) == (op.type == "ok")
        assert columns.invoked[row] == op.invoked
        assert columns.returned[row] == value_or(op.returned, NEVER)
        assert columns.line[row] == value_or(op.line, UNKNOWN)
    assert columns.type.dtype == np.int8
    assert {column.dtype for name, column in columns.arrays().items() if column is not None and name != "type"} == {
        np.dtype(np.int64)
    }
    assert columns.function_code("write") != columns.function_code("read")
    assert columns.function_code("append") == -1


def test_columnar_operations_support_indexing_and_slicing() -> None:
    history = register_history(Random(1), operations=20, clients=3)
    from_columns = History.of_columns(history.columns)
    assert from_columns.operations[-1] == history.operations[-1]
    assert from_columns.operations[::2] == history.operations[::2]
    with pytest.raises(IndexError):
        from_columns.operations[len(history)]


def test_maps_share_a_code_exactly_if_they_are_equal() -> None:
    items = [1, 1.0, True, "true", "1", 1.5, 2**70, [1], (1,), {1}, {1: 2}, {"1": 2}, "\ud800", [[[[[[1]]]]]]]
    maps = [each for item in items for each in ({"b": item, "a": 0}, {"a": 0, "b": item})]
    for values in (maps, maps[::-1]):
        table, first_values = ValueTable(), {}
        for value in values:
            first = first_values.setdefault(freeze(value), value)
            assert repr(table[table.intern(value)]) == repr(first)
            assert table.find_code(value) == table.intern(first)


def test_possible_holders_include_every_value_with_the_item() -> None:
    table = ValueTable()
    keys = [300, "k.", 301.0, True, (1, 2), 1 << 70, None]
    codes = [table.intern([["append", key, 7]]) for key in keys]
    for key, code in zip([300.0, "k.", 301, *keys[3:]], codes, strict=True):
        assert table.flag_possible_holders([freeze(key)])[code], key
    assert table.flag_possible_holders([300, "k*"])[codes[:2]].tolist() == [True, False]


@pytest.mark.parametrize("is_true", [True, False])
@pytest.mark.parametrize("count", [10, 2100])
def test_users_model_gets_its_tuples_and_lists_back_at_any_length(count, is_true):
    class Position(Model):
        name, functions, init = "position", frozenset({"move", "where"}), (0, 0)

        def step(self, state, op):
            if op.f == "move":
                return op.value
            return state if op.result == list(state) else None

    events = []
    for number in range(count):
        seen = [number, 1 if is_true or number != 7 else 2]
        for f, value, result in (("move", (number, 1), None), ("where", None, seen)):
            events += [{"type": "invoke", "f": f, "value": value}, {"type": "ok", "value": result}]
    history = History.from_events(event | {"process": 0, "time": time} for time, event in enumerate(events))
    for each in (history, History.from_intervals(list(history))):
        assert check(each, Position()).verdict == ("valid" if is_true else "invalid")
