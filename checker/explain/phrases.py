"""Operations, values and times in words, as an engineer would write them by hand."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from ..history import FAIL, OK, Op, freeze
from ..models.base import show

LONGEST = 80
_TICKS_BELOW = 1000
"""Times such as 1, 2, 3 count steps rather than nanoseconds."""
_CALENDAR_FROM_NS, _CALENDAR_UNTIL_NS = 10**9 * 10**9, 5 * 10**9 * 10**9
"""Times between 2001 and 2128, if counted from 1970, are printed as dates in UTC."""
_ANSWERING = frozenset({"read", "get", "dequeue", "pop", "generate"})
"""Functions that ask for nothing but an answer."""


def format_value(thing: Any) -> str:
    """A value, cut in the middle where it is long."""
    return shorten(show(freeze(thing)))


def shorten(text: str) -> str:
    """A text without its middle where it is long."""
    return text if len(text) <= LONGEST else f"{text[: LONGEST // 2]} ... {text[-LONGEST // 2 :]}"


def describe_request(op: Op) -> str:
    """What was asked: write 2, cas from 3 to 4, append of 5, read; of a transaction with what it read."""
    if op.f == "cas":
        return f"cas from {format_value(op.value[0])} to {format_value(op.value[1])}"
    if op.f == "txn":
        return f"txn {format_value(op.result if op.type == OK else op.value)}"
    if op.f == "append":
        return f"append of {format_value(op.value)}"
    return op.f if op.value is None or op.f in {"read", "get", "delete"} else f"{op.f} {format_value(op.value)}"


def describe_with_end(op: Op) -> str:
    """The operation with what tells it from others: write 2 (process 1, completed at 11.870 s)."""
    if op.returned is None:
        return f"{describe_request(op)} (process {op.process}, invoked {at_start(op)}, never answered)"
    return f"{describe_request(op)} (process {op.process}, {'failed' if op.type == FAIL else 'completed'} {at_end(op)})"


def describe_with_start(op: Op) -> str:
    """As `named`, with its beginning: write 2 (process 1, invoked at 11.870 s)."""
    return f"{describe_request(op)} (process {op.process}, invoked {at_start(op)})"


def describe_with_interval(op: Op) -> str:
    """The operation with its answer and its whole time: read 1 (process 1, 0.100 to 0.250 s)."""
    what = describe_request(op)
    if op.f in _ANSWERING and op.type == OK:
        what = f"{op.f} {format_value(op.result)}"
    elif op.type == FAIL:
        what = f"refused {what}"
    elif op.type == OK and isinstance(op.result, bool):
        what = f"{what} -> {format_value(op.result)}"
    if op.returned is None:
        return f"{what} (process {op.process}, from {at_start(op).removeprefix('at ')} on, never answered)"
    first, last = (text.removeprefix("at ") for text in (at_start(op), at_end(op)))
    if last.endswith(" s"):
        first = first.removesuffix(" s")
    if first.partition(" ")[0] == last.partition(" ")[0] and not last.endswith(" s"):
        last = last.partition(" ")[2]  # the word "event" or "time", or the day
    span = f"{first.replace('event', 'events')} to {last}"
    return f"{what} (process {op.process}, {span})"


def describe_response(op: Op) -> str:
    """The operation and its answer as the beginning of a sentence."""
    where = f"process {op.process}" + ("" if op.key is None else f" of key {format_key(op)}")
    if op.line is not None and op.invoke_time is not None and op.invoke_index is None:
        where += f" (line {op.line})"  # The file may write its times in another unit or zone.
    if op.type == FAIL and op.f == "cas":
        return f"Cas from {format_value(op.value[0])} to {format_value(op.value[1])} by {where} was refused {at_end(op)}, since it met {format_value(op.error[1])}"
    if op.f in {"dequeue", "pop"} and op.result is None:
        return f"{op.f.capitalize()} by {where} found nothing {at_end(op)}"
    if op.type == OK and isinstance(op.result, bool) and op.f in {"add", "remove", "contains"}:
        return f"{describe_request(op)[0].upper()}{describe_request(op)[1:]} by {where} was answered {format_value(op.result)} {at_end(op)}"
    if op.f in _ANSWERING:
        return f"{op.f.capitalize()} by {where} returned {format_value(op.result)} {at_end(op)}"
    return f"{describe_request(op)[0].upper()}{describe_request(op)[1:]} by {where} {'succeeded' if op.type == OK else 'was sent'} {at_end(op)}"


def format_key(op: Op) -> str:
    """The key, a string without quotes."""
    return op.key if isinstance(op.key, str) else format_value(op.key)


def at_start(op: Op) -> str:
    """Says when the operation was invoked."""
    return at_time(op.invoke_time, op.invoke_index, op.invoked)


def at_end(op: Op) -> str:
    """Says when the operation completed."""
    return at_time(op.return_time, op.return_index, op.returned)


def join_alternatives(texts: Sequence[str], limit: int = 8) -> str:
    """2, or 2 or 3, or 2, 3 or 4; cut where there are many."""
    if len(texts) > limit:
        return ", ".join(texts[:limit]) + f" or one of {len(texts) - limit} more"
    return texts[0] if len(texts) == 1 else ", ".join(texts[:-1]) + f" or {texts[-1]}"


def at_time(time_ns: int | None, index: int | None, position: int | None) -> str:
    """Prints a time so that the reader can find the event in the file.

    Recorders that number their events, such as Jepsen and our runs, count nanoseconds from the start of the test, and
    milliseconds are enough. Other files may have any clock, so every digit is printed.
    """
    if time_ns is None:
        return f"at event {position if index is None else index}"
    if _CALENDAR_FROM_NS <= time_ns < _CALENDAR_UNTIL_NS:
        seconds, nanoseconds = divmod(int(time_ns), 10**9)
        return f"at {datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S}.{_fraction(nanoseconds)}"
    if index is not None and not 0 < time_ns < _TICKS_BELOW:
        return f"at {time_ns / 1e9:.3f} s"
    if abs(time_ns) < _TICKS_BELOW:
        return f"at time {time_ns}"
    seconds, nanoseconds = divmod(abs(int(time_ns)), 10**9)
    return f"at {'-' if time_ns < 0 else ''}{seconds}.{_fraction(nanoseconds)} s"


def _fraction(nanoseconds: int) -> str:
    """Returns three, six or nine digits, as many as the fraction of a second needs."""
    return f"{nanoseconds:09d}".removesuffix("000").removesuffix("000")
