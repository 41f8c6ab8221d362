"""Replays the operations of an earlier run, at the same times and by the same workers.

The history records the time, worker and timeouts of each operation, so a replay makes no random choices. Leaving out
one operation therefore does not change the other operations. In the simulator, a full replay repeats the original run
exactly.

The reads at the end of the run are not replayed. They are generated again for the keys that the replay used.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import ASKED_BY_ANYBODY, Op
from splitbrain.workloads.load import NEVER, Invocation, TimeoutSampler
from splitbrain.workloads.overwrites import build_final_ops

NO_PROCESS = -2
"""An `Op.process` that matches no client, so the run loop skips the operation."""


class PlannedOp(msgspec.Struct, frozen=True):
    """An operation to replay, along with when to send it, which worker sends it, and which timeouts to use."""

    at: int  # nanoseconds since the start of the run; the operation is delayed if its worker is busy
    worker: int
    workload: str
    f: str
    key: str
    value: Any = None
    # The timeouts for the whole operation and for one attempt. If either is 0, both are chosen at random.
    deadline_ms: int = 0
    attempt_ms: int = 0


def extract_operations_to_replay(events: Iterable[Mapping[str, Any]]) -> tuple[PlannedOp, ...]:
    """Extracts the operations of a recorded history, so that they can be replayed.

    The final reads of the run are left out, because the replay generates its own.
    """
    return tuple(
        PlannedOp(
            event["t"],
            event["worker"],
            event["workload"],
            event["f"],
            event["key"],
            event["value"],
            *event.get("patience", ()),
        )
        for event in events
        if event["type"] == "invoke" and not event.get("final")
    )


class ScriptedLoad:
    """Replays a fixed list of operations. If an operation's worker is busy, the operation waits for it."""

    def __init__(self, operations: Sequence[PlannedOp], timeouts: TimeoutSampler) -> None:
        # The operations in reverse order of time, so that `pop` returns the next one.
        self._upcoming = sorted(operations, key=lambda planned: planned.at)[::-1]
        self._overdue: list[PlannedOp] = []
        self._timeouts = timeouts
        self._lock_owners: dict[str, int] = {}  # Maps each lock's key to the process that acquired the lock.
        self._last_lock_updates: dict[str, Op] = {}  # the acknowledged ones, by key
        # This holds the key and value of every planned operation, grouped by workload.
        self._keys_and_values: dict[str, list[tuple[str, Any]]] = {}
        for planned in operations:
            self._keys_and_values.setdefault(planned.workload, []).append((planned.key, planned.value))

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        while self._upcoming and self._upcoming[-1].at <= now:
            self._overdue.append(self._upcoming.pop())
        for index, planned in enumerate(self._overdue):
            if planned.worker in free:
                del self._overdue[index]
                op = Op(
                    planned.workload,
                    planned.f,
                    planned.key,
                    planned.value,
                    process=self._choose_invoking_process(planned),
                )
                if planned.deadline_ms and planned.attempt_ms:
                    return Invocation(op, planned.worker, planned.deadline_ms, planned.attempt_ms)
                return Invocation(op, planned.worker, *self._timeouts.sample(planned.worker))
        return None

    def next_due_ns(self, free: Sequence[int]) -> int:
        if not self._upcoming:
            return NEVER
        return self._upcoming[-1].at

    def _choose_invoking_process(self, planned: PlannedOp) -> int:
        """Returns the client process that must send the operation, or `ASKED_BY_ANYBODY` if any process may.

        Some locks can be released only by the process that acquired them. In a replay, a different process may win the
        lock. So the release is sent by the current holder, and not by the holder in the original run.
        """
        if planned.f == "release" and WORKLOADS[planned.workload].owned:
            return self._lock_owners.get(planned.key, NO_PROCESS)
        return ASKED_BY_ANYBODY

    def observe(self, op: Op) -> None:
        """Notes which process holds each lock, so that the same process can release it. Ignores all other results."""
        if op.f in {"acquire", "release"} and op.type == "ok":
            self._last_lock_updates[op.key] = op
        if op.f == "acquire" and op.type == "ok":
            self._lock_owners[op.key] = op.process
        elif op.f == "release" and op.type != "info":
            self._lock_owners.pop(op.key, None)

    def final_ops(self) -> list[Op]:
        ops = []
        for name in sorted(self._keys_and_values):
            updates = (op for op in self._last_lock_updates.values() if op.workload == name)
            ops += build_final_ops(WORKLOADS[name], self._keys_and_values[name], updates)
        return ops
