"""Tests an answer before it is given: the suspect and its parent run in turns, on clean builds, with one reproducer.

The runs that led to the suspect were chosen because they point at it, and a model has weighed them. Those of the
confirmation end after that choice, and need no model. It *holds* once chance would seldom put so many of their failures
into the suspect's runs. The search looks after every run, so that takes a sequential test (`_compute_chance`).

That shows only that the suspect fails more often. It may have exposed an older bug, so a parent without a failure must
also pass so often that a tenth of the suspect's rate would probably have shown. For an error of 1 %, that takes 22 runs
if the suspect always fails, and at most 45.

A scenario may fail only since a harmless commit has changed the timing. So the parent also gets a few runs of another
reproducer, the *second opinion*, if the campaign has seen that one fail often.

A suspect that fails only in other forms may have another bug. So it and the bad end get more runs, until it shows the
failure's own signature or the two clearly differ. If neither happens, the answer does not accuse it.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from itertools import product
from operator import itemgetter

from splitbrain.harness.campaigns.bisection.conclusion import Confirmation, Jump
from splitbrain.harness.campaigns.bisection.failure_evidence import MAX_HIDDEN_RUNS, FailureEvidence, Tally
from splitbrain.harness.campaigns.bisection.failure_model import VARYING_RATE_PRIOR
from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.campaigns.bisection.reproducers import Reproducer
from splitbrain.harness.util.stats import fisher_exact_p_value

PARENT_RUNS_PER_TURN = 4
# The rate that an exposed bug is assumed to have had: this share of the suspect's, but not less than the minimum.
SHARE_OF_EXPOSED_BUG, MIN_RATE_OF_EXPOSED_BUG = 0.1, 0.05
# The parent may fail later than the suspect. So it gets as many whole runs as the suspect needs for so many failures.
FAILURES_IN_WHOLE_RUNS = 2
MAX_MISS_OF_SECOND_OPINION = 0.1
MAX_BATCHES_OF_SECOND_OPINION = 12
MAX_CHANCE_OF_CONTRADICTION = 0.05
MAX_FAILURES_IN_OTHER_FORMS = 30
MAX_CHANCE_OF_MISSING_SIGNATURE = 0.01
# The share of the error for a parent without a failure. That is the rule in a confirmation, but not before a jump.
CLEAN_SHARE_OF_CONFIRMATION, CLEAN_SHARE_OF_JUMP = 0.9, 0.4
JUMP_FACTOR, MAX_CHANCE_OF_JUMP = 3, 0.01


def add_runs(confirmation: Confirmation, commit: str, tally: Tally, *, is_cut: bool) -> None:
    if commit == confirmation.commit:
        confirmation.failures += tally.failures
        confirmation.runs += tally.judged
    elif commit == confirmation.parent:
        confirmation.parent_failures += tally.failures
        confirmation.parent_runs += tally.judged
        confirmation.cut_parent_runs += tally.judged * is_cut


def does_hold(confirmation: Confirmation, error: float) -> bool:
    has_passes = confirmation.parent_runs >= _count_needed_passes(confirmation, error)
    return has_passes and not count_missing_whole_runs(confirmation) and _is_suspect_worse(confirmation, error)


def describe_progress(confirmation: Confirmation, error: float) -> str:
    needed = _count_needed_passes(confirmation, error)
    goal = f" ({needed} runs needed)" if confirmation.parent_runs < needed else ""
    return f"to confirm it: the suspect {confirmation.describe('its parent')}{goal}"


def is_turn_of_suspect(confirmation: Confirmation, error: float, pending_runs: int, pending_parent_runs: int) -> bool:
    is_due = PARENT_RUNS_PER_TURN * (confirmation.runs + pending_runs) <= confirmation.parent_runs + pending_parent_runs
    return is_due and not _is_suspect_worse(confirmation, error)


def count_missing_whole_runs(confirmation: Confirmation) -> int:
    wanted = math.ceil(FAILURES_IN_WHOLE_RUNS * (confirmation.runs + 1) / (confirmation.failures + 1))
    return max(0, wanted - confirmation.parent_runs + confirmation.cut_parent_runs)


def find_second_opinion(
    others: Iterable[Reproducer], evidence: FailureEvidence, parent: int
) -> tuple[Reproducer, int] | None:
    """Returns a reproducer that the parent still lacks runs of, and their number."""
    best = max(others, key=_estimate_earlier_rate, default=None)
    if best is None or not (rate := _estimate_earlier_rate(best)):
        return None
    runs = math.ceil(math.log(MAX_MISS_OF_SECOND_OPINION) / math.log1p(-rate))
    missing = runs - evidence.get_tallies(best.name)[parent].judged
    return (best, missing) if missing > 0 and runs <= MAX_BATCHES_OF_SECOND_OPINION * best.batch_size else None


def choose_check_of_forms(evidence: FailureEvidence, suspect: int, bad_end: int) -> int | None:
    """Returns the commit whose runs can tell whether the suspect's other forms are this failure, or None."""
    own, failed = evidence.count_own_signature(suspect)
    _, end_failed = evidence.count_own_signature(bad_end)
    if own or failed >= MAX_FAILURES_IN_OTHER_FORMS:
        return None
    return suspect if failed < end_failed else bad_end


def are_forms_another_bug(evidence: FailureEvidence, suspect: int, bad_end: int) -> bool:
    own, failed = evidence.count_own_signature(suspect)
    end_own, end_failed = evidence.count_own_signature(bad_end)
    return not own and fisher_exact_p_value((0, end_own), (failed, end_failed)) <= MAX_CHANCE_OF_MISSING_SIGNATURE


def find_jump(
    commits: Sequence[CommitEvidence], evidence: FailureEvidence, reproducers: Iterable[str], earlier: Jump | None
) -> Jump | None:
    """Returns the clearest one in all runs so far. The `earlier` one stays for as long as it is steep."""
    first_failed = next((index for index, commit in enumerate(commits) if commit.failures), len(commits))
    jumps = []
    for name, index in product(reproducers, range(first_failed + 1, len(commits))):
        commit, (before, after) = commits[index], evidence.get_tallies(name)[index - 1 : index + 1]
        is_steep = after.failures * before.judged > JUMP_FACTOR * before.failures * after.judged
        is_child = not (commit.is_on_branch or commits[index - 1].is_on_branch)
        if is_steep and is_child and after.failures > 1 and evidence.count_own_signature(index)[0]:
            failures, runs = (before.failures, after.failures), (before.judged, after.judged)
            chance = _compute_chance(failures, runs, CLEAN_SHARE_OF_JUMP)
            jump = Jump(commit.commit, commit.subject, after.failures, after.judged, before.failures, before.judged)
            if chance <= MAX_CHANCE_OF_JUMP or (earlier and earlier.commit == commit.commit):
                jumps.append((chance, jump))
    return min(jumps, key=itemgetter(0))[1] if jumps else None


def has_reuse_misled(index: int, commit: CommitEvidence, evidence: FailureEvidence) -> bool:
    """Returns whether the commit's clean build contradicts the one that had files of another revision."""
    reused = evidence.count_trials(index, (trial for trial in commit.trials if trial.is_reused))
    clean = evidence.count_trials(index, (trial for trial in commit.trials if not trial.is_reused))
    if not (reused.judged and clean.judged):
        return bool(reused.judged) and clean.unjudged - clean.lacking >= MAX_HIDDEN_RUNS
    if bool(reused.failures) == bool(clean.failures):
        return False
    chance = fisher_exact_p_value((clean.failures, reused.failures), (clean.judged, reused.judged))
    return bool(clean.failures) or chance <= MAX_CHANCE_OF_CONTRADICTION


def _is_suspect_worse(confirmation: Confirmation, error: float) -> bool:
    failures = confirmation.parent_failures, confirmation.failures
    runs = confirmation.parent_runs, confirmation.runs
    return _compute_chance(failures, runs, CLEAN_SHARE_OF_CONFIRMATION) <= error


def _compute_chance(failures: tuple[int, int], runs: tuple[int, int], clean_share: float) -> float:
    """Returns a p-value for a higher rate in the second group, which allows for a look after every run.

    Fisher's exact test gets a new chance after each failure of the first group. So these chances share the error: the
    one before any failure gets `clean_share`, and the one after n failures 1 / (n * (n + 1)) of the rest.
    """
    count = failures[0]
    share = (1 - clean_share) / (count * (count + 1)) if count else clean_share
    return fisher_exact_p_value(failures, runs) / share if all(runs) else 1.0


def _count_needed_passes(confirmation: Confirmation, error: float) -> int:
    """So many of the parent rule out an exposed bug. Once it has failed, that is no longer in question."""
    if confirmation.parent_failures:
        return 0
    rate = max(MIN_RATE_OF_EXPOSED_BUG, SHARE_OF_EXPOSED_BUG * confirmation.failures / max(1, confirmation.runs))
    return math.ceil(math.log(error / VARYING_RATE_PRIOR) / math.log1p(-rate))


def _estimate_earlier_rate(reproducer: Reproducer) -> float:
    failures, runs = reproducer.earlier_counts
    return failures / (runs + 1)
