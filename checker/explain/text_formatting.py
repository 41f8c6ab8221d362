"""Formats operations, values and times for use in explanations."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from ..history import FAIL, OK, Op, freeze
from ..models.base import format_frozen_value

MAX_VALUE_LENGTH = 80
_MAX_LISTED = 3
_SECOND_NS = 10**9
_TICKS_BELOW = 1000
"""Times below this, such as 1, 2 and 3, are taken to count steps rather than nanoseconds."""
_CALENDAR_FROM_NS = 10**9 * _SECOND_NS
_CALENDAR_UNTIL_NS = 5 * 10**9 * _SECOND_NS
"""Times that fall between 2001 and 2128 when counted from 1970 are printed as dates in UTC."""
_RETURNS_VALUE = frozenset({"read", "get", "dequeue", "pop", "generate"})
"""These functions take no argument, so they are described by their result."""


def format_value(value: Any, max_length: int = MAX_VALUE_LENGTH) -> str:
    """Formats a value, and shortens it if it is long."""
    return shorten_with_ellipsis(format_frozen_value(freeze(value)), max_length)


def shorten_with_ellipsis(text: str, max_length: int = MAX_VALUE_LENGTH) -> str:
    """Replaces the middle of a long text with an ellipsis."""
    if len(text) <= max_length:
        return text
    half = max_length // 2
    return f"{text[:half]} ... {text[-half:]}"


def capitalize_first(text: str) -> str:
    """Converts the first character to upper case. Unlike `str.capitalize`, this leaves the others unchanged."""
    return text[0].upper() + text[1:]


def describe_request(op: Op) -> str:
    """Describes an operation's request, such as "write 2". For a transaction, also shows the values that it read."""
    if op.f == "cas":
        return f"cas from {format_value(op.value[0])} to {format_value(op.value[1])}"
    if op.f == "txn" and op.type == OK:
        return f"txn {format_value(op.result)}"
    if op.f == "txn":
        return f"txn {format_value(op.value)}"
    if op.f == "append":
        return f"append of {format_value(op.value)}"
    if op.value is None or op.f in {"read", "get", "delete"}:
        return op.f
    return f"{op.f} {format_value(op.value)}"


def describe_op_with_completion_time(op: Op) -> str:
    """Identifies an operation by its completion, such as "write 2 (process 1, completed at 11.870 s)"."""
    if op.returned is None:
        return f"{describe_request(op)} (process {op.process}, invoked {format_invocation_time(op)}, no response)"
    if op.type == FAIL:
        return f"{describe_request(op)} (process {op.process}, failed {format_completion_time(op)})"
    return f"{describe_request(op)} (process {op.process}, completed {format_completion_time(op)})"


def describe_op_with_invocation_time(op: Op) -> str:
    """Identifies an operation by its invocation, such as "write 2 (process 1, invoked at 11.870 s)"."""
    return f"{describe_request(op)} (process {op.process}, invoked {format_invocation_time(op)})"


def describe_op_with_interval(op: Op) -> str:
    """Describes an operation with its result and interval, such as "read 1 (process 1, 0.100 to 0.250 s)"."""
    text = describe_request(op)
    if op.f in _RETURNS_VALUE and op.type == OK:
        text = f"{op.f} {format_value(op.result)}"
    elif op.type == FAIL:
        text = f"refused {text}"
    elif op.type == OK and isinstance(op.result, bool):
        text = f"{text} -> {format_value(op.result)}"

    start = format_invocation_time(op).removeprefix("at ")
    if op.returned is None:
        return f"{text} (process {op.process}, from {start} on, no response)"
    end = format_completion_time(op).removeprefix("at ")
    if end.endswith(" s"):
        start = start.removesuffix(" s")
    elif start.partition(" ")[0] == end.partition(" ")[0]:
        # Shorten "event 3 to event 5" to "events 3 to 5". Likewise, do not repeat the word "time" or the date.
        end = end.partition(" ")[2]
    return f"{text} (process {op.process}, {start.replace('event', 'events')} to {end})"


def describe_response(op: Op) -> str:
    """Returns the start of an explanation, such as "Read by process 1 of key x returned 2 at 11.870 s"."""
    origin = describe_process_and_key(op)
    end = format_completion_time(op)
    if op.type == FAIL and op.f == "cas":
        request = capitalize_first(describe_request(op))
        return f"{request} by {origin} was refused {end}, because it found {format_value(op.error[1])}"
    if op.f in {"dequeue", "pop"} and op.result is None:
        return f"{op.f.capitalize()} by {origin} found nothing {end}"
    if op.f in _RETURNS_VALUE:
        return f"{op.f.capitalize()} by {origin} returned {format_value(op.result)} {end}"
    request = capitalize_first(describe_request(op))
    if op.type != OK:
        return f"{request} by {origin} was sent {end}"
    if isinstance(op.result, bool) and op.f in {"add", "remove", "contains"}:
        return f"{request} by {origin} returned {format_value(op.result)} {end}"
    return f"{request} by {origin} succeeded {end}"


def describe_process_and_key(op: Op) -> str:
    """Returns a phrase that identifies the operation's process and key in an explanation."""
    origin = f"process {op.process}"
    if op.key is not None:
        origin += f" of key {format_key(op)}"
    if op.line is not None and op.invoke_time is not None and op.invoke_index is None:
        # Add the line number so that the user can find the event. The printed time may not match the text in the file,
        # which can use another unit or time zone.
        origin += f" (line {op.line})"
    return origin


def format_key(op: Op) -> str:
    """Formats the operation's key. A string is not quoted."""
    if isinstance(op.key, str):
        return op.key
    return format_value(op.key)


def format_repeat_count(count: int) -> str:
    """Formats a count of repetitions as "once", "2 times" and so on."""
    if count == 1:
        return "once"
    return f"{count} times"


def format_list_of_alternatives(texts: Sequence[str], limit: int = 8) -> str:
    """Joins texts as in "2, 3 or 4". With more than `limit` texts, it ends as in "2, 3 or one of 5 more"."""
    if len(texts) > limit:
        return ", ".join(texts[:limit]) + f" or one of {len(texts) - limit} more"
    if len(texts) == 1:
        return texts[0]
    return ", ".join(texts[:-1]) + f" or {texts[-1]}"


def join_and_truncate_list(texts: Sequence[str]) -> str:
    """Joins texts as in "1, 2, 3 and 5 more"."""
    listed = ", ".join(texts[:_MAX_LISTED])
    if len(texts) > _MAX_LISTED:
        return f"{listed} and {len(texts) - _MAX_LISTED} more"
    return listed


def format_invocation_time(op: Op) -> str:
    """Formats the time of the operation's invocation, such as "at 11.870 s"."""
    return format_event_time(op.invoke_time, op.invoke_index, op.invoked)


def format_completion_time(op: Op) -> str:
    """Formats the time of the operation's completion, such as "at 11.870 s"."""
    return format_event_time(op.return_time, op.return_index, op.returned)


def format_event_time(time_ns: int | None, index: int | None, position: int | None) -> str:
    """Formats the time of an event, such as "at 11.870 s", or "at event 7" if it has no time.

    The time must be precise enough for the user to find the event in the history file. Milliseconds are enough for
    Jepsen and Splitbrain histories, which count from the start of the test. Other histories may use any clock, so their
    times are printed in full.
    """
    if time_ns is None and index is None:
        return f"at event {position}"
    if time_ns is None:
        return f"at event {index}"
    if _CALENDAR_FROM_NS <= time_ns < _CALENDAR_UNTIL_NS:
        seconds, nanoseconds = divmod(int(time_ns), _SECOND_NS)
        return f"at {datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S}.{_format_second_fraction(nanoseconds)}"
    if index is not None and not 0 < time_ns < _TICKS_BELOW:
        return f"at {time_ns / 1e9:.3f} s"
    if abs(time_ns) < _TICKS_BELOW:
        return f"at time {time_ns}"
    seconds, nanoseconds = divmod(abs(int(time_ns)), _SECOND_NS)
    magnitude = f"{seconds}.{_format_second_fraction(nanoseconds)}"
    if time_ns < 0:
        return f"at -{magnitude} s"
    return f"at {magnitude} s"


def _format_second_fraction(nanoseconds: int) -> str:
    """Formats a fraction of a second as three, six or nine digits, using the fewest that lose no precision."""
    return f"{nanoseconds:09d}".removesuffix("000").removesuffix("000")
