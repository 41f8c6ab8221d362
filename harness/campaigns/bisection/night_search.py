"""Takes one of a night's bisections as far as the time allows, and keeps its record up to date."""

from __future__ import annotations

import contextlib
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Suspect
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner, make_local_pool
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearchSpec
from splitbrain.harness.campaigns.bisection.record import (
    BISECTIONS_FOLDER,
    Bisection,
    CommitEvidence,
    SearchState,
    StoredReproducer,
)
from splitbrain.harness.campaigns.bisection.reproducers import REPLAY
from splitbrain.harness.campaigns.bisection.search import Search, describe_doubt
from splitbrain.harness.campaigns.bisection.slowdown_runner import SlowdownRunner, make_comparison_plan
from splitbrain.harness.campaigns.bisection.slowdown_search import SlowdownSearch
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory
from splitbrain.harness.campaigns.bisection.stored_search import StoredSearch
from splitbrain.harness.campaigns.bisection.subjects import Subject
from splitbrain.harness.campaigns.compare.paired_runs import parse_performance_limits
from splitbrain.harness.campaigns.known_failures import compute_failure_group_id
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.defaults import DEFAULT_BISECTION_ERROR
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_paths import encode_portable_scenario
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

MAX_BATCHES = 1_000  # in all nights, so that no bisection takes its share of the budget forever
SAVE_INTERVAL_SECONDS = 5
UNFINISHED_REASON = "the next night continues it"
# Those of `run` that `bisect --limit` has too. All take a value.
SLOWDOWN_OPTIONS = ("--system", "--set", "--cluster", "--nodes", "--workload", "--faults", "--concurrency")

HasTime = Callable[[float], bool]  # takes the seconds that a further run would need


class NightSearch:
    def __init__(self, subject: Subject, folder: Path, metadata: CampaignMetadata, history: StoreHistory) -> None:
        self.bisection = subject.bisection
        self._history = history
        self._save: Callable[[], None] = lambda: None
        self._folder = folder
        self._campaign_file = metadata.file
        self._cell = metadata.cells[subject.cell]
        self._prefix = Target.of(self._cell.plan).prefix
        if self.bisection.is_open:
            self._keep_reproducers(subject.reproducers)
        if self.bisection.state == BisectionState.UNFINISHED:
            suspects = self.bisection.suspects or _suspect_all(self.bisection.commits)
            command = self._format_command()
            self.bisection = replace(self.bisection, suspects=suspects, reason=UNFINISHED_REASON, command=command)

    def advance(
        self,
        has_time_for: HasTime,
        max_jobs: int,
        culprits: frozenset[str],
        progress: ProgressReporter,
        save: Callable[[], None],
    ) -> None:
        """`culprits` are the commits of the night's other failures. Calls `save` when the record has further runs."""
        self._save = save
        bisection = self.bisection
        if not bisection.limit:
            self._search_failure(has_time_for, max_jobs, culprits, progress)
            return
        limits = parse_performance_limits(bisection.limit)
        search = SlowdownSearch(bisection.commits, limits, DEFAULT_BISECTION_ERROR, bisection.runs, bisection.search)
        plan = replace(make_comparison_plan(self._cell.plan), out=str(self._folder / BISECTIONS_FOLDER))
        runner = SlowdownRunner(search, plan, progress, keeps_passes=False)
        self._run_search(search, runner, has_time_for, MAX_BATCHES, progress)
        if self.bisection.state == BisectionState.FOUND:
            self.bisection = replace(self.bisection, limit=search.limit)

    def _keep_reproducers(self, sources: Mapping[str, StoredReproducer]) -> None:
        """Copies their scenarios into tonight's folder. `[keep]` may delete a run, and CI keeps only a few files."""
        kept: dict[str, StoredReproducer] = {}
        for name, source in sources.items():
            with contextlib.suppress(UsageError):  # The others may do without a scenario that is gone.
                kept[name] = replace(source, scenario=source.scenario and self._copy_scenario(name, source.scenario))
        first_scenario = next((each.scenario for each in kept.values() if each.scenario), "")
        self.bisection = replace(self.bisection, reproducers=kept, scenario=first_scenario)

    def _copy_scenario(self, name: str, source: str) -> str:
        scenario = load_run_or_scenario_to_replay(self._folder.parent, source).scenario
        if not self.bisection.is_unexplained:  # The run may be named after another of its violations.
            signature = self.bisection.signature.removeprefix(self._prefix)
            scenario = replace(scenario, signature=signature, plan=replace(scenario.plan, alias_namings=()))
        stem = compute_failure_group_id(self.bisection.signature)
        if name != REPLAY:
            stem += f"-{compute_failure_group_id(name)}"
        path = self._folder / BISECTIONS_FOLDER / f"{stem}.json"
        path.parent.mkdir(exist_ok=True)
        write_atomically(path, encode_portable_scenario(scenario, path.parent).decode())
        return str(path.relative_to(self._folder))

    def _search_failure(
        self, has_time_for: HasTime, max_jobs: int, culprits: frozenset[str], progress: ProgressReporter
    ) -> None:
        bisection = self.bisection
        if not bisection.reproducers:
            reason = "its scenario cannot be read any more"
            self.bisection = replace(bisection, state=BisectionState.IMPOSSIBLE, reason=reason, search=SearchState())
            return
        spec = FailureSearchSpec(culprits=culprits, is_renamed=self._history.is_renamed)
        stored = StoredSearch(bisection, self._cell, self._folder)
        search = stored.resume(spec, self._folder / BISECTIONS_FOLDER, progress)
        runner = FailureRunner(search, make_local_pool(search.reproducers, max_jobs), progress)
        max_runs = MAX_BATCHES * max(each.batch_size for each in search.reproducers)
        self._run_search(search, runner, has_time_for, max_runs, progress)

    def _run_search(
        self,
        search: Search,
        runner: FailureRunner | SlowdownRunner,
        has_time_for: HasTime,
        max_runs: int,
        progress: ProgressReporter,
    ) -> None:
        next_save = time.monotonic()

        def may_continue(seconds: float) -> bool:
            nonlocal next_save
            if time.monotonic() >= next_save and search.run_count:
                self._record_progress(search)
                next_save = time.monotonic() + SAVE_INTERVAL_SECONDS
            return search.run_count < max_runs and has_time_for(seconds)

        try:
            search.run_into_merges(lambda: runner.run_search(may_continue), self._history, progress)
        finally:
            self._record_search(search, has_runs_left=search.run_count < max_runs)

    def _record_progress(self, search: Search) -> None:
        """Keeps the evidence, in case the night is killed. The conclusion waits for the end of the search."""
        self.bisection = replace(
            self.bisection, runs=search.run_count, commits=tuple(search.commits), search=search.state
        )
        self._save()

    def _record_search(self, search: Search, *, has_runs_left: bool) -> None:
        conclusion = search.conclude()
        state, reason, commits, remembered = conclusion.state, conclusion.reason, search.commits, search.state
        if state == BisectionState.UNFINISHED and has_runs_left:
            reason = "; ".join(filter(None, [describe_doubt(search.compute_probabilities()), UNFINISHED_REASON]))
        elif state == BisectionState.UNFINISHED:
            state, reason = BisectionState.IMPOSSIBLE, f"{format_count(search.run_count, 'run')} did not decide it"
        elif has_runs_left and remembered.merge and not search.is_finished:
            reason += f"; {UNFINISHED_REASON}"
        if search.is_finished or not has_runs_left:  # Every later night repeats the record, and needs only the counts.
            commits = [replace(commit, trials=[]) for commit in commits]
            remembered = SearchState(follows_rise=remembered.follows_rise, jump=remembered.jump)
        others = {*self.bisection.other_failures, *(self._prefix + name for name in search.other_failures)}
        self.bisection = replace(
            self.bisection,
            state=state,
            suspects=conclusion.suspects,
            reason=reason.partition("\n")[0],
            answer=conclusion.answer,
            author=self._history.find_author(conclusion.culprit.commit) if conclusion.culprit else "",
            runs=search.run_count,
            other_failures=tuple(
                sorted(others - {self._prefix + name for name in conclusion.answer.former_signatures})
            ),
            commits=tuple(commits),
            search=remembered,
        )
        self.bisection = replace(self.bisection, command=self._format_command())

    def _format_command(self) -> str:
        """`bisect` can follow a slowdown, or a violation that good commits lack. Only a night follows the rest."""
        bisection: Bisection = self.bisection
        if bisection.state == BisectionState.FOUND:
            return self._history.format_show_command(bisection.suspects[0].commit, bisection.answer.last_good)
        if bisection.state == BisectionState.OLDER:
            return ""
        good, bad = bisection.good[:SHORT_HASH_LENGTH], bisection.bad[:SHORT_HASH_LENGTH]
        words = [PROGRAM, "bisect", "--good", good, "--bad", bad]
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


def _suspect_all(commits: Sequence[CommitEvidence]) -> tuple[Suspect, ...]:
    """For a search that has not begun."""
    candidates = commits[1 + commits[1].is_on_branch :]
    return tuple(Suspect(each.commit, each.subject, 1 / len(commits)) for each in reversed(candidates))


def _list_slowdown_options(plan: Plan) -> list[str]:
    words = shlex.split(format_run_command(plan))
    options = [word for pair in pairwise(words) if pair[0] in SLOWDOWN_OPTIONS for word in pair]
    return [*options, "--skip-adapter-check"] if plan.skip_adapter_check else options
