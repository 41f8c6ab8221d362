"""Operations of an earlier run, asked again at the same times by the same workers.

Each invocation in a history has its time, its worker and its timeouts, so nothing is drawn here, and any operation can be left
out without moving another. The final reads follow from the keys that were used. In the simulator the run repeats exactly.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.workloads.arrivals import NEVER, Invocation, TimeoutSampler
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import ASKED_BY_ANYBODY, Op

NOBODY = -2  # has the process that must ask: the operation is left out


class PlannedOp(msgspec.Struct, frozen=True):
    """One operation as data."""

    at: int  # ns from the start of the run; later if its worker is not free by then
    worker: int
    workload: str
    f: str
    key: str
    value: Any = None
    deadline_ms: int = 0  # how long its client waits in all, and for one attempt; 0: drawn
    attempt_ms: int = 0


def planned_ops_from_events(events: Iterable[Mapping[str, Any]]) -> tuple[PlannedOp, ...]:
    """The operations of a recorded history, but for the final reads, which follow from the others."""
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
    """A `Load` of planned operations. Those of a worker that is busy wait until it is free, in their order."""

    def __init__(self, operations: Sequence[PlannedOp], patience: TimeoutSampler) -> None:
        self._coming = sorted(operations, key=lambda each: each.at)[::-1]  # the next one last
        self._waiting: list[PlannedOp] = []  # their time has come
        self._patience = patience
        self._owners: dict[str, int] = {}  # lock -> the process that acquired it, where nobody else can release it
        self._asked: dict[str, list[tuple[str, Any]]] = {}  # workload -> keys and values
        for each in operations:
            self._asked.setdefault(each.workload, []).append((each.key, each.value))

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        while self._coming and self._coming[-1].at <= now:
            self._waiting.append(self._coming.pop())
        for place, planned in enumerate(self._waiting):
            if planned.worker in free:
                del self._waiting[place]
                drawn = (planned.deadline_ms, planned.attempt_ms)
                op = Op(planned.workload, planned.f, planned.key, planned.value, process=self._who(planned))
                return Invocation(op, planned.worker, *(drawn if all(drawn) else self._patience.sample(planned.worker)))
        return None

    def next_due_ns(self, free: Sequence[int]) -> int:
        return self._coming[-1].at if self._coming else NEVER

    def _who(self, planned: PlannedOp) -> int:
        """Who must ask. If an operation was left out, or came to another end, its lock may belong to somebody else by now."""
        if planned.f == "release" and WORKLOADS[planned.workload].owned:
            return self._owners.get(planned.key, NOBODY)
        return ASKED_BY_ANYBODY

    def observe(self, op: Op) -> None:
        """What is asked does not depend on answers, but for locks: only its owner releases one."""
        if op.f == "acquire" and op.type == "ok":
            self._owners[op.key] = op.process
        elif op.f == "release" and op.type != "info":
            self._owners.pop(op.key, None)

    def final_ops(self) -> list[Op]:
        return [op for name in sorted(self._asked) for op in WORKLOADS[name].final_ops(self._asked[name])]
