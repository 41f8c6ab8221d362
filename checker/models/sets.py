"""Sets: element by element with answers, or grown and read whole; the last may also be asked only for lost elements."""

from __future__ import annotations

import copy
from collections.abc import Hashable, Mapping, Sequence
from itertools import accumulate
from typing import Any, ClassVar, NamedTuple

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import OK, History, Op, freeze
from .base import NOTHING, BuiltInModel, Effect, Model, State, is_integer, show
from .invariants import InvariantModel, KeyAnalysis, KeyAnomaly

_LISTS = (list, tuple, set, frozenset)


class _Elements(BuiltInModel):
    """What sets share: the state is a frozen set of elements."""

    init: frozenset[Hashable] = frozenset()
    expected_init = "a list of elements"

    def parse_initial_value(self, init: Any) -> State | None:
        return frozenset(freeze(item) for item in init) if isinstance(init, _LISTS) else None

    def describe(self, state: State) -> str:
        return "{" + " ".join(sorted(show(item) for item in state)) + "}"


class ElementSet(_Elements):
    """A set, each element by itself: add, remove (answer: whether it changed anything, or none) and contains.

    Each element is an object of its own (`partition`). An operation that failed did nothing and observed nothing: "it was there already"
    is the answer false of an operation that succeeded. States hold the elements of the beginning, with the one at hand or without it.
    """

    name, functions = "set", frozenset({"add", "remove", "contains"})

    def partition(self, op: Op) -> Hashable:
        """The element, with the key of the set if there are several: of one length each, so that no two are mixed up."""
        return (freeze(op.value),) if op.key is None else (op.key, freeze(op.value))

    def readonly(self, op: Op) -> bool:
        return op.f == "contains" or self._answer(op) is False

    def blind(self, op: Op) -> bool:
        """Updates without an answer, of the element that the object is."""
        return op.f != "contains" and self._answer(op) is None

    def effect(self, op: Op) -> Effect | None:
        """From absent to present or back, as the states of this element's object are two.

        An answer of true means that the set changed, one of false that it did not.
        """
        answer, element = self._answer(op), freeze(op.value)
        present, absent = self.init | {element}, self.init - {element}
        if op.f == "contains":
            return None if answer is None else Effect(present if answer else absent, NOTHING)
        before, after = (absent, present) if op.f == "add" else (present, absent)
        if answer is None:
            return Effect(NOTHING, after)
        return Effect(before, after) if answer else Effect(after, NOTHING)

    def refuses(self, op: Op) -> str:
        """Answers that are neither true nor false; an update may also give its element back, or nothing."""
        if op.type != OK or isinstance(op.result, bool):
            if isinstance(op.value, bool) and op.type == OK and op.f != "contains":
                return "a set of booleans can't be checked: an answer of true may be the element"
            return ""
        if op.f == "contains":
            return f"the answer of contains must be true or false, this is {op.result!r}"
        if op.result is not None and freeze(op.result) != freeze(op.value):
            return f"the answer of {op.f} must be true, false, the element or nothing, this is {op.result!r}"
        return ""

    @staticmethod
    def _answer(op: Op) -> bool | None:
        return op.result if op.type == OK and isinstance(op.result, bool) else None


class GrowOnlySet(_Elements):
    """A set that only grows: add one element, read the whole (Jepsen's set; reads may come at any time).

    A read that holds an element twice is impossible. A failed add did nothing.
    """

    name, functions = "grow-only-set", frozenset({"add", "read"})
    seen: frozenset[Hashable] | None = None  # the elements that some read holds, where this is known

    def step(self, state: State, op: Op) -> State | None:
        """An add puts the element in; a read must be the whole set, each element once."""
        if op.f == "read":
            if op.type != OK:
                return state
            got = read_elements(op)
            return state if isinstance(state, frozenset) and len(got) == len(state) and state == set(got) else None
        element = freeze(op.value)
        if state == _UNSEEN or (self.seen is not None and element not in self.seen and element not in self.init):
            return _UNSEEN
        return state | {element}

    def suits(self, history: History) -> bool:
        """Without reads, only the results tell a set from a counter, whose adds return sums."""
        if "read" in history.functions():
            return True
        return not any(is_integer(op.result) and op.result not in (0, 1, op.value) for op in history)

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """The same with all sets as one state that hold what no read does.

        Proof: nothing is ever taken out, so once an element is in that no read holds, every read is illegal whatever else is in.
        """
        known = copy.copy(self)
        known.seen = frozenset(
            item for op in operations if op.f == "read" and op.type == OK for item in read_elements(op)
        )
        return known

    def refuses(self, op: Op) -> str:
        if op.f == "read" and op.type == OK and not isinstance(op.result, (*_LISTS, type(None))):
            return f"a read of a set must give a list or a set, this is {op.result!r}"
        return ""


_UNSEEN = ("an element that no read holds",)


def read_elements(op: Op) -> tuple[Hashable, ...]:
    """The elements that a read gave, frozen."""
    return tuple(freeze(item) for item in op.result or ())


_ALLOWED = "set-full allows that, --linearizable forbids it"


class _Seen(NamedTuple):
    """What is known of an element: its add, the operation whose return made it certain, the last reads with it and without it."""

    add: Op
    known: Op | None
    present: Op | None
    absent: Op | None


class FullSet(InvariantModel, GrowOnlySet):
    """A set that only grows and is read all along: nothing that was acknowledged may stay lost (Jepsen's set-full).

    An element is known once its add or a read that holds it has returned. It is lost if the last read after that lacks it, and stale if
    a read lacks it and a later one holds it again. Lost elements are forbidden. Stale ones are allowed, as in Jepsen, unless
    the set has to be `linearizable`. If no element is held by the last read, nothing was tested, so the verdict is unknown.
    """

    name, algorithm = "set-full", "lost elements"
    aliases: ClassVar[Mapping[str, str]] = {"broadcast": "add"}  # in Maelstrom
    options = frozenset({"linearizable"})
    waits = any_start = True  # it asks only about what was added

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Looks at the last read that holds an element, and at the last that lacks it; last is the one that began last."""
        adds: dict[Hashable, Op] = {}
        for op in operations:
            # Of several adds of an element the first that succeeded counts: from then on the set has to hold it.
            if op.f == "add" and ((known := adds.get(freeze(op.value))) is None or known.type != OK == op.type):
                adds[freeze(op.value)] = op
        reads = [op for op in meter.iter_with_budget(operations) if op.f == "read" and op.type == OK]
        findings = self._odd(reads, adds, meter)
        lost, stale, stable = [], [], False
        for element in _elements(adds, reads, meter):
            absent, known = element.absent, element.known
            missed = absent is not None and known is not None and (known.returned or 0) < absent.invoked
            if element.present is not None and (absent is None or absent.invoked < element.present.invoked):
                stable = True
                stale += [element] if missed else []
            elif missed:
                lost.append(element)
        findings += _found("lost", lost) + _found("stale", stale)
        return KeyAnalysis(findings, "" if stable else "no element was read after its add was known to have succeeded")

    def _odd(self, reads: Sequence[Op], adds: Mapping[Hashable, Op], meter: BudgetMeter) -> list[KeyAnomaly]:
        """Reads that hold an element twice, which is forbidden, or one that nobody added, of which Jepsen says nothing."""
        twice, strange = [], []
        known = adds.keys() | self.init
        for op in meter.iter_with_budget(reads):
            got = read_elements(op)
            twice += [op] if len(set(got)) < len(got) else []
            strange += [] if known.issuperset(got) else [op]
        findings = []
        if twice:
            sentence = f"{phrases.describe_response(twice[0])}, which holds an element more than once"
            findings.append(KeyAnomaly("duplicated", sentence, [twice[0]], len(twice)))
        if strange:
            element = phrases.format_value(next(item for item in read_elements(strange[0]) if item not in known))
            sentence = f"a read holds {element}, which nobody added: {_ALLOWED}"
            findings.append(KeyAnomaly("unexpected", sentence, [strange[0]], len(strange), forbidden=False))
        return findings


def _elements(adds: Mapping[Hashable, Op], reads: Sequence[Op], meter: BudgetMeter) -> list[_Seen]:
    """What the reads tell of each element that was added, in time linear in the size of the reads.

    From the last read back, an element is looked for until a read lacks it: that is the last one. A read that was over before the add
    began says nothing, and an element is given up when only such reads are left.
    """
    known = {element: op for element, op in adds.items() if op.type == OK}
    present: dict[Hashable, Op] = {}
    for op in meter.iter_with_budget(reads):
        end = op.returned or 0
        for element in set(read_elements(op)) & adds.keys():
            if end > adds[element].invoked:
                present[element] = op  # reads come in the order of their invocations
                if element not in known or end < (known[element].returned or 0):
                    known[element] = op
    absent: dict[Hashable, Op] = {}
    left = set(adds)
    latest = list(accumulate((op.returned or 0 for op in reads), max))
    for place in meter.iter_with_budget(range(len(reads) - 1, -1, -1)):
        op = reads[place]
        for element in left.difference(read_elements(op)):
            if (op.returned or 0) > adds[element].invoked:
                absent[element] = op
            elif latest[place] > adds[element].invoked:
                continue
            left.discard(element)
    return [_Seen(op, known.get(each), present.get(each), absent.get(each)) for each, op in adds.items()]


def _found(kind: str, elements: Sequence[_Seen]) -> list[KeyAnomaly]:
    if not elements:
        return []
    acknowledged = [element for element in elements if element.add.type == OK]
    examples = acknowledged if kind == "lost" and acknowledged else elements
    first = min(examples, key=lambda each: each.absent.invoked if each.absent else 0)
    assert first.known is not None
    assert first.absent is not None
    name, count = phrases.format_value(first.add.value), len(elements)
    if kind == "stale":
        sentence = f"{_elements_were(count)} missing from reads for a while (stale), such as {name}: {_ALLOWED}"
        return [KeyAnomaly(kind, sentence, [first.add, first.absent], count, forbidden=False)]
    since = "its add was acknowledged" if first.known is first.add else f"process {first.known.process} had read it"
    sentence = (
        f"{_describe_losses(len(acknowledged), count - len(acknowledged))}: {since} {phrases.at_end(first.known)} "
        f"({name}), and the last read of all lacks it, which process {first.absent.process} began "
        f"{phrases.at_start(first.absent)}"
    )
    shown = {op.invoked: op for op in (first.add, first.known, first.absent)}
    return [KeyAnomaly(kind, sentence, list(shown.values()), count)]


def _describe_losses(acknowledged: int, unacknowledged: int) -> str:
    """Counts acknowledged adds that were lost apart from adds that were never acknowledged, but read before they vanished."""
    lost = f"{_elements_were(acknowledged, 'acknowledged element')} lost"
    vanished = f"{_elements_were(unacknowledged, 'unacknowledged element')} read and then vanished"
    if not unacknowledged:
        return lost
    if not acknowledged:
        return f"no acknowledged element was lost, but {vanished}"
    return f"{vanished}, and {lost}"


def _elements_were(count: int, noun: str = "element") -> str:
    return f"1 {noun} was" if count == 1 else f"{count:,} {noun}s were"
