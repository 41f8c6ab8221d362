"""Encodes the operations on one object (usually one key) as small integers, for the linearizability algorithms.

The model's states are numbered, and so are the classes of interchangeable operations, such as "write 3". The model
computes each transition once, and the result is cached. This module also decides which operations can affect the
verdict at all. It does not search.

The modules in `search/` and `fast/` share these terms:

- A *position* is a point in the history's order of events (invocations and returns).
- A *completed* operation has a return. It is *open* between its invocation and its return.
- An *info* operation is indeterminate (Jepsen's `:info`). It has no return, so it may take effect at any time after its
  invocation, or never.
- A *reader* never changes the state. Every other operation is an *update*. A *blind write* is an update that is legal
  in every state and whose resulting state does not depend on the previous one.
- Operations of one *class* have the same transition in every state, so the model cannot tell them apart.
- A problem is in *assignment form* if each operation requires at most one state and produces at most one state, as the
  reads, writes and compare-and-sets (cas) of a register do.

The searches use seven reductions, none of which changes the verdict. Each is justified where it is implemented:

1. Eager reads: an open reader is linearized as soon as it is legal (`depth_first.py`, `breadth_first_search.py`).
2. Counted info operations: info operations of one class are counted instead of being told apart, and having used fewer
   of them is never worse (`depth_first.py`, `breadth_first_search.py`).
3. Hidden writes: a blind write that nothing observes is placed directly before another blind write
   (`breadth_first_search.py`).
4. Earliest return first: of the open updates of one class, the one that returns first is linearized first
   (`depth_first.py`, `breadth_first_search.py`).
5. Unobservable info operations are dropped (`resolve_info_ops.py`).
6. Info operations that must have taken effect are given a return (`resolve_info_ops.py`).
7. State merging: states that no remaining operation requires are treated as one state (`breadth_first_numba_loops.py`).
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
from ..models.versioned_key_value import Versioned

_Item = TypeVar("_Item")

NEVER = history_columns.NEVER
"""The return position of an info operation. It is greater than the position of every event."""
ILLEGAL = -1
"""The state number that `Transitions.step` returns for an operation that is not legal in the given state."""
NO_LIMIT = 1 << 62
"""A limit on nodes or configurations that no search reaches."""
STATE_BYTES = 600
"""The memory overhead per state on CPython 3.11: its number, its row of transitions and two dictionary entries."""


class OpKind(enum.IntEnum):
    """Classifies an operation as read-only, as a blind write (which ignores the old state), or as any other update."""

    READER = 0
    BLIND = 1
    OTHER = 2


_READER, _BLIND, _OTHER = OpKind  # Module-level names are used for speed, because looking up an enum member is slow.


class Transitions:
    """Caches the model's transition function. States and classes of interchangeable operations are numbered.

    Two operations are in the same class if they have the same effect or the same `get_operation_equivalence_key`, which
    covers everything that `Model.step` may inspect. `size_bytes` estimates the memory that the states occupy.
    """

    def __init__(self, model: Model, meter: BudgetMeter | None = None) -> None:
        self._meter = meter
        self._model_step = user_model_validation.make_validated_step_function(model)
        self._signature: Callable[[Op], Hashable]
        if isinstance(model, Versioned):
            self._signature = model.signature
        else:
            self._signature = partial(user_model_validation.get_operation_equivalence_key, model)
        self.states: list[State] = [model.init]
        self._state_numbers: dict[State, int] = {model.init: 0}
        self._representatives: list[Op] = []  # This list holds one example operation of each class.
        self._class_numbers: dict[Hashable, int] = {}
        self._rows: list[dict[int, int]] = [{}]
        self.size_bytes = 0

    def class_of(self, op: Op, effect: Effect | None) -> int:
        """Returns the number of the operation's class, and allocates a number if the class is new."""
        class_key: Hashable = effect
        if effect is None:
            class_key = self._signature(op)
        op_class = self._class_numbers.setdefault(class_key, len(self._representatives))
        if op_class == len(self._representatives):
            self._representatives.append(op)
        return op_class

    def step(self, state: int, op_class: int) -> int:
        """Returns the number of the state after an operation of the class, or ILLEGAL. Raises `OutOfBudgetError`."""
        row = self._rows[state]
        next_state = row.get(op_class)
        if next_state is None:
            if self._meter is not None:
                self._meter.check_deadline()  # One step of a user-defined model may take seconds.
            next_state = self.state_number(self._model_step(self.states[state], self._representatives[op_class]))
            row[op_class] = next_state
        return next_state

    def state_number(self, state: State | None) -> int:
        """Returns the number of a state, and allocates a number if the state is new. Returns ILLEGAL for None."""
        if state is None:
            return ILLEGAL
        number = self._state_numbers.setdefault(state, len(self.states))
        if number == len(self.states):
            self.states.append(state)
            self._rows.append({})
            self.size_bytes += STATE_BYTES + sys.getsizeof(state)
        return number


class Problem:
    """Holds the input of a linearizability search: the operations on one object that can affect the verdict.

    The algorithms identify an operation by its index in these lists. `invoked` and `returned` hold positions in the
    order of events; `returned` is NEVER for an info operation. The lists are built on first use. If there is a `meter`,
    building them checks the budget and may raise `OutOfBudgetError`.
    """

    def __init__(self, model: Model, operations: Sequence[Op], meter: BudgetMeter | None = None) -> None:
        self.model = model
        self.input_operations = operations
        self.meter = meter

    def iter_with_budget(self, items: Iterable[_Item]) -> Iterable[_Item]:
        """Yields the items and checks the budget periodically. Use it for loops over all operations or events."""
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
        return [classify_operation(self.model, op) for op in self.iter_with_budget(self.operations)]

    @cached_property
    def transitions(self) -> Transitions:
        return Transitions(self.model, self.meter)

    @cached_property
    def classes(self) -> list[int]:
        pairs = zip(self.operations, self.effects, strict=True)
        return [self.transitions.class_of(op, effect) for op, effect in self.iter_with_budget(pairs)]

    @cached_property
    def info_ops_by_class(self) -> dict[int, list[int]]:
        """Maps each class of interchangeable operations to its indeterminate members, in invocation order."""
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

    A failed operation is in no linearization, unless the model declares that the failure observed the state. A
    read-only info operation can be left out of every linearization, because it has no result and changes nothing.
    """
    if op.type == FAIL:
        return model.observes(op)
    return op.type != INFO or not model.readonly(op)


def classify_operation(model: Model, op: Op) -> OpKind:
    """Returns whether the model declares an operation as read-only, as a blind write, or as neither."""
    if model.readonly(op):
        return _READER
    if model.blind(op):
        return _BLIND
    return _OTHER
