"""Finds the combinations of a night whose build does not start, and the commits that have come since it last did."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.failure_groups import CampaignSummary
from splitbrain.harness.campaigns.history.commits import CommitRange, find_commits_between
from splitbrain.harness.campaigns.history.records import BrokenBuild, name_combinations
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.util.build_blame import BuildStage


def list_broken_builds(
    results: CampaignResults,
    builds: Sequence[BuildIdentity],
    earlier: Iterable[CampaignSummary],
    ranges: Sequence[CommitRange],
) -> Iterator[BrokenBuild]:
    """`builds` has that of each cell, and `earlier` begins with the newest night."""
    indexes = [index for index in range(len(results.cells)) if results.is_build_broken(index)]
    nights, names = list(earlier) if indexes else [], name_combinations(results.cells)
    all_ranges = [*(each for night in reversed(nights) for each in night.commit_ranges), *ranges]
    for error in dict.fromkeys(results.starts[index].error for index in indexes):
        own = [index for index in indexes if results.starts[index].error == error]
        combination, build, plan = names[own[0]], builds[own[0]], results.cells[own[0]].plan
        combinations = [names[index] for index in own]
        blame = results.starts[own[0]].blame
        compiles = blame.stage is not BuildStage.MAKE
        # An upgrade has a second build, for which no new commit is to blame. The nodes first start with `plan.build`.
        if blame.is_other_build != plan.tests_other_build:
            fixed = plan if plan.tests_other_build else replace(plan, build=plan.other_build)
            yield BrokenBuild(
                fixed.target_name, BuildIdentity(), combinations, error, BuildIdentity(), None, True, compiles
            )
            continue
        worked = (
            runs.identity
            for night in nights
            if not any(combination in each.combinations for each in night.broken_builds)
            for runs in reversed(night.combinations)
            if runs.combination == combination and runs.judged
        )
        last_good = next(worked, BuildIdentity())
        commits = find_commits_between(all_ranges, last_good, build)
        yield BrokenBuild(plan.builds_name, build, combinations, error, last_good, commits, compiles=compiles)
