"""Decides linearizability by brute force, directly from the definition. Shares no code with the checker's algorithms.

Herlihy & Wing (1990): a history is linearizable if some pending operations can be completed, and the others dropped, so
that the operations have a legal order in which a precedes b whenever a returned before b was invoked.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache

from splitbrain.checker.history import FAIL, Op
from splitbrain.checker.models.base import Model, State

NEVER = 1 << 62


def effective_operations(model: Model, operations: Sequence[Op]) -> list[Op]:
    """Drops the failed operations, except for those whose failure reveals something about the state."""
    return [op for op in operations if op.type != FAIL or model.observes(op)]


def _completed_bits(ops: Sequence[Op]) -> int:
    """Returns the bit set of the operations that returned, and that every order must therefore contain."""
    return sum(1 << index for index, op in enumerate(ops) if op.returned is not None)


def _earliest_return(ops: Sequence[Op], indices: Iterable[int]) -> int:
    returns = [ops[index].returned for index in indices]
    return min((returned for returned in returns if returned is not None), default=NEVER)


def _successors(model: Model, ops: Sequence[Op], done: int, state: State) -> Iterator[tuple[int, State]]:
    """Yields (done, state) after each operation that may come next. `done` is the bit set of those already ordered."""
    remaining = [index for index in range(len(ops)) if not done >> index & 1]
    deadline = _earliest_return(ops, remaining)
    for index in remaining:
        if ops[index].invoked < deadline:
            next_state = model.step(state, ops[index])
            if next_state is not None:
                yield done | 1 << index, next_state


def is_linearizable(model: Model, operations: Sequence[Op]) -> bool:
    """Checks whether the operations on one object are linearizable. Practical for about ten operations."""
    ops = effective_operations(model, operations)
    required = _completed_bits(ops)

    @cache
    def can_finish(done: int, state: State) -> bool:
        if done & required == required:
            return True
        return any(can_finish(*successor) for successor in _successors(model, ops, done, state))

    return can_finish(0, model.init)


def state_sequences(model: Model, operations: Sequence[Op]) -> Iterator[list[State]]:
    """Yields the sequence of states of every linearization. Practical for about eight operations."""
    ops = effective_operations(model, operations)
    required = _completed_bits(ops)

    def extend_sequence(done: int, states: list[State]) -> Iterator[list[State]]:
        if done & required == required:
            yield states
        for next_done, next_state in _successors(model, ops, done, states[-1]):
            yield from extend_sequence(next_done, [*states, next_state])

    return extend_sequence(0, [model.init])


def possible_states(model: Model, operations: Sequence[Op], impossible: Op) -> set[State]:
    """Returns the states that a linearization of all other operations can be in while `impossible` is running.

    `impossible` must come after every operation that returned before it began. It must also come before every operation
    that began after it returned, but the history is a prefix that ends with its return, so there are none.
    """
    ops = effective_operations(model, [op for op in operations if op.invoked != impossible.invoked])
    predecessors = sum(1 << index for index, op in enumerate(ops) if (op.returned or NEVER) < impossible.invoked)
    required = _completed_bits(ops)

    @cache
    def can_finish(done: int, state: State) -> bool:
        if done & required == required:
            return True
        return any(can_finish(*successor) for successor in _successors(model, ops, done, state))

    states: set[State] = set()
    visited = {(0, model.init)}
    stack = [(0, model.init)]
    while stack:
        done, state = stack.pop()
        if done & predecessors == predecessors and can_finish(done, state):
            states.add(state)
        unvisited = [successor for successor in _successors(model, ops, done, state) if successor not in visited]
        visited.update(unvisited)
        stack += unvisited
    return states


def find_witness_error(model: Model, operations: Sequence[Op], order: Sequence[Op]) -> str:
    """Replays a claimed linearization and describes its first defect. Returns an empty string if it is correct."""
    invocations = [op.invoked for op in order]
    if len(set(invocations)) < len(invocations):
        return "an operation appears twice"
    if {op.invoked for op in effective_operations(model, operations) if op.returned is not None} - set(invocations):
        return "a completed operation is missing"
    state: State | None = model.init
    latest_invocation = -1
    for op in order:
        state = model.step(state, op)
        if state is None:
            return f"{op.f} of process {op.process} is illegal in its place"
        if op.returned is not None and op.returned < latest_invocation:
            return f"{op.f} of process {op.process} returned before an earlier one was invoked"
        latest_invocation = max(latest_invocation, op.invoked)
    return ""
