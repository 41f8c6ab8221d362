"""Defines `Outage`, in which the checks of liveness report what they have found, with the facts for its review."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from splitbrain.harness.analysis.majorities import MajorityPeriod
from splitbrain.harness.analysis.obligations import Obligation
from splitbrain.harness.analysis.service import Reply
from splitbrain.harness.analysis.slumps import Slump
from splitbrain.harness.diagnosis.findings import Finding

MIN_WAITED_SHARE = 0.8  # The last request of a wait is sent a little before its end.


class Extent(Enum):
    """What was not served."""

    CLUSTER = auto()  # anything, as far as its check can tell
    READS = auto()  # the final reads: all of them, or those at its node or of its keys
    UPDATES = auto()  # of its workloads
    SERVICE = auto()  # the usual share of the requests in its slump or collapse
    KEY = auto()  # the updates of its key
    PORT = auto()  # Its nodes accepted no connection.
    MEMBERSHIP = auto()  # a change of members, which needs every node


class Absence(NamedTuple):
    """The facts about an outage while faults kept some nodes out."""

    period: MajorityPeriod
    has_recovered: bool  # before they were back
    obligation: Obligation


@dataclass(frozen=True, eq=False)
class Outage:
    """A time in which the store did not serve something. Its finding is as bad as its check can prove."""

    finding: Finding
    extent: Extent
    start_ns: int  # The store's time to recover counts from here.
    end_ns: int  # of its last evidence
    served_ns: int = 0  # when the store last served that
    # A *delay* has a limit. Any other outage has lasted to the end of the run, so that no time would have been enough.
    allowed_ns: int | None = None
    has_ended: bool = False
    has_worked: bool = True
    nodes: tuple[str, ...] = ()  # to which it is confined
    keys: tuple[str, ...] = ()  # likewise
    workloads: tuple[str, ...] = ()  # likewise
    replies: Sequence[Reply] = ()  # that show it
    is_shown_by: Callable[[Sequence[Reply]], bool] = bool  # Would its check have found it in these replies alone?
    slump: Slump | None = None
    absence: Absence | None = None

    @property
    def length_ns(self) -> int:
        return self.end_ns - self.start_ns

    @property
    def is_collapse(self) -> bool:
        return self.absence is not None and self.extent is Extent.SERVICE

    def holds_without(self, is_explained: Callable[[Reply], bool]) -> bool:
        rest = [reply for reply in self.replies if not is_explained(reply)]
        return len(rest) == len(self.replies) or (bool(rest) and self.is_shown_by(rest))
