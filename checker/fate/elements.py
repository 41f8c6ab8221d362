"""Traces a list or a set whose elements are each added once."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import repeat
from typing import Any

from ..history import FAIL, OK, Op, freeze
from ..models.sets import freeze_elements
from .trace import Miss, Response, Trace, get_end

_MAX_MISSES_PER_READ = 32
"""Only the oldest missing elements are followed. A lost element soon becomes one of them."""


class ElementTrace(Trace):
    """The trace of a list or a set. An element's number is the position of its update in `updates`."""

    def __init__(self, operations: Sequence[Op], *, is_ordered: bool) -> None:
        super().__init__(
            [op for op in operations if op.f != "read" and op.type != FAIL],
            [Response(op, op.result or []) for op in operations if op.f == "read" and op.type == OK],
        )
        self.is_ordered = is_ordered
        self._numbers = {freeze(op.value): number for number, op in enumerate(self.updates)}
        self._places: dict[int, int] = {}  # where each element stood when it was first read
        self._contents: dict[Response, set[int]] = {}
        self.has_unique_elements = len(self._numbers) == len(self.updates)
        if self.has_unique_elements:
            self._find_misses()

    def is_sighting(self, response: Response, miss: Miss) -> bool:
        if response not in self._contents:
            self._contents[response] = set(self._number_elements(response.value))
        return self._get_number(miss) in self._contents[response]

    def has_gap(self, response: Response, miss: Miss) -> bool:
        if response.source is not None and response.source.invoked > miss.since:
            return True
        place = self._places.get(self._get_number(miss))
        return self.is_ordered and place is not None and place < len(response.value)

    def has_hole(self, response: Response, miss: Miss) -> bool:
        if not self.is_ordered or miss.last_sighting is None:
            return False
        numbers = self._number_elements(miss.last_sighting.value)
        successors = set(numbers[numbers.index(self._get_number(miss)) + 1 :])
        return not successors.isdisjoint(self._number_elements(response.value))

    def _get_number(self, miss: Miss) -> int:
        assert miss.update is not None
        return self._numbers[freeze(miss.update.value)]

    def _number_elements(self, elements: Any) -> list[int]:
        """Returns the number of each element, or -1 for one that no update added."""
        return list(map(self._numbers.get, freeze_elements(elements), repeat(-1)))

    def _find_proofs(self, contents: Mapping[Response, list[int]]) -> dict[int, Op]:
        """Returns the operation by which each element first became known."""
        proofs = {number: op for number, op in enumerate(self.updates) if op.type == OK}
        seen = {-1}
        for response in sorted(self.responses, key=lambda response: get_end(response.op)):
            numbers = contents[response]
            present = set(numbers)
            if (newest := max(present, default=-1)) >= 0:
                response.source = self.updates[newest]
                self.has_unexpected_value |= response.source.invoked > get_end(response.op)
            self.has_unexpected_value |= -1 in present or len(present) < len(numbers)
            if present <= seen:
                continue
            for place, number in enumerate(numbers):
                if number not in seen and self.updates[number].invoked < get_end(response.op):
                    seen.add(number)
                    self._places[number] = place
                    proofs[number] = min(proofs.get(number, response.op), response.op, key=get_end)
        return proofs

    def _find_misses(self) -> None:
        contents = {response: self._number_elements(response.value) for response in self.responses}
        proofs = self._find_proofs(contents)
        upcoming = sorted(proofs, key=lambda number: -get_end(proofs[number]))
        known_by_outcome: dict[str, set[int]] = {}  # apart, so that unacknowledged elements cannot hide a loss
        misses: dict[int, Miss] = {}
        for response in self.responses:
            while upcoming and get_end(proofs[upcoming[-1]]) < response.op.invoked:
                number = upcoming.pop()
                known_by_outcome.setdefault(self.updates[number].type, set()).add(number)
            for known in known_by_outcome.values():
                for number in sorted(known.difference(contents[response]))[:_MAX_MISSES_PER_READ]:
                    if number not in misses:
                        misses[number] = Miss(self.updates[number], get_end(proofs[number]), [proofs[number]])
                    misses[number].wrong.append(response)
        unsighted = set(misses)
        for response in reversed(self.responses if misses else ()):
            for number in unsighted.intersection(contents[response]):
                misses[number].last_sighting = response
                unsighted.remove(number)
        self.misses = list(misses.values())
