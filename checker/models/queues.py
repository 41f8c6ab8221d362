"""Models of queues and stacks, whose elements are inserted and removed one at a time."""

from __future__ import annotations

import copy
import enum
from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from typing import Any, ClassVar

import msgspec

from ..budget import BudgetMeter
from ..explain import text_formatting
from ..history import FAIL, INFO, OK, History, Op, freeze
from ..history_columns import Columns
from ..value_interning import NONE_CODE, Flags
from .base import BuiltInModel, Model, State, format_frozen_value
from .invariants.base import InvariantModel, KeyAnalysis, KeyAnomaly

_EXHAUSTED = (None, "exhausted", ":exhausted")
"""The results that a Jepsen drain may have if the client recorded each dequeue as a separate operation."""
EMPTY = "empty"
"""The error of a dequeue or pop that failed because there was no element."""


class QueueMarker(enum.Enum):
    """Special entries that can appear among the real elements in a queue model's state."""

    # This marker stands for an element that is never dequeued, together with all elements that are stuck behind it.
    # Replacing them with one marker leaves the search fewer states to explore.
    STUCK = "an element that nobody takes"
    # This marker records an indeterminate dequeue from an unordered queue. The dequeue may have removed any one element
    # that was enqueued earlier, or none.
    TAKEN = "one of these, or none"


class ElementContainer(BuiltInModel):
    """Base class of queues and stacks. The state lists the elements in the order in which they would be removed.

    In the code, "put" means enqueue or push, and "take" means dequeue or pop. A take from an empty container returns
    nil or fails with the error "empty". Other failures are ignored. An indeterminate take either removed the next
    element or did nothing.
    """

    init: tuple[Hashable, ...] = ()
    expected_init = "a list of elements"
    puts: str
    """The name of the function that inserts an element."""
    takes: str
    """The name of the function that removes an element."""
    # All elements that are dequeued or popped somewhere in the history. This is None until `narrowed` sets it.
    taken_elements: frozenset[Hashable] | None = None

    def put(self, state: tuple[Hashable, ...], element: Hashable) -> tuple[Hashable, ...]:
        """Returns the state with the element inserted."""
        raise NotImplementedError

    def step(self, state: State, op: Op) -> State | None:
        assert isinstance(state, tuple)
        if op.f == self.puts:
            return self.truncate_unreachable(self.put(state, freeze(op.value)))
        if op.type == INFO:
            return state[1:]
        if self.is_empty_response(op):
            if state:
                return None
            return state
        if state and state[0] == freeze(op.result):
            return state[1:]
        return None

    def readonly(self, op: Op) -> bool:
        return self.is_empty_response(op)

    def is_empty_response(self, op: Op) -> bool:
        """Returns whether the operation is a dequeue or pop that found the container empty."""
        if op.type == FAIL:
            return self.observes(op)
        return op.f == self.takes and op.type == OK and op.result is None

    def observes(self, op: Op) -> bool:
        """Returns whether a failed operation still reveals something about the contents of the queue or stack.

        That is true only of a dequeue or pop that failed with the error "empty" (`:empty` in EDN).
        """
        error = op.error
        if isinstance(error, list) and error:
            error = error[0]
        return op.f == self.takes and isinstance(error, str) and error.removeprefix(":") == EMPTY

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns an equivalent model that speeds up the search by forgetting elements that can never come out.

        For example, suppose that a queue holds [1, 2, 3] and that no dequeue in the history returns 2. Then 2 stays
        forever and blocks 3. The model only needs to remember that something is left after 1. The same holds for a
        stack.
        """
        takes = [op for op in operations if op.f == self.takes and op.type != FAIL]
        if any(op.type == INFO for op in takes):
            # The model can be simplified only if we know which elements are never removed. Here we do not, because an
            # indeterminate dequeue or pop may have removed any element.
            return self
        model = copy.copy(self)
        model.taken_elements = frozenset(freeze(op.result) for op in takes)
        model.init = model.truncate_unreachable(self.init)
        return model

    def truncate_unreachable(self, state: tuple[Hashable, ...]) -> tuple[Hashable, ...]:
        """Returns the state with all elements that can never be removed replaced by one `STUCK` marker.

        For example, a queue holds (1, 2, 3), and no operation ever dequeues 2. Then 3 can never come out either, so the
        state becomes (1, STUCK). This gives the search fewer states to explore.
        """
        if self.taken_elements is not None:
            for index, element in enumerate(state):
                if element not in self.taken_elements:
                    return (*state[:index], QueueMarker.STUCK)
        return state

    def refuses(self, op: Op) -> str:
        """Returns an error message if the inserted element is nil, and otherwise an empty string.

        A dequeue or pop returns nil to say that the container is empty, so nil cannot be an element.
        """
        if op.f == self.puts and op.value is None:
            return f"{op.f} needs an element"
        return ""

    def doubtful(self, columns: Columns) -> Flags:
        is_doubtful: Flags = (columns.f == columns.function_code(self.puts)) & (columns.value == NONE_CODE)
        return is_doubtful


class DrainableQueue(ElementContainer):
    """Base class of the ordered and unordered queue models.

    It adds the `drain` operation, which dequeues until the queue is empty. Jepsen's queue tests end with a drain.
    """

    functions = frozenset({"enqueue", "dequeue"})
    unfolds = frozenset({"drain"})
    aliases: ClassVar[Mapping[str, str]] = {
        **dict.fromkeys(("enq", "push", "add", "offer"), "enqueue"),
        **dict.fromkeys(("deq", "pop", "remove", "poll"), "dequeue"),
    }
    puts = "enqueue"
    takes = "dequeue"

    def unfolded(self, op: Op, operations: Sequence[Op]) -> Sequence[Op] | None:
        """Splits a drain, which removes all elements from the queue, into single dequeues.

        For example, a drain that returned [1, 2] becomes three dequeues, which return 1, 2 and "empty".
        """
        if op.f != "drain":
            return None
        dequeue = msgspec.structs.replace(op, f=self.takes, value=None)
        if op.type == INFO:
            # An indeterminate drain may have removed any number of elements. So create one indeterminate dequeue for
            # every element that may ever have been in the queue.
            enqueue_count = sum(1 for other in operations if other.f == self.puts and other.type != FAIL)
            return [dequeue] * (enqueue_count + len(self.init))
        if op.result in _EXHAUSTED:
            results = []
        elif isinstance(op.result, list | tuple):
            results = list(op.result)
        else:
            # A drain must return a list of elements. Leave this malformed drain as it is, and validation will reject
            # it.
            return None
        if op.type == OK:
            results.append(None)
        return [msgspec.structs.replace(dequeue, result=result) for result in results]


class Queue(DrainableQueue):
    """A FIFO queue with enqueue and dequeue. On an empty queue, dequeue returns nil or fails with the error "empty"."""

    name = "queue"

    def put(self, state: tuple[Hashable, ...], element: Hashable) -> tuple[Hashable, ...]:
        return (*state, element)

    def suits(self, history: History) -> bool:
        """Returns whether a FIFO queue is a good guess for the history's model.

        The answer is no if the history has a `drain`. Such a test usually only looks for lost elements, and does not
        expect FIFO order.
        """
        return "drain" not in history.functions()


class Stack(ElementContainer):
    """A stack with push and pop. On an empty stack, pop returns nil or fails with the error "empty"."""

    name = "stack"
    functions = frozenset({"push", "pop"})
    aliases: ClassVar[Mapping[str, str]] = {"add": "push", "remove": "pop"}
    puts = "push"
    takes = "pop"

    def put(self, state: tuple[Hashable, ...], element: Hashable) -> tuple[Hashable, ...]:
        return (element, *state)


class UnorderedQueue(DrainableQueue):
    """A queue whose dequeue may return any element. On an empty queue, dequeue returns nil or fails with the error \
"empty".

    A dequeue with an unknown outcome may have removed any one element, or none. The model does not guess which. It
    keeps all elements, and adds a `TAKEN` marker to its state. For example, after enqueue(1) and such a dequeue, the
    state is (1, TAKEN). The next dequeue may then either return 1 or find the queue empty.
    """

    name = "unordered-queue"
    # True if the history has no indeterminate dequeue. The method `narrowed` sets this flag.
    #
    # If the flag is true, a dequeue that finds the queue empty never changes the model's state. The search can then
    # treat that dequeue as a read, which is faster.
    all_dequeues_completed = False

    def parse_initial_value(self, init: Any) -> State | None:
        if isinstance(init, list | tuple):
            return _canonical_state(tuple(map(freeze, init)))
        return None

    def step(self, state: State, op: Op) -> State | None:
        assert isinstance(state, tuple)
        if op.f == self.puts:
            return _canonical_state((*state, freeze(op.value)))
        if op.type == INFO:
            return _canonical_state((*state, QueueMarker.TAKEN))
        if self.is_empty_response(op):
            if _may_be_empty(state):
                return ()
            return None
        element = freeze(op.result)
        if element not in state:
            return None
        # If the queue holds several copies of the dequeued element, remove the newest one. This choice cannot cause a
        # false alarm. If a remaining copy goes missing later, a timed-out dequeue must have taken it. And any dequeue
        # that could have taken a newer copy could also have taken an older one.
        index = len(state) - 1 - state[::-1].index(element)
        return _canonical_state(state[:index] + state[index + 1 :])

    def readonly(self, op: Op) -> bool:
        """Returns whether the operation leaves the model's state unchanged.

        That is true of a dequeue that found the queue empty, but only if the history has no indeterminate dequeue.
        After an indeterminate dequeue, the state keeps an element that may have been removed. Finding the queue empty
        shows that the element is gone, which changes the state.
        """
        return self.all_dequeues_completed and self.is_empty_response(op)

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns a copy of the model that knows whether `operations` contains an indeterminate dequeue.

        If there is none, the search can treat a dequeue that found the queue empty as a read, which is faster.
        """
        model = copy.copy(self)
        model.all_dequeues_completed = not any(op.f == self.takes and op.type == INFO for op in operations)
        return model

    def describe(self, state: State) -> str:
        assert isinstance(state, tuple)
        return "{" + " ".join(format_frozen_value(item) for item in state if item is not QueueMarker.TAKEN) + "}"


def _canonical_state(state: tuple[Hashable, ...]) -> tuple[Hashable, ...]:
    """Normalizes the state of an unordered queue, so that equivalent states compare equal.

    The state lists elements and `TAKEN` markers, oldest first. A marker stands for an indeterminate dequeue, which may
    have removed one of the elements listed before it.

    For example, (2, 1, TAKEN, TAKEN, TAKEN) becomes (1, 2, TAKEN, TAKEN). Adjacent elements are sorted, because their
    order does not matter. The third marker is dropped, because there are only two elements to remove.
    """
    items: list[Hashable] = []
    group: list[Hashable] = []
    unclaimed_count = 0
    for item in state:
        if item is not QueueMarker.TAKEN:
            group.append(item)
            unclaimed_count += 1
        elif unclaimed_count:
            items += [*sorted(group, key=repr), item]
            group = []
            unclaimed_count -= 1
    return (*items, *sorted(group, key=repr))


def _may_be_empty(state: Sequence[Hashable]) -> bool:
    """Returns whether indeterminate dequeues may have removed all elements from the queue.

    Each indeterminate dequeue appears in `state` as a `TAKEN` marker, and may have removed one element listed to its
    left. For example, (1, TAKEN) may be empty, but (TAKEN, 1) cannot be.
    """
    free_markers = 0
    for item in reversed(state):
        if item is QueueMarker.TAKEN:
            free_markers += 1
        elif free_markers:
            free_markers -= 1
        else:
            return False
    return True


class TotalQueue(InvariantModel, UnorderedQueue):
    """Jepsen's total-queue: the queue is drained at the end. Every acknowledged element must be dequeued, and every \
dequeued element must have been enqueued.

    As in Jepsen, an element may be dequeued more than once, unless `linearizable` is set.

    An element that never came out is lost if a dequeue found the queue empty after the enqueue was acknowledged.
    Without such a dequeue, the verdict is unknown. It is also unknown if indeterminate dequeues may have taken the
    missing elements.
    """

    name = "total-queue"
    algorithm = "elements in and out"
    waits = True
    options = frozenset({"linearizable"})

    def suits(self, history: History) -> bool:
        return "drain" in history.functions()

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Compares how often each element was enqueued with how often it was dequeued."""
        enqueues = [op for op in meter.iter_with_budget(operations) if op.f == self.puts]
        dequeues = [op for op in operations if op.f == self.takes and op.type == OK and op.result is not None]
        attempt_counts = Counter([*self.init, *(freeze(op.value) for op in enqueues if op.type != FAIL)])
        dequeue_counts = Counter(freeze(op.result) for op in dequeues)
        anomalies = []
        unexpected = [op for op in dequeues if freeze(op.result) not in attempt_counts]
        if unexpected:
            message = f"{text_formatting.describe_response(unexpected[0])}, which was never enqueued"
            anomalies.append(KeyAnomaly("unexpected", message, [unexpected[0]], len(unexpected)))
        duplicated = [element for element, count in dequeue_counts.items() if 0 < attempt_counts[element] < count]
        if duplicated:
            message = (
                f"{text_formatting.format_value(duplicated[0])} came out {dequeue_counts[duplicated[0]]} times: "
                "total-queue allows that, --linearizable forbids it"
            )
            anomalies.append(KeyAnomaly("duplicated", message, (), len(duplicated), forbidden=False))
        missing = _unmatched_enqueues(enqueues, dequeue_counts)
        if not missing:
            return KeyAnalysis(anomalies)
        last_seen_empty = max((op.invoked for op in operations if self.is_empty_response(op)), default=-1)
        lost = [op for op in missing if (op.returned or 0) < last_seen_empty]
        indeterminate_count = sum(1 for op in operations if op.f == self.takes and op.type == INFO)
        summary = (
            f"{len(missing):,} acknowledged elements never came out, such as "
            f"{text_formatting.format_value(missing[0].value)}"
        )
        if not lost:
            return KeyAnalysis(anomalies, f"{summary}, but nothing shows that the queue was empty")
        if len(lost) <= indeterminate_count:
            reason = f"{summary}, but {indeterminate_count:,} indeterminate dequeues may have taken them"
            return KeyAnalysis(anomalies, reason)
        message = (
            f"{summary} ({text_formatting.describe_op_with_completion_time(lost[0])}), and the queue was empty in the "
            "end"
        )
        if indeterminate_count:
            message += f", and only {indeterminate_count:,} dequeues got no response"
        anomalies.append(KeyAnomaly("lost", message, [lost[0]], len(lost)))
        return KeyAnalysis(anomalies)


def _unmatched_enqueues(enqueues: Sequence[Op], dequeue_counts: Counter[Hashable]) -> list[Op]:
    """Returns the acknowledged enqueues that have no matching dequeue.

    For example, if an element was enqueued three times and dequeued once, its last two enqueues are returned.
    """
    remaining = Counter(dequeue_counts)
    unmatched = []
    for op in sorted((op for op in enqueues if op.type == OK), key=lambda op: op.returned or 0):
        element = freeze(op.value)
        remaining[element] -= 1
        if remaining[element] < 0:
            unmatched.append(op)
    return unmatched
