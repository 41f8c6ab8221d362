"""Defines `Trace`: which responses of one key lack which updates, in the same terms for every data type.

An update is *known* once it has been acknowledged or read. A response *misses* it if the request began after that, and
the response shows a state without it. A *sighting* is a response that shows the update. A response that misses an
update has a *gap* if it shows a later one, as [1 3] does for 2.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from ..history import OK, Op
from ..history_columns import NEVER
from ..models.revisions.version_fields import DELETES


def get_end(op: Op) -> int:
    return NEVER if op.returned is None else op.returned


def is_delete(update: Op | None) -> bool:
    return update is not None and update.f in {*DELETES, "remove"}


@dataclass(eq=False, slots=True)
class Response:
    """An operation that shows the key's value: a read, or a cas with the value that it found."""

    op: Op
    value: Any
    source: Op | None = None  # the newest update that it shows, if only one fits
    is_repeated: bool = False  # If older updates wrote the same value, a lagging node may be showing one of those.


@dataclass(eq=False, slots=True)
class Miss:
    """An update, and the responses that miss it, in order of invocation."""

    update: Op | None  # None in a counter, whose sum does not say which add is missing
    since: int  # the position from which the first wrong response was out of date
    proof: list[Op] = field(default_factory=list)  # the reads that are needed to show that
    wrong: list[Response] = field(default_factory=list)
    last_sighting: Response | None = None
    # The wrong responses whose value was written concurrently with the update. Only a sighting says that the update
    # is the newer of the two, and that sighting may have been the stale response.
    disputed: set[Response] = field(default_factory=set)

    @property
    def is_acknowledged(self) -> bool:
        return self.update is None or self.update.type == OK

    def is_seen_after(self, response: Response) -> bool:
        return self.last_sighting is not None and self.last_sighting.op.invoked > get_end(response.op)


class Trace(ABC):
    """The updates, responses and misses of one key. Failed updates are left out."""

    is_ordered = True
    """False if updates commute, so that a lagging replica may have a gap."""

    def __init__(self, updates: list[Op], responses: list[Response]) -> None:
        self.updates = updates
        self.responses = responses
        self.misses: list[Miss] = []
        self.has_unexpected_value = False

    @cached_property
    def updates_by_end(self) -> list[Op]:
        return sorted(self.updates, key=get_end)

    @abstractmethod
    def is_sighting(self, response: Response, miss: Miss) -> bool:
        """Checks whether the response certainly shows the missed update."""

    @abstractmethod
    def has_gap(self, response: Response, miss: Miss) -> bool:
        """Checks whether one of `miss.wrong` has gone on without the update."""

    def has_hole(self, response: Response, miss: Miss) -> bool:
        """Checks whether one of `miss.wrong` has kept an update that was read together with, and after, this one."""
        return False

    def is_direct_sighting(self, response: Response, miss: Miss) -> bool:
        """Checks whether the response shows the update itself, and not only one that depended on it."""
        return self.is_sighting(response, miss)
