"""Queues and stacks: elements go in one by one and come out one by one, in order or not."""

from __future__ import annotations

import copy
import enum
from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from typing import Any, ClassVar

import msgspec

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import FAIL, INFO, OK, History, Op, freeze
from .base import BuiltInModel, Model, State, show
from .invariants import InvariantModel, KeyAnalysis, KeyAnomaly

_EXHAUSTED = (None, "exhausted", ":exhausted")
"""What Jepsen's clients answer to a drain of which they recorded each dequeue."""
EMPTY = "empty"
"""The error of a taking that was refused since there was nothing to take."""


class QueueMarker(enum.Enum):
    """What stands among the elements of a state, and is none itself."""

    STUCK = "an element that nobody takes"
    TAKEN = "one of these, or none"


class ElementContainer(BuiltInModel):
    """What queues and stacks share: the state is the elements in the order in which they would come out.

    Taking answers with an element, or with nothing where it found none. A taking that failed with the error "empty" is an
    observation of just that; any other failure observed nothing. An unanswered taking takes whatever comes next.
    """

    init: tuple[Hashable, ...] = ()
    expected_init = "a list of elements"
    puts: str
    takes: str
    taken: frozenset[Hashable] | None = None  # the elements that some taking answers with, where this is known

    def put(self, state: tuple[Hashable, ...], element: Hashable) -> tuple[Hashable, ...]:
        """The elements with one more."""
        raise NotImplementedError

    def step(self, state: State, op: Op) -> State | None:
        """A put goes to its end; a taking must give what comes next, or nothing where nothing is."""
        assert isinstance(state, tuple)
        if op.f == self.puts:
            return self.reachable(self.put(state, freeze(op.value)))
        if op.type == INFO:
            return state[1:]
        if self.is_empty_response(op):
            return None if state else state
        return state[1:] if state and state[0] == freeze(op.result) else None

    def readonly(self, op: Op) -> bool:
        return self.is_empty_response(op)

    def is_empty_response(self, op: Op) -> bool:
        """Whether a taking says that nothing was there."""
        return self.observes(op) if op.type == FAIL else op.f == self.takes and op.type == OK and op.result is None

    def observes(self, op: Op) -> bool:
        """A taking that was refused with the error "empty"."""
        error = op.error[0] if isinstance(op.error, list) and op.error else op.error
        return op.f == self.takes and isinstance(error, str) and error.removeprefix(":") == EMPTY  # EDN has a keyword

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """The same with states that end at the first element which no taking answers with.

        Proof: nobody takes that element, so in every order of these operations it stays, and what lies behind it (in a queue) or below
        it (in a stack) stays as well; whichever it is makes no difference, but that something is there.
        """
        takings = [op for op in operations if op.f == self.takes and op.type != FAIL]
        if any(op.type == INFO for op in takings):
            return self  # an unanswered taking may have taken any element
        known = copy.copy(self)
        known.taken = frozenset(freeze(op.result) for op in takings)
        known.init = known.reachable(self.init)
        return known

    def reachable(self, state: tuple[Hashable, ...]) -> tuple[Hashable, ...]:
        """The state up to the first element that nobody takes."""
        if self.taken is not None:
            for place, element in enumerate(state):
                if element not in self.taken:
                    return (*state[:place], QueueMarker.STUCK)
        return state

    def refuses(self, op: Op) -> str:
        """A put of nothing: nothing is the answer of a taking that found nothing."""
        return f"{op.f} needs an element" if op.f == self.puts and op.value is None else ""


class DrainableQueue(ElementContainer):
    """What queues share, whatever their order: names, and `drain`, Jepsen's way to end a test.

    A drain stands for one dequeue after the other until one finds nothing.
    """

    functions = frozenset({"enqueue", "dequeue"})
    unfolds = frozenset({"drain"})
    aliases: ClassVar[Mapping[str, str]] = {
        **dict.fromkeys(("enq", "push", "add", "offer"), "enqueue"),
        **dict.fromkeys(("deq", "pop", "remove", "poll"), "dequeue"),
    }
    puts, takes = "enqueue", "dequeue"

    def unfolded(self, op: Op, operations: Sequence[Op]) -> Sequence[Op] | None:
        """A drain: a dequeue of each element that it gave, and one that found nothing, else it would have gone on.

        An unanswered one may have taken all there ever were.
        """
        if op.f != "drain":
            return None
        taking = msgspec.structs.replace(op, f=self.takes, value=None)
        if op.type == INFO:
            most = sum(1 for each in operations if each.f == self.puts and each.type != FAIL)
            return [taking] * (most + len(self.init))
        listed = () if op.result in _EXHAUSTED else op.result
        if not isinstance(listed, list | tuple):
            return None  # a queue does not know the function "drain": refused as such
        found = [*listed, *([None] if op.type == OK else [])]
        return [msgspec.structs.replace(taking, result=element) for element in found]


class Queue(DrainableQueue):
    """A queue: enqueue an element, dequeue the oldest one (answer nothing, or failure with "empty": there was none)."""

    name = "queue"

    def put(self, state: tuple[Hashable, ...], element: Hashable) -> tuple[Hashable, ...]:
        return (*state, element)

    def suits(self, history: History) -> bool:
        """No drains: a test that ends with one asks whether anything was lost, mostly of a queue that promises no order."""
        return "drain" not in history.functions()


class Stack(ElementContainer):
    """A stack: push an element, pop the one pushed last (answer nothing, or failure with "empty": there was none)."""

    name, functions = "stack", frozenset({"push", "pop"})
    aliases: ClassVar[Mapping[str, str]] = {"add": "push", "remove": "pop"}
    puts, takes = "push", "pop"

    def put(self, state: tuple[Hashable, ...], element: Hashable) -> tuple[Hashable, ...]:
        return (element, *state)


class UnorderedQueue(DrainableQueue):
    """A queue without an order: enqueue an element, dequeue any that is inside (answer nothing, or failure with "empty": there was none).

    An unanswered dequeue took one of the elements that were inside, or none. Which one is left open until a dequeue finds nothing: the state
    has a mark behind those elements, and then each mark accounts for one of the elements before it.
    """

    name = "unordered-queue"
    answered = False  # whether all dequeues are known to be answered

    def parse_initial_value(self, init: Any) -> State | None:
        return _tidy(tuple(map(freeze, init))) if isinstance(init, list | tuple) else None

    def step(self, state: State, op: Op) -> State | None:
        assert isinstance(state, tuple)
        if op.f == self.puts:
            return _tidy((*state, freeze(op.value)))
        if op.type == INFO:
            return _tidy((*state, QueueMarker.TAKEN))
        if self.is_empty_response(op):
            return () if _may_be_gone(state) else None
        element = freeze(op.result)
        if element not in state:
            return None
        # Of equal elements the last one: the others have more marks behind them.
        place = len(state) - 1 - state[::-1].index(element)
        return _tidy(state[:place] + state[place + 1 :])

    def readonly(self, op: Op) -> bool:
        """Dequeues that found nothing, but for those that settle what unanswered ones took."""
        return self.answered and self.is_empty_response(op)

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """The same, knowing whether there are unanswered dequeues."""
        known = copy.copy(self)
        known.answered = not any(op.f == self.takes and op.type == INFO for op in operations)
        return known

    def describe(self, state: State) -> str:
        assert isinstance(state, tuple)
        return "{" + " ".join(show(each) for each in state if each is not QueueMarker.TAKEN) + "}"


def _tidy(state: tuple[Hashable, ...]) -> tuple[Hashable, ...]:
    """One state for all that behave alike: elements between two marks sorted, and no more marks than elements before them."""
    found: list[Hashable] = []
    group: list[Hashable] = []
    spare = 0
    for each in state:
        if each is not QueueMarker.TAKEN:
            group.append(each)
            spare += 1
        elif spare:
            found += [*sorted(group, key=repr), each]
            group = []
            spare -= 1
    return (*found, *sorted(group, key=repr))


def _may_be_gone(state: Sequence[Hashable]) -> bool:
    """Whether there is a mark behind each element, one each."""
    marks = 0
    for each in reversed(state):
        marks += 1 if each is QueueMarker.TAKEN else -1
        if marks < 0:
            return False
    return True


class TotalQueue(InvariantModel, UnorderedQueue):
    """A queue that is drained in the end: all that was acknowledged comes out, and nothing else does (Jepsen's total-queue).

    Elements that come out more than once are allowed, as in Jepsen, unless the queue has to be `linearizable`. An element is
    lost if a drain or a dequeue found nothing after it was acknowledged, and nobody got it; if nothing shows that the queue was empty, or
    if an unanswered dequeue may have taken the element, the verdict is unknown.
    """

    name, algorithm, waits = "total-queue", "elements in and out", True
    options = frozenset({"linearizable"})

    def suits(self, history: History) -> bool:
        """It is drained."""
        return "drain" in history.functions()

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Compares how often each element went in with how often it came out."""
        puts = [op for op in meter.iter_with_budget(operations) if op.f == self.puts]
        takes = [op for op in operations if op.f == self.takes and op.type == OK and op.result is not None]
        tried = Counter([*self.init, *(freeze(op.value) for op in puts if op.type != FAIL)])
        out = Counter(freeze(op.result) for op in takes)
        findings = []
        strange = [op for op in takes if freeze(op.result) not in tried]
        if strange:
            sentence = f"{phrases.describe_response(strange[0])}, which was never put in"
            findings.append(KeyAnomaly("unexpected", sentence, [strange[0]], len(strange)))
        again = {element: count for element, count in out.items() if 0 < tried[element] < count}
        if again:
            name, count = next(iter(again.items()))
            sentence = f"{phrases.format_value(name)} came out {count} times: total-queue allows that, --linearizable forbids it"
            findings.append(KeyAnomaly("duplicated", sentence, (), len(again), forbidden=False))
        missing = self._missing(puts, out)
        if not missing:
            return KeyAnalysis(findings)
        emptied = max((op.invoked for op in operations if self.is_empty_response(op)), default=-1)
        lost = [op for op in missing if (op.returned or 0) < emptied]
        unsure = sum(1 for op in operations if op.f == self.takes and op.type == INFO)
        some = (
            f"{len(missing):,} acknowledged elements never came out, such as {phrases.format_value(missing[0].value)}"
        )
        if len(lost) > unsure:
            few = f", and only {unsure:,} dequeues were never answered" if unsure else ""
            sentence = f"{some} ({phrases.describe_with_end(lost[0])}), and the queue was empty in the end{few}"
            findings.append(KeyAnomaly("lost", sentence, [lost[0]], len(lost)))
            return KeyAnalysis(findings)
        why = (
            f"{unsure:,} unanswered dequeues may have taken them" if lost else "nothing shows that the queue was empty"
        )
        return KeyAnalysis(findings, f"{some}, but {why}")

    def _missing(self, puts: Sequence[Op], out: Counter[Hashable]) -> list[Op]:
        """The acknowledged puts whose element came out less often than it was put in: of equal ones the last, which may still be inside."""
        left = Counter(out)
        missing = []
        for op in sorted((op for op in puts if op.type == OK), key=lambda op: op.returned or 0):
            left[freeze(op.value)] -= 1
            missing += [op] if left[freeze(op.value)] < 0 else []
        return missing
