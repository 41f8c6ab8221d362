"""The compiled frontier sweep: the driver of `layout.py`, which gives it memory, answers of the model and pauses."""

from __future__ import annotations

import copy

import numpy as np

from ..budget import BudgetMeter, KernelPacer
from ..verdict import GaveUp
from . import frontier as layout
from .arrays import (
    NONE,
    SLOT_COUNT,
    OrderFound,
    ProblemArrays,
    Refuted,
    TransitionTable,
    encode_events,
    make_step_arrays,
)
from .frontier import Input, Memory
from .problem import OpKind
from .sweep import ALL_REDUCTIONS, ONLY_RELAXED, Reductions, SweepResult

_FIRST_STEPS, _MOST_STEPS = 1 << 12, 1 << 17
"""Steps between two looks at the budget."""
_FIRST_ROWS = 1 << 10
_QUEUE_ROWS = 4
"""How many times as many rows the queue of a closure has as a layout."""
_GENERATIONS = 1 << 29
"""So many closures may use a hash table before it has to be emptied: their number has 31 bits there."""


class CompiledSweep:
    """A sweep that can be carried on: its frontier, and what is open, is all that it knows of the past.

    `width` makes it a beam, and `relaxed` lets unanswered operations never run out, as in `sweep.Sweep`.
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
        self.arrays, self.table, self.meter, self.limit = arrays, table, meter, limit
        self._pace = KernelPacer(meter, _FIRST_STEPS, _MOST_STEPS)
        self._input = _input(arrays)
        self._memory = Memory(
            numbers=np.zeros(layout.NUMBERS, np.int64),
            rows=np.zeros((1, layout.USED), np.int64),
            tables=np.zeros((2, 1), np.int64),
            moves=np.zeros((5, SLOT_COUNT), np.int64),
            states=np.zeros((3, arrays.state_count + 1), np.int64),
            steps=make_step_arrays(arrays, table, self._input.classes),
        )
        self._memory.rows[0, layout.STATE] = arrays.initial_state
        to_come = np.bincount(arrays.requires[arrays.requires != NONE], minlength=arrays.state_count + 1)
        self._memory.states[layout.TO_COME] = to_come
        numbers = self._memory.numbers
        numbers[: layout.CAPACITY] = (arrays.has_assignment_form, *reductions, relaxed, width)
        numbers[layout.MERGING] &= arrays.has_assignment_form
        numbers[layout.CONFIGURATIONS] = 1
        self._resize(min(limit, _FIRST_ROWS), min(limit, _QUEUE_ROWS * _FIRST_ROWS), layout.USED)

    def decide(self) -> OrderFound | Refuted | GaveUp:
        """Decides the problem, or gives up when a frontier or a closure outgrows the limit. Raises `OutOfBudgetError`."""
        stopped = self.run()
        if stopped.give_up_reason:
            return GaveUp(stopped.give_up_reason)
        relaxed, width = self._memory.numbers[[layout.RELAXED, layout.WIDTH]].tolist()
        if stopped.impossible_op is None:
            return GaveUp(ONLY_RELAXED) if relaxed else OrderFound()
        if width:
            return GaveUp(f"a beam of {width} configurations found no order")
        return Refuted(() if relaxed else (stopped.impossible_op,))

    def run(self, upto: int | None = None) -> SweepResult:
        """Sweeps on to event `upto`, or to the end; stops at a return that nothing explains. Raises `OutOfBudgetError`."""
        numbers, end = self._memory.numbers, len(self._input.events)
        while True:
            status = layout.run(self._input, self._memory, end if upto is None else upto, self._pace.steps)
            place = int(numbers[layout.PLACE])
            self.meter.progress = (place, end)
            self._pace.spend(int(numbers[layout.STEPS]), self.size_bytes)
            if status == layout.FINISHED:
                return SweepResult(place)
            if status == layout.IMPOSSIBLE:
                return SweepResult(place, int(self._input.events[place]) >> 1)
            if status == layout.CROWDED:
                return SweepResult(
                    place, give_up_reason=f"more than {SLOT_COUNT} operations are open at event {place:,} of {end:,}"
                )
            if status == layout.OVERFLOWN:
                return SweepResult(
                    place,
                    give_up_reason=f"more than {layout.MOST_USED:,} unanswered operations of one kind at event {place:,}",
                )
            if status == layout.FULL and not self._grow():
                return SweepResult(
                    place, give_up_reason=f"more than {self.limit:,} configurations at event {place:,} of {end:,}"
                )
            self._help(status)

    @property
    def size_bytes(self) -> int:
        """Bytes of the sweep's memory beside the arrays of the problem."""
        own = (*self._memory[:5], self._input.events, self._input.slot_of, self._input.by_class)
        return sum(each.nbytes for each in own) + (0 if self.table is None else self.table.size_bytes)

    def _help(self, status: int) -> None:
        """Removes what the kernel was stopped by."""
        memory, numbers = self._memory, self._memory.numbers
        if numbers[layout.GENERATION] >= _GENERATIONS and numbers[layout.PHASE] == 0:
            memory.tables[:] = 0
            numbers[layout.GENERATION] = 0
        if status == layout.MISSING:
            assert self.table is not None
            self.table.fill(int(numbers[layout.MISSING_STATE]), int(numbers[layout.MISSING_CLASS]))
            self._memory = memory._replace(steps=make_step_arrays(self.arrays, self.table, self._input.classes))
        elif status == layout.NARROW:
            more = np.zeros((len(memory.moves), max(8, memory.moves.shape[1] - SLOT_COUNT)), np.int64)
            more[layout.CLASS] = NONE
            self._memory = memory._replace(moves=np.concatenate([memory.moves, more], axis=1))
            rows, words = int(numbers[layout.CAPACITY]), -(-(self._memory.moves.shape[1] - SLOT_COUNT) // layout.LANES)
            self._resize(rows, len(memory.rows) - 2 * rows, layout.USED + words)

    def _grow(self) -> bool:
        """Twice the rows, within the limit and the budget; False if there are as many as there may be."""
        rows = int(self._memory.numbers[layout.CAPACITY])
        queue = len(self._memory.rows) - 2 * rows
        if rows >= self.limit and queue >= self.limit:
            return False
        self._resize(min(self.limit, 2 * rows), min(self.limit, 2 * queue), self._memory.rows.shape[1])
        return True

    def _resize(self, rows: int, queue: int, width: int) -> None:
        """Makes room; a closure that was under way starts anew."""
        numbers = self._memory.numbers
        kept = self._memory.rows[: numbers[layout.CONFIGURATIONS]].copy()
        # What is there is given back before more is taken, so that never both are held.
        self._memory = self._memory._replace(rows=kept, tables=np.zeros((2, 1), np.int64))
        every, size = 2 * rows + queue, 1 << (2 * max(rows, queue) - 1).bit_length()
        self.meter.spend(0, self.size_bytes + 8 * (every * width + 2 * size))
        more = np.zeros((every, width), np.int64)
        more[: len(kept), : min(width, kept.shape[1])] = kept[:, :width]
        self._memory = self._memory._replace(rows=more, tables=np.zeros((2, size), np.int64))
        numbers[layout.CAPACITY], numbers[layout.PHASE], numbers[layout.GENERATION] = rows, 0, 0


def count_events_before(arrays: ProblemArrays, place: int, *, end: bool = False) -> int:
    """How many events come before the invocation, or the return, at this place."""
    return int(np.count_nonzero(arrays.invoked < place + end) + np.count_nonzero(arrays.returned < place))


def can_observe_state(sweep: CompiledSweep, operation: int, state: int) -> bool:
    """Whether some order leads to this state while an operation runs, of answered ones one that is yet to be invoked.

    It is asked about as a reader of that state, up to its return, with a class of its own. The sweep itself stays where it is.
    """
    given, memory = sweep._input, copy.deepcopy(sweep._memory)  # noqa: SLF001 - what belongs to the class is copied here
    classes, kinds, steps = given.classes.copy(), given.kinds.copy(), memory.steps
    classes[operation], kinds[operation] = len(steps.requires), OpKind.READER
    steps = steps._replace(requires=np.append(steps.requires, state), produces=np.append(steps.produces, NONE))
    by_class = np.append(given.by_class, [[0], [NONE]], axis=1)
    other = copy.copy(sweep)
    other._input = given._replace(classes=classes, kinds=kinds, slot_of=given.slot_of.copy(), by_class=by_class)  # noqa: SLF001
    other._memory = memory._replace(steps=steps)  # noqa: SLF001
    stopped = other.run(upto=count_events_before(sweep.arrays, int(given.returned[operation]), end=True) + 1)
    return stopped.impossible_op is None and not stopped.give_up_reason


def _input(arrays: ProblemArrays) -> Input:
    classes = arrays.classes
    by_class = np.zeros((2, classes.max(initial=0) + 1), np.int64)
    by_class[layout.COLUMN] = NONE
    return Input(
        events=encode_events(arrays),
        classes=classes,
        kinds=arrays.kinds,
        returned=arrays.returned,
        slot_of=np.full(len(arrays.invoked), NONE, np.int8),
        by_class=by_class,
    )
