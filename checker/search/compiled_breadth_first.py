"""Runs the compiled breadth-first linearizability search, whose inner loops are in `breadth_first_loops.py`.

This module does what compiled code cannot: it allocates memory, calls the model and checks the budget.
"""

from __future__ import annotations

import copy
import math

import numpy as np

from ..budget import BudgetMeter, KernelPacer
from ..verdict import GaveUp
from . import breadth_first_loops as kernel
from .breadth_first_loops import SweepInput, SweepMemory
from .breadth_first_search import ALL_REDUCTIONS, RELAXED_INCONCLUSIVE, Reductions, SweepResult
from .problem import OpKind
from .problem_arrays import (
    NONE,
    SLOT_COUNT,
    Int64Array,
    OrderFound,
    ProblemArrays,
    Refuted,
    TransitionTable,
    build_transition_arrays,
    encode_invoke_and_return_order,
)

_INITIAL_STEPS_PER_CALL = 1 << 12
_MAX_STEPS_PER_CALL = 1 << 17
"""The maximum number of steps that the compiled search takes between two checks of the time and memory limits."""
_INITIAL_CAPACITY = 1 << 10
_QUEUE_FACTOR = 4
"""The initial size of the search's work queue, as a multiple of `_INITIAL_CAPACITY`."""
_MIN_NEW_GROUPS = 8
"""The minimum number of columns to add when the search runs out of room for distinct indeterminate operations."""
_MAX_GENERATION = 1 << 29
"""The value at which the hash tables' generation counter is reset to 0, and the tables are zeroed.

The counter must fit into the 31 bits that a table entry has for it.
"""


class CompiledSweep:
    """Runs the compiled breadth-first linearizability search. The search can stop at any event and resume later.

    It remembers only the running operations, and the partial linearizations that are still possible (the frontier).
    `breadth_first_search.Sweep` explains the options `width` and `relaxed`.
    """

    def __init__(
        self,
        arrays: ProblemArrays,
        table: TransitionTable | None,
        meter: BudgetMeter,
        limit: int,
        *,
        width: int = 0,
        relaxed: bool = False,
        reductions: Reductions = ALL_REDUCTIONS,
    ) -> None:
        self.arrays = arrays
        self._table = table
        self._meter = meter
        self._limit = limit
        self._width = width
        self._relaxed = relaxed
        self._pace = KernelPacer(meter, _INITIAL_STEPS_PER_CALL, _MAX_STEPS_PER_CALL)
        self._input = _build_sweep_input(arrays)
        self._memory = SweepMemory(
            scalars=np.zeros(kernel.SCALAR_COUNT, np.int64),
            rows=np.zeros((1, kernel.USED), np.int64),
            hash_tables=_allocate_hash_tables(1),
            moves=np.zeros((kernel.MOVE_ROWS, SLOT_COUNT), np.int64),
            states=np.zeros((kernel.STATE_ROWS, arrays.state_count + 1), np.int64),
            steps=build_transition_arrays(arrays, table, self._input.classes),
        )
        self._memory.rows[0, kernel.STATE] = arrays.initial_state
        required_states = arrays.requires[arrays.requires != NONE]
        self._memory.states[kernel.REQUIRED_BY_FUTURE] = np.bincount(required_states, minlength=arrays.state_count + 1)
        scalars = self._memory.scalars
        scalars[kernel.HAS_ASSIGNMENT_FORM] = arrays.has_assignment_form
        scalars[kernel.HIDDEN_WRITES] = reductions.hidden_writes
        scalars[kernel.EARLIEST_FIRST] = reductions.earliest_first
        scalars[kernel.FEWEST_USED] = reductions.fewest_used
        scalars[kernel.DOMINANCE] = reductions.dominance
        scalars[kernel.MERGING] = reductions.merging and arrays.has_assignment_form
        scalars[kernel.RELAXED] = relaxed
        scalars[kernel.BEAM_WIDTH] = width
        scalars[kernel.FRONTIER_SIZE] = 1
        self._resize_buffers(min(limit, _INITIAL_CAPACITY), min(limit, _QUEUE_FACTOR * _INITIAL_CAPACITY), kernel.USED)

    def decide(self) -> OrderFound | Refuted | GaveUp:
        """Checks linearizability. Gives up if the search gets too large.

        Raises `OutOfBudgetError` if time or memory runs out.
        """
        result = self.run()
        if result.give_up_reason is not None:
            return GaveUp(result.give_up_reason)
        if result.impossible_op is None:
            if self._relaxed:
                return GaveUp(RELAXED_INCONCLUSIVE)
            return OrderFound()
        if self._width:
            return GaveUp(f"a beam of {self._width} configurations found no order")
        if self._relaxed:
            # The history is invalid even in relaxed mode, where an indeterminate operation may take effect many times.
            # So it really is invalid. But relaxed mode may have missed an earlier violation, so we cannot tell which
            # operation was the first impossible one.
            return Refuted()
        return Refuted((result.impossible_op,))

    def run(self, upto: int | None = None) -> SweepResult:
        """Runs the search through the first `upto` events, or through all events by default.

        The search stops earlier if it finds a violation or grows too large. `upto` and the result's `position` count
        only the events of the key being checked.

        Raises `OutOfBudgetError` if time or memory runs out.
        """
        scalars = self._memory.scalars
        event_count = len(self._input.events)
        if upto is None:
            upto = event_count
        while True:
            status = kernel.run_breadth_first_search_loop(self._input, self._memory, upto, self._pace.steps)
            event = int(scalars[kernel.EVENT])
            self._meter.progress = (event, event_count)
            self._pace.spend(int(scalars[kernel.STEPS]), self.size_bytes)
            if status == kernel.FINISHED:
                return SweepResult(event)
            if status == kernel.IMPOSSIBLE:
                return SweepResult(event, int(self._input.events[event]) >> 1)
            if status == kernel.OUT_OF_SLOTS:
                reason = f"more than {SLOT_COUNT} operations are open at event {event:,} of {event_count:,}"
                return SweepResult(event, give_up_reason=reason)
            if status == kernel.COUNTER_OVERFLOW:
                reason = f"more than {kernel.MAX_COUNTER:,} indeterminate operations of one kind at event {event:,}"
                return SweepResult(event, give_up_reason=reason)
            if status == kernel.OUT_OF_ROWS and not self._grow_rows():
                reason = f"more than {self._limit:,} configurations at event {event:,} of {event_count:,}"
                return SweepResult(event, give_up_reason=reason)
            if scalars[kernel.GENERATION] >= _MAX_GENERATION and scalars[kernel.PHASE] == kernel.NOT_STARTED:
                self._memory.hash_tables[:] = 0
                scalars[kernel.GENERATION] = 0
            if status == kernel.MISSING_TRANSITION:
                self._fill_missing_transition()
            elif status == kernel.OUT_OF_GROUPS:
                self._add_group_columns()

    @property
    def size_bytes(self) -> int:
        """Returns the bytes that the search's own arrays and its transition table occupy."""
        memory, inputs = self._memory, self._input
        arrays = (memory.scalars, memory.rows, memory.hash_tables, memory.moves, memory.states)
        size = sum(array.nbytes for array in (*arrays, inputs.events, inputs.slot_of_op, inputs.by_class))
        if self._table is not None:
            size += self._table.size_bytes
        return size

    def _fill_missing_transition(self) -> None:
        assert self._table is not None
        scalars = self._memory.scalars
        self._table.fill(int(scalars[kernel.MISSING_STATE]), int(scalars[kernel.MISSING_CLASS]))
        self._memory = self._memory._replace(
            steps=build_transition_arrays(self.arrays, self._table, self._input.classes)
        )

    def _add_group_columns(self) -> None:
        """Makes room to track more distinct indeterminate operations. The capacity at least doubles."""
        moves = self._memory.moves
        group_count = moves.shape[1] - SLOT_COUNT
        new_group_count = max(_MIN_NEW_GROUPS, group_count)
        new_columns = np.zeros((kernel.MOVE_ROWS, new_group_count), np.int64)
        new_columns[kernel.CLASS] = NONE
        self._memory = self._memory._replace(moves=np.concatenate([moves, new_columns], axis=1))
        counter_words = math.ceil((group_count + new_group_count) / kernel.COUNTERS_PER_WORD)
        capacity, queue_capacity = self._get_capacities()
        self._resize_buffers(capacity, queue_capacity, kernel.USED + counter_words)

    def _grow_rows(self) -> bool:
        """Doubles the arrays that hold the search states, up to the limit. Returns False if they cannot grow."""
        capacity, queue_capacity = self._get_capacities()
        if capacity >= self._limit and queue_capacity >= self._limit:
            return False
        self._resize_buffers(
            min(self._limit, 2 * capacity), min(self._limit, 2 * queue_capacity), self._memory.rows.shape[1]
        )
        return True

    def _get_capacities(self) -> tuple[int, int]:
        """Returns the maximum sizes of the set of current search states, and of the queue of states to extend."""
        capacity = int(self._memory.scalars[kernel.CAPACITY])
        return capacity, len(self._memory.rows) - 2 * capacity

    def _resize_buffers(self, capacity: int, queue_capacity: int, row_words: int) -> None:
        """Reallocates the search's arrays with new sizes.

        The search states from before the current event are kept. The work on the current event is lost and will be
        redone.
        """
        scalars = self._memory.scalars
        frontier = self._memory.rows[: scalars[kernel.FRONTIER_SIZE]].copy()
        # The old arrays are released first, so that the old and the new ones are never in memory together.
        self._memory = self._memory._replace(rows=frontier, hash_tables=_allocate_hash_tables(1))
        row_count = 2 * capacity + queue_capacity
        bucket_count = 1 << (2 * max(capacity, queue_capacity) - 1).bit_length()
        new_words = row_count * row_words + kernel.HASH_TABLE_COUNT * bucket_count
        self._meter.spend(0, self.size_bytes + frontier.itemsize * new_words)
        rows = np.zeros((row_count, row_words), np.int64)
        rows[: len(frontier), : min(row_words, frontier.shape[1])] = frontier[:, :row_words]
        self._memory = self._memory._replace(rows=rows, hash_tables=_allocate_hash_tables(bucket_count))
        scalars[kernel.CAPACITY] = capacity
        scalars[kernel.PHASE] = kernel.NOT_STARTED
        scalars[kernel.GENERATION] = 0

    def copy_with_reader(self, index: int, state: int) -> CompiledSweep:
        """Returns a copy of this search in which the operation at `index` is replaced by a read that returns `state`.

        Running the copy shows whether the object could have held the value `state` during the original operation. This
        must be called before the search reaches the operation's invocation.
        """
        inputs = self._input
        memory = copy.deepcopy(self._memory)
        # Give the new read its own ID in `classes`. The search treats operations with the same ID as identical, and
        # this read may differ from every existing operation.
        classes = inputs.classes.copy()
        classes[index] = len(memory.steps.requires)
        kinds = inputs.kinds.copy()
        kinds[index] = OpKind.READER
        steps = memory.steps._replace(
            requires=np.append(memory.steps.requires, state), produces=np.append(memory.steps.produces, NONE)
        )
        by_class = np.append(inputs.by_class, _allocate_per_class_table(1), axis=1)
        sweep = copy.copy(self)
        sweep._input = inputs._replace(  # noqa: SLF001 - the copy is of this class
            classes=classes, kinds=kinds, slot_of_op=inputs.slot_of_op.copy(), by_class=by_class
        )
        sweep._memory = memory._replace(steps=steps)  # noqa: SLF001 - the copy is of this class
        return sweep


def count_events_before(arrays: ProblemArrays, position: int, *, end: bool = False) -> int:
    """Returns how many invocations and returns in `arrays` come before event number `position`.

    Pass `end=True` if `position` refers to a return. Invocations with the same event number are then counted too,
    because on a tie, the search handles invocations before returns.
    """
    return int(np.count_nonzero(arrays.invoked < position + end) + np.count_nonzero(arrays.returned < position))


def could_state_occur_during_operation(sweep: CompiledSweep, index: int, state: int) -> bool:
    """Checks whether the object could have had the value `state` while the operation at `index` was running.

    To find out, this replaces the operation with a read that returns `state`, and checks whether that read is
    linearizable. It works on a copy of the paused search `sweep`, which stays unchanged.

    The search must be paused before the operation's invocation, and the operation must not be indeterminate.
    """
    return_event = count_events_before(sweep.arrays, int(sweep.arrays.returned[index]), end=True)
    result = sweep.copy_with_reader(index, state).run(upto=return_event + 1)
    return result.impossible_op is None and result.give_up_reason is None


def _build_sweep_input(arrays: ProblemArrays) -> SweepInput:
    classes = arrays.classes
    return SweepInput(
        events=encode_invoke_and_return_order(arrays),
        classes=classes,
        kinds=arrays.kinds,
        returned=arrays.returned,
        slot_of_op=np.full(len(arrays.invoked), NONE, np.int8),
        by_class=_allocate_per_class_table(int(classes.max(initial=0)) + 1),
    )


def _allocate_per_class_table(class_count: int) -> Int64Array:
    by_class = np.zeros((kernel.BY_CLASS_ROWS, class_count), np.int64)
    by_class[kernel.GROUP_MOVE] = NONE
    return by_class


def _allocate_hash_tables(bucket_count: int) -> Int64Array:
    return np.zeros((kernel.HASH_TABLE_COUNT, bucket_count), np.int64)
