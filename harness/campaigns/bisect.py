"""Finds the commit that introduced a failure, even if the failure occurs in only some of the runs.

The failing run is replayed on revisions between a good and a bad one. In the simulator, each replay has the same
operations and faults, but other random network, disk and clock behaviour. `bayesian_bisect.py` chooses the next
revision and decides when to stop.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec

from splitbrain.harness.campaigns.bayesian_bisect import CommitPosterior
from splitbrain.harness.campaigns.bisected_failure import BisectedFailure
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.failures.replay import replay_on_real_cluster, replay_with_varied_timing
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.text import format_count

MIN_RUNS_BEFORE_SKIPPING = 2
# The number of runs per simulator process. Runs are batched because starting a process takes about as long as ten runs.
SIMULATED_BATCH_SIZE = 10
# The maximum number of batches of runs to spend on reproducing the failure on the known bad revision. Bisection cannot
# start until the failure has been reproduced there.
MAX_BATCHES_UNTIL_FIRST_FAILURE = 60

CommitReplayer = Callable[[str, int, int], list[RunResult]]
"""A function that replays the failing run on a commit. It takes (commit hash, first salt, number of runs).

A salt is an extra random seed that varies a simulated run's timing, but not its operations or faults.
"""


class TestedCommit(msgspec.Struct, frozen=True):
    """A commit with the results of its runs, and the probability that it is the first bad commit."""

    commit: str
    title: str
    failures: int = msgspec.field(name="fails")
    passes: int
    probability: float
    skip_reason: str = msgspec.field(default="", name="skipped")


class BisectResult(msgspec.Struct, frozen=True):
    """The result of a bisection. `bisect --json` prints it."""

    message: str = msgspec.field(name="sentence")
    suspects: list[TestedCommit]  # The most likely commit comes first.
    certainty: float  # The probability that the first bad commit is one of the `suspects`.
    runs: int
    commits: list[TestedCommit]
    interrupted: bool = False
    signature: str = ""  # of the failure that was followed


def make_function_to_replay_run_on_commit(
    source: ReplaySource, cluster: str, out: Path, progress: ProgressReporter
) -> CommitReplayer:
    """Returns a function that replays a failing run (`source`) on any commit. The replays skip writing reports."""

    def replay_on_commit(commit: str, first_salt: int, times: int) -> list[RunResult]:
        build = f"git:{commit}"
        if cluster == "sim":
            return replay_with_varied_timing(source, first_salt, times, out, build, SilentProgress()).runs
        return replay_on_real_cluster(source, cluster, times, out, build, progress, [], with_reports=False).runs

    return replay_on_commit


def bisect_commits(
    good: str,
    commits: list[tuple[str, str]],
    cluster: str,
    replay: CommitReplayer,
    target: BisectedFailure,
    error_probability: float,
    progress: ProgressReporter,
    earlier_recurrence: tuple[int, int] = (0, 0),
) -> BisectResult:
    """Finds the commit that introduced a failure. `commits` has the hash and title of each commit after `good`.

    A bad commit may pass some runs, so the answer can be wrong. `error_probability` is the accepted risk of that.

    If the failing run has been replayed before, `earlier_recurrence` holds (failed replays, all replays).

    Raises:
        UsageError: The failure does not occur at the last commit, or it already occurs at `good`.
    """
    batch_size = SIMULATED_BATCH_SIZE if cluster == "sim" else 1
    search = _BisectSearch([(good, "the good one"), *commits], replay, target, batch_size, progress)
    interrupted = False
    try:
        search.verify_first_and_last_commit(earlier_recurrence)
        search.narrow_down_suspects(error_probability)
    except KeyboardInterrupt:
        interrupted = True
    return search.build_bisect_result(error_probability, interrupted=interrupted)


class _BisectSearch:
    """The state of a bisection over a list of commits that starts with the good one and ends with the bad one."""

    def __init__(
        self,
        commits: list[tuple[str, str]],
        replay: CommitReplayer,
        target: BisectedFailure,
        batch_size: int,
        progress: ProgressReporter,
    ) -> None:
        self._commits = commits
        self._replay = replay
        self._target = target
        self._batch_size = batch_size
        self._progress = progress
        self._posterior = CommitPosterior(len(commits))
        self._skip_reasons: dict[int, str] = {}
        self._run_count = 0

    def verify_first_and_last_commit(self, earlier_recurrence: tuple[int, int]) -> None:
        """Checks the two ends of the commit range before bisecting.

        Raises `UsageError` if either commit cannot be tested, or if the failure cannot be reproduced on the bad commit.
        """
        bad_index = len(self._commits) - 1
        good_runs = self._test_commit(0)
        bad_runs: list[RunResult] = []
        max_runs = MAX_BATCHES_UNTIL_FIRST_FAILURE * self._batch_size
        while not self._posterior.failures[bad_index] and self._run_count <= max_runs and not self._skip_reasons:
            bad_runs += self._test_commit(bad_index)
            is_hopeless = not self._target.is_exact or self._run_count > max_runs or bool(self._skip_reasons)
            is_missing = is_hopeless and not self._posterior.failures[bad_index]
            if is_missing and self._target.adopt_related_form(bad_runs, good_runs):
                self._progress.print_message(f"following the related failure {self._target.failure.signature}")
                self._skip_reasons.clear()
                self._posterior = CommitPosterior(len(self._commits))
                self._posterior.record_runs(bad_index, *self._target.count_runs(bad_runs))
                earlier_recurrence = (0, 0)
        for index, reason in self._skip_reasons.items():
            role = "bad" if index else "good"
            raise UsageError(f"the {role} revision {self._commits[index][0][:12]} cannot be tested: {reason}")
        if not self._posterior.failures[bad_index]:
            runs = f"{format_count(self._run_count - self._batch_size, 'run')} of {self._commits[bad_index][0][:12]}"
            raise UsageError(f"the failure did not occur in {runs}: is that the revision that the run tested?")
        # `splitbrain shrink` may already have replayed the failing run several times. Count those replays as results
        # for the bad commit, so that bisection starts with a better estimate of how often the failure occurs.
        earlier_failures, earlier_runs = earlier_recurrence
        self._posterior.record_runs(bad_index, earlier_failures, earlier_runs - earlier_failures)

    def narrow_down_suspects(self, error_probability: float) -> None:
        """Tests commits until one of them is very probably the first bad commit, or until more runs would not help."""
        while self._posterior.highest_probability() < 1 - error_probability:
            index = self._posterior.choose_next_commit(self._batch_size)
            if index is None:
                break
            self._test_commit(index)

    def _test_commit(self, index: int) -> list[RunResult]:
        """Replays a failing run several times on one commit, and records how many replays failed and how many passed.

        The commit is marked as untestable in two cases:

        - Replaying raises `ClusterError` or `UsageError`.
        - Every replay is useless: it could not run, or another failure ended it or may hide this one. At least two
          replays are tried, because a busy machine may spoil one.
        """
        commit, title = self._commits[index]
        skip_reason = ""
        runs: list[RunResult] = []
        for _ in range(0, max(self._batch_size, MIN_RUNS_BEFORE_SKIPPING), self._batch_size):
            first_salt = self._run_count + 1
            self._run_count += self._batch_size
            try:
                runs += self._replay(commit, first_salt, self._batch_size)
            except (ClusterError, UsageError) as error:
                skip_reason = str(error)
                break
            if any(run.is_interrupted for run in runs):
                # The user pressed Ctrl-C. Runs that were cut short prove nothing about the commit, so none is recorded.
                raise KeyboardInterrupt
            failures, passes = self._target.count_runs(runs)
            if failures or passes:
                self._posterior.record_runs(index, failures, passes)
                probability = self._posterior.first_bad_probabilities().max()
                self._progress.print_message(
                    f"{commit[:12]} {title}: fails in {failures} of {self._batch_size};"
                    f" the likeliest commit has a probability of {probability:.0%}"
                )
                return runs
            skip_reason = runs[0].reasons[0]
        self._skip_reasons[index] = skip_reason
        self._posterior.untestable.add(index)
        self._progress.print_message(f"{commit[:12]} {title}: skipped: {skip_reason}")
        return runs

    def build_bisect_result(self, error_probability: float, *, interrupted: bool) -> BisectResult:
        """Summarizes the search so far. Raises `UsageError` if the supposedly good commit turns out to be bad too."""
        if self._posterior.failures[0] and self._posterior.first_bad_probabilities().argmax() == 0:
            raise UsageError(f"{self._commits[0][0]} fails in the same way: choose an earlier revision as the good one")
        probabilities = self._posterior.first_bad_probabilities().tolist()
        failures, passes = self._posterior.failures.tolist(), self._posterior.passes.tolist()
        tested = [
            TestedCommit(commit, title, failures[i], passes[i], probabilities[i], self._skip_reasons.get(i, ""))
            for i, (commit, title) in enumerate(self._commits)
        ]
        suspects = [tested[index] for index in self._posterior.find_credible_set(1 - error_probability) if index]
        certainty = sum(suspect.probability for suspect in suspects)
        message = _format_bisect_message(suspects, certainty, interrupted=interrupted)
        return BisectResult(
            message, suspects, certainty, self._run_count, tested[1:], interrupted, self._target.failure.signature
        )


def _format_bisect_message(suspects: list[TestedCommit], certainty: float, *, interrupted: bool) -> str:
    likeliest = f"{suspects[0].commit[:12]} ({suspects[0].title})"
    if interrupted:
        return f"interrupted: the likeliest commit so far is {likeliest}, with {suspects[0].probability:.0%}"
    if len(suspects) == 1:
        # Do not understate the chance that the result is wrong. It is printed to the nearest 0.1 %, so adding 0.05 %
        # rounds it up.
        error_bound = 1 - certainty + 0.0005
        return f"{likeliest} introduced the failure; such a result is wrong in less than {error_bound:.1%} of searches"
    others = ", ".join(suspect.commit[:12] for suspect in suspects[1:])
    return f"{likeliest} introduced the failure, or one of these, which no run can rule out: {others}"
