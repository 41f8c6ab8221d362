"""Encodes the states of a round as bit masks.

Each key has one bit for "missing", and one for each value that may have been written to it. A *state* has exactly one
bit of each key, and any other mask stands for a set of alternatives.
"""

from __future__ import annotations

from collections.abc import Sequence

from .records import PUT, TRANSACTION, Call, Request, Response, Scalar


class KeyBits:
    __slots__ = ("all", "by_value", "by_version", "missing", "name", "present", "unversioned")

    def __init__(self, name: str, missing: int) -> None:
        self.name = name
        self.missing = self.all = missing
        self.present = 0
        self.by_value: dict[Scalar | None, int] = {}
        self.by_version: dict[Scalar, int] = {}
        self.unversioned = 0  # the values whose version no response tells


class RoundStates:
    def __init__(self, calls: Sequence[Call]) -> None:
        self.keys: dict[str | None, KeyBits] = {}
        self.initial = 0
        self.writers: dict[int, Call] = {}  # by bit
        self.versions: dict[int, Scalar] = {}  # by bit
        self.rewritten = 0  # the values that several calls write
        self.rejected: dict[tuple[str | None, Scalar | None], Call] = {}  # by key and value
        self._next_bit = 1
        for call in calls:
            if call.f == PUT:
                self._add_put(call, call.request, call.response, needs_applied=True)
            elif call.f == TRANSACTION:
                self._add_transaction(call)
            elif call.request.key is not None and call.request.key not in self.keys:
                self._add_key(call.request.key)
        if len(self.versions) < len(self.writers):
            self._learn_versions(calls)
        for key in self.keys.values():
            key.all |= key.present
            for bit in key.by_value.values():
                if bit in self.versions and not bit & self.rewritten:
                    key.by_version[self.versions[bit]] = key.by_version.get(self.versions[bit], 0) | bit
                else:
                    self.versions.pop(bit, None)
                    key.unversioned |= bit

    def _add_key(self, name: str) -> KeyBits:
        key = self.keys[name] = KeyBits(name, self._next_bit)
        self.initial |= key.missing
        self._next_bit <<= 1
        return key

    def _add_transaction(self, call: Call) -> None:
        request = call.request
        for name in (*(guard.key for guard in request.guards), *(s.key for s in request.then + request.otherwise)):
            if name is not None and name not in self.keys:
                self._add_key(name)
        for branch, needs_applied in ((request.then, True), (request.otherwise, False)):
            for step in branch:
                if step.f == PUT:
                    self._add_put(call, step, call.response, needs_applied=needs_applied)

    def _add_put(self, call: Call, put: Request, response: Response | None, *, needs_applied: bool) -> None:
        key = self.keys.get(put.key) or self._add_key(put.key or "")
        if call.has_failed or (response is not None and (response.compacted or response.applied != needs_applied)):
            self.rejected[put.key, put.value] = call
            return
        if put.value in key.by_value:
            self.rewritten |= key.by_value[put.value]
            return
        bit = key.by_value[put.value] = self._next_bit
        self._next_bit <<= 1
        key.present |= bit
        self.writers[bit] = call
        if response is not None:
            version = response.revision if response.version is None else response.version
            if version is not None:
                self.versions[bit] = version

    def _learn_versions(self, calls: Sequence[Call]) -> None:
        for call in calls:
            if call.response is None:
                continue
            for response in (call.response, *call.response.results):
                for name, value, version in response.entries:
                    if version is not None and name in self.keys and (bit := self.keys[name].by_value.get(value)):
                        self.versions.setdefault(bit, version)
