"""Notices reads that have stopped following the updates, as when all nodes lag alike or sit behind one cache."""

from __future__ import annotations

from collections import Counter
from typing import Any

from splitbrain.workloads.generator import Op
from splitbrain.workloads.workload import Workload

MODELS_WITH_VISIBLE_UPDATES = frozenset({"register", "cas-register", "key-value", "kv", "append", "set-full"})
MIN_INVISIBLE_UPDATES = 10
MAX_KEYS = 100


class FrozenReadDetector:
    """Counts the updates of each workload that were acknowledged since one of its reads returned anything new."""

    def __init__(self) -> None:
        self._results: dict[tuple[str, str], Any] = {}  # of the keys that were updated last
        self._invisible_updates: Counter[str] = Counter()
        self._changed_ns: Counter[str] = Counter()

    def observe_success(self, workload: Workload, op: Op, invoked_ns: int, completed_ns: int) -> None:
        if workload.model not in MODELS_WITH_VISIBLE_UPDATES:
            return
        key = (op.workload, op.key)
        if op.f == workload.update:
            # An update that was in flight may have caused the last change.
            if invoked_ns > self._changed_ns[op.workload]:
                self._invisible_updates[op.workload] += 1
            self._results[key] = self._results.pop(key, None)
            if len(self._results) > MAX_KEYS:
                del self._results[next(iter(self._results))]
        elif op.f == workload.final and key in self._results and self._results[key] != (op.value or None):
            self._results[key] = op.value or None
            self._invisible_updates[op.workload] = 0
            self._changed_ns[op.workload] = completed_ns

    def is_frozen(self, read: Op) -> bool:
        is_recent = (read.workload, read.key) in self._results
        return is_recent and self._invisible_updates[read.workload] >= MIN_INVISIBLE_UPDATES
