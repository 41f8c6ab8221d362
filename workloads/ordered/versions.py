"""Fills in the versions, values and revisions that requests refer to, from the responses so far.

A request names them by `age`: 0 is the newest one that any client has seen, 1 the one before, and so on. A replay gets
other revisions from the store, and fills them in again. A negative age counts back from the last compaction: -1 is the
oldest revision that it kept.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.workloads.generator import Op

MAX_REVISION_AGE = 200
MAX_VERSION_AGE = 2

Record = dict[str, Any]


class SeenVersions:
    def __init__(self) -> None:
        self._revisions: deque[int] = deque(maxlen=MAX_REVISION_AGE + 1)
        self._up_to_compaction: list[int] = []
        self._seen: dict[tuple[str, str], list[Any]] = {}  # by "version" or "value", and whole key
        self._newest: dict[str, Any] = {}  # of any key

    def observe(self, invoked: Op, completed: Op) -> None:
        if completed.type != "ok" or completed.value.get("compacted"):
            return
        request, response = invoked.value, completed.value
        if invoked.f == "compact":
            self._up_to_compaction = [*(each for each in self._revisions if each < request["at"]), request["at"]]
        revision = response.get("revision")
        if revision and (not self._revisions or revision > self._revisions[-1]):
            self._revisions.append(revision)
        branch = request.get("then" if response.get("applied", True) else "else", ())
        for step, result in ((request, response), *zip(branch, response.get("results", ()), strict=True)):
            entries = [] if "at" in step else list(result.get("entries", ()))
            if "value" in step and result.get("applied", True):
                entries.append((step["key"], step["value"], result.get("version", revision)))
            for key, value, version in entries:
                self._remember("version", invoked.key + key, version)
                self._remember("value", invoked.key + key, value if type(value) is int else None)

    def bind(self, op: Op) -> Op | None:
        """Leaves out a condition or an old revision if no response has shown what it refers to."""
        if op.f == "compact" and not self._revisions:
            return None
        return replace(op, value=self._bind_request(op.key, op.value))

    def _remember(self, field: str, key: str, item: object) -> None:
        if item is None:
            return
        items = self._seen.setdefault((field, key), [])
        if item not in items:
            items[:] = [*items[-MAX_VERSION_AGE:], item]
            self._newest[field] = item

    def _bind_request(self, prefix: str, request: Mapping[str, Any]) -> Record:
        bound = {name: item for name, item in request.items() if name not in {"at", "if"}}
        if "age" in request and self._revisions:
            bound["at"] = self._pick_revision(request["age"])
        if "if" in request and (test := self._bind_condition(prefix + request["key"], request["if"])):
            bound["if"] = test
        if "guards" in request:
            guards = (self._bind_condition(prefix + guard["key"], guard) for guard in request["guards"])
            bound["guards"] = [guard for guard in guards if guard]
        for branch in ("then", "else"):
            if branch in request:
                bound[branch] = [self._bind_request(prefix, step) for step in request[branch]]
        return bound

    def _pick_revision(self, age: int) -> Any:
        if age < 0:
            return _pick_by_age(self._up_to_compaction or self._revisions, -age - 1)
        return _pick_by_age(self._revisions, age)

    def _bind_condition(self, key: str, test: Record) -> Record | None:
        if "age" not in test:
            return test
        field = "version" if "version" in test else "value"
        if (field, key) in self._seen:
            return {**test, field: _pick_by_age(self._seen[field, key], test["age"])}
        if field in self._newest and test.get("may_be_missing"):
            return {**test, field: self._newest[field]}  # A made-up version might be malformed.
        return None


def _pick_by_age(items: Sequence[Any], age: int) -> Any:
    return items[max(0, len(items) - 1 - age)]
