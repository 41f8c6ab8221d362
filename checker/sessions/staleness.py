"""How old what reads returned was: by how much time and by how many updates, at least and at most.

A read is stale if its value had certainly been replaced before it began: by an update that was invoked after the value had
taken effect, and that had taken effect itself. Bounds are honest about what nobody can know: at least since the last moment at
which that update can have taken effect to the invocation of the read, at most since the first moment at which any update can
have replaced the value to the return of the read.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

import msgspec

from ..explain.value_lifetimes import NEVER
from ..history import OK, Op, freeze
from .lists import PAIRS, read_of, telling

WORST = 20
"""So many stale reads are listed, the oldest first."""
MOST_EVENTS = 10_000
"""Of so many the events are told."""


class StaleRead(msgspec.Struct, frozen=True):
    """One read of an old value; milliseconds are None where the history has no times, versions count updates after it."""

    process: int | str
    key: Any
    invoke_index: int | None
    milliseconds_at_least: float | None
    milliseconds_at_most: float | None
    versions_at_least: int
    versions_at_most: int


class StaleReads(NamedTuple):
    """How many reads were stale, the stalest, and the numbers of the events at which they were invoked, as far as these have one."""

    read_count: int
    worst: list[StaleRead]
    events: list[int]


class Update(NamedTuple):
    """An update in time; `end` is the place at which it had certainly taken effect, with the time of that."""

    invoked: int
    invoke_time: int | None
    end: int
    end_time: int | None
    element: Hashable = None


class _Look(NamedTuple):
    """A stale read, and what is certain to have replaced its value first."""

    op: Op
    replaced: Update


def of_list(operations: Sequence[Op], until: int = NEVER) -> StaleReads | None:
    """The stale reads of a list: those without an element whose append had been answered, or been read, before they began.

    None where an element was read before it was appended, or where reads do not agree and there are too many to compare. If they do not agree, only
    a list that another read continues is an old one.
    """
    reads = [op for op in operations if op.f == "read" and op.type == OK]
    lists = {op.invoked: read_of(op) for op in reads}
    updates = _appends(operations, reads, lists)
    longest = telling(reads, lists)
    if any(update.end < update.invoked for update in updates.values()):
        return None  # a read from the future
    if len(longest) > 1 and len(reads) * len(updates) > PAIRS:
        return None
    nobody = Update(NEVER, None, NEVER, None)
    agree = len(longest) == 1
    ordered = [updates.pop(item, nobody) for item in lists[longest[0].invoked]] if agree else []
    ordered += updates.values()
    first_end = _first_ends(ordered)
    old = set(lists.values()) if agree else _continued(set(lists.values()))
    looks = []
    for op in (each for each in reads if each.invoked < until and lists[each.invoked] in old):
        size = len(lists[op.invoked]) if agree else 0
        if size < len(ordered) and first_end[size].end < op.invoked:
            have = set() if agree else set(lists[op.invoked])
            missing = (
                [update for update in ordered if update.element not in have] if have else first_end[size : size + 1]
            )
            replaced = min(missing, key=lambda each: each.end, default=nobody)
            if replaced.end < op.invoked:
                looks.append(_Look(op, replaced))
    worst = sorted(looks, key=_by_time)[:WORST]
    counted = [_list_read(look.op, look.replaced, ordered, set(lists[look.op.invoked])) for look in worst]
    events = [look.op.invoke_index for look in looks[:MOST_EVENTS] if look.op.invoke_index is not None]
    return StaleReads(len(looks), sorted(counted, key=oldest), events)


def _continued(lists: Collection[tuple[Hashable, ...]]) -> set[tuple[Hashable, ...]]:
    """The lists that another one begins with."""
    numbers = {item: number for number, item in enumerate({item for each in lists for item in each})}
    ordered = sorted(lists, key=lambda each: [numbers[item] for item in each])
    return {one for one, other in pairwise(ordered) if other[: len(one)] == one}


def _appends(
    operations: Sequence[Op], reads: Sequence[Op], lists: Mapping[int, Sequence[Hashable]]
) -> dict[Hashable, Update]:
    """The appends that took effect, by element: answered, or seen by a read; the first such moment counts."""
    seen: dict[Hashable, Op] = {}
    for op in sorted(reads, key=lambda each: -(each.returned or 0)):
        seen.update(dict.fromkeys(lists[op.invoked], op))
    updates = {}
    for op in operations:
        element = freeze(op.value) if op.f == "append" else None
        if op.f == "append" and (op.type == OK or element in seen):
            shows = min(
                (each for each in (op, seen.get(element)) if each is not None and each.returned is not None),
                key=_returned,
            )
            updates[element] = Update(op.invoked, op.invoke_time, _returned(shows), shows.return_time, element)
    return updates


def _returned(op: Op) -> int:
    return NEVER if op.returned is None else op.returned


def _list_read(op: Op, replaced: Update, ordered: Sequence[Update], have: set[Hashable]) -> StaleRead:
    missing = [update for update in ordered if update.element not in have]
    sure = sum(1 for update in missing if update.end < op.invoked)
    possible = [update for update in missing if update.invoked < _returned(op)]
    # What came to the list after the missing element was certainly there says nothing: the element is lost, not late.
    inside = (update for update in ordered if update.element in have and update.invoked < replaced.end)
    earliest = min(possible, key=lambda each: each.invoked)
    newest = max(inside, key=lambda each: each.invoked, default=None)
    first = earliest if newest is None or newest.invoked < earliest.invoked else newest
    return stale_read(op, replaced.end_time, first.invoke_time, sure, len(possible))


def _first_ends(updates: Sequence[Update]) -> list[Update]:
    """For each place in the order of invocations the update that had taken effect first among those from there on."""
    best: list[Update] = list(updates)
    for place in range(len(updates) - 2, -1, -1):
        if best[place + 1].end < best[place].end:
            best[place] = best[place + 1]
    return best


def _by_time(look: _Look) -> int:
    """By how long a read certainly was stale, the stalest first."""
    start, end = look.replaced.end_time, look.op.invoke_time
    return -(look.op.invoked - look.replaced.end if start is None or end is None else end - start)


def stale_read(op: Op, replaced: int | None, earliest: int | None, sure: int, possible: int) -> StaleRead:
    """A stale read: when its value had certainly been replaced, when it can have been at the earliest, and by how many updates."""
    return StaleRead(
        process=op.process,
        key=op.key,
        invoke_index=op.invoke_index,
        milliseconds_at_least=_milliseconds(replaced, op.invoke_time),
        milliseconds_at_most=_milliseconds(earliest, op.return_time),
        versions_at_least=sure,
        versions_at_most=possible,
    )


def _milliseconds(start: int | None, end: int | None) -> float | None:
    return None if start is None or end is None else round((end - start) / 1e6, 3)


def oldest(read: StaleRead) -> tuple[float, int]:
    return (-(read.milliseconds_at_least or 0.0), -read.versions_at_least)
