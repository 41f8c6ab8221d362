"""Takes one of a night's bisections as far as the time allows, and keeps its record up to date."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner, make_local_pool
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch, FailureSearchSpec
from splitbrain.harness.campaigns.bisection.recipes import FreshSeeds, Recipe, make_replay_recipe
from splitbrain.harness.campaigns.bisection.record import (
    BISECTIONS_FOLDER,
    Bisection,
    BisectionState,
    CommitEvidence,
)
from splitbrain.harness.campaigns.bisection.search import DEFAULT_ERROR, Search, describe_doubt
from splitbrain.harness.campaigns.bisection.slowdown_runner import SlowdownRunner, make_comparison_plan
from splitbrain.harness.campaigns.bisection.slowdown_search import SlowdownSearch
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory
from splitbrain.harness.campaigns.bisection.subjects import Subject
from splitbrain.harness.campaigns.compare.paired_runs import parse_performance_limits
from splitbrain.harness.campaigns.known_failures import compute_failure_group_id
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_paths import encode_portable_scenario
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

# A rare bug is often first seen long after its commit, however clean the good end has looked.
OLDER_PRIOR = 0.3
MAX_REPLAYS_UNTIL_FAILURE = 20  # in batches; then fresh seeds take over
MAX_BATCHES = 1_000  # in all nights, so that no bisection takes its share of the budget forever
UNFINISHED_REASON = "the next night goes on"
# Those of `run` that `bisect --limit` has too. All take a value.
SLOWDOWN_OPTIONS = ("--system", "--set", "--cluster", "--nodes", "--workload", "--faults", "--concurrency")

HasTime = Callable[[float], bool]  # takes the seconds that a further run would need


class NightSearch:
    def __init__(self, subject: Subject, folder: Path, metadata: CampaignMetadata, history: StoreHistory) -> None:
        self.bisection = subject.bisection
        self._history = history
        self._folder = folder
        self._campaign_file = metadata.file
        self._cell = metadata.cells[subject.cell]
        self._prefix = Target.of(self._cell.plan).prefix
        if subject.is_open:
            if subject.source:
                self._keep_scenario(subject.source)
            self.bisection = replace(self.bisection, reason=UNFINISHED_REASON, command=self._format_command())

    def advance(
        self, has_time_for: HasTime, max_jobs: int, culprits: frozenset[str], progress: ProgressReporter
    ) -> None:
        """`culprits` are the commits of the night's other failures."""
        if self.bisection.limit:
            limits = parse_performance_limits(self.bisection.limit)
            search = SlowdownSearch(self.bisection.commits, limits, DEFAULT_ERROR, self.bisection.runs)
            plan = replace(make_comparison_plan(self._cell.plan), out=str(self._folder / BISECTIONS_FOLDER))
            runner = SlowdownRunner(search, plan, progress, keeps_passes=False)
            self._run_search(search, runner, has_time_for, MAX_BATCHES)
            if self.bisection.state == BisectionState.FOUND:
                self.bisection = replace(self.bisection, limit=search.limit)
        elif self._search_failure(has_time_for, max_jobs, culprits, progress).is_failure_missing and self._has_fallback:
            progress.print_message("replays do not bring the failure back: going on with fresh seeds")
            self._forget_replays()
            self._search_failure(has_time_for, max_jobs, culprits, progress)

    @property
    def _has_fallback(self) -> bool:
        return bool(self.bisection.scenario) and not self._cell.scenario

    def _keep_scenario(self, source: str) -> None:
        """Copies it into tonight's folder. `[keep]` may delete the failed run, and CI keeps only a few files."""
        path = self._folder / BISECTIONS_FOLDER / f"{compute_failure_group_id(self.bisection.signature)}.json"
        try:
            scenario = load_run_or_scenario_to_replay(self._folder.parent, source).scenario
        except UsageError:
            self._forget_replays()
            return
        if not self.bisection.is_unexplained:  # The run may be named after another of its violations.
            signature = self.bisection.signature.removeprefix(self._prefix)
            scenario = replace(scenario, signature=signature, signature_in_1_2=signature)
        path.parent.mkdir(exist_ok=True)
        write_atomically(path, encode_portable_scenario(scenario, path.parent).decode())
        self.bisection = replace(self.bisection, scenario=str(path.relative_to(self._folder)))

    def _forget_replays(self) -> None:
        """Fresh seeds have another failure rate, so the counts so far would mislead."""
        commits = tuple(CommitEvidence(each.commit, each.subject) for each in self.bisection.commits)
        self.bisection = replace(
            self.bisection, state=BisectionState.UNFINISHED, scenario="", commits=commits, suspects=()
        )

    def _search_failure(
        self, has_time_for: HasTime, max_jobs: int, culprits: frozenset[str], progress: ProgressReporter
    ) -> FailureSearch:
        bisection, recipe = self.bisection, self._make_recipe(progress)
        spec = FailureSearchSpec(
            batch_size=recipe.batch_size,
            older_prior=OLDER_PRIOR,
            culprits=culprits,
            usual_rate=bisection.rate,
            may_fail_anywhere=bisection.may_fail_anywhere,
        )
        if self._has_fallback:
            spec = spec._replace(max_batches_until_failure=MAX_REPLAYS_UNTIL_FAILURE)
        signature = bisection.signature.removeprefix(self._prefix)
        # Release 1.2 made no bisections, so this must not match what that called other crashes.
        failure = Failure(signature, is_unexplained=bisection.is_unexplained, signature_in_1_2=signature)
        search = FailureSearch(bisection.commits, BisectedFailure(failure), spec, bisection.runs)
        runner = FailureRunner(search, recipe, make_local_pool(recipe, max_jobs), progress)
        self._run_search(search, runner, has_time_for, MAX_BATCHES * recipe.batch_size)
        return search

    def _make_recipe(self, progress: ProgressReporter) -> Recipe:
        out, plan = self._folder / BISECTIONS_FOLDER, self._cell.plan
        if not self.bisection.scenario:
            return FreshSeeds(self._cell.make_plan_for_seed(plan.seed, str(out)), keeps_passes=False)
        source = load_run_or_scenario_to_replay(out, str(self._folder / self.bisection.scenario))
        return make_replay_recipe(source, plan.cluster, out, progress, keeps_passes=False)

    def _run_search(
        self, search: Search, runner: FailureRunner | SlowdownRunner, has_time_for: HasTime, max_runs: int
    ) -> None:
        try:
            runner.run_search(lambda seconds: search.run_count < max_runs and has_time_for(seconds))
        finally:
            state, suspects, reason = search.conclude()
            if state == BisectionState.UNFINISHED and search.run_count >= max_runs:
                state, reason = BisectionState.IMPOSSIBLE, f"{format_count(search.run_count, 'run')} did not decide it"
            elif state == BisectionState.UNFINISHED:
                reason = "; ".join(filter(None, [describe_doubt(search.compute_probabilities()), UNFINISHED_REASON]))
            others = {*self.bisection.other_failures, *(self._prefix + name for name in search.other_failures)}
            self.bisection = replace(
                self.bisection,
                state=state,
                suspects=suspects,
                reason=reason.partition("\n")[0],
                runs=search.run_count,
                other_failures=tuple(sorted(others)),
            )
            self.bisection = replace(self.bisection, command=self._format_command())

    def _format_command(self) -> str:
        """`bisect` can follow a slowdown, or a violation that good commits lack. Only a night follows the rest."""
        bisection: Bisection = self.bisection
        if bisection.state == BisectionState.FOUND:
            return self._history.format_show_command(bisection.suspects[0].commit)
        if bisection.state == BisectionState.OLDER:
            return ""
        bad = next((each.commit for each in bisection.commits[1:] if each.failures), bisection.bad)
        words = [PROGRAM, "bisect", "--good", bisection.good[:SHORT_HASH_LENGTH], "--bad", bad[:SHORT_HASH_LENGTH]]
        if bisection.limit:
            return shlex.join([*words, "--limit", bisection.limit, *_list_slowdown_options(self._cell.plan)])
        if bisection.scenario and not bisection.may_fail_anywhere:
            return shlex.join([*words, "--run", relative_to_cwd(self._folder / bisection.scenario)])
        if bisection.state != BisectionState.UNFINISHED:
            return ""
        words = [PROGRAM, "campaign", self._campaign_file]
        if self._folder.parent != Path(Plan().out).absolute():
            words += ["--out", relative_to_cwd(self._folder.parent)]
        return shlex.join(words)


def _list_slowdown_options(plan: Plan) -> list[str]:
    words = shlex.split(format_run_command(plan))
    options = [word for pair in pairwise(words) if pair[0] in SLOWDOWN_OPTIONS for word in pair]
    return [*options, "--skip-adapter-check"] if plan.skip_adapter_check else options
