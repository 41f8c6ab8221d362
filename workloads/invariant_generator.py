"""Generates the operations of an `InvariantWorkload`."""

from __future__ import annotations

from collections import deque
from random import Random
from typing import Any

import msgspec

from splitbrain.workloads.generator import Op
from splitbrain.workloads.invariants import UNIQUE, InvariantWorkload

# The probability that the next operation is a retry, if any retries are queued. It is below 1 so that retries cannot
# crowd out new reads during an outage.
RESEND_PROBABILITY = 0.5
MAX_RESENDS = 8
ARGUMENT_ENCODER = msgspec.json.Encoder(decimal_format="number")


class InvariantGenerator:
    """Generates the operations of a user-defined workload, and can retry updates whose outcome is unknown.

    Each key is replaced by a new one after a fixed number of operations on it have completed. Counting generated
    operations instead could replace a key that was never used, because operations are dropped while all clients are
    busy.
    """

    def __init__(self, seed: int, declaration: InvariantWorkload) -> None:
        self._declaration = declaration
        self._operations = list(declaration.operations.values())
        self._weights = [operation.weight for operation in self._operations]
        self._rng = Random(f"{seed}/workload/{declaration.name}")  # noqa: S311 - not used for cryptography
        self._key_count = 0
        self._request_count = 0
        self._remaining_uses: dict[str, int] = {}
        for _ in range(declaration.keys):
            self._add_key()
        self._due_resends: deque[Op] = deque()
        self._last_resend: Op | None = None
        self._resend_counts: dict[bytes, int] = {}

    def next_op(self, now: int, free: int) -> Op:
        if self._due_resends and self._rng.random() < RESEND_PROBABILITY:
            self._last_resend = self._due_resends.popleft()
            return self._last_resend
        self._request_count += 1
        (operation,) = self._rng.choices(self._operations, self._weights)
        key = self._rng.choice(list(self._remaining_uses))
        arguments = {name: self._draw_argument(name, values) for name, values in operation.arguments.items()}
        return Op(self._declaration.name, operation.name, key, arguments or None)

    def observe_dropped(self, op: Op) -> None:
        """Handles an operation that no client was free to send. If it was a retry, queues it again."""
        if op is self._last_resend:
            self._due_resends.appendleft(op)

    def observe(self, op: Op) -> None:
        self._count_use(op.key)
        if op.type == "ok" or not self._declaration.operations[op.f].resend:
            return
        request = Op(op.workload, op.f, op.key, op.value)
        identity = msgspec.json.encode(request)
        resend_count = self._resend_counts.get(identity, 0)
        # A failed retry does not settle the outcome, because the original request may have taken effect. So keep
        # retrying.
        is_outcome_unknown = op.type == "info" or resend_count > 0
        if is_outcome_unknown and resend_count < MAX_RESENDS:
            self._resend_counts[identity] = resend_count + 1
            self._due_resends.append(request)

    def _count_use(self, key: str) -> None:
        if key not in self._remaining_uses:
            return
        self._remaining_uses[key] -= 1
        if self._remaining_uses[key] == 0:
            del self._remaining_uses[key]
            self._add_key()

    def _add_key(self) -> None:
        self._remaining_uses[f"{self._declaration.name}-{self._key_count}"] = self._declaration.operations_per_key
        self._key_count += 1

    def _draw_argument(self, name: str, values: Any) -> Any:
        """Picks a value for one argument of an operation.

        The value is converted to JSON and back, because the history stores it as JSON. This way, the original run, a
        replay and the invariants all see the same value.
        """
        if values is UNIQUE:
            return f"{name}-{self._request_count}"
        value = values
        if isinstance(values, range | list | tuple):
            value = self._rng.choice(values)
        elif callable(values):
            value = values(self._rng)
        return msgspec.json.decode(ARGUMENT_ENCODER.encode(_replace_bytes_and_sets(value)))


def _replace_bytes_and_sets(value: Any) -> Any:
    """Converts bytes to text and sets to sorted lists, in preparation for JSON encoding.

    Otherwise, msgspec would write bytes as Base64, and would write sets in an order that differs between processes.
    """
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if isinstance(value, dict):
        return {key: _replace_bytes_and_sets(element) for key, element in value.items()}
    if isinstance(value, set | frozenset):
        return sorted(map(_replace_bytes_and_sets, value), key=repr)
    if isinstance(value, list | tuple):
        return list(map(_replace_bytes_and_sets, value))
    return value
