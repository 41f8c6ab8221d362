"""Works out which operations wrote and read each value of a register, and when the register could have held it.

`register_violations.py` uses this information to explain violations. `legal_results.py` uses it to list the
values that a read could have returned.

The information comes from `Model.effect`, which is called once per operation. For example, it says that cas(1, 2)
requires the value 1 and produces the value 2.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from ..history import FAIL, Op
from ..models.base import NOTHING, Effect, Model, State

BEFORE_ALL = -1
"""An event index before all real events. The initial value counts as written at this index."""
NEVER = 1 << 62
"""An event index after all real events."""


class ValueLifetime(msgspec.Struct):
    """The operations that wrote or observed one value of a register, in order of invocation."""

    producers: list[Op]
    """The operations that wrote the value, or may have. The initial value needs none."""
    observers: list[Op]
    """The completed operations that required the value, such as reads of it and a cas that replaced it."""

    @property
    def first_producer(self) -> Op | None:
        """The earliest invoked operation that wrote this value, if there is one."""
        if not self.producers:
            return None
        return self.producers[0]

    def all_operations(self) -> list[Op]:
        """Returns the operations that wrote this value, followed by those that observed it."""
        return self.producers + self.observers


class ValueLifetimes(NamedTuple):
    """Holds, for each value of a register, the operations that wrote or observed it."""

    model: Model
    by_state: dict[State, ValueLifetime]
    effects: dict[int, Effect]  # Maps the position of each operation's invocation to its `Effect`.
    # True if `Model.effect` says, for every operation, which value it reads and which it writes.
    is_assignment_form: bool

    def lifetime_of(self, state: State) -> ValueLifetime:
        """Returns the operations that wrote or observed a value. Both lists are empty if there are none."""
        return self.by_state.get(state) or ValueLifetime([], [])

    def is_replacement(self, op: Op) -> bool:
        """Checks whether the operation requires one value and produces another, as a successful cas does."""
        effect = self.effects.get(op.invoked)
        return (
            effect is not None
            and effect.requires is not NOTHING
            and get_value_written_by_operation(effect) is not NOTHING
        )

    def required_states(self) -> set[State]:
        """Returns the register values that may be needed to explain the results of the completed operations.

        These are the observed values, and every value that a series of cas operations can turn into an observed one.
        For example, if a read returned 2 and there is a cas(1, 2), the result contains both 2 and 1.
        """
        required = {state for state, lifetime in self.by_state.items() if lifetime.observers}
        stack = list(required)
        while stack:
            for op in self.lifetime_of(stack.pop()).producers:
                state = self.effects[op.invoked].requires
                if state is not NOTHING and state not in required:
                    required.add(state)
                    stack.append(state)
        return required


def collect_value_lifetimes(model: Model, operations: Iterable[Op]) -> ValueLifetimes:
    """Collects, for each value of a register, the operations that wrote or observed it.

    `operations` must be in order of invocation.
    """
    by_state: dict[State, ValueLifetime] = {}
    effects: dict[int, Effect] = {}
    is_assignment_form = True
    for op in operations:
        effect = model.effect(op)
        if effect is None:
            is_assignment_form = False
            continue
        effects[op.invoked] = effect
        produced = get_value_written_by_operation(effect)
        if produced is not NOTHING and op.type != FAIL:
            by_state.setdefault(produced, ValueLifetime([], [])).producers.append(op)
        if effect.requires is not NOTHING and op.returned is not None:
            by_state.setdefault(effect.requires, ValueLifetime([], [])).observers.append(op)
    return ValueLifetimes(model, by_state, effects, is_assignment_form)


def get_value_written_by_operation(effect: Effect) -> State:
    """Returns the state that an operation produces, or NOTHING if the operation leaves the state unchanged."""
    if effect.produces == effect.requires:
        return NOTHING
    return effect.produces


class ValueBlock(msgspec.Struct):
    """A write, together with the reads and cas operations that depend on it.

    For example, write(1), read 1, cas(1, 2), read 2 form one block. No other write can take effect in the middle of a
    block; see `fast/unique_value_registers.py`.

    Block A must precede block B if and only if some operation of A returned before some operation of B was invoked. So
    a block stores only its earliest return and its latest invocation.
    """

    first_return: int
    last_invocation: int
    links: list[tuple[State, int]]
    """The values that the register takes in turn, each with the event index by which it must have been replaced.

    That index is the first return of any operation that wrote or read a later value. It is NEVER for the last value.
    """

    def include(self, invoked: int, returned: int) -> None:
        """Updates `first_return` and `last_invocation` to account for one more operation."""
        self.first_return = min(self.first_return, returned)
        self.last_invocation = max(self.last_invocation, invoked)


def group_writes_with_their_reads(lifetimes: ValueLifetimes) -> list[ValueBlock] | None:
    """Groups each write in a linearizable register history with the reads and cas operations that depend on it.

    For example, write(1), read 1, cas(1, 2), read 2 form one group. The initial value starts a group too.

    Grouping needs to know where each value came from. So the result is None in these cases:

    - An observed value has no source or several. A source is an update or the initial value.
    - Two cas operations replaced the same value.
    - The model does not declare what some operation reads and writes (`Model.effect`).
    """
    if not lifetimes.is_assignment_form:
        return None
    required = lifetimes.required_states()
    init = lifetimes.model.init
    if any(len(lifetimes.lifetime_of(state).producers) + (state == init) != 1 for state in required):
        return None
    replaced_by: dict[State, Op] = {}
    roots: list[tuple[State, Op | None]] = [(init, None)]
    for state, lifetime in lifetimes.by_state.items():
        for op in lifetime.producers:
            if op.returned is None and state not in required:
                # The outcome of this update is unknown and nobody saw its value, so it may never have taken effect.
                continue
            old_state = lifetimes.effects[op.invoked].requires
            if old_state is NOTHING:
                roots.append((state, op))
            elif replaced_by.setdefault(old_state, op) is not op:
                # Two cas operations replaced the same value, such as cas(1, 2) and cas(1, 3). Give up, because this
                # algorithm needs each value to have at most one successor.
                return None
    return [_build_block(lifetimes, replaced_by, state, write) for state, write in roots]


def _build_block(lifetimes: ValueLifetimes, replaced_by: dict[State, Op], state: State, write: Op | None) -> ValueBlock:
    """Collects a write and the reads and cas operations that depend on it into a `ValueBlock`.

    For example, it follows write(1), read 1, cas(1, 2), read 2 until no cas replaces the current value. If `write` is
    None, it starts from the initial value. The caller has checked that no value is written twice, so this cannot loop.
    """
    block = ValueBlock(NEVER, BEFORE_ALL, [])
    if write is None:
        block.first_return = BEFORE_ALL
    producer = write
    # The values that the register holds in turn, such as 1 and 2 for write(1), cas(1, 2). Each entry is (value, number
    # of the event by which it was certainly written). That event is the first response to a write or read of the value.
    chain: list[tuple[State, int]] = []
    while True:
        members = [op for op in lifetimes.lifetime_of(state).observers if not lifetimes.is_replacement(op)]
        if producer is not None:
            members.append(producer)
        first_return = NEVER
        for op in members:
            returned = op.returned
            if returned is None:
                returned = NEVER
            first_return = min(first_return, returned)
            block.include(op.invoked, returned)
        chain.append((state, first_return))
        producer = replaced_by.get(state)
        if producer is None:
            break
        state = get_value_written_by_operation(lifetimes.effects[producer.invoked])

    first_later_return = NEVER
    for value, first_return in reversed(chain):
        block.links.append((value, first_later_return))
        first_later_return = min(first_later_return, first_return)
    block.links.reverse()
    return block


def find_legal_read_values(
    lifetimes: ValueLifetimes, blocks: Sequence[ValueBlock], invoke_position: int
) -> tuple[list[State], list[State]]:
    """Returns the values that one more read could return, if it were added to a linearizable register history.

    The new read starts at the event `invoke_position`, and finishes after all other events. `blocks` holds the existing
    operations, grouped by the write that they depend on.

    The values are returned in two lists:

    1. Values that the register certainly held at some time.
    2. Values that it may never have held, because their updates are indeterminate and no read has seen them.
    """
    unobserved = _group_unobserved_updates(lifetimes)
    # A read may also return the value of an indeterminate update that no other read has seen. `extra_values` maps each
    # such value to the earliest event at which it can be read.
    #
    # Start with plain writes. Their values can always be read (marked BEFORE_ALL), because the write and then the read
    # can be placed at the very end of the linearization.
    extra_values = {
        get_value_written_by_operation(lifetimes.effects[op.invoked]): BEFORE_ALL for op in unobserved.get(NOTHING, ())
    }
    # Compute a cutoff, `horizon`, to quickly rule out values that were overwritten before the read began.
    #
    # Each block is one write plus the operations that depend on it, and blocks cannot interleave. Take the blocks whose
    # write certainly preceded the read. `horizon` is the last invocation in any of them. A block that ended before
    # `horizon` was overwritten by one of those writes.
    horizon = max(
        (block.last_invocation for block in blocks if block.first_return < invoke_position), default=BEFORE_ALL
    )
    values: dict[State, None] = {}  # This dict serves as an ordered set.

    def can_extend(block: ValueBlock, last_invocation: int) -> bool:
        if block.first_return < horizon and block.last_invocation < horizon:
            # The values written by this group of operations (`block`) are stale. Another write took effect after the
            # whole group and before the read.
            return False
        # Check whether the read can return a value from `block`, which is one write plus the operations that depend on
        # it. The read would become part of the block, and blocks cannot interleave. So the answer is no if another
        # block would then have to come both before and after this one in real time. `fast/unique_value_registers.py`
        # has the proof.
        return not any(
            other.first_return < last_invocation and block.first_return < other.last_invocation
            for other in blocks
            if other is not block
        )

    for block in blocks:
        last_invocation = max(block.last_invocation, invoke_position)
        if can_extend(block, last_invocation):
            # Skip a value if a cas had certainly replaced it before the read began.
            values.update(
                dict.fromkeys(state for state, later_return in block.links if later_return >= invoke_position)
            )
            last_value, _ = block.links[-1]
            # A cas with an unknown outcome may have replaced `last_value`, so the read could see its new value too.
            derived = _find_values_reachable_by_cas(lifetimes, unobserved, last_value, last_invocation)
            extra_values.update((state, position) for state, position in derived.items() if can_extend(block, position))
    for state in list(extra_values):
        if extra_values[state] == BEFORE_ALL:
            extra_values.update(
                dict.fromkeys(_find_values_reachable_by_cas(lifetimes, unobserved, state, BEFORE_ALL), BEFORE_ALL)
            )
    return list(values), [state for state in extra_values if state not in values]


def _group_unobserved_updates(lifetimes: ValueLifetimes) -> dict[State, list[Op]]:
    """Returns the updates with an unknown outcome whose value nobody has read, grouped by the value they replace.

    For example, cas(1, 2) is listed under 1. Plain writes replace any value, and are listed under NOTHING.
    """
    required = lifetimes.required_states()
    updates: dict[State, list[Op]] = {}
    for state, lifetime in lifetimes.by_state.items():
        for op in lifetime.producers:
            if op.returned is None and state not in required:
                updates.setdefault(lifetimes.effects[op.invoked].requires, []).append(op)
    return updates


def _find_values_reachable_by_cas(
    lifetimes: ValueLifetimes, unobserved: dict[State, list[Op]], last_value: State, last_invocation: int
) -> dict[State, int]:
    """Finds the values that indeterminate cas operations can produce, and the earliest event for each.

    The search starts with the value `last_value` at the event number `last_invocation`. For example, start with the
    value 1 at event 15. If cas(1, 2) was invoked at event 10 and cas(2, 3) at event 20, the result is {2: 15, 3: 20}.
    """
    earliest: dict[State, int] = {}
    stack = [(last_value, last_invocation)]
    while stack:
        state, position = stack.pop()
        for op in unobserved.get(state, ()):
            next_state = get_value_written_by_operation(lifetimes.effects[op.invoked])
            next_position = max(position, op.invoked)
            if next_position < earliest.get(next_state, NEVER):
                earliest[next_state] = next_position
                stack.append((next_state, next_position))
    earliest.pop(last_value, None)
    return earliest
