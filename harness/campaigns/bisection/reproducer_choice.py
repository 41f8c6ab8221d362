"""Ranks the reproducers of a failure, by the failures that each gives per second on bad commits.

A run counts as far as its commit is likely to be bad. The estimate also has the campaign's own runs, and one further
run that fails. So an untried reproducer looks good, and gets its turn as soon as the others disappoint. For example,
fresh seeds have failed in 14 of the night's 18 runs, which gives 15 in 19. A replay that takes as long starts at 1 in
1, and after two passes has fallen to 1 in 3.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from splitbrain.harness.campaigns.bisection.conclusion import Confirmation
from splitbrain.harness.campaigns.bisection.failure_evidence import FailureEvidence, sum_tallies
from splitbrain.harness.campaigns.bisection.reproducers import Reproducer
from splitbrain.harness.campaigns.bisection.search import Probabilities

MAX_BATCHES_UNTIL_FIRST_FAILURE = 60  # of each reproducer, on the bad end
CONFIRMING_BONUS = 2.0  # Another reproducer restarts a confirmation, and so must be clearly better.


def list_usable(reproducers: Iterable[Reproducer], evidence: FailureEvidence, *indexes: int) -> list[Reproducer]:
    """Returns those that fit these commits, and have shown the failure or still may."""
    return [
        each
        for each in reproducers
        if evidence.is_proven(each.name)
        or (evidence.does_fit(each.name, -1) and not has_missed_failure(each, evidence))
        if all(evidence.does_fit(each.name, index) for index in indexes)
    ]


def has_missed_failure(reproducer: Reproducer, evidence: FailureEvidence) -> bool:
    """Returns whether it has had all its tries on the bad end in vain."""
    tally = evidence.get_tallies(reproducer.name)[-1]
    return not tally.failures and tally.passes >= MAX_BATCHES_UNTIL_FIRST_FAILURE * reproducer.batch_size


def rank_reproducers(
    reproducers: Sequence[Reproducer],
    evidence: FailureEvidence,
    probabilities: Probabilities,
    confirmation: Confirmation | None,
    pending: Sequence[Reproducer] = (),
) -> list[Reproducer]:
    """The best comes first. `pending` has the reproducer of each batch that is under way."""
    # Starting and checking a run takes as long for an untried reproducer as for the others.
    overheads = ((each, evidence.get_tallies(each.name)[-1]) for each in reproducers)
    overhead = max([0.0, *(tally.seconds / tally.runs - each.run_seconds for each, tally in overheads if tally.runs)])
    chances_of_bad = probabilities.cumsum()

    def estimate_yield(reproducer: Reproducer) -> float:
        tallies = evidence.get_tallies(reproducer.name)
        failures, runs = reproducer.earlier_counts
        if not evidence.is_proven(reproducer.name):  # It must not get all cores before its first result.
            runs += pending.count(reproducer) * reproducer.batch_size
        bad_runs = runs + 1 + float(chances_of_bad @ [tally.runs for tally in tallies])
        # Most runs of a search pass, so it saves nothing that a failure ends its run early.
        total = sum_tallies(tallies)
        seconds = max(reproducer.run_seconds + overhead, total.seconds / max(1, total.runs))
        if reproducer.cut_seconds:
            seconds = reproducer.cut_seconds + overhead
        without_failure = sum_tallies(tally for tally in tallies[:-1] if not tally.failures)
        share_of_verdicts = (without_failure.judged + 1) / (without_failure.runs + 1)
        per_second = (failures + total.failures + 1) / (bad_runs * seconds)
        bonus = CONFIRMING_BONUS if confirmation and confirmation.reproducer == reproducer.name else 1
        return per_second * share_of_verdicts * bonus

    return sorted(reproducers, key=estimate_yield, reverse=True)
