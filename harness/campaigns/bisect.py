"""Finds the commit that brought a failure, also one that shows in some runs only.

The run is replayed on the nodes of revisions between a good and a bad one: in the simulator in other worlds each time, on real clusters once more. Which
revision is next, and when it is certain, `bayesian_bisect.py` decides.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec

from splitbrain.harness.campaigns.bayesian_bisect import CommitPosterior
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.failures.replay import ReplaySource, ReplayStatistics, replay_on_real_cluster, replay_with_salts
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.text import format_count

LEAST = 2  # runs by which a revision is given up
AT_ONCE = {"sim": 10}  # runs of a revision; a process of the simulator takes as long to start as ten runs
MOST_AT_FIRST = 60  # times as many of the bad revision until the failure shows once

Replays = Callable[[str, int, int], ReplayStatistics]
"""Replays a revision (its id, the first world, how many times)."""


class TestedCommit(msgspec.Struct, frozen=True):
    """A commit, and what its runs came to."""

    commit: str
    title: str
    fails: int
    passes: int
    probability: float  # that it is the first bad one
    skipped: str = ""  # why it could not be tested


class BisectResult(msgspec.Struct, frozen=True):
    """What was found; `suspects` has the first bad commit with the probability `certainty`, the likeliest one first."""

    message: str = msgspec.field(name="sentence")
    suspects: list[TestedCommit]
    certainty: float
    runs: int
    commits: list[TestedCommit]
    interrupted: bool = False


def make_commit_replayer(original: ReplaySource, cluster: str, out: Path, progress: ProgressReporter) -> Replays:
    """How revisions are tried. On real nodes nobody looks at the report of a run."""

    def replayed(commit: str, first: int, times: int) -> ReplayStatistics:
        build = f"git:{commit}"
        if cluster == "sim":
            return replay_with_salts(original, first, times, out, build, SilentProgress())
        return replay_on_real_cluster(original, cluster, times, out, build, progress, [], with_reports=False)

    return replayed


def bisect_commits(
    good: str,
    commits: list[tuple[str, str]],
    cluster: str,
    replays: Replays,
    error: float,
    progress: ProgressReporter,
    known: tuple[int, int] = (0, 0),
) -> BisectResult:
    """The first bad one of the commits after `good`; `error`: how often a wrong one may be named.

    `known`: in how many of how many runs the failure came before, as `shrink` has measured it.

    Raises:
        UsageError: the failure does not show at the last one, or it does at `good`.
    """
    search = _BisectSearch([(good, "the good one"), *commits], replays, AT_ONCE.get(cluster, 1), progress)
    interrupted = False
    try:
        search.confirm(known)
        search.narrow(error)
    except KeyboardInterrupt:
        interrupted = True
    return search.result(error, interrupted=interrupted)


class _BisectSearch:
    """Of revisions, the good one first and the bad one last."""

    def __init__(
        self, commits: list[tuple[str, str]], replays: Replays, at_once: int, progress: ProgressReporter
    ) -> None:
        self._commits = commits
        self._replays = replays
        self._at_once = at_once
        self._progress = progress
        self._suspects = CommitPosterior(len(commits))
        self._skipped: dict[int, str] = {}
        self._runs = 0

    def confirm(self, known: tuple[int, int]) -> None:
        """Both ends can be tested, and the bad one fails now and then; if it does, what is `known` of the rate holds for it."""
        good, last = 0, len(self._commits) - 1
        self._try(good)
        while not self._suspects.fails[last] and self._runs <= MOST_AT_FIRST * self._at_once and not self._skipped:
            self._try(last)
        for place, why in self._skipped.items():
            which = f"the {'bad' if place else 'good'} revision {self._commits[place][0][:12]}"
            raise UsageError(f"{which} cannot be tested: {why}")
        if not self._suspects.fails[last]:
            runs = f"{format_count(self._runs - self._at_once, 'run')} of {self._commits[last][0][:12]}"
            raise UsageError(f"the failure did not occur in {runs}: is that the revision that the run tested?")
        self._suspects.saw(last, known[0], known[1] - known[0])

    def narrow(self, error: float) -> None:
        """Until one commit is certain enough, or no run tells anything more."""
        while self._suspects.certainty() < 1 - error:
            place = self._suspects.next(self._at_once)
            if place is None:
                break
            self._try(place)
        if not self._suspects.probabilities().argmax():
            raise UsageError(f"{self._commits[0][0]} fails in the same way: choose an earlier revision as the good one")

    def _try(self, place: int) -> None:
        """Until runs say something of this revision: this machine may have been too busy for the first."""
        commit, title = self._commits[place]
        why = ""
        for _ in range(0, max(self._at_once, LEAST), self._at_once):
            self._runs += self._at_once
            try:
                found = self._replays(commit, self._runs - self._at_once + 1, self._at_once)
            except (ClusterError, UsageError) as error:
                why = str(error)
                break
            if found.interrupted:
                raise KeyboardInterrupt  # such runs say nothing
            if found.same or found.passed:
                self._suspects.saw(place, found.same, found.passed)
                chance = self._suspects.probabilities().max()
                self._progress.print_message(
                    f"{commit[:12]} {title}: fails in {found.same} of {self._at_once}; the likeliest commit has a probability of {chance:.0%}"
                )
                return
            why = found.runs[0].reasons[0]
        self._skipped[place] = why
        self._suspects.closed.add(place)
        self._progress.print_message(f"{commit[:12]} {title}: skipped: {why}")

    def result(self, error: float, *, interrupted: bool) -> BisectResult:
        seen, chances = self._suspects, self._suspects.probabilities().tolist()
        fails, passes = seen.fails.tolist(), seen.passes.tolist()
        tested = [
            TestedCommit(commit, title, fails[place], passes[place], chances[place], self._skipped.get(place, ""))
            for place, (commit, title) in enumerate(self._commits)
        ]
        suspects = [tested[place] for place in seen.likely(1 - error) if place]
        first = suspects[0]
        certainty = sum(each.probability for each in suspects)
        if interrupted:
            sentence = f"interrupted: the likeliest commit so far is {first.commit[:12]} ({first.title}), with {first.probability:.0%}"
        elif len(suspects) == 1:
            sentence = f"{first.commit[:12]} ({first.title}) introduced the failure; such an answer is wrong in less than {1 - certainty + 0.0005:.1%} of searches"
        else:
            others = ", ".join(each.commit[:12] for each in suspects[1:])
            sentence = f"{first.commit[:12]} ({first.title}) introduced the failure, or one of these, which no run can rule out: {others}"
        return BisectResult(sentence, suspects, certainty, self._runs, tested[1:], interrupted)
