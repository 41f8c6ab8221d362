"""Encodes one object's operations as NumPy arrays and its model as a transition table, for the compiled searches.

`problem.py` defines the terms that are used here.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from ..budget import BudgetMeter
from ..history import Op
from ..history_columns import FAIL_CODE, Columns
from ..models.base import NOTHING, Model, State, can_use_fast_path_method
from ..models.read_attributes import get_read_attributes
from ..models.user_model_validation import get_extra_op_fields_used_by_model
from ..subhistories import SelectedOperations
from .problem import (
    NEVER,
    OpKind,
    Problem,
    Transitions,
    can_affect_verdict,
    classify_as_read_or_blind_write,
)

Int64Array = npt.NDArray[np.int64]
Int32Array = npt.NDArray[np.int32]
Int8Array = npt.NDArray[np.int8]
BoolArray = npt.NDArray[np.bool_]

NONE = -1
"""Means "no state" in `requires` and `produces`, and "illegal" in a transition table (as `ILLEGAL` does)."""
UNKNOWN = -2
"""Marks a cell of a transition table that has not been computed yet."""
SLOT_COUNT = 62
"""The maximum number of concurrent operations that a compiled search can handle.

Each running operation takes one bit (a slot) of an int64. The sign bit and one spare bit are not used.
"""
MAX_DENSE_CELLS = 1 << 22
"""The size limit of a dense transition table (16 MiB). A larger table becomes a hash table of the computed cells."""
HASH_MULTIPLIER = -7046029254386353131
"""The multiplier of Fibonacci hashing: 2^64 divided by the golden ratio, as a signed 64-bit integer."""
EMPTY_KEY = -1
"""Marks a free bucket of a transition table that is stored as a hash table."""

_MAX_STATES_PER_OP = 4
"""The number of states per operation above which states are renumbered, to keep arrays indexed by state small."""
_MAX_CLASSES_FOR_ROW_FILL = 64
"""The maximum number of distinct operations for which all transitions out of a state are computed at once.

This saves interrupting the compiled search for each missing transition.
"""
_INITIAL_TABLE_ROWS = 64


class ProblemArrays(NamedTuple):
    """Holds the operations on one object as parallel arrays. An operation is identified by its index in the arrays.

    Operations that cannot affect the verdict, such as failed writes and indeterminate reads, are not included.

    For a register, `requires` and `produces` hold the value before and after each operation. For example, cas(1, 2)
    requires 1 and produces 2. A write works on any value, so its `requires` is NONE. A read changes nothing, so its
    `produces` is NONE.

    Models that do not work like a register ignore these two arrays, and use a `TransitionTable`.
    """

    requires: Int64Array
    produces: Int64Array
    kinds: Int8Array  # The entries are values of `OpKind`.
    invoked: Int64Array  # The entries are the positions of the invocations in the history.
    # The index in the history of each operation's return event, or NEVER for an indeterminate operation.
    returned: Int64Array
    initial_state: int
    # The number of distinct register values. It is meaningful only if the operations are register-like.
    state_count: int
    # The index of each operation in the input from which these arrays were built, so that a report can look it up. That
    # input is either a history stored as `Columns`, or the list `Problem.operations`.
    rows: Int64Array
    # Each operation's column in the table that caches the model's state transitions. This is None for a register, which
    # needs no such table.
    table_classes: Int64Array | None = None

    @property
    def has_assignment_form(self) -> bool:
        """True if, as in a register, each operation expects at most one value and writes at most one value."""
        return self.table_classes is None

    @property
    def classes(self) -> Int64Array:
        """Returns a class number for each operation, such that interchangeable operations share a number.

        The numbers start at 0. The result is not cached.
        """
        if self.table_classes is not None:
            return self.table_classes
        # Give each distinct operation its own number, computed from the value that it expects and the value that it
        # writes. Writes, reads and compare-and-sets use three separate ranges of numbers, in that order.
        sparse_classes = np.where(self.requires == NONE, self.produces + 1, self.state_count + 1 + self.requires)
        cas_ops = np.flatnonzero((self.requires != NONE) & (self.produces != NONE))
        state_pairs = self.requires[cas_ops] * self.state_count + self.produces[cas_ops]
        if self.state_count * self.state_count > _MAX_STATES_PER_OP * len(sparse_classes):
            _, state_pairs = np.unique(state_pairs, return_inverse=True)
        sparse_classes[cas_ops] = 2 * self.state_count + 1 + state_pairs
        is_used = np.zeros(sparse_classes.max(initial=0) + 1, np.int64)
        is_used[sparse_classes] = 1
        dense_classes: Int64Array = (np.cumsum(is_used) - 1)[sparse_classes]
        return dense_classes

    def select(self, indices: Int64Array, returned: Int64Array) -> ProblemArrays:
        """Returns a copy that contains only the operations at `indices`, with new return times.

        `returned` holds the new times, with one entry for each original operation. The IDs of the model's states do not
        change.
        """
        assert self.has_assignment_form
        return self._replace(
            requires=self.requires[indices],
            produces=self.produces[indices],
            kinds=self.kinds[indices],
            invoked=self.invoked[indices],
            returned=returned[indices],
            rows=self.rows[indices],
        )


def build_register_search_arrays(
    expected_values: Int64Array,
    written_values: Int64Array,
    invoked: Int64Array,
    returned: Int64Array,
    *,
    initial_state: int,
    state_count: int,
    rows: Int64Array,
) -> ProblemArrays:
    """Builds the search's input arrays from the value that each operation expects and the value that it writes.

    An operation that leaves the register's value unchanged counts as a read.
    """
    is_reader = (written_values == NONE) | (written_values == expected_values)
    update_kinds = np.where(expected_values == NONE, OpKind.BLIND, OpKind.OTHER)
    kinds = np.where(is_reader, OpKind.READER, update_kinds).astype(np.int8)
    written_values = np.where(is_reader, NONE, written_values)
    return ProblemArrays(expected_values, written_values, kinds, invoked, returned, initial_state, state_count, rows)


def encode_register_history_as_arrays(model: Model, columns: Columns) -> ProblemArrays | None:
    """Encodes each operation of a register history as two values: the value it expects and the value it writes.

    For example, cas(1, 2) expects 1 and writes 2. Returns None if the model's operations cannot be described this way.

    `columns` is the history, as a table with one row per operation. Irrelevant operations are left out, so the result's
    `rows` gives the original row number of each remaining one.
    """
    if not can_use_fast_path_method(type(model), "assignment", {"step", "effect", "readonly", "blind", "observes"}):
        return None
    assignment = model.assignment(columns)
    if assignment is None:
        return None
    is_reader = (assignment.produces == NONE) | (assignment.produces == assignment.requires)
    rows = np.flatnonzero(assignment.matters & ~(is_reader & (columns.returned == NEVER)))
    requires, produces = assignment.requires[rows], assignment.produces[rows]
    initial_state, state_count = assignment.initial, assignment.states
    if state_count > _MAX_STATES_PER_OP * len(rows):
        # The register values are numbered across all keys, but this key uses only a few of them. Renumber those from 0,
        # so that arrays with one entry per value stay small.
        initial_state, state_count = renumber_states_consecutively(requires, produces, initial_state)
    invoked, returned = columns.invoked[rows], columns.returned[rows]
    return build_register_search_arrays(
        requires, produces, invoked, returned, initial_state=initial_state, state_count=state_count, rows=rows
    )


def renumber_states_consecutively(requires: Int64Array, produces: Int64Array, initial_state: int) -> tuple[int, int]:
    """Renumbers the states in `requires` and `produces` as 0, 1, 2, ..., in place.

    Returns the new number of the initial state, and the number of states.
    """
    # NONE is less than every state, and so keeps its number.
    states, ranks = np.unique(np.concatenate([[NONE, initial_state], requires, produces]), return_inverse=True)
    requires[:], produces[:] = np.split(ranks[2:] + NONE, [len(requires)])
    return int(ranks[1]) + NONE, len(states) - 1


def encode_non_register_history(
    model: Model, operations: SelectedOperations, meter: BudgetMeter | None
) -> tuple[ProblemArrays, Transitions] | None:
    """Encodes a history as arrays, for a model that is more complex than a register.

    For speed, this assumes that operations with the same function, argument and outcome behave the same, and shows only
    one of them to the model. Returns None if the model might tell them apart: if it reads custom fields or an
    attribute such as the process, or overrides `effect` or `identity`.

    Operations that cannot affect the verdict are left out. The result's `rows` gives the index in `operations` of each
    remaining one.
    """
    if any(getattr(type(model), name, None) is not getattr(Model, name, None) for name in ("effect", "identity")):
        return None
    columns = operations.columns
    if get_extra_op_fields_used_by_model(model) and (columns.fields is not None or columns.result_fields is not None):
        # This encoding cannot be used if the model reads custom fields of the events. The code below ignores those
        # fields, so it would treat different operations as identical.
        return None
    transitions = Transitions(model, meter)
    attributes = set(get_read_attributes(model).names)
    if not attributes <= {"key", "error"}:
        return None
    errors = np.where(columns.type == FAIL_CODE, columns.error, 0)
    key_columns = [columns.f, columns.type.astype(np.int64), columns.value, columns.result, errors]
    key_columns += [getattr(columns, name) for name in attributes]
    first_rows, groups = _group_equal_rows(key_columns)
    representatives = operations.operations_at(first_rows)
    is_relevant = np.array([can_affect_verdict(model, op) for op in representatives], np.bool_)
    rows = np.flatnonzero(is_relevant[groups])
    class_of_group = np.zeros(len(representatives), np.int64)
    for group in np.unique(groups[rows]).tolist():
        class_of_group[group] = transitions.class_of(representatives[group], None)
    kind_of_group = np.array([classify_as_read_or_blind_write(model, op) for op in representatives], np.int8)
    no_states = np.full(len(rows), NONE, np.int64)
    arrays = ProblemArrays(
        requires=no_states,
        produces=no_states,
        kinds=kind_of_group[groups[rows]],
        invoked=columns.invoked[rows],
        returned=columns.returned[rows],
        initial_state=0,
        state_count=1,
        rows=rows,
        table_classes=class_of_group[groups[rows]],
    )
    return arrays, transitions


def _group_equal_rows(columns: list[Int64Array]) -> tuple[Int64Array, Int64Array]:
    """Groups the rows that are equal in all columns. Returns the first row of each group and the group of each row."""
    row_keys = np.zeros(len(columns[0]), np.int64)
    for column in columns:
        radix = int(column.max(initial=0)) + 1
        # To compare rows quickly, pack each row into one integer, one column at a time. If adding the next column could
        # overflow 64 bits, first shrink the integers by replacing each with its rank. For example, [900, 50, 900]
        # becomes [1, 0, 1].
        if int(row_keys.max(initial=0)) >= (1 << 62) // radix:
            row_keys = np.unique(row_keys, return_inverse=True)[1]
        row_keys = row_keys * radix + column
    _, first_rows, groups = np.unique(row_keys, return_index=True, return_inverse=True)
    return first_rows, groups


def convert_search_input_lists_to_numpy(problem: Problem) -> ProblemArrays:
    """Converts a `Problem`, which holds Python lists, to NumPy arrays for the compiled searches.

    The operations keep their indices. If the model does not work like a register, a search also needs a
    `TransitionTable` built from `problem.transitions`.
    """
    rows = np.arange(len(problem))
    invoked = np.array(problem.invoked, np.int64)
    returned = np.array(problem.returned, np.int64)
    if None in problem.effects:
        no_states = np.full(len(rows), NONE, np.int64)
        return ProblemArrays(
            requires=no_states,
            produces=no_states,
            kinds=np.array(problem.kinds, np.int8),
            invoked=invoked,
            returned=returned,
            initial_state=0,
            state_count=1,
            rows=rows,
            table_classes=np.array(problem.classes, np.int64),
        )
    numbers: dict[State, int] = {NOTHING: NONE, problem.model.init: 0}
    effects = [effect for effect in problem.effects if effect]
    requires = np.array([numbers.setdefault(effect.requires, len(numbers) - 1) for effect in effects], np.int64)
    produces = np.array([numbers.setdefault(effect.produces, len(numbers) - 1) for effect in effects], np.int64)
    return build_register_search_arrays(
        requires, produces, invoked, returned, initial_state=0, state_count=len(numbers) - 1, rows=rows
    )


def encode_search_input_as_arrays(
    problem: Problem, *, large: bool = True
) -> tuple[ProblemArrays, Transitions | None, Callable[[Int64Array], tuple[Op, ...]]]:
    """Converts the operations on one object to NumPy arrays for the compiled searches.

    Returns three things:

    - the arrays,
    - the model's state transitions, or None if the model works like a register, and
    - a function that looks up the `Op` objects for entries of `arrays.rows`.

    Set `large` for a long history. For speed, identical operations are then encoded only once where possible.
    """
    operations = problem.input_operations
    if isinstance(operations, SelectedOperations):
        arrays = encode_register_history_as_arrays(problem.model, operations.columns)
        if arrays is not None:
            return arrays, None, operations.operations_at
        if large:
            encoding = encode_non_register_history(problem.model, operations, problem.meter)
            if encoding is not None:
                return *encoding, operations.operations_at

    def operations_at(rows: Int64Array) -> tuple[Op, ...]:
        return problem.operations_at(rows.tolist())

    arrays = convert_search_input_lists_to_numpy(problem)
    if arrays.has_assignment_form:
        return arrays, None, operations_at
    return arrays, problem.transitions, operations_at


def encode_invoke_and_return_order(arrays: ProblemArrays) -> Int32Array:
    """Returns all invocations and returns in history order, each encoded as an integer.

    The invocation of operation i is 2 * i, and its return is 2 * i + 1. If an invocation and a return share an event
    number, the invocation comes first.
    """
    op_count = len(arrays.invoked)
    completed = np.flatnonzero(arrays.returned != NEVER)
    index_bits = max(1, op_count.bit_length())
    # Each event is packed into one integer as (position, is_return, index), so that a plain sort orders the events.
    packed = np.concatenate(
        [
            (arrays.invoked << (index_bits + 1)) | np.arange(op_count),
            (arrays.returned[completed] << (index_bits + 1)) | (1 << index_bits) | completed,
        ]
    )
    packed.sort()
    codes: Int32Array = (((packed & ((1 << index_bits) - 1)) << 1) | ((packed >> index_bits) & 1)).astype(np.int32)
    return codes


class OrderFound(NamedTuple):
    """The result of a successful search. If the caller asked for it, `order` is the linearization, as indices."""

    order: Int64Array | None = None


class Refuted(NamedTuple):
    """A search's result when no linearization exists. `evidence` holds the offending operations' indices, if known."""

    evidence: tuple[int, ...] = ()


class StepArrays(NamedTuple):
    """Holds the model's state transitions as arrays, so that compiled code can read them.

    A register uses only `requires` and `produces`. For example, cas(1, 2) requires 1 and produces 2. Any other model
    uses only `cells`, `keys` and `width`, which come from its `TransitionTable`.

    The unused arrays are empty. `kernel_helpers.look_up_model_state_after_operation` handles both cases.
    """

    requires: Int64Array
    produces: Int64Array
    cells: Int32Array
    keys: Int64Array
    width: int


def build_transition_arrays(
    arrays: ProblemArrays, table: TransitionTable | None, classes: Int64Array | Int32Array
) -> StepArrays:
    """Returns the model's state transitions as arrays that the compiled searches can read.

    For a register, pass None as `table`. The result then lists the value that each operation expects and the value that
    it writes. Identical operations share an entry, and `classes[i]` is the index of the entry for operation i.

    For any other model, pass the cache of its transitions as `table`. The result then refers to the cache's arrays.
    `table.fill` may replace those arrays, so call this function again after each fill.
    """
    if table is not None:
        empty = np.zeros(0, np.int64)
        return StepArrays(empty, empty, table.cells, table.keys, table.width)
    requires, produces = np.full((2, int(classes.max(initial=0)) + 1), NONE, np.int64)
    requires[classes] = arrays.requires
    produces[classes] = arrays.produces
    return StepArrays(requires, produces, np.zeros(0, np.int32), np.zeros(0, np.int64), 1)


class TransitionTable:
    """Caches the model's state transitions in arrays that compiled code can read. The table is filled on demand.

    Compiled code cannot call the model. So when it finds an entry that is still UNKNOWN, it stops without changing
    anything. The Python caller then calls `fill` and resumes the compiled code. `fill` may replace the arrays `cells`
    and `keys`, so the caller must pass them in again.

    Models that work like a register do not need this table.
    """

    def __init__(self, transitions: Transitions, class_count: int) -> None:
        self._transitions = transitions
        self.width = max(1, class_count)
        # The cache maps a state and an operation to the next state. Its key packs their two IDs into one number: `state
        # * width + op_class`.
        #
        # - A small cache is a plain array. `cells[key]` is the next state, and `keys` is empty.
        # - A large cache is a hash table with linear probing. `keys` holds the keys, and `cells` the next states.
        #
        # `kernel_helpers.look_up_model_state_after_operation` reads both layouts.
        self.keys: Int64Array = np.zeros(0, np.int64)
        self.cells: Int32Array = np.full(self.width * _INITIAL_TABLE_ROWS, UNKNOWN, np.int32)
        self._entry_count = 0
        if len(self.cells) > MAX_DENSE_CELLS:
            self._rebuild_hash_table({})

    @property
    def size_bytes(self) -> int:
        """Estimates the memory that the table and the model's states occupy."""
        return self.cells.nbytes + self.keys.nbytes + self._transitions.size_bytes

    def fill(self, state: int, missing_class: int) -> None:
        """Asks the model for a state transition that is not cached yet, and stores it.

        If there are only a few distinct operations, this caches all transitions out of `state` at once.
        """
        classes: Sequence[int] = (missing_class,)
        if self.width <= _MAX_CLASSES_FOR_ROW_FILL and not len(self.keys):
            classes = range(self.width)
        for op_class in classes:
            self._store_transition(state * self.width + op_class, self._transitions.step(state, op_class))

    def _store_transition(self, key: int, next_state: int) -> None:
        if not len(self.keys):
            while key >= len(self.cells) and 2 * len(self.cells) <= MAX_DENSE_CELLS:
                self.cells = np.concatenate([self.cells, np.full_like(self.cells, UNKNOWN)])
            if key < len(self.cells):
                self.cells[key] = next_state
                return
            known = np.flatnonzero(self.cells != UNKNOWN)
            self._rebuild_hash_table(dict(zip(known.tolist(), self.cells[known].tolist(), strict=True)))
        elif 2 * (self._entry_count + 1) > len(self.keys):
            known = np.flatnonzero(self.keys != EMPTY_KEY)
            self._rebuild_hash_table(dict(zip(self.keys[known].tolist(), self.cells[known].tolist(), strict=True)))
        self._insert_into_hash_table(key, next_state)

    def _rebuild_hash_table(self, entries: dict[int, int]) -> None:
        size = 1 << max(10, (4 * len(entries)).bit_length())
        self.keys = np.full(size, EMPTY_KEY, np.int64)
        self.cells = np.full(size, UNKNOWN, np.int32)
        self._entry_count = 0
        for key, next_state in entries.items():
            self._insert_into_hash_table(key, next_state)

    def _insert_into_hash_table(self, key: int, next_state: int) -> None:
        size = len(self.keys)
        product = (key * HASH_MULTIPLIER) % (1 << 64)  # The hash must be the same as that of `kernel_helpers.hash_int`.
        bucket = (product ^ (product >> 32)) % size
        while self.keys[bucket] not in {EMPTY_KEY, key}:
            bucket = (bucket + 1) % size
        if self.keys[bucket] == EMPTY_KEY:
            self._entry_count += 1
        self.keys[bucket] = key
        self.cells[bucket] = next_state
