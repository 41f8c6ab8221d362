"""Defines bisections.json, in which a night stores its bisections for its pages and for the next night."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.conclusion import (
    Answer,
    BisectionState,
    Conclusion,
    Confirmation,
    Jump,
    Suspect,
    describe_suspects,
    list_omitted_commits,
)
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.util.files import JSON_READ_ERRORS, write_atomically
from splitbrain.harness.util.stats import fisher_exact_p_value
from splitbrain.harness.util.text import format_count

BISECTIONS_FILE = "bisections.json"
BISECTIONS_FOLDER = "bisected"  # in a night's folder, for their scenarios and runs
# The runs of version 1 may have had another revision's program, and counted although they had not tested the failure.
BISECTION_VERSION = 2
# What a headline needs to name an unconfirmed suspect. It may reach the commit's author.
MIN_HEADLINE_PROBABILITY, MIN_HEADLINE_FAILURES, MAX_HEADLINE_CHANCE = 0.9, 2, 0.01


class Trial(msgspec.Struct, omit_defaults=True):
    """The facts of a run, or of several runs that agree in them. `failure_evidence.py` says what they prove."""

    reproducer: str
    signatures: tuple[str, ...] = ()  # of its failures
    effects: tuple[str, ...] = ()  # the faults that took effect; if it had the bisected failure, only those before it
    is_complete: bool = True  # whether it lacks the bisected failure, and the check for that has finished
    is_reused: bool = False  # whether its build had files of another revision
    count: int = 1
    seconds: float = 0.0  # of all these runs


class CommitEvidence(msgspec.Struct, omit_defaults=True):
    """What the runs of one commit have shown so far."""

    commit: str
    subject: str
    failures: int = 0
    passes: int = 0
    unjudged: int = 0  # runs or pairs that have tested nothing, or in which another failure may have hidden this one
    skip_reason: str = ""  # why it gets no further runs
    log_ratios: dict[str, list[float]] = {}  # by figure, for each pair: how much worse it was than the good end
    trials: list[Trial] = []  # The three counts follow from these.
    problem: str = ""  # why its latest unjudged run does not count
    is_excluded: bool = False  # It stays skipped, whatever other runs show.
    is_on_branch: bool = False  # see `search.py`
    outputs_digest: str = ""  # of its latest build, if the adapter names the outputs
    twins: list[CommitEvidence] = []  # see `twins.py`

    @property
    def judged(self) -> int:
        return self.failures + self.passes

    @property
    def last_commit(self) -> str:
        """The parent of the next commit in the range."""
        return self.twins[-1].commit if self.twins else self.commit


class StoredReproducer(msgspec.Struct, frozen=True, omit_defaults=True):
    scenario: str = ""  # relative to the night's folder; without one, seeds are fresh
    failures: int = 0  # in the campaign's own runs
    runs: int = 0
    seconds: float = 0.0  # of fresh seeds, if the night has fitted their length to the store
    failure_times_ns: tuple[int, ...] = ()  # in the campaign's runs of the scenario, so that replays can be cut at once


class SearchState(msgspec.Struct, omit_defaults=True):
    """What a search must remember besides its commits."""

    confirmation: Confirmation | None = None  # the one under way
    follows_rise: bool = False  # The failure has turned out to be older than the commit that made it frequent.
    ignores_other_forms: bool = False  # They have turned out to be another bug.
    needs_clean_builds: bool = False
    former_signatures: tuple[str, ...] = ()  # those that were followed before the search entered a merge
    merge: Conclusion | None = None  # the answer so far, while the search is inside that merge
    jump: Jump | None = None
    rise: Confirmation | None = None  # of the commit that made the failure frequent, while its origin is sought
    risen_forms: tuple[str, ...] = ()  # the other forms that were part of that rise


class Bisection(msgspec.Struct, frozen=True):
    """The search for the first commit with a failure, or for the first one that exceeds a limit."""

    state: BisectionState
    combination: str  # as in the history
    signature: str = ""  # of the failure, as in its group
    limit: str = ""  # for a slowdown, such as "p50=10%"
    reason: str = ""  # why it is impossible or unfinished, or why its answer is a merge
    good: str = ""  # The commits at the ends of the range, as far as they are known.
    bad: str = ""
    # The candidates for the first bad commit, the likeliest first. A finished search has several only if some cannot
    # be tested.
    suspects: tuple[Suspect, ...] = ()
    answer: Answer = Answer()
    author: str = ""  # of the culprit
    runs: int = 0  # in all nights
    command: str = ""  # shows the change that was found, or goes on by hand, or else starts the next night
    other_failures: tuple[str, ...] = ()  # the signatures of further violations in its runs, on any commit
    status: GroupStatus | None = None  # of the failure, when its bisection began
    shared_with: str = ""  # the signature of the failure whose bisection stands for this one's
    # The rest lets the next night go on.
    version: int = 1
    commits: tuple[CommitEvidence, ...] = ()  # the good end first
    reproducers: dict[str, StoredReproducer] = {}  # by name
    scenario: str = ""  # the first of their files
    search: SearchState = msgspec.field(default_factory=SearchState)
    known: tuple[Failure, ...] = ()  # the known failures that did not cover this one when its bisection began
    is_unexplained: bool = False
    rate: float = 0.0  # a lower bound, in the campaign's own runs

    @property
    def name(self) -> str:
        if self.limit:  # An answer names the limit itself.
            return "the slowdown" if self.state == BisectionState.FOUND else f"the slowdown beyond {self.limit}"
        return self.signature

    @property
    def conclusion(self) -> Conclusion:
        return Conclusion(self.state, self.suspects, self.reason, self.answer)

    @property
    def culprit(self) -> Suspect | None:
        return self.conclusion.culprit

    @property
    def is_open(self) -> bool:
        return self.state == BisectionState.UNFINISHED or self.search.merge is not None

    @property
    def is_rise(self) -> bool:
        """Whether its commit has only made the failure more frequent."""
        return self.answer.is_rise or self.search.follows_rise or self.status == GroupStatus.RISEN

    @property
    def may_fail_anywhere(self) -> bool:
        """Whether good commits have the failure too, only less often. A busy machine can cause an unexplained one."""
        return self.status == GroupStatus.RISEN or self.is_unexplained

    @property
    def is_worth_retrying(self) -> bool:
        """An end may build on another night, and a slowdown that was too small to follow may have grown."""
        has_skipped_end = any(end.skip_reason for end in (*self.commits[:1], *self.commits[-1:]))
        return self.state == BisectionState.IMPOSSIBLE and (has_skipped_end or bool(self.limit))

    @property
    def has_likely_suspect(self) -> bool:
        """The model may expect too high a rate of a rare failure, so the plain counts must agree with it."""
        if not self.suspects or self.suspects[0].probability < MIN_HEADLINE_PROBABILITY:
            return False
        if self.limit:
            return True
        own = self._suspect_runs
        tested = (each for each in self.commits if each is own or not each.skip_reason)
        parent = next((one for one, other in pairwise(tested) if other is own), own)
        chance = fisher_exact_p_value((parent.failures, own.failures), (parent.judged, own.judged))
        return own.failures >= MIN_HEADLINE_FAILURES and chance <= MAX_HEADLINE_CHANCE

    @property
    def _suspect_runs(self) -> CommitEvidence:
        suspect = self.suspects[0]
        own = (each for each in self.commits if each.commit == suspect.commit)
        return next(own, CommitEvidence(suspect.commit, suspect.subject))

    @property
    def omitted_commits(self) -> list[str]:
        """The suspects that `describe` only counts."""
        return list_omitted_commits(self.suspects)

    def summarize(self) -> str:
        """Is `describe` for a headline: it does not list the commits that are left."""
        if self.state == BisectionState.FOUND and self.search.merge:
            return replace(self, reason="the search goes on inside this merge").describe()
        if self.state != BisectionState.UNFINISHED:
            return self.describe()
        if jump := self.search.jump:
            outlook = "more runs must confirm it" if self.is_rise else "the search for its origin goes on"
            return f"{jump.describe()}; {outlook}"
        if not self.has_likely_suspect:
            return "its commit is not known yet"
        first, runs, change = self.suspects[0], self._suspect_runs, "more frequent since" if self.is_rise else "since"
        counts = "" if self.limit else f"it fails in {runs.failures} of {runs.judged} runs; "
        return f"probably {change} {first.label}: {counts}{first.chance} likely, but more runs must confirm it"

    def describe(self) -> str:
        """Returns one line of plain text, which does not name the failure."""
        return "; ".join(filter(None, [self._describe_state(), self.conclusion.describe_jump(self.search.jump)]))

    def _describe_state(self) -> str:
        commit_range = f"{self.good[:SHORT_HASH_LENGTH]}..{self.bad[:SHORT_HASH_LENGTH]}"
        if self.state == BisectionState.FOUND:
            template = "{} made it more frequent" if self.is_rise else "since {}"
            return self.conclusion.describe_answer(
                f"beyond {self.limit} {template}" if self.limit else template, self.runs
            )
        if self.state == BisectionState.OLDER:
            extent = "as often" if self.may_fail_anywhere or self.search.follows_rise else "too"
            older = f"older than these commits: the good end of {commit_range} has it {extent}"
            return "; ".join(filter(None, [older, self.conclusion.describe_former_names()]))
        left = [describe_suspects(self.suspects)] if self.suspects else []
        if self.state == BisectionState.IMPOSSIBLE:
            return "; ".join([f"not bisected: {self.reason}", *left])
        progress = f"bisection of {commit_range} unfinished after {format_count(self.runs, 'run')}"
        return f"{progress}: {'; '.join([*left, self.reason])}"


def read_bisections(campaign_folder: Path) -> list[Bisection]:
    """Returns none if the night made none, or if the file is damaged."""
    try:
        return msgspec.json.decode((campaign_folder / BISECTIONS_FILE).read_bytes(), type=list[Bisection])
    except JSON_READ_ERRORS:
        return []


def write_bisections(campaign_folder: Path, bisections: Sequence[Bisection]) -> None:
    content = msgspec.json.format(msgspec.json.encode(bisections), indent=1).decode()
    write_atomically(campaign_folder / BISECTIONS_FILE, f"{content}\n")
