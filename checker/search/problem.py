"""Encodes the operations on one object (usually one key) as small integers, for the linearizability algorithms.

Each state of the model gets a number, and so does each distinct operation, such as "write 3". The model computes each
state transition only once, and the result is cached. This module also drops the operations that cannot affect the
verdict.

The modules in `search/` and `fast/` share these terms:

- A *position* is the index of an event (an invocation or a return) in the history.
- A *completed* operation has a return. It is *open* between its invocation and its return.
- An *info* operation is indeterminate (Jepsen's `:info`). It has no return, so it may take effect at any time after its
  invocation, or never.
- A *reader* never changes the state. Every other operation is an *update*.
- A *blind write* is legal in every state, and ignores the old state. write(3) is one, but cas(1, 3) is not.
- A *class* is a set of operations that behave identically, such as all write(3).
- Operations are in *assignment form* if they work like those of a register. Each expects at most one value and writes
  at most one value.
"""

from __future__ import annotations

import enum
import sys
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import cached_property, partial
from typing import TypeVar

from .. import history_columns
from ..budget import BudgetMeter
from ..history import FAIL, INFO, Op
from ..models import user_model_validation
from ..models.base import Effect, Model, State
from ..models.read_attributes import get_read_attributes
from ..models.revisions.versioned import Versioned

# Seven rules, called reductions, make the searches faster without changing the verdict. Each rule is justified in the
# module that implements it.
#
# 1. Eager reads: a read is linearized as soon as it matches the state.
# 2. Counted indeterminate operations: the search tracks how many identical ones it has linearized, not which ones.
#    Having linearized fewer is never worse.
# 3. Hidden writes: a write that nothing sees is placed just before another write, which overwrites it.
# 4. Earliest return first: two identical concurrent updates are linearized in the order of their returns.
# 5. An indeterminate operation is dropped if nothing can have seen its effect.
# 6. An indeterminate operation that must have taken effect is treated as completed.
# 7. State merging: all values that no remaining operation expects are treated as one value.
#
# `breadth_first_search.py` implements rules 1 to 4, and `depth_first.py` rules 1, 2 and 4. Rules 5 and 6 are in
# `info_ops.py`, and rule 7 is in `breadth_first_loops.py`.

_Item = TypeVar("_Item")

NEVER = history_columns.NEVER
"""The event index that stands for the return of an indeterminate operation. It is greater than all real indices."""
ILLEGAL = -1
"""The state number that `Transitions.step` returns for an operation that is not legal in the given state."""
NO_LIMIT = 1 << 62
"""A limit on the size of a search that is too high ever to be reached."""
STATE_BYTES = 600
"""The memory overhead per state on CPython 3.11: its number, its row of transitions and two dictionary entries."""


class OpKind(enum.IntEnum):
    """Classifies an operation as read-only, as a blind write (which ignores the old state), or as any other update."""

    READER = 0
    BLIND = 1
    OTHER = 2


_READER, _BLIND, _OTHER = OpKind  # Module-level names are used for speed, because looking up an enum member is slow.


class Transitions:
    """Caches the results of the model's `step` function, so that each state transition is computed only once.

    States are identified by numbers. So are operations: those that the model cannot tell apart, such as all write(3),
    share one number, called their class. `size_bytes` estimates the memory that the states occupy.
    """

    def __init__(self, model: Model, meter: BudgetMeter | None = None) -> None:
        self._meter = meter
        self._model_step = user_model_validation.wrap_model_step_with_error_checks(model)
        self._read_attributes = get_read_attributes(model)
        self._signature: Callable[[Op], Hashable]
        if isinstance(model, Versioned):
            self._signature = model.signature
        else:
            self._signature = partial(user_model_validation.make_cache_key_for_operation, model)
        self.states: list[State] = [model.init]
        self._state_numbers: dict[State, int] = {model.init: 0}
        self._representatives: list[Op] = []  # One example from each set of identical operations.
        self._class_numbers: dict[Hashable, int] = {}
        self._rows: list[dict[int, int]] = [{}]
        self.size_bytes = 0

    def class_of(self, op: Op, effect: Effect | None) -> int:
        """Returns the operation's class: an ID that it shares with all operations that behave identically.

        If `effect` is given (the state that the operation needs and the state that it leaves), operations are compared
        by that alone. Otherwise, they are compared by every field that `Model.step` may read.
        """
        class_key: Hashable = effect
        if effect is None:
            class_key = self._signature(op)
        if self._read_attributes.names:
            class_key = class_key, self._read_attributes.get_contents(op)
        op_class = self._class_numbers.setdefault(class_key, len(self._representatives))
        if op_class == len(self._representatives):
            self._representatives.append(op)
        return op_class

    def step(self, state: int, op_class: int) -> int:
        """Applies an operation to a state and returns the next state, or ILLEGAL.

        Both arguments are integer IDs. `state_number` returns the ID of a state, and `class_of` that of an operation.

        Raises `OutOfBudgetError` if time runs out.
        """
        row = self._rows[state]
        next_state = row.get(op_class)
        if next_state is None:
            if self._meter is not None:
                self._meter.check_deadline()  # One step of a user-defined model may take seconds.
            next_state = self.state_number(self._model_step(self.states[state], self._representatives[op_class]))
            row[op_class] = next_state
        return next_state

    def state_number(self, state: State | None) -> int:
        """Returns a state's integer ID, assigning one if the state is new. Returns ILLEGAL if the state is None."""
        if state is None:
            return ILLEGAL
        number = self._state_numbers.setdefault(state, len(self.states))
        if number == len(self.states):
            self.states.append(state)
            self._rows.append({})
            self.size_bytes += STATE_BYTES + sys.getsizeof(state)
        return number


class Problem:
    """Holds the input of a linearizability search: the operations on one object (usually one key), as parallel lists.

    Operations that cannot affect the verdict are left out. An operation is identified by its index in the lists.
    `invoked` and `returned` hold event indices, and `returned` is NEVER for an indeterminate operation.

    Each list is built on first use, which counts against the budget of `meter`, if there is one. So merely accessing a
    list may raise `OutOfBudgetError`.
    """

    def __init__(self, model: Model, operations: Sequence[Op], meter: BudgetMeter | None = None) -> None:
        self.model = model
        self.input_operations = operations
        self.meter = meter

    def iter_with_budget(self, items: Iterable[_Item]) -> Iterable[_Item]:
        """Yields the items, and periodically checks the search's budget. Use it for loops over a whole history."""
        if self.meter is None:
            return items
        return self.meter.iter_with_budget(items)

    @cached_property
    def operations(self) -> list[Op]:
        return [op for op in self.iter_with_budget(self.input_operations) if can_affect_verdict(self.model, op)]

    @cached_property
    def effects(self) -> list[Effect | None]:
        return [self.model.effect(op) for op in self.iter_with_budget(self.operations)]

    @cached_property
    def invoked(self) -> list[int]:
        return [op.invoked for op in self.operations]

    @cached_property
    def returned(self) -> list[int]:
        return [NEVER if op.returned is None else op.returned for op in self.operations]

    @cached_property
    def kinds(self) -> list[OpKind]:
        return [classify_as_read_or_blind_write(self.model, op) for op in self.iter_with_budget(self.operations)]

    @cached_property
    def transitions(self) -> Transitions:
        return Transitions(self.model, self.meter)

    @cached_property
    def classes(self) -> list[int]:
        pairs = zip(self.operations, self.effects, strict=True)
        return [self.transitions.class_of(op, effect) for op, effect in self.iter_with_budget(pairs)]

    @cached_property
    def info_ops_by_class(self) -> dict[int, list[int]]:
        """Maps the ID of each distinct operation, such as write(3), to its indeterminate calls in invocation order."""
        by_class: dict[int, list[int]] = {}
        info_ops = (index for index, position in enumerate(self.returned) if position == NEVER)
        for index in sorted(info_ops, key=self.invoked.__getitem__):
            by_class.setdefault(self.classes[index], []).append(index)
        return by_class

    @cached_property
    def events(self) -> list[tuple[int, int, int]]:
        """Lists all events in order, as (position, 0 for an invocation or 1 for a return, operation index).

        At equal positions, invocations come before returns, so the operations count as concurrent.
        """
        events = [(position, 0, index) for index, position in enumerate(self.invoked)]
        events += [(position, 1, index) for index, position in enumerate(self.returned) if position != NEVER]
        events.sort()
        return events

    def __len__(self) -> int:
        return len(self.operations)

    def operations_at(self, indices: Sequence[int]) -> tuple[Op, ...]:
        return tuple(self.operations[index] for index in indices)


def can_affect_verdict(model: Model, op: Op) -> bool:
    """Checks whether the search has to consider the operation.

    A failed operation normally does not matter, because it had no effect. It matters only if the model says that the
    failure reveals something about the state. An indeterminate read never matters, because it has no result and changes
    nothing.
    """
    if op.type == FAIL:
        return model.observes(op)
    return op.type != INFO or not model.readonly(op)


def classify_as_read_or_blind_write(model: Model, op: Op) -> OpKind:
    """Classifies an operation as read-only, as a write that ignores the old state (`BLIND`), or as another update."""
    if model.readonly(op):
        return _READER
    if model.blind(op):
        return _BLIND
    return _OTHER
