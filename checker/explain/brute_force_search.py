"""Searches for a linearization of a few operations by brute force, directly from the definition.

This search deliberately shares no code with the checker's algorithms, so that it can be used to cross-check them.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..history import FAIL, Op
from ..models.base import Model, State

_NEVER = 1 << 62


def is_linearizable_by_brute_force(
    model: Model, operations: Sequence[Op], init: State, max_nodes: int = 2_000
) -> bool | None:
    """Checks whether the operations are linearizable from the state `init`, by trying all orders.

    Returns None if the search visits more than `max_nodes` nodes. A node is a pair: the set of operations that are
    already linearized, as a bit mask, and the state after them.

    This follows the definition in Herlihy & Wing (1990). The order must be legal for the model, contain every completed
    operation, and respect real time.
    """
    ops = [op for op in operations if op.type != FAIL or model.observes(op)]
    completed_mask = sum(1 << index for index, op in enumerate(ops) if op.returned is not None)
    visited: set[tuple[int, State]] = {(0, init)}
    stack: list[tuple[int, State]] = [(0, init)]
    while stack:
        linearized_mask, state = stack.pop()
        if linearized_mask & completed_mask == completed_mask:
            return True
        remaining = [index for index in range(len(ops)) if not linearized_mask >> index & 1]
        returns = (ops[index].returned for index in remaining)
        first_return = min((end for end in returns if end is not None), default=_NEVER)
        for index in remaining:
            if ops[index].invoked < first_return:
                next_state = model.step(state, ops[index])
                node = (linearized_mask | 1 << index, next_state)
                if next_state is not None and node not in visited:
                    visited.add(node)
                    stack.append(node)
        if len(visited) > max_nodes:
            return None
    return False
