"""Joins consecutive commits whose builds have identical outputs, if the adapter names those.

The first of them stays in the range, and gets the runs of all. The others are its *twins*, and are no suspects. Commits
that have not been tried do not keep two such commits apart: whatever they have changed, the later one has undone it.

A reused build may be identical only because `make` has missed a change. So a confirmation builds the suspect's real
parent, and a search that stops trusting reuse takes the twins back into its range.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.campaigns.bisection.trials import add_trial


def join_twins(commits: Sequence[CommitEvidence]) -> Sequence[CommitEvidence]:
    """The two ends stay apart, and so does a branch, whose commits may all have to be skipped."""
    tried = (index for index, each in enumerate(commits) if each.outputs_digest or each.trials or each.log_ratios)
    for start, end in pairwise(tried):
        first, *later = span = commits[start : end + 1]
        is_identical = first.outputs_digest and first.outputs_digest == later[-1].outputs_digest
        if is_identical and len(span) < len(commits) and all(each.is_on_branch == first.is_on_branch for each in later):
            return join_twins([*commits[:start], _join(first, later), *commits[end + 1 :]])
    return commits


def separate_twins(commits: Sequence[CommitEvidence]) -> list[CommitEvidence]:
    """Forgets the outputs, and the shared runs, since nothing says which commit has had them."""
    separate = []
    for commit in commits:
        separate += [_forget_runs(commit), *commit.twins] if commit.twins else [replace(commit, outputs_digest="")]
    return separate


def _join(first: CommitEvidence, later: Sequence[CommitEvidence]) -> CommitEvidence:
    twins = [*first.twins, *(twin for each in later for twin in (_forget_runs(each), *each.twins))]
    joined = replace(_forget_runs(first), outputs_digest=first.outputs_digest, twins=twins)
    for commit in (later[-1], first):  # The first pairs of the bad end decide which figure is followed.
        for trial in commit.trials:
            add_trial(joined, trial)
        for figure, log_ratios in commit.log_ratios.items():
            joined.log_ratios.setdefault(figure, []).extend(log_ratios)
    return joined


def _forget_runs(commit: CommitEvidence) -> CommitEvidence:
    return CommitEvidence(commit.commit, commit.subject, is_on_branch=commit.is_on_branch)
