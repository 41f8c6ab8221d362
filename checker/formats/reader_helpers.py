"""Helpers that all readers share: line numbering, event normalization, and pairing of events into operations."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any, TypeAlias

import numpy as np

from ..history import INFO, INVOKE, NEMESIS, OK, TYPES, History, HistoryError, Op, get_event_process
from ..history_columns import OK_CODE, Columns
from ..models.micro_operations import APPENDS, READS, WRITES
from ..value_interning import NONE_CODE
from .input_limits import ITEMS_PER_BUDGET_CHECK, raise_if_read_budget_exhausted

NumberedEvents: TypeAlias = Iterator[tuple[int, Any]]
"""Pairs of a line number and the event that starts on that line."""
OTHER_LOG_LINE = object()
"""A reader yields this sentinel instead of an event for a log line that contains no event."""
OTHER_LOG_LINES = "log lines without an operation"
COMPLETIONS_ONLY_WARNING = (
    "it has only completions, so the starts of the operations are unknown: it is invalid only if it would be so "
    "with all operations running concurrently"
)

_LONG_LINE_LENGTH = 1 << 16
_KEYWORD_FIELDS = ("type", "f", "process", "client", "node", "op", "workload")
"""The values of these fields are identifiers, so the keyword `:read` and the string "read" mean the same."""
_COMPLETION_ONLY_FIELDS = frozenset({"i", "index", "t", "time", "error"})
"""The fields that are not copied from a completion event when its missing invocation event is synthesized."""
_TRANSACTION_STEPS = READS | WRITES | APPENDS


class TruncatedInputError(Exception):
    """Raised when the text ends in the middle of an event. The reader has already yielded all earlier events."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(problem)
        self.line = line


def make_malformed_line_error(message: str, line: int, *, is_last: bool) -> TruncatedInputError | HistoryError:
    """Returns the error for a malformed line. The last line may just be cut off, so it gets `TruncatedInputError`."""
    if is_last:
        return TruncatedInputError(line, message)
    return HistoryError(message, line)


def iter_numbered_lines(text: str) -> Iterator[tuple[int, str, bool]]:
    """Yields (line number, line, is_last). The last line is the text after the final newline, and may be empty.

    This is a generator because a list of all lines would use more memory than the history itself.
    """
    start = number = 0
    while (end := text.find("\n", start)) >= 0:
        number += 1
        if number % ITEMS_PER_BUDGET_CHECK == 0 or end - start > _LONG_LINE_LENGTH:
            raise_if_read_budget_exhausted()
        yield number, text[start:end], False
        start = end + 1
    yield number + 1, text[start:], True


def strip_edn_keyword_colons(raw_event: Mapping[Any, Any]) -> dict[str, Any]:
    """Removes the leading colon from an EDN event's field names, and from fields such as `type` and `f`.

    Keywords inside the event's value keep their colon.
    """
    event = {str(name).removeprefix(":"): value for name, value in raw_event.items()}
    for name in _KEYWORD_FIELDS:
        if isinstance(event.get(name), str):
            event[name] = event[name].removeprefix(":")
    for name in ("time", "t"):
        if event.get(name) == -1:  # Jepsen writes -1 for an unknown time.
            event[name] = None
    return event


def is_two_element_list(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 2


def is_transaction(value: Any) -> bool:
    """Checks whether a value is a list of steps such as [:append 1 2] or ["r", 3, null]."""
    return isinstance(value, list) and all(
        isinstance(step, list) and len(step) >= 2 and isinstance(step[0], str) for step in value
    )


def unwrap_jepsen_independent_transaction(value: Any) -> Any:
    """Turns a `jepsen.independent` transaction, [key steps], into a plain one. Other values are returned unchanged.

    The outer key becomes part of each step's key: [7 [[:r 0 nil]]] becomes [[:r [7 0] nil]].

    Transactions with different outer keys then share no data. So checking them all together for strict serializability
    gives the same verdict as checking each outer key separately.
    """
    if not (isinstance(value, list) and len(value) == 2 and isinstance(value[1], list) and value[1]):
        return value
    outer_key, steps = value
    if is_transaction(value) or not is_transaction(steps) or any(step[0] not in _TRANSACTION_STEPS for step in steps):
        return value
    return [[name, [outer_key, inner_key], *rest] for name, inner_key, *rest in steps]


def has_jepsen_independent_tuples(columns: Columns) -> bool:
    """Returns whether the values are [key value] pairs, as in histories from `jepsen.independent`.

    This is decided by looking at the reads. Every read must be invoked with [key nil], and every successful read must
    return a pair. In a history without keys, a read has no argument at all.
    """
    is_read = columns.f == columns.function_code("read")
    if not is_read.any():
        return False
    arguments = columns.value[is_read]
    if not arguments.all():
        return False
    first_items, second_items = columns.values.element_codes()
    results = columns.result[is_read & (columns.type == OK_CODE)]
    is_key_and_nil = (first_items[arguments] >= 0) & (second_items[arguments] == NONE_CODE)
    return bool(np.all(is_key_and_nil) and np.all(first_items[results] >= 0))


def pair_invocations_with_completions(events: NumberedEvents) -> History:
    """Pairs invocations with completions and returns the history. Raises `HistoryError` if the events do not pair up.

    Hand-written examples often have only completions. If the first event is a completion, all events must be
    completions.

    Without invocations, the real-time order is unknown, so all operations are treated as concurrent. Transaction checks
    can still use the order in which each process's operations are listed.
    """
    for line, first_event in events:
        if get_event_process(first_event) != NEMESIS:
            events = chain([(line, first_event)], events)
            break
    else:
        return History(())
    if first_event.get("type") not in TYPES or first_event["type"] == INVOKE:
        return History.paired(events)
    operations = list(History.paired(_insert_invocations(events)))
    _reject_ambiguous_pairs(operations)
    history = History.placed(operations, [_concurrent_interval(op) for op in operations])
    history.warnings = [COMPLETIONS_ONLY_WARNING]
    history.has_only_completions = True
    return history


def _concurrent_interval(op: Op) -> tuple[int, int | None]:
    """Returns a start and an end that make the operation concurrent with all others.

    This is for histories that record only completions, in which the real start times are unknown.
    """
    if op.type == INFO:
        return 0, None
    return 0, 1


def _insert_invocations(completions: NumberedEvents) -> NumberedEvents:
    """Adds the missing invocations to a history that records only completions.

    Each is inserted just before its completion. The history can then be validated and paired like any other.
    """
    first_line = 0
    for line, event in completions:
        if event.get("type") == INVOKE and get_event_process(event) != NEMESIS:
            raise HistoryError(
                f"this is an invocation, but the first event, in line {first_line}, is a completion without one: "
                "expected an invocation before each completion, or only completions",
                line,
            )
        first_line = first_line or line
        f = event.get("f")
        if "f" not in event and is_transaction(event.get("value")):
            f = "txn"
        invocation = {name: value for name, value in event.items() if name not in _COMPLETION_ONLY_FIELDS}
        yield line, {**invocation, "type": INVOKE, "f": f}
        yield line, {**event, "f": f}


def _reject_ambiguous_pairs(operations: list[Op]) -> None:
    """Raises `HistoryError` if a history has no invocations and all its values are two-element lists.

    For example, a read of [1 2] could mean that key 1 holds 2, or that a single register holds the list [1 2]. Only the
    read's invocation would show which: it is [1 nil] in the first case.
    """
    successful = [op for op in operations if op.type == OK and op.key is None and not is_transaction(op.value)]
    if any(op.f == "read" for op in successful) and all(is_two_element_list(op.value) for op in successful):
        raise HistoryError(
            "all values are pairs, and only invocations would show whether they mean [key value]: "
            "add the invocations, or put the keys into a field :key",
            successful[0].line,
        )
