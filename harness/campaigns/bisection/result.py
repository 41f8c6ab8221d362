"""Sums up a search for the `bisect` command."""

from __future__ import annotations

import math

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.conclusion import Answer, BisectionState, Jump, describe_suspects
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
    answer: Answer = Answer()
    is_found: bool = False  # whether the search has ended, and blames one commit
    jump: Jump | None = None
    command: str = ""  # shows the change that was found


def summarize_search(search: Search, *, signature: str = "", limit: str = "") -> BisectResult:
    """Takes a search that has found its commit, has given up, or was interrupted."""
    conclusion = search.conclude()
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
    # Inside a merge, the answer may still be the earlier one, whose skipped commits are not in the range any more.
    suspects = [
        replace(
            tested.get(each.commit) or TestedCommit(each.commit, each.subject, 0, 0, 0), probability=each.probability
        )
        for each in conclusion.suspects
    ]
    if conclusion.state == BisectionState.UNFINISHED:
        message = f"interrupted: {describe_suspects(conclusion.suspects) if suspects else 'no commit is suspect'}"
    elif conclusion.state == BisectionState.IMPOSSIBLE:
        message = "\n".join([conclusion.reason, *([describe_suspects(conclusion.suspects)] if suspects else [])])
    else:
        deed = "made the failure more frequent" if conclusion.answer.is_rise else "introduced the failure"
        deed = f"is the first to exceed the limit {limit}" if limit else deed
        message = conclusion.describe_answer(f"{{}} {deed}", search.run_count)
    return BisectResult(
        message="; ".join(filter(None, [message, conclusion.describe_jump(search.state.jump)])),
        suspects=suspects,
        certainty=sum(suspect.probability for suspect in suspects),
        runs=search.run_count,
        commits=list(tested.values()),
        interrupted=not search.is_finished,
        signature=signature,
        limit=limit,
        other_failures=sorted(search.other_failures),
        answer=conclusion.answer,
        is_found=search.is_finished and conclusion.culprit is not None,
        jump=search.state.jump,
    )
