"""Sums up a search for the `bisect` command."""

from __future__ import annotations

import math

import msgspec

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.record import BisectionState, Suspect, format_probability
from splitbrain.harness.campaigns.bisection.search import Search


class TestedCommit(msgspec.Struct, frozen=True):
    """A commit with the results of its runs, and the probability that it is the first bad commit."""

    commit: str
    title: str
    failures: int = msgspec.field(name="fails")
    passes: int
    probability: float
    skip_reason: str = msgspec.field(default="", name="skipped")
    # For a slowdown, by figure: how many times worse than the good revision it was in each pair of runs.
    ratios: dict[str, list[float]] = {}


class BisectResult(msgspec.Struct, frozen=True):
    """The result of a bisection. `bisect --json` prints it."""

    message: str = msgspec.field(name="sentence")
    suspects: list[TestedCommit]  # The most likely commit comes first.
    certainty: float  # The probability that the first bad commit is one of the `suspects`.
    runs: int
    commits: list[TestedCommit]
    interrupted: bool = False
    signature: str = ""  # of the failure that was followed
    limit: str = ""  # of the figure that was followed
    other_failures: list[str] = []  # the signatures of further violations, on any commit


def summarize_search(search: Search, *, signature: str = "", limit: str = "") -> BisectResult:
    """Takes a search that has found its commit, or that was interrupted."""
    state, suspects, _ = search.conclude()
    tested = {
        each.commit: TestedCommit(
            each.commit,
            each.subject,
            each.failures,
            each.passes,
            probability,
            each.skip_reason,
            {figure: [round(math.exp(value), 4) for value in values] for figure, values in each.log_ratios.items()},
        )
        for each, probability in zip(search.commits[1:], search.compute_probabilities().tolist()[1:], strict=True)
    }
    interrupted = state == BisectionState.UNFINISHED
    deed = f"is the first to exceed the limit {limit}" if limit else "introduced the failure"
    return BisectResult(
        message=_format_message(suspects, deed, interrupted=interrupted),
        suspects=[tested[suspect.commit] for suspect in suspects],
        certainty=sum(suspect.probability for suspect in suspects),
        runs=search.run_count,
        commits=list(tested.values()),
        interrupted=interrupted,
        signature=signature,
        limit=limit,
        other_failures=sorted(search.other_failures),
    )


def _format_message(suspects: tuple[Suspect, ...], deed: str, *, interrupted: bool) -> str:
    likeliest = suspects[0]
    if interrupted:
        chance = format_probability(likeliest.probability)
        return f"interrupted: the likeliest commit so far is {likeliest.label}, with {chance}"
    if len(suspects) == 1:
        # Do not understate the chance that the result is wrong. It is printed to the nearest 0.1 %, so adding 0.05 %
        # rounds it up.
        error_bound = 1 - likeliest.probability + 0.0005
        return f"{likeliest.label} {deed}; such a result is wrong in less than {error_bound:.1%} of searches"
    others = ", ".join(suspect.commit[:SHORT_HASH_LENGTH] for suspect in suspects[1:])
    return f"{likeliest.label} {deed}, or one of these, which no run can rule out: {others}"
