"""Measures how stale reads were, in time and in the number of missed updates.

A read is stale if its value had certainly been overwritten before the read began. For example, write(1) returns, then
write(2) runs and returns, and then a read begins and returns 1.

Nobody knows exactly when an operation took effect, so the result is a range. In the example, the lower bound is the
time from the return of write(2) to the start of the read. The upper bound is the time from the start of write(2) to the
return of the read.

This module finds the stale reads of lists. `register_guarantees.py` finds those of registers.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Sequence
from itertools import chain, pairwise
from typing import Any, NamedTuple

import msgspec

from ..explain.register_value_lifetimes import NEVER
from ..history import OK, Op, freeze
from .append_list_guarantees import (
    MAX_COMPARISONS,
    Elements,
    ElementsByRead,
    get_elements_returned_by_read,
    select_reads_needed_to_check_order,
)

MAX_WORST_READS = 20
"""The number of stale reads that are described in detail, the stalest first."""
MAX_LISTED_EVENTS = 10_000
"""The number of stale reads whose event indices are listed."""


class StaleRead(msgspec.Struct, frozen=True):
    """A stale read, with bounds on how outdated its result was.

    The `milliseconds` bounds are None if the history has no timestamps. The `versions` bounds count the updates that
    the read missed.
    """

    process: int | str
    key: Any
    invoke_index: int | None
    milliseconds_at_least: float | None
    milliseconds_at_most: float | None
    versions_at_least: int
    versions_at_most: int


class StaleReads(NamedTuple):
    """Summarizes the stale reads of one key: how many there were, and which were the worst.

    `events` holds the event index at which each stale read was invoked, for up to `MAX_LISTED_EVENTS` reads. A read is
    left out if the history records no index for it.
    """

    read_count: int
    worst: list[StaleRead]
    events: list[int]


class _EffectiveAppend(NamedTuple):
    """An append that is known to have taken effect no later than event number `end`, whose timestamp is `end_time`."""

    invoked: int
    invoke_time: int | None
    end: int
    end_time: int | None
    element: Hashable = None


_NO_APPEND = _EffectiveAppend(NEVER, None, NEVER, None)


class _StaleListRead(NamedTuple):
    """A stale read of a list, together with the oldest append that it should have seen but missed."""

    op: Op
    first_missed: _EffectiveAppend


def find_stale_list_reads(operations: Sequence[Op], before_position: int = NEVER) -> StaleReads | None:
    """Finds the stale reads of a list. A read is stale if it lacks an append that had taken effect before it began.

    Only reads invoked before the event index `before_position` are considered.

    Returns None if staleness cannot be measured, which happens in two cases:

    - An element was read before it was appended.
    - The reads disagree on the order of the elements, and the history is too large to examine each read separately.
    """
    reads = [op for op in operations if op.f == "read" and op.type == OK]
    lists = {op.invoked: get_elements_returned_by_read(op) for op in reads}
    appends_by_element = _find_effective_appends(operations, reads, lists)
    representatives = select_reads_needed_to_check_order(reads, lists)
    if any(append.end < append.invoked for append in appends_by_element.values()):
        return None
    if len(representatives) > 1 and len(reads) * len(appends_by_element) > MAX_COMPARISONS:
        return None

    reads = [op for op in reads if op.invoked < before_position]
    if len(representatives) == 1:
        longest_list = lists[representatives[0].invoked]
        appends = [appends_by_element.pop(element, _NO_APPEND) for element in longest_list]
        appends += appends_by_element.values()  # The remaining appends are those whose elements no read returned.
        stale = _find_stale_prefixes(reads, lists, appends)
    else:
        appends = list(appends_by_element.values())
        stale = _find_stale_divergent_reads(reads, lists, appends)

    worst = sorted(stale, key=_staleness_lower_bound, reverse=True)[:MAX_WORST_READS]
    measured = [_measure_staleness(read, appends, set(lists[read.op.invoked])) for read in worst]
    events = [read.op.invoke_index for read in stale[:MAX_LISTED_EVENTS] if read.op.invoke_index is not None]
    return StaleReads(len(stale), sorted(measured, key=stalest_first_sort_key), events)


def _find_stale_prefixes(
    reads: Sequence[Op], lists: ElementsByRead, appends: Sequence[_EffectiveAppend]
) -> list[_StaleListRead]:
    """Finds the stale reads of a list when every read is a prefix of the longest one.

    A read of n elements lacks the appends from index n on. It is stale if one of those took effect before it began.
    """
    earliest_from = _find_earliest_append_per_suffix(appends)
    stale = []
    for op in reads:
        length = len(lists[op.invoked])
        if length < len(appends) and earliest_from[length].end < op.invoked:
            stale.append(_StaleListRead(op, earliest_from[length]))
    return stale


def _find_stale_divergent_reads(
    reads: Sequence[Op], lists: ElementsByRead, appends: Sequence[_EffectiveAppend]
) -> list[_StaleListRead]:
    """Finds the stale reads of a list when the reads disagree on the order of the elements.

    A read counts as stale if both of these hold:

    - It lacks an element that was appended before the read began.
    - It shows an earlier state of the list, which means that its result is a prefix of a longer read's result. For
      example, if another read returned [1, 2], then [1] is an earlier state, but [2] is not.

    This is slow, because each read must be compared with all appends.
    """
    prefixes = _find_proper_prefixes(set(lists.values()))
    earliest_end = min((append.end for append in appends), default=NEVER)
    stale = []
    for op in reads:
        if op.invoked <= earliest_end or lists[op.invoked] not in prefixes:
            continue
        present = set(lists[op.invoked])
        missing = [append for append in appends if append.element not in present]
        first_missed = min(missing, key=lambda append: append.end, default=_NO_APPEND)
        if first_missed.end < op.invoked:
            stale.append(_StaleListRead(op, first_missed))
    return stale


def _find_proper_prefixes(lists: Collection[Elements]) -> set[Elements]:
    """Returns those lists that are a prefix of another, longer list.

    Only neighbors in sorted order are compared, because sorting puts a prefix directly before a list that extends it.
    """
    # Sorting the lists would compare their elements, which fails for a mix such as 1 and "a".
    # So each element is replaced by an arbitrary number for the sort.
    ranks = {element: rank for rank, element in enumerate(set(chain.from_iterable(lists)))}
    ordered = sorted(lists, key=lambda elements: [ranks[element] for element in elements])
    return {first for first, second in pairwise(ordered) if second[: len(first)] == first}


def _find_effective_appends(
    operations: Sequence[Op], reads: Sequence[Op], lists: ElementsByRead
) -> dict[Hashable, _EffectiveAppend]:
    """Returns the appends that certainly took effect, keyed by their element.

    Two things prove that an append took effect: its acknowledgment, or a read that returned its element. In the result,
    `end` is the event index of whichever proof came first.
    """
    first_read: dict[Hashable, Op] = {}
    for op in sorted(reads, key=lambda read: -(read.returned or 0)):
        first_read.update(dict.fromkeys(lists[op.invoked], op))
    appends = {}
    for op in operations:
        if op.f != "append":
            continue
        element = freeze(op.value)
        if op.type == OK or element in first_read:
            proof = min(op, first_read.get(element, op), key=_return_position)
            appends[element] = _EffectiveAppend(
                op.invoked, op.invoke_time, _return_position(proof), proof.return_time, element
            )
    return appends


def _return_position(op: Op) -> int:
    if op.returned is None:
        return NEVER
    return op.returned


def _measure_staleness(read: _StaleListRead, appends: Sequence[_EffectiveAppend], present: set[Hashable]) -> StaleRead:
    op, first_missed = read
    missing = [append for append in appends if append.element not in present]
    certain_count = sum(1 for append in missing if append.end < op.invoked)
    possibly_missed = [append for append in missing if append.invoked < _return_position(op)]
    # For the upper bound on staleness, find the earliest time at which the read's result could have become outdated.
    #
    # For example, a read returned [1, 2] and missed 3. There are two cases:
    # - Normally, the list went from [1, 2] to [1, 2, 3]. That needs both append(2) and append(3), so take the later of
    #   their invocations.
    # - If append(2) began after append(3) had taken effect, then 3 was lost, and [1, 2] was never up to date. So ignore
    #   the invocation of append(2).
    included = (append for append in appends if append.element in present and append.invoked < first_missed.end)
    earliest = min(possibly_missed, key=lambda append: append.invoked)
    newest_included = max(included, key=lambda append: append.invoked, default=None)
    if newest_included is not None and newest_included.invoked >= earliest.invoked:
        earliest = newest_included
    return make_stale_read(op, first_missed.end_time, earliest.invoke_time, certain_count, len(possibly_missed))


def _find_earliest_append_per_suffix(appends: Sequence[_EffectiveAppend]) -> list[_EffectiveAppend]:
    """Returns, for each i, the append in `appends[i:]` that has the smallest `end`.

    `end` is the event index by which the append is known to have taken effect.
    """
    earliest = list(appends)
    for index in range(len(appends) - 2, -1, -1):
        if earliest[index + 1].end < earliest[index].end:
            earliest[index] = earliest[index + 1]
    return earliest


def _staleness_lower_bound(read: _StaleListRead) -> int:
    """Returns the lower bound of a read's staleness: in nanoseconds, or in events if there are no timestamps."""
    if read.first_missed.end_time is None or read.op.invoke_time is None:
        return read.op.invoked - read.first_missed.end
    return read.op.invoke_time - read.first_missed.end_time


def make_stale_read(
    op: Op, replaced_by_ns: int | None, replaced_after_ns: int | None, min_versions: int, max_versions: int
) -> StaleRead:
    """Builds the record of a stale read, with bounds on how outdated its value was.

    The value was overwritten at some time between `replaced_after_ns` and `replaced_by_ns`.
    """
    return StaleRead(
        process=op.process,
        key=op.key,
        invoke_index=op.invoke_index,
        milliseconds_at_least=_milliseconds_between(replaced_by_ns, op.invoke_time),
        milliseconds_at_most=_milliseconds_between(replaced_after_ns, op.return_time),
        versions_at_least=min_versions,
        versions_at_most=max_versions,
    )


def _milliseconds_between(start_ns: int | None, end_ns: int | None) -> float | None:
    if start_ns is None or end_ns is None:
        return None
    return round((end_ns - start_ns) / 1e6, 3)


def stalest_first_sort_key(read: StaleRead) -> tuple[float, int]:
    """Returns a sort key that puts the stalest read first."""
    return (-(read.milliseconds_at_least or 0.0), -read.versions_at_least)
