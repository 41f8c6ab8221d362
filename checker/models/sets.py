"""Models of sets: one with operations on single elements, a grow-only set, and Jepsen's set-full check."""

from __future__ import annotations

import copy
from collections.abc import Hashable, Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Any, ClassVar, NamedTuple

from ..budget import BudgetMeter
from ..explain import rules, text_formatting
from ..history import OK, History, Op, freeze
from ..history_columns import Columns
from ..value_interning import Flags
from .base import NOTHING, BuiltInModel, Effect, Model, State, format_frozen_value, is_integer
from .invariants.base import InvariantModel, KeyAnalysis, KeyAnomaly

_COLLECTION_TYPES = (list, tuple, set, frozenset)
_UNOBSERVABLE = ("an element that no read holds",)
"""The one state that stands for all sets containing an element that no read returned. See `GrowOnlySet.narrowed`."""
_ALLOWED_NOTE = "set-full allows that, --linearizable forbids it"


class _SetModel(BuiltInModel):
    """Base class of the set models. The state is a frozenset of elements."""

    init: frozenset[Hashable] = frozenset()
    expected_init = "a list of elements"

    def parse_initial_value(self, init: Any) -> State | None:
        if isinstance(init, _COLLECTION_TYPES):
            return frozenset(freeze(item) for item in init)
        return None

    def describe(self, state: State) -> str:
        return "{" + " ".join(sorted(format_frozen_value(item) for item in state)) + "}"


class ElementSet(_SetModel):
    """A set with add, remove and contains. Add and remove may return whether they changed the set.

    Operations on different elements do not affect each other, so each element is checked separately.

    An operation that completed as `fail` had no effect, and says nothing about the set. So an add that finds its
    element already present should be recorded as `ok` with the result false, not as `fail`.
    """

    name = "set"
    functions = frozenset({"add", "remove", "contains"})

    def partition(self, op: Op) -> Hashable:
        """Returns (element,) or (key, element), so that each element of each set is checked separately.

        The two forms have different lengths, so an element that is itself a pair cannot be confused with (key,
        element).
        """
        if op.key is None:
            return (freeze(op.value),)
        return (op.key, freeze(op.value))

    def readonly(self, op: Op) -> bool:
        return op.f == "contains" or _boolean_result(op) is False

    def blind(self, op: Op) -> bool:
        """Returns True for an update that reveals nothing about the set's previous contents.

        That is any add or remove without a boolean result. A boolean would reveal whether the element was in the set.
        """
        return op.f != "contains" and _boolean_result(op) is None

    def effect(self, op: Op) -> Effect | None:
        """Returns the state that the operation needs to find, and the state that it leaves behind.

        For example, an add with the result true needs the element to be absent, and leaves it present. An add with the
        result false needs the element to be present already.
        """
        result = _boolean_result(op)
        element = freeze(op.value)
        # The checker checks the operations on each element separately. While it checks `element`, no other element is
        # added or removed. So the set has only two possible states: with `element` and without it.
        present = self.init | {element}
        absent = self.init - {element}
        if op.f == "contains":
            if result is None:
                return None
            return Effect(present if result else absent, NOTHING)
        if op.f == "add":
            before, after = absent, present
        else:
            before, after = present, absent
        if result is None:
            return Effect(NOTHING, after)
        if result:
            return Effect(before, after)
        return Effect(after, NOTHING)

    def refuses(self, op: Op) -> str:
        """Returns an error message if the operation's result is malformed, and otherwise an empty string.

        `contains` must return true or false. `add` and `remove` may return true, false, nil or the element itself.
        """
        if op.type != OK:
            return ""
        if isinstance(op.result, bool):
            if isinstance(op.value, bool) and op.f != "contains":
                return "a set of booleans can't be checked: the result true may be the element"
            return ""
        if op.f == "contains":
            return f"the result of contains must be true or false, this is {op.result!r}"
        if op.result is not None and freeze(op.result) != freeze(op.value):
            return f"the result of {op.f} must be true, false, the element or nothing, this is {op.result!r}"
        return ""


def _boolean_result(op: Op) -> bool | None:
    if op.type == OK and isinstance(op.result, bool):
        return op.result
    return None


class GrowOnlySet(_SetModel):
    """Jepsen's set: add inserts an element, and read returns the whole set. Reads may occur at any time.

    A read must not contain an element twice. A failed add had no effect.
    """

    name = "grow-only-set"
    functions = frozenset({"add", "read"})
    # The elements that at least one read returned. This is None until the method `narrowed` collects them.
    #
    # They speed up the search. For example, suppose that no read returned 7. Elements are never removed, so no read can
    # match the set after add(7). The model can then stop tracking the set's contents.
    observed_elements: frozenset[Hashable] | None = None

    def step(self, state: State, op: Op) -> State | None:
        if op.f == "read":
            if op.type != OK:
                return state
            elements = get_elements_returned_by_read(op)
            if isinstance(state, frozenset) and len(elements) == len(state) and state == set(elements):
                return state
            return None
        if state == _UNOBSERVABLE:
            return _UNOBSERVABLE
        element = freeze(op.value)
        if self.observed_elements is not None and element not in self.observed_elements and element not in self.init:
            return _UNOBSERVABLE
        return state | {element}

    def suits(self, history: History) -> bool:
        """Returns whether this model is a good guess for the history.

        A history with only adds could also belong to a counter. If the adds return numbers that look like a running
        total, a counter is more likely, so this returns False.
        """
        if "read" in history.functions():
            return True
        return not any(is_integer(op.result) and op.result not in (0, 1, op.value) for op in history)

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns an equivalent model with fewer states, which speeds up the search.

        For example, suppose that no read in the history returned 7. Then no read matches a set that contains 7. Adding
        more elements cannot change that. So the model merges all sets that contain 7 into one state.
        """
        reads = (op for op in operations if op.f == "read" and op.type == OK)
        model = copy.copy(self)
        model.observed_elements = frozenset(element for op in reads for element in get_elements_returned_by_read(op))
        return model

    def refuses(self, op: Op) -> str:
        if op.f == "read" and op.type == OK and not isinstance(op.result, (*_COLLECTION_TYPES, type(None))):
            return f"a read of a set must return a list or a set, this is {op.result!r}"
        return ""

    def doubtful(self, columns: Columns) -> Flags:
        is_read: Flags = columns.f == columns.function_code("read")
        return is_read


def get_elements_returned_by_read(op: Op) -> tuple[Hashable, ...]:
    """Returns the elements in the result of a read, converted to hashable values."""
    return freeze_elements(op.result or ())


def freeze_elements(collection: Iterable[Any]) -> tuple[Hashable, ...]:
    elements = tuple(collection)
    return elements if set(map(type, elements)) <= {int, str} else tuple(map(freeze, elements))


class _ElementTimeline(NamedTuple):
    """The operations that show whether a set lost one particular element.

    An element is lost if it was known to be in the set, is missing from a later read, and never reappears. In
    `last_present` and `last_absent`, "last" refers to the order in which the reads were invoked, not completed.
    """

    add: Op
    known: Op | None  # the first operation whose completion proves that the element was added
    last_present: Op | None  # the last read that contains the element
    last_absent: Op | None  # the last read that does not contain the element


class FullSet(InvariantModel, GrowOnlySet):
    """Jepsen's set-full: a grow-only set that is read throughout the test. No acknowledged element may be lost.

    An element must be in the set once its add has been acknowledged, or once a read has returned it. If a later read
    lacks the element, there are two cases:

    - If the element never reappears, it is lost, and the history is invalid.
    - If the element reappears, the read was stale. As in Jepsen, that is allowed unless `linearizable` is set.

    The verdict is "unknown" if the history tested nothing, for example because no read came after any add.
    """

    name = "set-full"
    algorithm = "lost elements"
    # Maelstrom's broadcast workload uses the function name "broadcast" for adding an element.
    aliases: ClassVar[Mapping[str, str]] = {"broadcast": "add"}
    options = frozenset({"linearizable"})
    waits = True
    # This model accepts any initial contents. It only checks whether elements added during the history were lost.
    any_start = True

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Finds the elements that were lost, and those that were only missing from reads for a while (stale)."""
        adds = _index_adds(operations)
        reads = [op for op in meter.iter_with_budget(operations) if op.f == "read" and op.type == OK]
        anomalies = self._find_malformed_reads(reads, adds, meter)
        lost = []
        stale = []
        has_stable_element = False
        for timeline in _build_timelines(adds, reads, meter):
            _, known, present, absent = timeline
            was_missed = absent is not None and known is not None and (known.returned or 0) < absent.invoked
            if present is not None and (absent is None or absent.invoked < present.invoked):
                has_stable_element = True
                if was_missed:
                    stale.append(timeline)
            elif was_missed:
                lost.append(timeline)
        if lost:
            anomalies.append(_report_lost_elements(lost))
        if stale:
            anomalies.append(_report_stale_elements(stale))
        if not has_stable_element:
            return KeyAnalysis(anomalies, "no element was read after its add was known to have succeeded")
        return KeyAnalysis(anomalies)

    def _find_malformed_reads(
        self, reads: Sequence[Op], adds: Mapping[Hashable, Op], meter: BudgetMeter
    ) -> list[KeyAnomaly]:
        """Finds reads that contain an element twice, or an element that was never added.

        A duplicate makes the history invalid. An element that was never added only causes a warning, because Jepsen's
        set-full checker allows it.
        """
        duplicated = []
        unexpected = []
        expected_elements = adds.keys() | self.init
        for op in meter.iter_with_budget(reads):
            elements = get_elements_returned_by_read(op)
            if len(set(elements)) < len(elements):
                duplicated.append(op)
            if not expected_elements.issuperset(elements):
                unexpected.append(op)
        anomalies = []
        if duplicated:
            message = f"{text_formatting.describe_response(duplicated[0])}, which holds an element more than once"
            anomalies.append(KeyAnomaly("duplicated", message, [duplicated[0]], len(duplicated)))
        if unexpected:
            element = next(
                item for item in get_elements_returned_by_read(unexpected[0]) if item not in expected_elements
            )
            message = f"a read holds {text_formatting.format_value(element)}, which was never added: {_ALLOWED_NOTE}"
            anomalies.append(KeyAnomaly("unexpected", message, [unexpected[0]], len(unexpected), forbidden=False))
        return anomalies


def _index_adds(operations: Sequence[Op]) -> dict[Hashable, Op]:
    """Maps each element to its first successful add. If no add of the element succeeded, its first add is used."""
    adds: dict[Hashable, Op] = {}
    for op in operations:
        if op.f != "add":
            continue
        element = freeze(op.value)
        earlier = adds.get(element)
        if earlier is None or (earlier.type != OK and op.type == OK):
            adds[element] = op
    return adds


def _build_timelines(adds: Mapping[Hashable, Op], reads: Sequence[Op], meter: BudgetMeter) -> list[_ElementTimeline]:
    """Returns an `_ElementTimeline` for each added element: the operations that show whether the element was lost.

    `reads` must be in invocation order. The running time is linear in the total size of the reads.
    """
    known = {element: op for element, op in adds.items() if op.type == OK}
    last_present: dict[Hashable, Op] = {}
    for op in meter.iter_with_budget(reads):
        end = op.returned or 0
        for element in set(get_elements_returned_by_read(op)) & adds.keys():
            if end > adds[element].invoked:
                last_present[element] = op
                if element not in known or end < (known[element].returned or 0):
                    known[element] = op
    # Find the last read that lacks each element, by walking the reads backwards.
    # Reads that completed before an element's add was invoked do not count for that element.
    last_absent: dict[Hashable, Op] = {}
    pending = set(adds)
    latest_completions = list(accumulate((op.returned or 0 for op in reads), max))
    for index in meter.iter_with_budget(range(len(reads) - 1, -1, -1)):
        op = reads[index]
        for element in pending.difference(get_elements_returned_by_read(op)):
            if (op.returned or 0) > adds[element].invoked:
                last_absent[element] = op
            elif latest_completions[index] > adds[element].invoked:
                continue
            pending.discard(element)
    return [
        _ElementTimeline(op, known.get(element), last_present.get(element), last_absent.get(element))
        for element, op in adds.items()
    ]


def _pick_example_element(timelines: Sequence[_ElementTimeline]) -> tuple[Op, Op, Op]:
    """Picks one lost or stale element to show in the report, and returns three operations as evidence.

    1. The add of the element.
    2. The first operation that proved the element to be in the set: the add itself, or a read.
    3. The last read that lacked the element.

    If there are several elements, this picks the one whose third operation started earliest.
    """
    examples = []
    for add, known, _, absent in timelines:
        assert known is not None
        assert absent is not None
        examples.append((add, known, absent))
    return min(examples, key=lambda example: example[2].invoked)


def _report_stale_elements(stale: Sequence[_ElementTimeline]) -> KeyAnomaly:
    add, _, absent = _pick_example_element(stale)
    message = (
        f"{_format_element_count(len(stale))} missing from reads for a while (stale), "
        f"such as {text_formatting.format_value(add.value)}: {_ALLOWED_NOTE}"
    )
    return KeyAnomaly("stale", message, [add, absent], len(stale), forbidden=False)


def _report_lost_elements(lost: Sequence[_ElementTimeline]) -> KeyAnomaly:
    acknowledged = [timeline for timeline in lost if timeline.add.type == OK]
    add, known, absent = _pick_example_element(acknowledged or lost)
    evidence = "its add was acknowledged"
    if known is not add:
        evidence = f"process {known.process} had read it"
    message = (
        f"{_describe_losses(len(acknowledged), len(lost) - len(acknowledged))}: {evidence} "
        f"{text_formatting.format_completion_time(known)} "
        f"({text_formatting.format_value(add.value)}), and the last read of all lacks it, "
        f"which process {absent.process} began {text_formatting.format_invocation_time(absent)}"
    )
    distinct_ops = {op.invoked: op for op in (add, known, absent)}
    return KeyAnomaly("lost" if acknowledged else rules.VANISHED, message, list(distinct_ops.values()), len(lost))


def _describe_losses(acknowledged: int, unacknowledged: int) -> str:
    """Describes how many elements were lost. Counts acknowledged and unacknowledged elements separately."""
    lost = f"{_format_element_count(acknowledged, 'acknowledged element')} lost"
    vanished = f"{_format_element_count(unacknowledged, 'unacknowledged element')} read and then vanished"
    if not unacknowledged:
        return lost
    if not acknowledged:
        return f"no acknowledged element was lost, but {vanished}"
    return f"{vanished}, and {lost}"


def _format_element_count(count: int, noun: str = "element") -> str:
    if count == 1:
        return f"1 {noun} was"
    return f"{count:,} {noun}s were"
