"""Decides whether a history with only completions is valid whenever its operations began.

Such a history is checked as if all operations had run concurrently, so a violation in it is certain. A valid verdict
is certain only if it also holds in the strictest case, in which each operation began just before its completion.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from .history import INFO, History, Op

STARTS_MATTER = (
    "it has only completions, and is valid only if some operations began before an earlier one had completed: "
    "record an invocation for each operation"
)
STARTS_MAY_MATTER = (
    "it has only completions, and is valid if all operations ran concurrently; the check of operations that ran one "
    "after another was not decided"
)


def iter_sequential_histories(history: History) -> Iterator[History]:
    """Yields the operations one after another: as listed, and by their times if these give another order."""
    listed = list(history)
    yield _place_in_sequence(listed)
    if all(op.return_time is not None for op in listed if op.type != INFO):
        # An indeterminate operation without a time stays behind the one that is listed before it.
        times: list[int] = []
        for op in listed:
            times.append(op.return_time if op.return_time is not None else max(times[-1:], default=0))
        if times != sorted(times):
            yield _place_in_sequence([listed[index] for index in sorted(range(len(listed)), key=times.__getitem__)])


def _place_in_sequence(operations: Sequence[Op]) -> History:
    spans = [(position, None if op.type == INFO else position) for position, op in enumerate(operations)]
    return History.placed(operations, spans)
