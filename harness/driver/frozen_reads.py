"""Notices reads that have stopped following the updates, as when all nodes lag alike or sit behind one cache.

A workload's reads are *frozen* if they certainly lack its newest acknowledged update, or if they have returned nothing
new for many updates. After a loss, later updates would show.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from splitbrain.harness.util.units import NEVER_NS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.workload import REGISTER_MODELS, Workload

MODELS_WITH_VISIBLE_UPDATES = REGISTER_MODELS | {"append", "set-full", "counter"}
MIN_INVISIBLE_UPDATES = 10
MAX_KEYS = 100


class _Update(NamedTuple):
    key: str
    value: Any
    invoked_ns: int
    completed_ns: int  # NEVER_NS if the outcome is unknown


@dataclass(slots=True)
class _KeyState:
    result: Any = None  # of the latest read; None also stands for 0 and for empty values
    min_sum: int = 0  # of a counter
    updates: deque[_Update] = field(default_factory=lambda: deque(maxlen=2 * MIN_INVISIBLE_UPDATES))
    is_opaque: bool = False  # A user's workload has sent an update whose effect is not known here.

    def lacks(self, update: _Update, model: str) -> bool:
        if self.is_opaque:
            return False
        if model == "counter":
            return isinstance(self.result, int | None) and (self.result or 0) < self.min_sum
        if model not in REGISTER_MODELS:
            return isinstance(self.result, list | tuple | None) and update.value not in (self.result or ())
        sources = [other for other in self.updates if (other.value or None) == self.result]
        if not sources:
            return self.result is None
        return all(source.completed_ns < update.invoked_ns for source in sources)


class FrozenReadDetector:
    def __init__(self) -> None:
        self._keys: dict[tuple[str, str], _KeyState] = {}  # those that were updated last
        self._settled_results: dict[tuple[str, str], Any] = {}
        # By workload:
        self._newest: dict[str, _Update] = {}
        self._lacks_newest: set[str] = set()
        self._invisible_updates: Counter[str] = Counter()
        self._changed_ns: Counter[str] = Counter()

    def observe(self, workload: Workload, op: Op, invoked_ns: int, completed_ns: int) -> None:
        if workload.model not in MODELS_WITH_VISIBLE_UPDATES or op.type == "fail":
            return
        if not workload.is_read(op.f, op.value):
            self._observe_update(workload, op, invoked_ns, completed_ns)
        elif op.f == workload.final and (state := self._keys.get((op.workload, op.key))):
            if state.result != (op.value or None):
                state.result = op.value or None
                self._invisible_updates[op.workload] = 0
                self._changed_ns[op.workload] = completed_ns
            if self.has_newest_key(op) and invoked_ns >= self._newest[op.workload].completed_ns:
                if state.lacks(self._newest[op.workload], workload.model):
                    self._lacks_newest.add(op.workload)
                else:
                    self._lacks_newest.discard(op.workload)

    def _observe_update(self, workload: Workload, op: Op, invoked_ns: int, completed_ns: int) -> None:
        key = (op.workload, op.key)
        state = self._keys[key] = self._keys.pop(key) if key in self._keys else _KeyState()
        if len(self._keys) > MAX_KEYS:
            del self._keys[next(iter(self._keys))]
        value = _get_written_value(op)
        is_usual = op.f in {workload.update, "cas", "delete"} and op.f not in workload.returns_value
        if not is_usual or not isinstance(value, int | str | None):
            state.is_opaque = True
        is_acknowledged = op.type == "ok"
        update = _Update(op.key, value, invoked_ns, completed_ns if is_acknowledged else NEVER_NS)
        state.updates.append(update)
        if workload.model == "counter" and isinstance(value, int) and (is_acknowledged or value < 0):
            state.min_sum += value
        if is_acknowledged:
            self._newest[op.workload] = update
            self._lacks_newest.discard(op.workload)
            # An update that was in flight may have caused the last change.
            if op.f in {workload.update, "cas"} and invoked_ns > self._changed_ns[op.workload]:
                self._invisible_updates[op.workload] += 1

    def has_newest_key(self, read: Op) -> bool:
        """Checks whether the read is for the key of its workload's newest acknowledged update."""
        return read.workload in self._newest and self._newest[read.workload].key == read.key

    def settle_results(self) -> None:
        """Records that the latest results have had their time to catch up. They no longer count as frozen."""
        self._settled_results = {key: state.result for key, state in self._keys.items()}

    def is_frozen(self, read: Op) -> bool:
        key = read.workload, read.key
        if key not in self._keys or (key, self._keys[key].result) in self._settled_results.items():
            return False
        return read.workload in self._lacks_newest or self._invisible_updates[read.workload] >= MIN_INVISIBLE_UPDATES


def _get_written_value(update: Op) -> Any:
    match update.f, update.value:
        case "cas", [_, new]:
            return new
        case "delete", _:
            return None
    return update.value
