"""Generates histories of three replicas with one known defect, so that the true anomaly is known.

| defect | what happens |
|---|---|
| lag | n3 stops applying updates for a while |
| lasting lag | n3 stops applying updates for good |
| common lag, lasting common lag | the same for the reads of all nodes |
| rollback | all nodes forget the latest updates |
| drop | all nodes forget one update in the middle of the log |
| skip | n3 never applies a few updates, but applies the later ones |
"""

from __future__ import annotations

from random import Random
from typing import Any

from splitbrain.checker import History

NODES = ("n1", "n2", "n3")
KEYS = ("a", "b", "c")
UPDATES = {
    "register": ("write", "write", "delete"),
    "cas-register": ("write", "cas", "cas"),
    "kv": ("put", "append", "append", "append"),
    "append": ("append",),
    "grow-only-set": ("add",),
    "set-full": ("add",),
    "counter": ("add",),
    "list-append": ("append",),
    "rw-register": ("w",),
}
_STEPS = 240


class FaultyReplicas:
    def __init__(self, seed: int, model: str, defect: str) -> None:
        self._rng, self._model, self._defect = Random(seed), model, defect
        self._log: list[tuple[str, str, Any]] = []
        self._hidden = range(0)  # the entries that n3 has not applied
        self._events: list[dict[str, Any]] = []

    def run(self, *, final_reads: bool) -> History:
        start = self._rng.randrange(_STEPS // 3, _STEPS)
        pending: dict[int, dict[str, Any]] = {}
        for step in range(_STEPS):
            if step == start:
                self._break()
            if step == start + _STEPS // 3 and self._defect in {"lag", "common lag"}:
                self._hidden = range(0)
            process = self._rng.randrange(3)
            if process in pending:
                self._record(pending.pop(process))
            else:
                is_read = self._rng.random() < 0.6
                pending[process] = self._invoke(
                    process, self._rng.choice(NODES), self._rng.choice(KEYS), is_read=is_read
                )
        for completion in pending.values():
            self._record(completion)
        if final_reads:
            for node in self._rng.sample(NODES, 3) * 2:
                for key in KEYS:
                    self._record(self._invoke(3, node, key, is_read=True, final=True))
        return History.from_events(self._events)

    def _break(self) -> None:
        if self._defect == "rollback":
            del self._log[-5:]
        elif self._defect == "drop":
            del self._log[-2]
        else:
            self._hidden = range(len(self._log), len(self._log) + (3 if self._defect == "skip" else _STEPS))

    def _read(self, node: str, key: str) -> Any:
        return self._apply_log(key, self._hidden if node == "n3" or "common" in self._defect else range(0))

    def _apply_log(self, key: str, hidden: range) -> Any:
        visible = [entry for index, entry in enumerate(self._log) if index not in hidden]
        entries = [(f, value) for entry_key, f, value in visible if entry_key == key]
        values = [value for _, value in entries]
        if self._model == "counter":
            return sum(values)
        if self._model == "kv":
            return "".join(values[max((index for index, (f, _) in enumerate(entries) if f == "put"), default=0) :])
        if self._model.endswith("register"):
            return values[-1] if values else None
        return values

    def _invoke(self, process: int, node: str, key: str, *, is_read: bool, **marks: bool) -> dict[str, Any]:
        """Records an invocation and applies it. Returns its completion."""
        f, outcome = "get" if self._model == "kv" else "read", "ok"
        value: Any = None
        result = self._read(node, key)
        if not is_read:
            f, node = self._rng.choice(UPDATES[self._model]), "n1"
            written: Any = {"kv": f"<{len(self._events)}>"}.get(self._model, len(self._events) + 1)
            if f == "delete":
                written = None
            value = result = [self._apply_log(key, range(0)), written] if f == "cas" else written
            outcome = "info" if self._rng.random() < 0.05 else "ok"
            if outcome == "ok" or self._rng.random() < 0.5:
                self._log.append((key, f, written))
        event = {"process": process, "f": f, "key": key, "node": node, "worker": process, "workload": "test"}
        if self._model in {"list-append", "rw-register"}:
            value, result = ([["r" if is_read else f, key, item]] for item in (value, result))
            event |= {"f": "txn", "key": None}
        self._record({**event, **marks, "type": "invoke", "value": value})
        return {**event, "type": outcome, "value": result}

    def _record(self, event: dict[str, Any]) -> None:
        self._events.append({**event, "i": len(self._events)})
