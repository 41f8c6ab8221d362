"""The commits of a store's repository, as far as a bisection needs them. It only reads the clone."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import lru_cache, partial
from itertools import islice, takewhile
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.adapters.builtin.project import NODE_FOLDERS
from splitbrain.harness.adapters.catalog import find_store_repository
from splitbrain.harness.adapters.preparation.git_builds import WHOLE_FOLDER, Repository
from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.campaigns.bisection.renames import is_renamed_by
from splitbrain.harness.campaigns.history.commits import MAX_STORED_COMMITS, Commit, CommitRange
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.progress import ProgressReporter

MAX_NAMED_CHANGES = 3


class StoreHistory(NamedTuple):
    repository: Repository
    # If given, only the commits that change these can be to blame. A user's store may depend on any file of its clone.
    paths: tuple[str, ...] = ()

    def list_range(self, good: str, bad: str) -> list[CommitEvidence]:
        """Returns the good end and each later commit that changes the store. Raises `UsageError` if it cannot.

        Only first parents count. After a `git pull`, those are the author's commits, which lack the good end.
        """
        later = [CommitEvidence(*each) for each in self.repository.list_commits(good, bad, self.paths)]
        good_end = self._describe_commit(self.repository.resolve_commit(good))
        branch = list(takewhile(lambda each: not self.is_ancestor(good_end.commit, each.commit), later))
        return [good_end, *self._add_base(branch), *later[len(branch) :]]

    def list_merged(self, good: str, merge: str) -> list[CommitEvidence]:
        """Returns the range inside a merge whose first parent is good, or none if there is nothing to search."""
        parents = self._list_parents(merge)
        if len(parents) != 2:  # With more, one line of commits would not lead from good to bad.
            return []
        own, merged = parents
        options = ("--reverse", "--first-parent", merged, f"^{own}", f"^{good}", "--", *self.paths)
        branch = [self._describe_commit(each) for each in self.repository.run_git("rev-list", *options).stdout.split()]
        if not branch:
            return []
        if self._list_parents(branch[0].commit)[:1] != [good]:
            branch = self._add_base(branch)
        return [self._describe_commit(good), *branch, self._describe_commit(merge)]

    def read_range(self, base: str, head: str) -> CommitRange:
        """Raises `UsageError` unless `base` is an ancestor of `head`."""
        commits = self.repository.list_commits(base, head, self.paths)
        newest = (Commit(commit, subject, self.find_author(commit)) for commit, subject in commits[::-1])
        return CommitRange(base, head, len(commits), tuple(islice(newest, MAX_STORED_COMMITS)))

    def find_author(self, commit: str) -> str:
        return self.repository.run_git("rev-list", "-1", "--no-commit-header", "--format=%aN", commit).stdout.strip()

    def is_renamed(self, earlier: str, later: str, old_signature: str, new_signature: str) -> bool:
        return _is_renamed(self, earlier, later, old_signature, new_signature)

    def is_ancestor(self, earlier: str, later: str) -> bool:
        """A commit is its own ancestor. One that the clone lacks is nobody's."""
        words = ("merge-base", "--is-ancestor", "--end-of-options", earlier, later)
        return not self.repository.run_git(*words, check=False).returncode

    def has_changed(self, earlier: str, later: str) -> bool:
        return bool(self.repository.list_commits(earlier, later, self.paths))

    def format_show_command(self, first_bad: str, last_good: str = "") -> str:
        """The command shows the change between the two. Without `last_good`, all parents are good."""
        top_level = Path(self.repository.run_git("rev-parse", "--show-toplevel").stdout.removesuffix("\n"))
        place = [] if Path.cwd().is_relative_to(top_level) else ["-C", relative_to_cwd(top_level)]
        is_merge = len(self._list_parents(first_bad)) > 1
        is_only_change = not last_good or (
            not is_merge
            and self.is_ancestor(last_good, first_bad)
            and len(self.repository.list_commits(last_good, first_bad, self.paths)) == 1
        )
        words = ["show", *["-m"] * is_merge] if is_only_change else ["diff", last_good[:SHORT_HASH_LENGTH]]
        return shlex.join(["git", *place, *words, first_bad[:SHORT_HASH_LENGTH]])

    def is_shallow(self) -> bool:
        return self.repository.run_git("rev-parse", "--is-shallow-repository").stdout.strip() == "true"

    def name_changed_files(self) -> list[str]:
        """Returns the first few."""
        changes = self.repository.describe_working_tree(self.paths or WHOLE_FOLDER).get("changes", [])
        return [line[3:] for line in changes[:MAX_NAMED_CHANGES]]

    def _list_parents(self, commit: str) -> list[str]:
        return self.repository.run_git("rev-parse", f"{commit}^@").stdout.split()

    def _describe_commit(self, commit: str) -> CommitEvidence:
        line = self.repository.run_git("rev-list", "-1", "--no-commit-header", "--format=%s", commit).stdout
        return CommitEvidence(commit, line.removesuffix("\n"))

    def _add_base(self, branch: Sequence[CommitEvidence]) -> list[CommitEvidence]:
        base = [
            self._describe_commit(parent) for first in branch[:1] for parent in self._list_parents(first.commit)[:1]
        ]
        return [replace(commit, is_on_branch=True) for commit in (*base, *branch)]


@lru_cache(maxsize=256)  # A search asks after every run.
def _is_renamed(history: StoreHistory, earlier: str, later: str, old_signature: str, new_signature: str) -> bool:
    """A partial clone may lack the files, and then proves no rename."""
    run_git = partial(history.repository.run_git, check=False)
    options = ("--unified=0", "--no-color", "--find-renames", "--no-ext-diff", "--no-textconv", "--no-relative")
    diff = run_git("diff", *options, earlier, later).stdout

    def is_still_used(name: str) -> bool:
        return run_git("grep", "-qIwF", "-e", name, later, "--", *WHOLE_FOLDER).returncode != 1

    return is_renamed_by(diff.split("\n"), old_signature, new_signature, is_still_used)


def open_store_history(plan: Plan, progress: ProgressReporter) -> StoreHistory | None:
    """Returns None if the adapter names no repository."""
    repository = find_store_repository(plan.system, plan.cluster, plan.options, progress.print_message)
    if repository is None:
        return None
    return StoreHistory(repository, NODE_FOLDERS if plan.system == BUILTIN else ())
