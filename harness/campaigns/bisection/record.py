"""Defines bisections.json, in which a night stores its bisections for its pages and for the next night."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.util.files import JSON_READ_ERRORS, write_atomically
from splitbrain.harness.util.text import format_count

BISECTIONS_FILE = "bisections.json"
BISECTIONS_FOLDER = "bisected"  # in a night's folder, for their scenarios and runs


class BisectionState(StrEnum):
    FOUND = "found"
    OLDER = "older"  # The good end has it too.
    UNFINISHED = "unfinished"
    IMPOSSIBLE = "impossible"


class Suspect(msgspec.Struct, frozen=True):
    commit: str
    subject: str  # the user's text, which a page must escape
    probability: float  # that this is the first bad commit

    @property
    def label(self) -> str:
        return f"{self.commit[:SHORT_HASH_LENGTH]} ({self.subject})"


class CommitEvidence(msgspec.Struct, omit_defaults=True):
    """What the runs of one commit have shown so far."""

    commit: str
    subject: str
    failures: int = 0
    passes: int = 0
    unjudged: int = 0  # runs or pairs that could not start, or in which another failure may have hidden this one
    skip_reason: str = ""  # why it gets no further runs
    log_ratios: dict[str, list[float]] = {}  # by figure, for each pair: how much worse it was than the good end


class Bisection(msgspec.Struct, frozen=True):
    """The search for the first commit with a failure, or for the first one that exceeds a limit."""

    state: BisectionState
    combination: str  # as in the history
    signature: str = ""  # of the failure, as in its group
    limit: str = ""  # for a slowdown, such as "p50=10%"
    reason: str = ""  # why it is impossible, or why it is unfinished
    good: str = ""  # The commits at the ends of the range, as far as they are known.
    bad: str = ""
    # The likeliest candidates for the first bad commit, in that order. A finished search has several only if some
    # cannot be tested.
    suspects: tuple[Suspect, ...] = ()
    runs: int = 0  # in all nights
    command: str = ""  # shows the commit that was found, or goes on by hand, or else starts the next night
    other_failures: tuple[str, ...] = ()  # the signatures of further violations in its runs, on any commit
    status: GroupStatus | None = None  # of the failure, when its bisection began
    # The rest lets the next night go on.
    commits: tuple[CommitEvidence, ...] = ()  # the good end first
    scenario: str = ""  # the file that is replayed, relative to the night's folder; without one, seeds are fresh
    is_unexplained: bool = False
    rate: float = 0.0  # a lower bound, in the campaign's own runs

    @property
    def name(self) -> str:
        if self.limit:  # An answer names the limit itself.
            return "the slowdown" if self.state == BisectionState.FOUND else f"the slowdown beyond {self.limit}"
        return self.signature

    @property
    def culprit(self) -> Suspect | None:
        """The first bad commit, if the search has found it and ruled out all others."""
        return self.suspects[0] if self.state == BisectionState.FOUND and len(self.suspects) == 1 else None

    @property
    def may_fail_anywhere(self) -> bool:
        """Whether good commits have the failure too, only less often. A busy machine can cause an unexplained one."""
        return self.status == GroupStatus.RISEN or self.is_unexplained

    @property
    def is_worth_retrying(self) -> bool:
        """An end may build on another night, and a slowdown that was too small to follow may have grown."""
        has_skipped_end = any(end.skip_reason for end in (*self.commits[:1], *self.commits[-1:]))
        return self.state == BisectionState.IMPOSSIBLE and (has_skipped_end or bool(self.limit))

    def describe(self) -> str:
        """Returns one line of plain text, which does not name the failure."""
        commit_range = f"{self.good[:SHORT_HASH_LENGTH]}..{self.bad[:SHORT_HASH_LENGTH]}"
        runs = format_count(self.runs, "run")
        if self.state == BisectionState.IMPOSSIBLE:
            return f"not bisected: {self.reason}"
        if self.state == BisectionState.OLDER:
            extent = "as often" if self.may_fail_anywhere else "too"
            return f"older than these commits: the good end of {commit_range} has it {extent}"
        if not self.suspects:
            return f"bisection of {commit_range} unfinished after {runs}: {self.reason}"
        first = self.suspects[0]
        if self.state == BisectionState.UNFINISHED:
            suspect = f"the suspect is {first.label}, with {format_probability(first.probability)}"
            return f"bisection of {commit_range} unfinished after {runs}: {suspect}; {self.reason}"
        since = "more frequent since" if self.may_fail_anywhere else "since"
        since = f"beyond {self.limit} {since}" if self.limit else since
        if self.culprit:
            return f"{since} {first.label}, with a probability of {format_probability(first.probability)} after {runs}"
        others = ", ".join(suspect.commit[:SHORT_HASH_LENGTH] for suspect in self.suspects[1:])
        return f"{since} {first.label} or one of these, which no run can rule out: {others}"


def format_probability(probability: float) -> str:
    """Rounds down, so that no guess looks certain."""
    return f"{min(99, int(100 * probability))} %"


def read_bisections(campaign_folder: Path) -> list[Bisection]:
    """Returns none if the night made none, or if the file is damaged."""
    try:
        return msgspec.json.decode((campaign_folder / BISECTIONS_FILE).read_bytes(), type=list[Bisection])
    except JSON_READ_ERRORS:
        return []


def write_bisections(campaign_folder: Path, bisections: Sequence[Bisection]) -> None:
    content = msgspec.json.format(msgspec.json.encode(bisections), indent=1).decode()
    write_atomically(campaign_folder / BISECTIONS_FILE, f"{content}\n")
