"""Reads from the stores' repositories which commit each of a night's builds is, and which came since the last night."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Sequence

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory, open_store_history
from splitbrain.harness.campaigns.failure_groups import CampaignSummary
from splitbrain.harness.campaigns.history.commits import CommitRange
from splitbrain.harness.campaigns.history.records import CombinationRuns, name_combinations
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.defaults import DEFAULT_BUILD
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress


class CommitLog:
    def __init__(self, cells: Sequence[Cell]) -> None:
        self._cells = cells
        self._histories: dict[str, StoreHistory | None] = {}

    def open_history(self, cell: Cell) -> StoreHistory | None:
        """Returns None unless the cell's build comes from a repository, as an image or a planted bug does not."""
        plan = cell.plan
        if plan.tested_build != DEFAULT_BUILD and not plan.tested_build.startswith("git:"):
            return None
        if plan.system not in self._histories:
            try:
                self._histories[plan.system] = open_store_history(plan, SilentProgress())
            except (UsageError, ClusterError):
                self._histories[plan.system] = None  # The runs report what is wrong with the adapter.
        return self._histories[plan.system]

    def identify_builds(self, tonight: Sequence[CombinationRuns]) -> list[BuildIdentity]:
        """Returns the latest build of each cell. No run records one that does not compile."""
        recorded = {runs.combination: runs.identity for runs in tonight if runs.identity}
        pairs = zip(self._cells, name_combinations(self._cells), strict=True)
        return [recorded.get(name) or self._identify_revision(cell) for cell, name in pairs]

    def list_ranges(self, builds: Sequence[BuildIdentity], earlier: Iterable[CampaignSummary]) -> list[CommitRange]:
        """`earlier` begins with the newest night."""
        previous: dict[str, str] = {}
        for night in earlier:
            commits = [(name, each.identity.commit) for each in night.broken_builds for name in each.combinations]
            commits += ((runs.combination, runs.identity.commit) for runs in reversed(night.combinations))
            for name, commit in commits:
                previous[name] = previous.get(name) or commit
        ranges: dict[tuple[str, str], CommitRange] = {}
        for cell, name, build in zip(self._cells, name_combinations(self._cells), builds, strict=True):
            ends = previous.get(name, ""), build.commit
            if all(ends) and ends[0] != ends[1] and ends not in ranges and (history := self.open_history(cell)):
                with contextlib.suppress(UsageError, ClusterError):  # The branch may have been rewritten.
                    ranges[ends] = history.read_range(*ends)
        return list(ranges.values())

    def _identify_revision(self, cell: Cell) -> BuildIdentity:
        with contextlib.suppress(UsageError, ClusterError):
            if history := self.open_history(cell):
                return BuildIdentity(history.repository.resolve_commit(name_revision(cell)))
        return BuildIdentity()


def name_revision(cell: Cell) -> str:
    build = cell.plan.tested_build
    return "HEAD" if build == DEFAULT_BUILD else build.removeprefix("git:")
