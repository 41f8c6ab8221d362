"""Tests an answer before it is given: the suspect and its parent run in turns, on clean builds, with one reproducer.

The runs that led to the suspect were chosen because they point at it, and a model has weighed them. Those of the
confirmation end after that choice, and need no model. It *holds* once chance would seldom put so many of their failures
into the suspect's runs (Fisher's exact test). For an error of 1 %, 3 failures in 3 runs against none in 7 are enough.

A scenario may fail only since a harmless commit has changed the timing. So the parent also gets a few runs of another
reproducer, the *second opinion*, if the campaign has seen that one fail often.

A suspect that fails only in other forms may have another bug. If the bad end often shows the failure's own signature,
both get more runs, until the suspect shows it too or the two clearly differ.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from splitbrain.harness.campaigns.bisection.conclusion import Confirmation
from splitbrain.harness.campaigns.bisection.failure_evidence import MAX_HIDDEN_RUNS, FailureEvidence, Tally
from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.campaigns.bisection.reproducers import Reproducer
from splitbrain.harness.util.stats import fisher_exact_p_value

PARENT_RUNS_PER_TURN = 2  # For a rare failure, about this ratio takes the fewest runs.
# The parent may fail later than the suspect. So it gets as many whole runs as the suspect needs for so many failures.
FAILURES_IN_WHOLE_RUNS = 2
MAX_MISS_OF_SECOND_OPINION = 0.1
MAX_BATCHES_OF_SECOND_OPINION = 12
MAX_CHANCE_OF_CONTRADICTION = 0.05
MIN_FAILURES_OF_END, MIN_SHARE_OF_OWN_SIGNATURE = 5, 1 / 4
MAX_CHANCE_OF_MISSING_SIGNATURE = 0.01


def add_runs(confirmation: Confirmation, commit: str, tally: Tally, *, is_cut: bool) -> None:
    if commit == confirmation.commit:
        confirmation.failures += tally.failures
        confirmation.runs += tally.judged
    elif commit == confirmation.parent:
        confirmation.parent_failures += tally.failures
        confirmation.parent_runs += tally.judged
        confirmation.cut_parent_runs += tally.judged * is_cut


def does_hold(confirmation: Confirmation, error: float) -> bool:
    failures = confirmation.parent_failures, confirmation.failures
    runs = confirmation.parent_runs, confirmation.runs
    return all(runs) and not count_missing_whole_runs(confirmation) and fisher_exact_p_value(failures, runs) <= error


def is_turn_of_suspect(confirmation: Confirmation, pending_runs: int, pending_parent_runs: int) -> bool:
    return PARENT_RUNS_PER_TURN * (confirmation.runs + pending_runs) <= confirmation.parent_runs + pending_parent_runs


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
    end_own, end_failed = evidence.count_own_signature(bad_end)
    is_rare = end_failed >= MIN_FAILURES_OF_END and end_own < MIN_SHARE_OF_OWN_SIGNATURE * end_failed
    if own or is_rare or suspect == bad_end:
        return None
    return suspect if failed < end_failed else bad_end


def are_forms_another_bug(evidence: FailureEvidence, suspect: int, bad_end: int) -> bool:
    own, failed = evidence.count_own_signature(suspect)
    end_own, end_failed = evidence.count_own_signature(bad_end)
    return not own and fisher_exact_p_value((0, end_own), (failed, end_failed)) <= MAX_CHANCE_OF_MISSING_SIGNATURE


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


def _estimate_earlier_rate(reproducer: Reproducer) -> float:
    failures, runs = reproducer.earlier_counts
    return failures / (runs + 1)
