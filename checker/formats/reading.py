"""What the readers of all formats share: numbered events, and the error for a text that stops in the middle."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any, TypeAlias

from ..history import INFO, INVOKE, NEMESIS, OK, TYPES, History, HistoryError, Op, event_process
from ..models.micro_operations import APPENDS, READS, WRITES
from .limits import ITEMS_PER_BUDGET_CHECK, check_budget

NumberedEvents: TypeAlias = Iterator[tuple[int, Any]]
"""Events, each with the line in which it begins."""
OTHER_LOG_LINE = object()
"""Takes the place of an event for a line of a log that holds none."""
_LONG_LINE = 1 << 16


class TornError(Exception):
    """The text stops in the middle of an event; what came before it was given."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(problem)
        self.line = line


def numbered_lines(text: str) -> Iterator[tuple[int, str, bool]]:
    """The lines of a text, each with its number and whether it is the last one, which lacks its end.

    One after the other: a list of all lines of a long text would take more memory than the history.
    """
    start = number = 0
    while (end := text.find("\n", start)) >= 0:
        number += 1
        if number % ITEMS_PER_BUDGET_CHECK == 0 or end - start > _LONG_LINE:
            check_budget()
        yield number, text[start:end], False
        start = end + 1
    yield number + 1, text[start:], True


_NAMES = ("type", "f", "process", "client", "node", "op", "workload")


def strip_keywords(event: Mapping[Any, Any]) -> dict[str, Any]:
    """An event of EDN with the names of ours: keywords lose their colon where they are names, not values."""
    named = {str(key).removeprefix(":"): value for key, value in event.items()}
    for name in _NAMES:
        if isinstance(named.get(name), str):
            named[name] = named[name].removeprefix(":")
    for name in ("time", "t"):
        if named.get(name) == -1:
            named[name] = None  # Jepsen's word for a time that is not known
    return named


def is_transaction(value: Any) -> bool:
    """Whether a value is a list of steps such as [:append 1 2] or ["r", 3, null]."""
    return isinstance(value, list) and all(
        isinstance(step, list) and len(step) >= 2 and isinstance(step[0], str) for step in value
    )


def flatten_keyed_transaction(value: Any) -> Any:
    """A transaction of Jepsen's independent keys, [key steps], as its steps alone, whose keys name that key as well.

    No transaction touches two of the keys, so all are strictly serializable if each is by itself (locality). Other values stay.
    """
    if not (isinstance(value, list) and len(value) == 2 and isinstance(value[1], list) and value[1]):
        return value
    key, steps = value
    if is_transaction(value) or not is_transaction(steps) or any(step[0] not in _STEPS for step in steps):
        return value
    return [[name, [key, inner], *rest] for name, inner, *rest in steps]


_STEPS = READS | WRITES | APPENDS
Events: TypeAlias = Iterator[tuple[int, Mapping[str, Any]]]

COMPLETIONS_ONLY_WARNING = (
    "it has only completions, so the starts of the operations are unknown: the checker ignores real time, as if all "
    "operations had run concurrently"
)


def pair_events(events: Events) -> History:
    """The history of these events; one whose first event completes nothing is taken for one of completions alone, as people write examples.

    Nobody knows when such operations began. Each of them may have run beside all others, so nothing is said about real time. What remains
    is what the answers say, and for transactions the order of each process. Raises `HistoryError`.
    """
    first = next((each for each in events if event_process(each[1]) != NEMESIS), None)
    if first is None:
        return History(())
    numbered = chain([first], events)
    if first[1].get("type") not in TYPES or first[1]["type"] == INVOKE:
        return History.paired(numbered)
    operations = list(History.paired(_with_invocations(numbered)))
    _refuse_pairs(operations)
    history = History.placed(operations, [(0, None if op.type == INFO else 1) for op in operations])
    history.warnings = [COMPLETIONS_ONLY_WARNING]
    return history


def _with_invocations(numbered: Events) -> Events:
    """Each completion with an invocation before it, so that the rules of well-formed histories are checked as ever."""
    begun = 0
    for line, event in numbered:
        if event.get("type") == INVOKE and event_process(event) != NEMESIS:
            raise HistoryError(
                f"this is an invocation, but the first event, in line {begun}, is a completion without one: expected an invocation "
                "before each completion, or only completions",
                line,
            )
        begun = begun or line
        f = event.get("f", "txn" if is_transaction(event.get("value")) else None)
        asked = {name: part for name, part in event.items() if name not in {"i", "index", "t", "time", "error"}}
        yield line, {**asked, "type": INVOKE, "f": f}
        yield line, {**event, "f": f}


def _refuse_pairs(operations: list[Op]) -> None:
    """Raises `HistoryError` where all values are pairs: with invocations, reads of [key nil] would show whether these hold keys."""
    answered = [op for op in operations if op.type == OK and op.key is None and not is_transaction(op.value)]
    if any(op.f == "read" for op in answered) and all(
        isinstance(op.value, list) and len(op.value) == 2 for op in answered
    ):
        raise HistoryError(
            "all values are pairs, and only invocations would show whether they mean [key value]: "
            "add the invocations, or put the keys into a field :key",
            answered[0].line,
        )
