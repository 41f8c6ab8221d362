"""Times as people and programs write them, in whole nanoseconds: numbers of any unit, dates, times of day.

Numbers since 1970 show their unit by their size, each by itself: clients in several languages have several. All others are read with one
unit. No digit is cut off: two events that follow each other keep their order.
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
from itertools import islice
from typing import Any, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from ...columns import UNKNOWN
from ...history import History, HistoryError
from ...timestamp_order import can_order_by_time
from ...values import Integers
from ..reading import NumberedEvents, TornError
from .cells import CellError, normalize_cell, parse_scientific

UNITS = {"ns": 1, "us": 1_000, "µs": 1_000, "ms": 1_000_000, "s": 1_000_000_000, "sec": 1_000_000_000}
"""Nanoseconds by the units that names of columns have."""
for _short, _long in (("ns", "nanoseconds"), ("us", "microseconds"), ("ms", "milliseconds"), ("s", "seconds")):
    UNITS[_long] = UNITS[_short]
_CLOCK = re.compile(r"(?P<day>\d{4}([-/])\d\d\2\d\d[T ])?\d\d:\d\d:\d\d([.,]\d{1,9})?(?(day)(Z|[+-]\d\d:?\d\d)?)")
_THOUSANDS = re.compile(r"[1-9]\d{0,2}\.\d{3}")
_MAY_MEAN_NEVER = re.compile(r"\s*(9[.,]?(223|007)|1[.,]?844|[+#]*inf)", re.IGNORECASE)
_SINCE_1970 = [second * 1000**power for power in range(4) for second in (1_260_000_000, 2_200_000_000)]
"""Where the years 2009 to 2039 begin and end in seconds, milliseconds, microseconds and nanoseconds: a number in them counts from 1970."""
_SHOWN = np.array([0, UNITS["s"], 0, UNITS["ms"], 0, UNITS["us"], 0, UNITS["ns"], 0])
"""The units between these numbers; 0: none."""
_FASTEST = 10_000
"""Events that follow each other faster than in so many nanoseconds are not those of a store: the unit is another one."""
_SLOWEST = 10
"""Events that follow each other slower than in so many seconds are not counted in seconds."""
_COUNTED = 4
"""Whole numbers that grow by no more than this from event to event count the events."""

Timestamp: TypeAlias = tuple[str, Decimal]
"""A time of some kind: a plain number, or nanoseconds of a clock."""
_NUMBERS = "numbers"


class TimeUnit(NamedTuple):
    """How many nanoseconds 1 is in times that name no unit; `guess` is the name of the unit where it may be another one.

    0: all count from 1970, and each shows its own unit.
    """

    nanoseconds: int = 1
    guess: str = ""

    def of(self, number: Decimal) -> int:
        """A time in nanoseconds. Raises `CellError` for one that does not count from 1970 as the others do."""
        unit = self.nanoseconds or int(_SHOWN[bisect_right(_SINCE_1970, number)])
        if not unit:
            raise CellError(f"the time {number} can't be compared with the others, which count from 1970")
        return int(number * unit)

    def warnings(self) -> list[str]:
        if not self.guess:
            return []
        return [f"the times name no unit: {self.guess} were assumed, which matters only for times in messages"]


def _shown(numbers: npt.NDArray[Any]) -> Integers:
    """The unit that each of these shows as a time since 1970; 0: none."""
    return _SHOWN[np.searchsorted(_SINCE_1970, numbers, side="right")]


def infer_unit(numbers: npt.NDArray[Any], *, pointed: bool = False) -> TimeUnit:
    """The unit of times that are plain numbers; `pointed`: some are written with a decimal point.

    Times since 1970 show it by their size. Others are seconds if any of them has a fraction, and else nanoseconds, unless events would
    then follow each other at a speed that is none of a store.
    """
    interval = (numbers.max() - numbers.min()) / len(numbers)
    fractions = pointed and bool(interval < _SLOWEST or np.any(numbers % 1))  # 1.0 and 2.0 are seconds, too
    shown = {*np.unique(_shown(numbers)).tolist()}
    # One unit alone may also be the nanoseconds of a machine that has just started; microseconds would be those of one that has run for weeks.
    if 0 not in shown and (fractions or interval < _FASTEST or len(shown) > 1 or shown <= {UNITS["us"], UNITS["ns"]}):
        return TimeUnit(0)
    if fractions and interval < _SLOWEST:
        return TimeUnit(UNITS["s"], "" if interval * UNITS["ms"] < _FASTEST else "seconds")
    slow = _COUNTED < interval < _FASTEST and numbers.max() < UNITS["s"]
    return TimeUnit(UNITS["ms"], "milliseconds") if fractions or slow else TimeUnit()


def _tick_of(moments: Sequence[Timestamp]) -> TimeUnit:
    numbers = [number for kind, number in moments if kind == _NUMBERS]
    if not numbers:
        return TimeUnit()
    pointed = any(int(number.as_tuple().exponent) < 0 for number in numbers)
    return infer_unit(np.array(numbers, dtype=float), pointed=pointed)


def to_nanoseconds(
    columns: Sequence[Sequence[Timestamp | None]], units: Sequence[int | None]
) -> tuple[list[list[int | None]], TimeUnit]:
    """The times in some columns as nanoseconds, so that they can be compared; `units` are what the names of the columns say.

    Also the unit that numbers without one have. Raises `CellError`.
    """
    moments = [moment for column in columns for moment in column if moment is not None]
    kinds = {kind for kind, _ in moments}
    if len(kinds) > 1 or (None in units and set(units) != {None}):
        what = " and ".join(sorted(kinds)) if len(kinds) > 1 else "one column names its unit, another does not"
        raise CellError(f"times that can't be compared: {what}")
    tick = _tick_of(moments) if None in units else TimeUnit()
    ticks = [TimeUnit(unit) if unit and kinds == {_NUMBERS} else tick for unit in units]
    return [
        [None if moment is None else each.of(moment[1]) for moment in column]
        for column, each in zip(columns, ticks, strict=True)
    ], tick


def refuse_separators(moments: Iterable[Timestamp | None]) -> None:
    """Raises `CellError` where one number in a text has three digits behind its point, and all others have no point."""
    numbers = [moment[1] for moment in moments if moment is not None and moment[0] == _NUMBERS]
    digits = {-int(number.as_tuple().exponent) for number in numbers}
    if 3 in digits and digits - {3} == {0}:
        number = next(number for number in numbers if number.as_tuple().exponent == -3)
        raise CellError(
            f"{number} may mean {str(number).replace('.', '')} or a fraction: write times without separators of thousands, or all "
            "with the same number of digits"
        )


def thousands_point_example(cells: Iterable[Any]) -> str | None:
    """Returns the first time if all are written like 1.500, so that their points may separate thousands."""
    texts = [str(cell).strip() for cell in cells if normalize_cell(cell) and not means_never(cell)]
    return texts[0] if texts and all(map(_THOUSANDS.fullmatch, texts)) else None


def means_never(end: Any) -> bool:
    """Recognizes the end times that recorders give an operation that never returned, such as Go's `math.MaxInt64`."""
    if isinstance(end, str):
        if not _MAY_MEAN_NEVER.match(end):
            return False
        try:
            end = float(end.replace(",", ".").strip("# "))
        except ValueError:
            return False
    if not isinstance(end, int | float):
        return False
    # Floats and spreadsheets keep only the first digits of the 64-bit limits.
    return end in {math.inf, 2**53 - 1} or any(0.999999 * limit < end < 1.000001 * limit for limit in (2**63, 2**64))


def parse_timestamp(cell: Any) -> Timestamp:
    """The time in a cell. Raises `CellError`."""
    if isinstance(cell, datetime | date | time | timedelta):
        return _of_clock(cell)
    text = unicodedata.normalize("NFKC", str(cell)).strip()
    try:
        number = (parse_scientific(text) if isinstance(cell, str) else None) or Decimal(text)
        if number.is_finite():
            return _NUMBERS, number
    except InvalidOperation:
        pass
    match = _CLOCK.fullmatch(text)
    fraction = re.search(r"[.,](\d+)", text)
    plain = re.sub(r"[.,]\d+", "", text).replace("/", "-")
    try:
        if match is None:
            raise ValueError
        kind, number = _of_clock(datetime.fromisoformat(plain) if match["day"] else time.fromisoformat(plain))
    except ValueError:
        raise CellError(
            f"{text!r} is not a time: expected a number with a decimal point, or a time with seconds such as 2024-01-31 12:00:05.250"
        ) from None
    return kind, number + (0 if fraction is None else int(fraction[1].ljust(9, "0")))


def _of_clock(moment: datetime | date | time | timedelta) -> Timestamp:
    kind, span = "times of day", moment
    if isinstance(moment, time):
        span = datetime.combine(date.min, moment) - datetime.min  # noqa: DTZ901 - only the difference counts
    elif isinstance(moment, datetime):
        kind = "local times" if moment.tzinfo is None else "times with a zone"
        span = moment - datetime(1970, 1, 1, tzinfo=moment.tzinfo and UTC)
    if not isinstance(span, timedelta):
        raise CellError(f"{moment} is a date without a time")
    below = getattr(moment, "nanosecond", 0)  # those of pandas have more digits
    return kind, Decimal(span // timedelta(microseconds=1) * 1000 + below)


LOOKAHEAD_EVENTS = 1000
"""So many events show which unit the times of a history have."""


class LateFractionError(Exception):
    """The first times are whole numbers, and a later one is not: only all of them show the unit."""


class EventTimes:
    """Gives events their times as whole nanoseconds if some are fractions or texts; whole numbers alone stay as they are (`settled`)."""

    def __init__(self, events: NumberedEvents, ahead: int | None = LOOKAHEAD_EVENTS) -> None:
        """Looks at so many of these events (None: all), which are read once more for the history itself."""
        given: list[Any] = []
        moments: list[Timestamp] = []
        with suppress(HistoryError, TornError, ValueError, RecursionError):  # it will be raised again
            given += (time for _, event in islice(events, ahead) if (time := _time_in(event)) is not None)
            moments += map(parse_timestamp, given)
        self.whole = all(type(time) is int for time in given)
        self._kind = moments[0][0] if moments else _NUMBERS
        self._tick = TimeUnit() if self.whole else _tick_of(moments)
        self.warnings = self._tick.warnings()

    def read(self, events: NumberedEvents) -> NumberedEvents:
        """The events with their times. Raises `HistoryError` for one that can't be compared with the others, `LateFractionError`."""
        for line, event in events:
            given = _time_in(event)
            if given is None or (self.whole and type(given) is int):  # as nearly always
                yield line, event
                continue
            try:
                kind, number = parse_timestamp(given)
                time = self._tick.of(number)
            except CellError as error:
                raise HistoryError(str(error), line) from None
            if self.whole and kind == _NUMBERS:
                raise LateFractionError
            if kind != self._kind:
                raise HistoryError(
                    f"the time {given} can't be compared with the first ones: write all in one way", line
                )
            yield line, {**event, "t": time}


def _time_in(event: dict[str, Any]) -> Any:
    return event.get("t", event.get("time"))


def scale_to_nanoseconds(history: History) -> History:
    """The same history, its whole numbers as nanoseconds if they are none and nobody numbered the events.

    Recorders that number the events, as Jepsen's and ours do, write nanoseconds.
    """
    columns = history.columns
    if not len(columns) or history.kept or not can_order_by_time(columns):
        return history
    times = np.concatenate([columns.invoke_time, columns.return_time[columns.return_time != UNKNOWN]])
    tick = infer_unit(times)
    if tick.nanoseconds != 1:
        for name in ("invoke_time", "return_time"):
            column = getattr(columns, name)
            setattr(columns, name, np.where(column == UNKNOWN, UNKNOWN, column * (tick.nanoseconds or _shown(column))))
        history = History.of_columns(columns).with_notes_of(history)
        history.warnings += tick.warnings()
    return history
