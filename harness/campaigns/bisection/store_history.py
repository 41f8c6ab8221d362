"""The commits of a store's repository, as far as a bisection needs them. It only reads the clone."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.adapters.builtin.builds import NODE_FOLDERS
from splitbrain.harness.adapters.catalog import BUILTIN, find_store_repository
from splitbrain.harness.adapters.preparation.git_builds import WHOLE_FOLDER, Repository
from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.progress import ProgressReporter

MAX_NAMED_CHANGES = 3


class StoreHistory(NamedTuple):
    repository: Repository
    # If given, only the commits that change these can be to blame. A user's store may depend on any file of its clone.
    paths: tuple[str, ...] = ()

    def list_range(self, good: str, bad: str) -> list[CommitEvidence]:
        """Returns the good end and each later commit that changes the store. Raises `UsageError` if it cannot."""
        later = self.repository.list_commits(good, bad, self.paths)
        commit = self.repository.resolve_commit(good)
        subject = self.repository.run_git("log", "-1", "--no-show-signature", "--format=%s", commit).stdout.strip()
        return [CommitEvidence(*each) for each in ((commit, subject), *later)]

    def is_ancestor(self, earlier: str, later: str) -> bool:
        """A commit is its own ancestor. One that the clone lacks is nobody's."""
        words = ("merge-base", "--is-ancestor", "--end-of-options", earlier, later)
        return not self.repository.run_git(*words, check=False).returncode

    def has_changed(self, earlier: str, later: str) -> bool:
        return bool(self.repository.list_commits(earlier, later, self.paths))

    def format_show_command(self, commit: str) -> str:
        """Git shows what a merge has brought in only if asked to."""
        top_level = Path(self.repository.run_git("rev-parse", "--show-toplevel").stdout.removesuffix("\n"))
        place = [] if Path.cwd().is_relative_to(top_level) else ["-C", relative_to_cwd(top_level)]
        is_merge = not self.repository.run_git("rev-parse", "--verify", f"{commit}^2", check=False).returncode
        return shlex.join(["git", *place, "show", *["--first-parent"] * is_merge, commit[:SHORT_HASH_LENGTH]])

    def is_shallow(self) -> bool:
        return self.repository.run_git("rev-parse", "--is-shallow-repository").stdout.strip() == "true"

    def name_changed_files(self) -> list[str]:
        """Returns the first few."""
        changes = self.repository.describe_working_tree(self.paths or WHOLE_FOLDER).get("changes", [])
        return [line[3:] for line in changes[:MAX_NAMED_CHANGES]]


def open_store_history(plan: Plan, progress: ProgressReporter) -> StoreHistory | None:
    """Returns None if the adapter names no repository."""
    repository = find_store_repository(plan.system, plan.cluster, plan.options, progress.print_message)
    if repository is None:
        return None
    return StoreHistory(repository, NODE_FOLDERS if plan.system == BUILTIN else ())
