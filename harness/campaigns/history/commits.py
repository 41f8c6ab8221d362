"""Keeps the commits between the builds of two nights, so that pages can list them without the repository."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH, BuildIdentity
from splitbrain.harness.util.text import join_with_and

MAX_STORED_COMMITS = 30
MAX_NAMED_COMMITS = 3  # in one line


class Commit(msgspec.Struct, frozen=True):
    hash: str
    subject: str  # the user's text, as is the author
    author: str

    @property
    def label(self) -> str:
        return f"{self.hash[:SHORT_HASH_LENGTH]} ({self.subject})"


class CommitRange(msgspec.Struct, frozen=True):
    """The commits of `head` that `base` lacks, and that change the store."""

    base: str
    head: str
    count: int
    commits: tuple[Commit, ...]  # the newest ones, the newest first

    def describe(self) -> str:
        labels = [commit.label for commit in self.commits[:MAX_NAMED_COMMITS]]
        return join_with_and([*labels, f"{self.count - len(labels)} more"] if self.count > len(labels) else labels)


def find_commits_between(ranges: Iterable[CommitRange], base: BuildIdentity, head: BuildIdentity) -> CommitRange | None:
    """Joins the ranges of several nights. Returns None if they do not lead from one build to the other."""
    by_head = {each.head: each for each in ranges}
    parts, commit = [], head.commit
    while commit != base.commit and commit in by_head:
        parts.append(by_head.pop(commit))
        commit = parts[-1].base
    if commit != base.commit or not (count := sum(part.count for part in parts)):
        return None
    commits = tuple(each for part in parts for each in part.commits)
    return CommitRange(base.commit, head.commit, count, commits[:MAX_STORED_COMMITS])
