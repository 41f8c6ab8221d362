"""Converts times to integer nanoseconds. A time may be a number in any unit, a date with a time, or a time of day.

A history may mix Unix timestamps in different units, because its clients may be written in different languages. So the
unit of each Unix timestamp is inferred from its size. Numbers that are not Unix timestamps must all use the same unit.

No digits are dropped, so events keep their order.
"""

from __future__ import annotations

import math
import re
import unicodedata
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal, InvalidOperation
from enum import StrEnum
from functools import cache
from itertools import chain, islice
from types import ModuleType
from typing import Any, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from ...history import History, HistoryError
from ...history_columns import NEVER, UNKNOWN
from ...timestamp_order import can_order_by_time
from ...value_interning import Integers
from ..input_limits import exempt_from_memory_budget
from ..reader_helpers import NumberedEvents, TruncatedInputError
from .cell_parsing import CellError, parse_scientific_notation, strip_and_lowercase_cell

_MICROSECOND = 1_000
_MILLISECOND = 1_000_000
_SECOND = 1_000_000_000
UNITS = {
    "ns": 1,
    "us": _MICROSECOND,
    "\N{GREEK SMALL LETTER MU}s": _MICROSECOND,  # NFKC normalization turns the micro sign into this letter
    "ms": _MILLISECOND,
    "s": _SECOND,
    "sec": _SECOND,
    "nanoseconds": 1,
    "microseconds": _MICROSECOND,
    "milliseconds": _MILLISECOND,
    "seconds": _SECOND,
}
"""The length in nanoseconds of each unit that may appear in a column name."""
JAVASCRIPT_NEVER = 2**53 - 1
LOOKAHEAD_EVENTS = 1000
"""The time unit of a history is inferred from this many events."""

_CLOCK_TIME = re.compile(r"(?P<day>\d{4}([-/])\d\d\2\d\d[T ])?\d\d:\d\d:\d\d([.,]\d{1,9})?(?(day)(Z|[+-]\d\d:?\d\d)?)")
_THOUSANDS_WITH_POINT = re.compile(r"[1-9]\d{0,2}\.\d{3}")
_MAY_MEAN_NEVER = re.compile(r"\s*(9[.,]?(223|007)|1[.,]?844|[+#]*inf)", re.IGNORECASE)

_EPOCH_RANGE_SECONDS = (1_260_000_000, 2_200_000_000)
"""A number is assumed to be a Unix timestamp if it falls into this range, the years 2009 to 2039, in some unit."""
_EPOCH_RANGE_BOUNDS = [bound * 1000**power for power in range(4) for bound in _EPOCH_RANGE_SECONDS]
"""The bounds of `_EPOCH_RANGE_SECONDS` in seconds, milliseconds, microseconds and nanoseconds, in ascending order."""
_EPOCH_UNITS_NS = np.array([0, _SECOND, 0, _MILLISECOND, 0, _MICROSECOND, 0, 1, 0])
"""The time unit, in nanoseconds, for each interval before, between and after the `_EPOCH_RANGE_BOUNDS`.

0 means that a number in this interval is not a Unix timestamp.
"""

_MIN_PLAUSIBLE_INTERVAL_NS = 10_000
"""No real store produces events at shorter average intervals, so such times cannot be in nanoseconds."""
_MAX_PLAUSIBLE_INTERVAL_SECONDS = 10
"""If events would be further apart than this on average, their times are not in seconds."""
_MAX_COUNTER_STEP = 4
"""Integers that grow by at most this much per event are a counter, not a clock."""


class TimestampKind(StrEnum):
    """The notation of a time, such as a number or a date. Only times in the same notation can be compared.

    The strings below appear in error messages.
    """

    NUMBER = "numbers"
    TIME_OF_DAY = "times of day"
    LOCAL = "local times"
    WITH_ZONE = "times with a zone"


Timestamp: TypeAlias = tuple[TimestampKind, Decimal]
"""A parsed time. The number is in an unknown unit for `TimestampKind.NUMBER`, and otherwise in nanoseconds."""


class TimeUnit(NamedTuple):
    """The unit of a history's numeric times, such as milliseconds.

    `nanoseconds` is the length of the unit. It is None for Unix timestamps, whose unit is inferred separately for each
    number.

    If the unit is only a guess, `guessed_name` holds its name for a warning to the user.
    """

    nanoseconds: int | None = 1
    guessed_name: str | None = None

    def convert(self, number: Decimal | int) -> int:
        """Converts a time to nanoseconds.

        Raises `CellError` if the history uses Unix timestamps, but this number is not a plausible one.
        """
        unit_ns = self.nanoseconds or int(_EPOCH_UNITS_NS[bisect_right(_EPOCH_RANGE_BOUNDS, number)])
        if not unit_ns:
            raise CellError(f"the time {number} can't be compared with the others, which count from 1970")
        return int(number * unit_ns)

    def warnings(self) -> list[str]:
        if self.guessed_name is None:
            return []
        return [f"the times name no unit: {self.guessed_name} were assumed, which matters only for messages and expiry"]


def _epoch_units_ns(numbers: npt.NDArray[Any]) -> Integers:
    """Guesses the unit of each Unix timestamp from its size, and returns an array of the units in nanoseconds.

    For example, 1,700,000,000 is in seconds, so its entry is 10**9. The entry is 0 for a number that is not a plausible
    Unix timestamp in any unit.
    """
    return _EPOCH_UNITS_NS[np.searchsorted(_EPOCH_RANGE_BOUNDS, numbers, side="right")]


def infer_time_unit(numbers: npt.NDArray[Any], *, has_decimal_point: bool = False) -> TimeUnit:
    """Guesses the unit of numeric times. Set `has_decimal_point` if some time was written like 1.5 or 2.0.

    - Unix timestamps are recognized by their size.
    - Other times with fractions are taken as seconds. If that puts the events implausibly far apart, they are taken as
      milliseconds.
    - Other integers are taken as nanoseconds. If that puts the events implausibly close together, they may be taken as
      milliseconds.
    """
    mean_interval = (numbers.max() - numbers.min()) / len(numbers)
    could_be_seconds = mean_interval < _MAX_PLAUSIBLE_INTERVAL_SECONDS
    too_fast_for_nanoseconds = mean_interval < _MIN_PLAUSIBLE_INTERVAL_NS
    # Times with a decimal point, such as 1.25, are usually seconds. But if they all end in ".0", they may be integers
    # in another unit that were printed as floats. In that case, trust the decimal point only if the gaps between events
    # would be plausible in seconds.
    is_fractional = has_decimal_point and bool(could_be_seconds or np.any(numbers % 1))

    epoch_units = set(np.unique(_epoch_units_ns(numbers)).tolist())
    if 0 not in epoch_units:
        # The numbers look like Unix times, but they could also be nanoseconds since boot. For example, 1,700,000,000 is
        # either a date in 2023 or 1.7 s of uptime.
        #
        # Treat them as Unix times in any of these cases:
        # - They look like Unix times in several units, such as seconds and milliseconds.
        # - They are as large as Unix times in microseconds, which would mean an uptime of two weeks or more.
        # - They have fractions.
        # - Read as nanoseconds, they would put the events implausibly close together.
        is_unambiguous = len(epoch_units) > 1 or epoch_units <= {_MICROSECOND, 1}
        if is_unambiguous or is_fractional or too_fast_for_nanoseconds:
            return TimeUnit(nanoseconds=None)
    if is_fractional and could_be_seconds:
        # A time such as 1.25 could be in seconds or milliseconds. Assume seconds, and warn the user about the guess.
        # Skip the warning if milliseconds are ruled out because they would imply too many events per second.
        if mean_interval * _MILLISECOND < _MIN_PLAUSIBLE_INTERVAL_NS:
            return TimeUnit(_SECOND)
        return TimeUnit(_SECOND, "seconds")
    if is_fractional or (too_fast_for_nanoseconds and mean_interval > _MAX_COUNTER_STEP and numbers.max() < _SECOND):
        return TimeUnit(_MILLISECOND, "milliseconds")
    return TimeUnit()


def _infer_timestamp_unit(timestamps: Iterable[Timestamp]) -> TimeUnit:
    numbers = _extract_numeric_times(timestamps)
    if not numbers:
        return TimeUnit()
    has_decimal_point = any(_count_decimal_places(number) > 0 for number in numbers)
    return infer_time_unit(np.array(numbers, dtype=float), has_decimal_point=has_decimal_point)


def _extract_numeric_times(timestamps: Iterable[Timestamp | None]) -> list[Decimal]:
    return [number for kind, number in filter(None, timestamps) if kind == TimestampKind.NUMBER]


def _count_decimal_places(number: Decimal) -> int:
    return -int(number.as_tuple().exponent)


def convert_time_columns_to_ns(
    columns: Sequence[Sequence[Timestamp | None]], units_ns: Sequence[int | None]
) -> tuple[list[list[int | None]], TimeUnit]:
    """Converts time columns to nanoseconds. Returns the converted columns and the inferred unit.

    `units_ns` has the unit that each column's header states, or None if the unit must be inferred. Raises `CellError`
    if the times cannot be compared with each other.
    """
    timestamps = [timestamp for timestamp in chain.from_iterable(columns) if timestamp is not None]
    kinds = {kind for kind, _ in timestamps}
    if len(kinds) > 1:
        raise CellError(f"times that can't be compared: {' and '.join(sorted(kinds))}")
    inferred_unit = TimeUnit()
    if None in units_ns:
        if set(units_ns) != {None}:
            raise CellError("times that can't be compared: one column names its unit, another does not")
        inferred_unit = _infer_timestamp_unit(timestamps)
    converted_columns = []
    for column, unit_ns in zip(columns, units_ns, strict=True):
        unit = inferred_unit
        if unit_ns and kinds == {TimestampKind.NUMBER}:
            unit = TimeUnit(unit_ns)
        converted_columns.append([None if timestamp is None else unit.convert(timestamp[1]) for timestamp in column])
    return converted_columns, inferred_unit


def convert_digit_columns_to_ns(
    columns: Iterable[Sequence[Any]], units_ns: Sequence[int | None]
) -> tuple[list[list[int | None]], TimeUnit] | None:
    """A shortcut for `convert_time_columns_to_ns`. Returns None unless all cells are digits, and nothing is wrong."""
    numbers_by_column: list[list[int | None]] = []
    for cells in columns:
        if set(map(type, cells)) != {str} or not (text := "".join(cells)).isascii() or not text.isdigit():
            return None
        if max(map(len, cells)) > len(str(NEVER)):
            return None
        numbers_by_column.append([int(cell) if cell else None for cell in cells])
    known = [number for numbers in numbers_by_column for number in numbers if number is not None]
    if len({unit_ns is None for unit_ns in units_ns}) > 1 or max(known) >= NEVER or JAVASCRIPT_NEVER in known:
        return None
    inferred_unit = infer_time_unit(np.array(known, dtype=float)) if None in units_ns else TimeUnit()
    for numbers, unit_ns in zip(numbers_by_column, units_ns, strict=True):
        unit = TimeUnit(unit_ns) if unit_ns else inferred_unit
        if unit.nanoseconds != 1:
            numbers[:] = [None if number is None else unit.convert(number) for number in numbers]
    return numbers_by_column, inferred_unit


def reject_thousands_separators(timestamps: Iterable[Timestamp | None]) -> None:
    """Raises `CellError` if the times seem to use a point as a thousands separator.

    For example, in a column with 999 and 1.500, the second time may mean 1500 or 1.5. The error is raised if some
    numbers have exactly three decimals and all others have none.
    """
    numbers = _extract_numeric_times(timestamps)
    if set(map(_count_decimal_places, numbers)) == {0, 3}:
        example = next(number for number in numbers if _count_decimal_places(number) == 3)
        raise CellError(
            f"{example} may mean {str(example).replace('.', '')} or a fraction: write times without thousands "
            "separators, or all with the same number of digits"
        )


def find_time_with_possible_thousands_separator(cells: Iterable[Any]) -> str | None:
    """Checks whether all times are written like 1.500, which may mean either 1.5 or 1500.

    If so, returns the first time, as an example to show to the user. Otherwise returns None.
    """
    texts = [
        str(cell).strip() for cell in cells if strip_and_lowercase_cell(cell) and not is_never_returned_sentinel(cell)
    ]
    if texts and all(map(_THOUSANDS_WITH_POINT.fullmatch, texts)):
        return texts[0]
    return None


def is_never_returned_sentinel(end_time: Any) -> bool:
    """Returns whether an end time is a placeholder for "never returned", such as Go's `math.MaxInt64`."""
    if isinstance(end_time, str):
        if not _MAY_MEAN_NEVER.match(end_time):
            return False
        try:
            end_time = float(end_time.replace(",", ".").strip("# "))
        except ValueError:
            return False
    if not isinstance(end_time, int | float):
        return False
    # If an operation never returned, test clients record its end time as infinity or as their largest integer. That is
    # 2**53 - 1 in JavaScript, and about 2**63 or 2**64 elsewhere. Also accept numbers close to 2**63 and 2**64, because
    # floats and spreadsheets round them.
    return end_time in {math.inf, JAVASCRIPT_NEVER} or any(
        0.999999 * limit < end_time < 1.000001 * limit for limit in (2**63, 2**64)
    )


def parse_timestamp(cell: Any) -> Timestamp:
    """Parses a number, a date with a time, or a time of day. Raises `CellError` if the text is none of these."""
    if isinstance(cell, datetime | date | time | timedelta):
        return _from_datetime_object(cell)
    text = unicodedata.normalize("NFKC", str(cell)).strip()
    try:
        number = None
        if isinstance(cell, str):
            number = parse_scientific_notation(text)
        number = number or Decimal(text)
        if number.is_finite():
            return TimestampKind.NUMBER, number
    except InvalidOperation:
        pass
    try:
        return _parse_clock_time(text)
    except ValueError:
        raise CellError(
            f"{text!r} is not a time: expected a number with a decimal point, or a time with seconds such as "
            "2024-01-31 12:00:05.250"
        ) from None


def _parse_clock_time(text: str) -> Timestamp:
    """Parses an ISO 8601 time with an optional date. Raises `ValueError` if the text has another format."""
    match = _CLOCK_TIME.fullmatch(text)
    if match is None:
        raise ValueError(text)
    # pandas would guess at other formats, such as 01/02/2024, so it gets only those of the pattern.
    day = "" if match["day"] else "1970-01-01 "
    moment = _import_pandas().Timestamp(day + text.replace(",", ".").replace("/", "-"))
    kind, nanoseconds = _from_datetime_object(moment)
    return TimestampKind.TIME_OF_DAY if day else kind, nanoseconds


@cache
def _import_pandas() -> ModuleType:
    """Unlike `datetime`, pandas keeps nanoseconds. It is slow to import, and most histories have no dates."""
    with exempt_from_memory_budget():
        import pandas as pd
    return pd


def _from_datetime_object(value: datetime | date | time | timedelta) -> Timestamp:
    if isinstance(value, timedelta):
        kind = TimestampKind.TIME_OF_DAY
        elapsed = value
    elif isinstance(value, time):
        kind = TimestampKind.TIME_OF_DAY
        elapsed = datetime.combine(date.min, value) - datetime.min  # noqa: DTZ901 - only the difference is used
    elif not isinstance(value, datetime):
        raise CellError(f"{value} is a date without a time")
    elif value.tzinfo is None:
        kind = TimestampKind.LOCAL
        elapsed = value - datetime(1970, 1, 1)  # noqa: DTZ001 - the value has no zone either
    else:
        kind = TimestampKind.WITH_ZONE
        elapsed = value - datetime(1970, 1, 1, tzinfo=UTC)
    extra_nanoseconds = getattr(value, "nanosecond", 0)  # A pandas Timestamp is more precise than a datetime.
    return kind, Decimal(elapsed // timedelta(microseconds=1) * _MICROSECOND + extra_nanoseconds)


class LateFractionError(Exception):
    """Tells the caller to read the history again, because the time unit may have been guessed wrongly.

    The unit is normally guessed from the first events only. If their times are all integers, the guess may be
    nanoseconds. A later time such as 2.5 suggests seconds instead. The caller must then guess from all events.
    """


class EventTimes:
    """Converts event times such as 1.25 or "12:00:01" to integer nanoseconds while a history is being read.

    This class does not convert a history whose times are all integers. `scale_to_nanoseconds` does that later.
    """

    def __init__(self, events: NumberedEvents, lookahead: int | None = LOOKAHEAD_EVENTS) -> None:
        """Infers the time unit from the first `lookahead` events, or from all events if `lookahead` is None.

        This consumes the iterator `events`.
        """
        raw_times = []
        timestamps = []
        # Errors are ignored here, because they are raised again with a line number when the history itself is read.
        with suppress(HistoryError, TruncatedInputError, ValueError, RecursionError):
            for _, event in islice(events, lookahead):
                raw_time = _event_time(event)
                if raw_time is not None:
                    raw_times.append(raw_time)
        with suppress(HistoryError, ValueError):
            for raw_time in raw_times:
                timestamps.append(parse_timestamp(raw_time))
        self.all_integers = all(type(raw_time) is int for raw_time in raw_times)
        self._kind = TimestampKind.NUMBER
        if timestamps:
            self._kind, _ = timestamps[0]
        self._unit = TimeUnit()
        if not self.all_integers:
            self._unit = _infer_timestamp_unit(timestamps)
        self.warnings = self._unit.warnings()

    def convert_events(self, events: NumberedEvents) -> NumberedEvents:
        """Yields the events with their time converted to nanoseconds in the field `t`.

        Raises `HistoryError` if the history mixes kinds of time, such as dates and numbers. Raises `LateFractionError`
        if the first events had only integer times, but a later time has a fraction.
        """
        for line, event in events:
            raw_time = _event_time(event)
            if raw_time is None or (self.all_integers and type(raw_time) is int):  # This is the common case.
                yield line, event
                continue
            try:
                kind, number = parse_timestamp(raw_time)
                time_ns = self._unit.convert(number)
            except CellError as error:
                raise HistoryError(str(error), line) from None
            if self.all_integers and kind == TimestampKind.NUMBER:
                raise LateFractionError
            if kind != self._kind:
                raise HistoryError(
                    f"the time {raw_time} can't be compared with the first ones: write all in one way", line
                )
            yield line, {**event, "t": time_ns}


def _event_time(event: dict[str, Any]) -> Any:
    return event.get("t", event.get("time"))


def scale_to_nanoseconds(history: History, *, may_guess: bool = True) -> History:
    """Infers the unit of a history's integer times and converts them to nanoseconds.

    Histories from Jepsen and Splitbrain already use nanoseconds, and are returned unchanged. They are recognized by the
    `index` field of their events. Without `may_guess`, only Unix timestamps that cannot be nanoseconds are converted.
    """
    columns = history.columns
    if not len(columns) or history.kept or np.any(columns.invoke_index != UNKNOWN) or not can_order_by_time(columns):
        return history
    times = np.concatenate([columns.invoke_time, columns.return_time[columns.return_time != UNKNOWN]])
    unit = infer_time_unit(times)
    is_evident = unit.nanoseconds is None and np.ptp(times) < _MIN_PLAUSIBLE_INTERVAL_NS * len(times)
    if unit.nanoseconds == 1 or not (may_guess or is_evident):
        return history
    columns.invoke_time = _scale_column(columns.invoke_time, unit)
    columns.return_time = _scale_column(columns.return_time, unit)
    history = History.of_columns(columns).with_notes_of(history)
    history.warnings += unit.warnings()
    return history


def _scale_column(times: Integers, unit: TimeUnit) -> Integers:
    return np.where(times == UNKNOWN, UNKNOWN, times * (unit.nanoseconds or _epoch_units_ns(times)))
