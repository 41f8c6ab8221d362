"""Defines `Fate`: which anomaly a violation is, and the operations that tell what became of the value."""

from __future__ import annotations

import enum
from typing import Any

import msgspec

from ..explain import rules


class Anomaly(enum.StrEnum):
    """What happened to an update, from worst to mildest."""

    LOST = "lost"
    RESURRECTED = "resurrected"  # A delete was seen to work and was then lost, while later updates survived.
    DIVERGED = "diverged"
    DUPLICATED = "duplicated"
    FAILED_UPDATE = "failed-update"  # It was reported as failed, and took effect.
    VANISHED = "vanished"  # It was read and is gone, but was never acknowledged.
    STALE = "stale"
    UNDECIDED = "undecided"  # A response lacks it, and nothing shows whether it was late or lost.


RULE_BY_ANOMALY = {
    Anomaly.LOST: rules.LOST,
    Anomaly.RESURRECTED: rules.LOST,  # One bug may lose writes in one run, and only deletes in the next.
    Anomaly.DIVERGED: rules.DIVERGED,
    Anomaly.VANISHED: rules.VANISHED,
    Anomaly.STALE: rules.STALE,
    Anomaly.UNDECIDED: rules.STALE_OR_LOST,
}


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """An operation in a fate. The indexes are the `i` of its two events, and times are in nanoseconds."""

    text: str  # such as "write 5" or "read [... 7 8 9]"
    process: int | str
    node: str | None = None
    invoke_index: int | None = None
    return_index: int | None = None
    invoke_time: int | None = None
    return_time: int | None = None


class LastResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The last response in which a node showed the key."""

    event: Event
    value: str  # shortened
    has_update: bool | None  # None if the response cannot tell: it came too early, or after an overwrite
    is_final: bool


class Fate(msgspec.Struct, frozen=True, kw_only=True):
    """What became of one update of one key."""

    anomaly: Anomaly
    headline: str
    reason: str = ""  # one sentence: the evidence that decides the anomaly, or why none does
    may_be_skipped: bool = False  # The read was stale, but nothing shows whether its node ever applied the update.
    key: Any = None
    value: Any = None  # what `update` wrote or added
    update: Event | None = None  # None if it cannot be identified, as in a counter
    last_good: Event | None = None  # the last response before `first_wrong` that showed the update
    first_wrong: Event  # the first response that shows this anomaly
    earlier_wrong: Event | None = None  # the key's first wrong response, if that is another one
    seen_again: Event | None = None  # the first response after `first_wrong` that showed the update
    unknown_updates: list[Event] = []  # the last few before `first_wrong` whose outcome is unknown
    last_responses: list[LastResponse] = []  # one for each node
