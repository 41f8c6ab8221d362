"""Finds the reads of one register or set that break read-after-write. `fate/trace.py` defines the terms.

Only an acknowledged update can be missed here. An update that was merely read may come and go.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import NamedTuple

from ..budget import BudgetMeter
from ..explain import rules
from ..fate.trace import Miss, Response, Trace, get_end
from ..history import FAIL, OK, Op
from ..models.sets import get_elements_returned_by_read
from .freshness import AcknowledgedWrites

OPTIONAL_UPDATES = frozenset({"add", "remove", "delete"})  # They may find nothing to do.
_MAX_MISSES_PER_READ = 32  # the oldest ones, of which a lost element soon becomes one
_BEFORE_HISTORY = -1


class Write(NamedTuple):
    op: Op
    value: Hashable

    @property
    def is_acknowledged(self) -> bool:
        """An add or a delete that reports no change may have written nothing."""
        op = self.op
        reports_no_change = op.result is False or (op.result == 0 and op.value != 0)
        return op.type == OK and not (op.f in OPTIONAL_UPDATES and reports_no_change)


class WrongRead(NamedTuple):
    """A read, and the value or element that it should not show or lack. With its updates, it is a counterexample."""

    rule: str
    read: Op
    value: Hashable
    source: Op | None = None  # the update that wrote the value
    missed: Op | None = None


class _Sources:
    """The writes of each value."""

    def __init__(self, writes: Sequence[Write]) -> None:
        self._failed: dict[Hashable, Op] = {}
        self._invocations: dict[Hashable, list[int]] = {}
        self._last_to_end: dict[Hashable, list[Op]] = {}  # among the writes up to each of these invocations
        for op, value in writes:
            if op.type == FAIL:
                self._failed.setdefault(value, op)
                continue
            self._invocations.setdefault(value, []).append(op.invoked)
            last_to_end = self._last_to_end.setdefault(value, [])
            last_to_end.append(max([*last_to_end[-1:], op], key=get_end))

    def count(self, value: Hashable, read: Op) -> int:
        """Counts the writes of the value that began before the read ended."""
        return bisect_left(self._invocations.get(value, ()), get_end(read))

    def find_freshest(self, value: Hashable, read: Op) -> Op | None:
        """Of those writes, returns the last one to be superseded."""
        count = self.count(value, read)
        return self._last_to_end[value][count - 1] if count else None

    def explain_unwritten(self, value: Hashable, read: Op) -> WrongRead:
        failed = self._failed.get(value)
        if failed is not None and failed.invoked < get_end(read):
            return WrongRead(rules.REFUSED, read, value, failed)
        later = self._last_to_end[value][0] if value in self._last_to_end else failed
        return WrongRead(rules.EARLY if later else rules.INVENTED, read, value, later)


class RegularTrace(Trace):
    """Writes and reads must be in order of invocation. `wrong_reads` is empty if, and only if, the key is valid."""

    is_ordered = False

    def __init__(self, writes: Sequence[Write], responses: list[Response]) -> None:
        super().__init__([op for op, _ in writes if op.type != FAIL], responses)
        self.wrong_reads: list[WrongRead] = []
        self._sources = _Sources(writes)
        self._misses: dict[int, Miss] = {}  # by the update's invocation, like the next one
        self._last_sightings: dict[int, Response] = {}

    def has_gap(self, response: Response, miss: Miss) -> bool:
        return False

    def count_lasting_misses(self, wrong: WrongRead) -> int:
        """Returns how many reads missed the same update, if it stays missing from this read to the end, or else 0."""
        miss = self._misses[wrong.missed.invoked] if wrong.missed else None
        if miss is None or miss.wrong[-1] is not self.responses[-1] or miss.is_seen_after(Response(wrong.read, None)):
            return 0
        return len(miss.wrong)

    def _add_miss(self, response: Response, value: Hashable, source: Op | None, missed: Op) -> None:
        self.wrong_reads.append(WrongRead(rules.STALE_OR_LOST, response.op, value, source, missed))
        self._misses.setdefault(missed.invoked, Miss(missed, get_end(missed))).wrong.append(response)

    def _collect_misses(self) -> None:
        for invoked, miss in self._misses.items():
            miss.last_sighting = self._last_sightings.get(invoked)
        self.misses = list(self._misses.values())
        self.has_unexpected_value = any(wrong.missed is None for wrong in self.wrong_reads)


class RegularRegisterTrace(RegularTrace):
    def __init__(self, writes: Sequence[Write], reads: list[Response], initial: Hashable, meter: BudgetMeter) -> None:
        super().__init__(writes, reads)
        acknowledged = AcknowledgedWrites(write.op for write in writes if write.is_acknowledged)
        for response in meter.iter_with_budget(reads):
            read, value = response.op, response.value
            source = self._sources.find_freshest(value, read)
            if source is None and value != initial:
                self.wrong_reads.append(self._sources.explain_unwritten(value, read))
                continue
            missed = acknowledged.find_superseding(get_end(source) if source else _BEFORE_HISTORY, read.invoked)
            if missed is not None:
                self._add_miss(response, value, source, missed)
            response.is_repeated = value == initial or self._sources.count(value, read) > 1
            if source is not None and not (missed and response.is_repeated):
                response.source = source
                self._last_sightings[source.invoked] = response
        self._collect_misses()

    def is_sighting(self, response: Response, miss: Miss) -> bool:
        return response.source is miss.update


class RegularSetTrace(RegularTrace):
    """Each element of a grow-only set is a register that can only be set."""

    def __init__(
        self, adds: Sequence[Write], reads: list[Response], initial: frozenset[Hashable], meter: BudgetMeter
    ) -> None:
        super().__init__(adds, reads)
        self._elements = {op.invoked: element for op, element in adds}
        self._first_adds = {element: op for op, element in reversed(adds) if op.type != FAIL and element not in initial}
        self._initial = initial
        self._contents: dict[Response, frozenset[Hashable]] = {}
        upcoming = sorted((add for add in adds if add.is_acknowledged), key=lambda add: -get_end(add.op))
        required: dict[Hashable, Op] = {}
        last_sightings: dict[Hashable, Response] = {}
        for response in reads:
            meter.check_deadline()
            while upcoming and get_end(upcoming[-1].op) < response.op.invoked:
                op, element = upcoming.pop()
                required.setdefault(element, op)
            present = Counter(get_elements_returned_by_read(response.op))
            self._check_elements(response, present)
            last_sightings.update(dict.fromkeys(present, response))
            missed = (required[element] for element in required.keys() - present.keys())
            for op in heapq.nsmallest(_MAX_MISSES_PER_READ, missed, key=get_end):
                self._add_miss(response, self._elements[op.invoked], None, op)
        for element in required.keys() & last_sightings.keys():
            self._last_sightings[required[element].invoked] = last_sightings[element]
        self._collect_misses()

    def is_sighting(self, response: Response, miss: Miss) -> bool:
        assert miss.update is not None
        if response not in self._contents:
            self._contents[response] = frozenset(get_elements_returned_by_read(response.op))
        return self._elements[miss.update.invoked] in self._contents[response]

    def _check_elements(self, response: Response, present: Counter[Hashable]) -> None:
        """Checks everything but missed adds, and notes the newest add that the read shows."""
        read, end = response.op, get_end(response.op)
        by_rule: dict[str, WrongRead] = {}
        for element, count in present.items():
            add = self._first_adds.get(element)
            if add is not None and add.invoked < end:
                if response.source is None or add.invoked > response.source.invoked:
                    response.source = add
            elif element not in self._initial:
                wrong = self._sources.explain_unwritten(element, read)
                by_rule.setdefault(wrong.rule, wrong)
            if count > 1:
                by_rule.setdefault(rules.TWICE, WrongRead(rules.TWICE, read, element, add))
        self.wrong_reads += by_rule.values()
        if missing := self._initial.difference(present):
            self.wrong_reads.append(WrongRead(rules.STALE_OR_LOST, read, min(missing, key=repr)))
