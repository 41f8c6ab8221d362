"""Detects timestamps that contradict the order of the events, and can sort a history by its timestamps.

Either may be right. Clocks differ between machines, and then the order of the events counts. But the events may also
have been logged out of order, for example one client after another, and then only the timestamps show the real order.
"""

from __future__ import annotations

import numpy as np

from .history import History, HistoryError
from .history_columns import INFO_CODE, NEVER, UNKNOWN, Columns


class TimestampMonitor:
    """Watches a stream of events, and adds a message to `warnings` when a timestamp is lower than the previous one.

    Only the first such timestamp is reported, because skewed clocks or concatenated files would cause a flood of
    warnings.
    """

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self._previous_time: float | None = None

    def observe(self, time: float | None, line: int | None) -> None:
        """Records the timestamp of the next event, in nanoseconds, or None if the event has none."""
        if time is None or time == UNKNOWN or self.warnings:
            return
        if self._previous_time is not None and time < self._previous_time:
            location = ""
            if line is not None:
                location = f" at line {line}"
            self.warnings.append(_format_warning(location, time, self._previous_time))
        self._previous_time = time


def collect_backwards_timestamp_warnings(columns: Columns) -> list[str]:
    """Returns a list with one warning about the first timestamp that goes backwards, or an empty list if none does.

    The completions of indeterminate operations are not examined, because their position in the history is not stored.
    """
    # These arrays have one entry per event: first all invocations, then all completions.
    completed_rows = np.flatnonzero(columns.returned < NEVER)
    positions = np.concatenate([columns.invoked, columns.returned[completed_rows]])
    times = np.concatenate([columns.invoke_time, columns.return_time[completed_rows]])

    order = np.argsort(positions, kind="stable")
    del positions  # A long history's peak of memory is here.
    if UNKNOWN in times:
        order = order[times[order] != UNKNOWN]
    ordered_times = times[order]
    decreases = np.flatnonzero(ordered_times[1:] < ordered_times[:-1])
    if not len(decreases):
        return []
    previous_event, event = order[decreases[0]], order[decreases[0] + 1]
    # Only invocations have a stored line number, so a completion is reported by the line of its invocation.
    rows = np.concatenate([np.arange(len(columns)), completed_rows])
    line = int(columns.line[rows[event]])
    if line == UNKNOWN:
        location = ""
    elif event < len(columns):
        location = f" at line {line}"
    else:
        location = f" at the end of line {line}'s operation"
    return [_format_warning(location, int(times[event]), int(times[previous_event]))]


def can_order_by_time(columns: Columns) -> bool:
    """Checks whether every event has a timestamp."""
    is_completed = columns.type != INFO_CODE
    return bool(np.all(columns.invoke_time != UNKNOWN) and np.all(columns.return_time[is_completed] != UNKNOWN))


def reorder_by_time(history: History) -> History:
    """Returns the history ordered by its timestamps. Raises `HistoryError` if an event has none."""
    operations = list(history)
    for op in operations:
        if op.invoke_time is None or (op.returned is not None and op.return_time is None):
            raise HistoryError(f"{op.f} of process {op.process} has no time: every event needs one", op.line)
    return History.from_intervals(operations).with_notes_of(history)


def _format_warning(location: str, time: float, previous_time: float) -> str:
    return (
        f"times go back{location} (t={time} after t={previous_time}): the order of the events counts, not their times"
    )
