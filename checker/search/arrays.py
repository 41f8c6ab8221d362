"""The problem of one object as arrays of numbers, and its model as a table of transitions: the input of compiled searches.

No numba here: the modules that compile import it. The compiled searches take these arrays apart and pass them on one by one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from ..budget import BudgetMeter
from ..by_key import SelectedOperations
from ..columns import FAIL_CODE, Columns
from ..history import Op
from ..models.base import NOTHING, Model, State, is_hook_up_to_date
from ..models.user_model_guard import declared_fields
from .problem import NEVER, OpKind, Problem, Transitions, can_affect_verdict, kind_of

Int64Array = npt.NDArray[np.int64]
Int32Array = npt.NDArray[np.int32]
Int8Array = npt.NDArray[np.int8]
BoolArray = npt.NDArray[np.bool_]

NONE = -1
"""In `requires`, `produces`: no state. In a table: no machine could have answered so (problem.ILLEGAL)."""
UNKNOWN = -2
"""In a table: the model was not asked yet."""
SLOT_COUNT = 62
"""Open operations that have a bit in compiled searches: int64 without its sign, and one to spare."""
MAX_DENSE_CELLS = 1 << 22
"""How many cells a dense table may have (16 MiB); a larger one is kept as a hash table of the cells that were asked for."""
_STATES_PER_OPERATION = 4
"""Up to so many states for each operation, arrays by state are not worth making smaller."""
_WHOLE_ROWS = 64
"""Up to so many classes a new state is asked about all of them at once: cheaper than to stop the kernel for each."""
_MULTIPLIER = -7046029254386353131
"""2^64 divided by the golden ratio, as a signed number."""


class ProblemArrays(NamedTuple):
    """The operations of one object that matter; the number of an operation is its place in these arrays, all of length n.

    Failed operations that observed nothing and unanswered read-only ones are gone. With `assignment`, an operation is legal in
    the state `requires` (in any if NONE) and leaves the state `produces` (the same one if NONE, as all readers do); without it
    these two mean nothing and the `Table` is asked, with `classes`.
    """

    requires: Int64Array
    produces: Int64Array
    kinds: Int8Array  # problem.Kind
    invoked: Int64Array  # places in the order of events
    returned: Int64Array  # likewise; problem.NEVER
    initial_state: int  # number of the initial state
    state_count: int  # how many numbers of states there are (assignment form)
    rows: Int64Array  # row of each operation in the history's columns, or its number in the Problem that it comes from
    table_classes: Int64Array | None = None  # without assignment form: the classes of the `Table`

    @property
    def has_assignment_form(self) -> bool:
        """Whether `requires` and `produces` say all that the operations do."""
        return self.table_classes is None

    @property
    def classes(self) -> Int64Array:
        """Dense numbers from 0, computed anew each time; operations of one class have the same steps."""
        if self.table_classes is not None:
            return self.table_classes
        # First those that only produce, then those that only require, then the others.
        numbers = np.where(self.requires == NONE, self.produces + 1, self.state_count + 1 + self.requires)
        both = np.flatnonzero((self.requires != NONE) & (self.produces != NONE))
        pairs = self.requires[both] * self.state_count + self.produces[both]
        if self.state_count * self.state_count > _STATES_PER_OPERATION * len(numbers):
            _, pairs = np.unique(pairs, return_inverse=True)
        numbers[both] = 2 * self.state_count + 1 + pairs
        there = np.zeros(numbers.max(initial=0) + 1, np.int64)
        there[numbers] = 1
        dense: Int64Array = (np.cumsum(there) - 1)[numbers]
        return dense

    def select(self, numbers: Int64Array, returned: Int64Array) -> ProblemArrays:
        """The problem of these operations alone, with these returns (of all operations); states keep their numbers."""
        assert self.has_assignment_form
        return self._replace(
            requires=self.requires[numbers],
            produces=self.produces[numbers],
            kinds=self.kinds[numbers],
            invoked=self.invoked[numbers],
            returned=returned[numbers],
            rows=self.rows[numbers],
        )


def from_assignment_form(
    requires: Int64Array,
    produces: Int64Array,
    invoked: Int64Array,
    returned: Int64Array,
    *,
    initial: int,
    states: int,
    rows: Int64Array,
) -> ProblemArrays:
    """Operations in assignment form; one may produce what it requires, as a reader does."""
    reads = (produces == NONE) | (produces == requires)
    kinds = np.where(reads, OpKind.READER, np.where(requires == NONE, OpKind.BLIND, OpKind.OTHER)).astype(np.int8)
    return ProblemArrays(requires, np.where(reads, NONE, produces), kinds, invoked, returned, initial, states, rows)


def from_columns(model: Model, columns: Columns) -> ProblemArrays | None:
    """The arrays of operations that stand in columns, if their model gives the assignment form of whole columns.

    `rows` are rows of these columns.
    """
    if not is_hook_up_to_date(type(model), "assignment", {"step", "effect", "readonly", "blind", "observes"}):
        return None
    form = model.assignment(columns)
    if form is None:
        return None
    reads = (form.produces == NONE) | (form.produces == form.requires)
    kept = np.flatnonzero(form.matters & ~(reads & (columns.returned == NEVER)))
    requires, produces, initial, states = form.requires[kept], form.produces[kept], form.initial, form.states
    if states > _STATES_PER_OPERATION * len(kept):  # one key of many: most values belong to others
        initial, states = renumber_states(requires, produces, initial)
    invoked, returned = columns.invoked[kept], columns.returned[kept]
    return from_assignment_form(requires, produces, invoked, returned, initial=initial, states=states, rows=kept)


def renumber_states(requires: Int64Array, produces: Int64Array, initial: int) -> tuple[int, int]:
    """Gives the states that occur dense numbers, in place; the initial state's number, and how many there are."""
    occur = np.unique(np.concatenate([[initial], requires, produces]))
    occur = occur[occur != NONE]
    for column in (requires, produces):
        there = column != NONE
        column[there] = np.searchsorted(occur, column[there])
    return int(np.searchsorted(occur, initial)), len(occur)


def from_classes(
    model: Model, given: SelectedOperations, meter: BudgetMeter | None
) -> tuple[ProblemArrays, Transitions] | None:
    """The arrays of operations that stand in columns, for a model without effects; it is asked once for each class.

    `rows` are their places among these operations.
    """
    if any(getattr(type(model), name, None) is not getattr(Model, name, None) for name in ("effect", "identity")):
        return None
    columns = given.columns
    if declared_fields(model) and (columns.fields is not None or columns.result_fields is not None):
        return None  # the classes below do not tell operations apart by their fields
    errors = np.where(columns.type == FAIL_CODE, columns.error, 0)
    first, classes = _distinct([columns.f, columns.type.astype(np.int64), columns.value, columns.result, errors])
    samples = given.operations_at(first)
    kept = np.flatnonzero(np.array([can_affect_verdict(model, op) for op in samples], np.bool_)[classes])
    transitions, numbers = Transitions(model, meter), np.zeros(len(samples), np.int64)
    for klass in np.unique(classes[kept]).tolist():
        numbers[klass] = transitions.class_of(samples[klass], None)
    kinds = np.array([kind_of(model, op) for op in samples], np.int8)
    nothing = np.full(len(kept), NONE, np.int64)
    form = ProblemArrays(
        requires=nothing,
        produces=nothing,
        kinds=kinds[classes[kept]],
        invoked=columns.invoked[kept],
        returned=columns.returned[kept],
        initial_state=0,
        state_count=1,
        rows=kept,
        table_classes=numbers[classes[kept]],
    )
    return form, transitions


def encode_problem(
    problem: Problem, *, large: bool = True
) -> tuple[ProblemArrays, Transitions | None, Callable[[Int64Array], tuple[Op, ...]]]:
    """The arrays of a problem, the steps of its model unless they have assignment form, and how rows are turned into operations.

    `large`: sorting operations into classes costs less than to make them all.
    """
    given = problem.input_operations
    if isinstance(given, SelectedOperations):
        form = from_columns(problem.model, given.columns)
        if form is not None:
            return form, None, given.operations_at
        classed = from_classes(problem.model, given, problem.meter) if large else None
        if classed is not None:
            return *classed, given.operations_at
    form = from_problem(problem)
    return (
        form,
        None if form.has_assignment_form else problem.transitions,
        lambda rows: problem.operations_at(rows.tolist()),
    )


def _distinct(columns: list[Int64Array]) -> tuple[Int64Array, Int64Array]:
    """Rows that have the same numbers in all columns: the first row of each kind, and the kind of each row."""
    joined = np.zeros(len(columns[0]), np.int64)
    for column in columns:
        size = int(column.max(initial=0)) + 1
        if int(joined.max(initial=0)) >= (1 << 62) // size:
            joined = np.unique(joined, return_inverse=True)[1]
        joined = joined * size + column
    _, first, kinds = np.unique(joined, return_index=True, return_inverse=True)
    return first, kinds


def from_problem(problem: Problem) -> ProblemArrays:
    """The arrays of a problem that was made of operations; `rows` are its numbers. With a `Table(problem.transitions)` if need be."""
    rows, invoked, returned = (
        np.arange(len(problem)),
        np.array(problem.invoked, np.int64),
        np.array(problem.returned, np.int64),
    )
    if None in problem.effects:
        nothing, kinds = np.full(len(rows), NONE, np.int64), np.array(problem.kinds, np.int8)
        return ProblemArrays(
            nothing, nothing, kinds, invoked, returned, 0, 1, rows, np.array(problem.classes, np.int64)
        )
    numbers: dict[State, int] = {NOTHING: NONE, problem.model.init: 0}
    requires, produces = (
        np.array([numbers.setdefault(effect[side], len(numbers) - 1) for effect in problem.effects if effect], np.int64)
        for side in (0, 1)
    )
    return from_assignment_form(requires, produces, invoked, returned, initial=0, states=len(numbers) - 1, rows=rows)


def encode_events(arrays: ProblemArrays) -> Int32Array:
    """The events in order, each as operation * 2, + 1 for its return; at equal places invocations come first."""
    count = len(arrays.invoked)
    answered = np.flatnonzero(arrays.returned != NEVER)
    bits = max(1, count.bit_length())
    packed = np.concatenate(
        [
            (arrays.invoked << (bits + 1)) | np.arange(count),
            (arrays.returned[answered] << (bits + 1)) | (1 << bits) | answered,
        ]
    )
    packed.sort()
    codes: Int32Array = (((packed & ((1 << bits) - 1)) << 1) | ((packed >> bits) & 1)).astype(np.int32)
    return codes


class OrderFound(NamedTuple):
    """The operations fit together; `order` has their numbers in an order that shows it, where that was asked for."""

    order: Int64Array | None = None


class Refuted(NamedTuple):
    """No order exists; `evidence` are numbers of operations that show it, where the way knows."""

    evidence: tuple[int, ...] = ()


class StepArrays(NamedTuple):
    """How kernels step, by class (`kernels.step`): in assignment form `cells` is empty, else the first two are."""

    requires: Int64Array
    produces: Int64Array
    cells: Int32Array
    keys: Int64Array
    width: int


def make_step_arrays(
    arrays: ProblemArrays, table: TransitionTable | None, classes: Int64Array | Int32Array
) -> StepArrays:
    """The steps of these operations, whose classes are given; take them anew after `table.fill`. A table is given unless they have assignment form."""
    if table is not None:
        nothing = np.zeros(0, np.int64)
        return StepArrays(nothing, nothing, table.cells, table.keys, table.width)
    requires, produces = np.full((2, int(classes.max(initial=0)) + 1), NONE, np.int64)
    requires[classes], produces[classes] = arrays.requires, arrays.produces
    return StepArrays(requires, produces, np.zeros(0, np.int32), np.zeros(0, np.int64), 1)


class TransitionTable:
    """The transitions of a model without assignment form, for kernels: `cells` at (state, class), filled on demand.

    Dense: `cells[state * width + class]`, and `keys` is empty. Too large for that: a hash table with linear probing whose
    `keys` are state * width + class, or -1 where free; `kernels.step` reads both.
    A kernel that meets UNKNOWN stops, having changed nothing, and names the pair; the caller fills and goes on. `fill` may
    replace `cells` and `keys`: take them anew.
    """

    def __init__(self, transitions: Transitions, classes: int) -> None:
        self._transitions = transitions
        self.width = max(1, classes)
        self.keys: Int64Array = np.zeros(0, np.int64)
        self.cells: Int32Array = np.full(self.width * 64, UNKNOWN, np.int32)
        self._filled = 0
        if len(self.cells) > MAX_DENSE_CELLS:
            self._make_sparse({})

    @property
    def size_bytes(self) -> int:
        """Bytes of the table and of the states, nearly."""
        return self.cells.nbytes + self.keys.nbytes + self._transitions.size_bytes

    def fill(self, state: int, klass: int) -> None:
        """Asks the model about the pair; about all classes where they are few."""
        asked = range(self.width) if self.width <= _WHOLE_ROWS and not len(self.keys) else (klass,)
        for each in asked:
            self._put(state * self.width + each, self._transitions.step(state, each))

    def _put(self, key: int, after: int) -> None:
        if not len(self.keys):
            while key >= len(self.cells) and 2 * len(self.cells) <= MAX_DENSE_CELLS:
                self.cells = np.concatenate([self.cells, np.full_like(self.cells, UNKNOWN)])
            if key < len(self.cells):
                self.cells[key] = after
                return
            known = np.flatnonzero(self.cells != UNKNOWN)
            self._make_sparse(dict(zip(known.tolist(), self.cells[known].tolist(), strict=True)))
        elif 2 * (self._filled + 1) > len(self.keys):
            known = np.flatnonzero(self.keys >= 0)
            self._make_sparse(dict(zip(self.keys[known].tolist(), self.cells[known].tolist(), strict=True)))
        self._insert(key, after)

    def _make_sparse(self, known: dict[int, int]) -> None:
        size = 1 << max(10, (4 * len(known)).bit_length())
        self.keys, self.cells, self._filled = np.full(size, -1, np.int64), np.full(size, UNKNOWN, np.int32), 0
        for key, after in known.items():
            self._insert(key, after)

    def _insert(self, key: int, after: int) -> None:
        size = len(self.keys)
        mixed = (key * _MULTIPLIER) % (1 << 64)  # as kernels.mixed
        place = (mixed ^ (mixed >> 32)) % size
        while self.keys[place] not in {-1, key}:
            place = (place + 1) % size
        self._filled += self.keys[place] == -1
        self.keys[place], self.cells[place] = key, after
