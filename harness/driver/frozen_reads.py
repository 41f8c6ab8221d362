"""Notices reads that have stopped following the updates, as when all nodes lag alike or sit behind one cache.

A workload's reads are *frozen* if they certainly lack its newest acknowledged update, or if they have returned nothing
new for many updates. After a loss, later updates would show.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from splitbrain.workloads.generator import Op
from splitbrain.workloads.workload import Workload

REGISTER_MODELS = frozenset({"register", "cas-register", "key-value", "kv"})
MODELS_WITH_VISIBLE_UPDATES = REGISTER_MODELS | {"append", "set-full", "counter"}
MIN_INVISIBLE_UPDATES = 10
MAX_KEYS = 100


class _Update(NamedTuple):
    key: str
    value: Any
    invoked_ns: int
    completed_ns: int


@dataclass(slots=True)
class _KeyState:
    result: Any = None  # of the latest read
    total: int = 0  # of a counter's acknowledged adds
    updates: deque[_Update] = field(default_factory=lambda: deque(maxlen=2 * MIN_INVISIBLE_UPDATES))

    def lacks(self, update: _Update, model: str) -> bool:
        if model == "counter":
            return isinstance(self.result, int | None) and (self.result or 0) < self.total
        if self.result is None:
            return bool(update.value) and model != "key-value"  # There, a delete may have followed.
        if model not in REGISTER_MODELS:
            return isinstance(self.result, list | tuple) and update.value not in self.result
        sources = [other for other in self.updates if other.value == self.result]
        return bool(sources) and all(source.completed_ns < update.invoked_ns for source in sources)


class FrozenReadDetector:
    def __init__(self) -> None:
        self._keys: dict[tuple[str, str], _KeyState] = {}  # those that were updated last
        # By workload:
        self._newest: dict[str, _Update] = {}
        self._lacks_newest: dict[str, bool] = {}
        self._invisible_updates: Counter[str] = Counter()
        self._changed_ns: Counter[str] = Counter()

    def observe_success(self, workload: Workload, op: Op, invoked_ns: int, completed_ns: int) -> None:
        if workload.model not in MODELS_WITH_VISIBLE_UPDATES:
            return
        if op.f in {workload.update, "cas"}:
            value = op.value[1] if op.f == "cas" else op.value
            self._observe_update(workload, _Update(op.key, value, invoked_ns, completed_ns))
        elif op.f == workload.final and (state := self._keys.get((op.workload, op.key))):
            if state.result != (op.value or None):
                state.result = op.value or None
                self._invisible_updates[op.workload] = 0
                self._changed_ns[op.workload] = completed_ns
            newest = self._newest[op.workload]
            if op.key == newest.key and invoked_ns >= newest.completed_ns:
                self._lacks_newest[op.workload] = state.lacks(newest, workload.model)

    def _observe_update(self, workload: Workload, update: _Update) -> None:
        # An update that was in flight may have caused the last change.
        if update.invoked_ns > self._changed_ns[workload.name]:
            self._invisible_updates[workload.name] += 1
        self._newest[workload.name] = update
        self._lacks_newest[workload.name] = False
        key = (workload.name, update.key)
        state = self._keys[key] = self._keys.pop(key, None) or _KeyState()
        state.updates.append(update)
        if workload.model == "counter" and isinstance(update.value, int):
            state.total += update.value
        if len(self._keys) > MAX_KEYS:
            del self._keys[next(iter(self._keys))]

    def is_frozen(self, read: Op) -> bool:
        if (read.workload, read.key) not in self._keys:
            return False
        return self._lacks_newest[read.workload] or self._invisible_updates[read.workload] >= MIN_INVISIBLE_UPDATES
