"""Makes a search for a failure from a night's record, for that night, a later one, or `bisect`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch, FailureSearchSpec
from splitbrain.harness.campaigns.bisection.record import (
    BISECTION_VERSION,
    Bisection,
    CommitEvidence,
    SearchState,
    read_bisections,
)
from splitbrain.harness.campaigns.bisection.reproducers import FreshSeeds, Reproducer, make_replays
from splitbrain.harness.campaigns.bisection.search import add_evidence
from splitbrain.harness.campaigns.history.records import name_combinations
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.progress_journal import read_campaign_metadata
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource, load_run_or_scenario_to_replay
from splitbrain.harness.util.progress import ProgressReporter

# A rare bug is often first seen long after its commit, however clean the good end has looked.
OLDER_PRIOR = 0.3


class StoredSearch(NamedTuple):
    bisection: Bisection
    cell: Cell
    folder: Path  # of the night

    def change_range(self, commits: Sequence[CommitEvidence]) -> StoredSearch:
        """Keeps the runs of these commits, but nothing that was concluded for the former range."""
        evidence = tuple(add_evidence(commits, self.bisection.commits))
        return self._replace(bisection=replace(self.bisection, commits=evidence, search=SearchState()))

    def resume(self, spec: FailureSearchSpec, out: Path, progress: ProgressReporter) -> FailureSearch:
        """Adds to `spec` what the night knows about the failure. Only the runs with a failure are kept in `out`."""
        bisection = self.bisection
        reproducers = [self._make_reproducer(name, out, progress) for name in bisection.reproducers]
        spec = spec._replace(
            older_prior=OLDER_PRIOR, usual_rate=bisection.rate, may_fail_anywhere=bisection.may_fail_anywhere
        )
        target = make_target(bisection, self.cell)
        return FailureSearch(bisection.commits, target, reproducers, spec, bisection.runs, bisection.search)

    def _make_reproducer(self, name: str, out: Path, progress: ProgressReporter) -> Reproducer:
        stored, plan = self.bisection.reproducers[name], self.cell.plan
        counts = stored.failures, stored.runs
        if not stored.scenario:
            plan = replace(self.cell.make_plan_for_seed(plan.seed, str(out)), seconds=stored.seconds or plan.seconds)
            return FreshSeeds(plan, counts, keeps_passes=False)
        source = load_run_or_scenario_to_replay(out, str(self.folder / stored.scenario))
        replays = make_replays(name, source, plan.cluster, out, progress, counts, keeps_passes=False)
        for failed_ns in stored.failure_times_ns:
            replays.learn(failed_ns, is_complete=True)
        return replays


def make_target(bisection: Bisection, cell: Cell) -> BisectedFailure:
    signature = bisection.signature.removeprefix(Target.of(cell.plan).prefix)
    return BisectedFailure(Failure(signature, is_unexplained=bisection.is_unexplained), bisection.known)


def find_stored_search(source: ReplaySource, cluster: str) -> StoredSearch | None:
    """Returns the unfinished bisection of this failure, if the run or the scenario is in the folder of its night."""
    folder, scenario = source.scenario_path.absolute().parent.parent, source.scenario
    metadata = read_campaign_metadata(folder)
    cells = dict(zip(name_combinations(metadata.cells), metadata.cells, strict=True)) if metadata else {}
    target = Target.of(scenario.plan)
    for bisection in read_bisections(folder):
        cell = cells.get(bisection.combination)
        if cell is None or (cell.plan.cluster, bisection.signature) != (cluster, target.prefix + scenario.signature):
            continue
        has_scenarios = all((folder / each.scenario).exists() for each in bisection.reproducers.values())
        if bisection.is_open and bisection.version == BISECTION_VERSION and bisection.reproducers and has_scenarios:
            # The night may have run in another folder, or on another machine with other addresses.
            paths = scenario.plan
            plan = replace(cell.plan, system=paths.system, workload_files=paths.workload_files, i_own=())
            return StoredSearch(bisection, replace(cell, plan=plan), folder)
    return None
