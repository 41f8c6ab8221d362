"""Decides what a night bisects, and between which commits. Nothing here runs or writes anything.

A *subject* is a failure that is new, back or risen, a slowdown beyond a limit, or a bisection that an earlier night has
left unfinished. An answer is carried from night to night, also once the failure is marked as known. It is bisected
again only if it has clearly been gone since, if it is now back or risen, or if its commits have left the branch.

Bisecting the same failure every night would take the time of new ones. But a signature can return with another bug, and
the old answer would then blame the commit of a bug that has been fixed. `cut_at_absence` in `good_end.py` tells the two
cases apart.

Nothing that release 1.3 has found out is trusted. Its unfinished bisections start again, and its answers lapse.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import takewhile
from pathlib import Path
from statistics import median_low
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.adapters.catalog import DEFAULT_BUILD
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.good_end import BuildRuns, cut_at_absence, find_good_end
from splitbrain.harness.campaigns.bisection.record import (
    BISECTION_VERSION,
    Bisection,
    StoredReproducer,
    read_bisections,
)
from splitbrain.harness.campaigns.bisection.renames import are_similar
from splitbrain.harness.campaigns.bisection.reproducers import FRESH_SEEDS, REPLAY
from splitbrain.harness.campaigns.bisection.slowdown_search import format_limits
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory, open_store_history
from splitbrain.harness.campaigns.compare.comparison_result import LimitStatus, check_ratio_against_limit
from splitbrain.harness.campaigns.compare.metrics import METRICS
from splitbrain.harness.campaigns.compare.paired_runs import parse_performance_limits
from splitbrain.harness.campaigns.failure_groups import CampaignSummary, list_earlier_campaign_folders
from splitbrain.harness.campaigns.history.night_counts import count_combinations
from splitbrain.harness.campaigns.history.nights import MAX_EARLIER_NIGHTS, read_earlier_nights
from splitbrain.harness.campaigns.history.records import CombinationRuns, ComparedBuilds, name_combinations
from splitbrain.harness.campaigns.known_failures import KnownFailure
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.rates import find_rises
from splitbrain.harness.campaigns.samples import collect_samples
from splitbrain.harness.campaigns.sightings import GroupStatus, Target
from splitbrain.harness.campaigns.tallies import CampaignResults, FailureBucket
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.text import join_with_and

SHALLOW_REASON = (
    "the clone is shallow; get the whole history with `git fetch --unshallow`, or `fetch-depth: 0` on GitHub"
)
WORKERS_REASON = "the runs are made by --workers, but a bisection would run the store on this machine"
SHRUNK_SCENARIO = "shrunk scenario"
NO_GOOD_BUILD_REASON = "no earlier night has run this combination on an earlier commit that was free of it"


class Subject(NamedTuple):
    bisection: Bisection
    cell: int
    reproducers: Mapping[str, StoredReproducer] = {}  # with the path of each run or scenario


class Trigger(NamedTuple):
    """A group of failures that fails the night, or a known one that may have an earlier answer."""

    status: GroupStatus
    signatures: list[str]
    buckets: list[FailureBucket]  # those with that status, the best example's first
    marks: Sequence[KnownFailure]


def list_triggers(results: CampaignResults, known: Sequence[KnownFailure]) -> list[Trigger]:
    risen = [rise.entry for rise in find_rises(known, collect_samples(results))] if known and results.buckets else []
    triggers = []
    for group in results.group_failures():
        status, best = group.status, group.best_bucket
        buckets = [bucket for bucket in group.buckets if bucket.status == status]
        if status == GroupStatus.KNOWN:
            risen_buckets = [bucket for bucket in buckets if any(each.find_entries(risen) for each in bucket.examples)]
            if risen_buckets:
                status, buckets = GroupStatus.RISEN, risen_buckets
        if buckets:
            buckets.sort(key=lambda bucket: (bucket is not best, -bucket.runs))
            triggers.append(Trigger(status, group.signatures, buckets, known))
    return triggers


class SubjectFinder:
    def __init__(self, folder: Path, metadata: CampaignMetadata, *, has_workers: bool) -> None:
        self._folder = folder
        self._metadata = metadata
        self._has_workers = has_workers
        self._combinations = name_combinations(metadata.cells)
        self._histories: dict[str, StoreHistory | None] = {}

    def find_subjects(
        self, results: CampaignResults, triggers: Sequence[Trigger], comparisons: Sequence[ComparedBuilds] = ()
    ) -> list[Subject]:
        """Returns the most frequent first, since they take the fewest runs."""
        subjects = [subject for subject, folder in self._earlier if folder == self._folder or subject.bisection.is_open]
        tonight = count_combinations(self._metadata, results) if triggers or comparisons else []
        for trigger in triggers:
            if not any(each.bisection.signature in trigger.signatures for each in subjects):
                subjects += filter(None, [self._find_failure_subject(trigger, tonight)])
        subjects = [self._add_reproducers(subject, results, triggers) for subject in subjects]
        cells = (index for index, cell in enumerate(self._metadata.cells) if cell.against)
        for index, comparison in zip(cells, comparisons, strict=False):
            if not any(
                each.bisection.limit and each.bisection.combination == comparison.combination for each in subjects
            ):
                subjects += filter(None, [self._find_slowdown_subject(index, comparison, tonight)])
        return sorted(subjects, key=lambda subject: (not subject.bisection.limit, -subject.bisection.rate))

    def may_bisect_slowdown(self, cell: Cell) -> bool:
        is_limited = bool(cell.limit) and cell.against.startswith("git:")
        return is_limited and self._can_run_here(cell) and self.open_history(cell) is not None

    @cached_property
    def _nights(self) -> list[CampaignSummary]:
        return list(read_earlier_nights(self._folder, self._metadata.campaign))

    @cached_property
    def _earlier(self) -> list[tuple[Subject, Path]]:
        """The latest bisection of each failure and slowdown that has begun. A resumed night has its own."""
        earlier_folders = list_earlier_campaign_folders(self._folder, self._metadata.campaign)[-MAX_EARLIER_NIGHTS:]
        latest = {}
        for folder in (self._folder, *reversed(earlier_folders)):
            for bisection in read_bisections(folder):
                key = bisection.signature or bisection.combination
                if key not in latest and (subject := self._carry_over(bisection, folder)):
                    latest[key] = subject, folder
        return list(latest.values())

    def _carry_over(self, bisection: Bisection, folder: Path) -> Subject | None:
        if not bisection.commits or bisection.combination not in self._combinations or bisection.is_worth_retrying:
            return None
        index = self._combinations.index(bisection.combination)
        cell = self._metadata.cells[index]
        history = self.open_history(cell) if self._can_run_here(cell) else None
        revision = "HEAD" if cell.plan.build == DEFAULT_BUILD else cell.plan.build.removeprefix("git:")
        if history is None or not history.is_ancestor(bisection.bad, revision):
            return None
        if bisection.version < BISECTION_VERSION:
            return _restart(bisection, index, folder, history, has_seeds=not cell.scenario)
        return Subject(bisection, index, _locate_scenarios(bisection.reproducers, folder))

    def _add_reproducers(self, subject: Subject, results: CampaignResults, triggers: Sequence[Trigger]) -> Subject:
        """Adds those that tonight's runs offer. A regression may have been kept since the bisection began."""
        bisection, cells = subject.bisection, self._metadata.cells
        if not bisection.is_open or bisection.limit:
            return subject
        own = cells[subject.cell]
        # Replays of one run would not tell the rise from the failure's usual causes.
        may_replay = bisection.status != GroupStatus.RISEN or bool(own.scenario)
        offered: dict[str, StoredReproducer] = {}
        for bucket in (each for trigger in triggers for each in trigger.buckets):
            cell, example = cells[bucket.cell], bucket.example
            if bucket.signature != bisection.signature or _identify_store(cell) != _identify_store(own):
                continue
            runs = results.tallies[bucket.cell].run_count
            counts = (0, 0) if bucket.is_from_experiment else (min(bucket.runs, runs), runs)
            if may_replay and (cell.scenario or cell.regression) and (source := cell.scenario or example.run):
                name = f"scenario {cell.scenario}" if cell.scenario else f"regression of seed {cell.all_seeds[0]}"
                offered[name] = StoredReproducer(source, *counts)
            if bucket.cell == subject.cell and not cell.scenario:
                if may_replay and example.scenario and example.is_primary:  # It has only the first failure of its run.
                    offered[SHRUNK_SCENARIO] = StoredReproducer(example.scenario)
                if may_replay and example.run:
                    offered[REPLAY] = StoredReproducer(example.run)
                records = results.records_by_cell[bucket.cell] if cell.plan.varies_settings else ()
                seconds = median_low([record.load_seconds for record in records if record.load_seconds] or [0.0])
                offered[FRESH_SEEDS] = StoredReproducer("", *counts, seconds)
        added = {name: source for name, source in offered.items() if name not in subject.reproducers}
        return subject._replace(reproducers={**subject.reproducers, **added})

    def _can_run_here(self, cell: Cell) -> bool:
        return not self._has_workers or cell.plan.cluster == "sim"

    def open_history(self, cell: Cell) -> StoreHistory | None:
        """Returns None unless the cell's build comes from a repository, as an image or a planted bug does not."""
        plan = cell.plan
        if plan.build != DEFAULT_BUILD and not plan.build.startswith("git:"):
            return None
        if plan.system not in self._histories:
            try:
                self._histories[plan.system] = open_store_history(plan, SilentProgress())
            except (UsageError, ClusterError):
                self._histories[plan.system] = None  # The runs report what is wrong with the adapter.
        return self._histories[plan.system]

    def _find_failure_subject(self, trigger: Trigger, tonight: Sequence[CombinationRuns]) -> Subject | None:
        """Takes the first combination in which the failure can be bisected."""
        previous = self._find_previous_subject(trigger)
        since_absence = self._cut_at_absence(previous, trigger, tonight) if previous else []
        if previous and not since_absence:
            return previous
        if trigger.status == GroupStatus.KNOWN:
            return None
        impossible = None
        cells = self._metadata.cells
        # A regression offers no fresh seeds, and may be too new to have a good end.
        for bucket in sorted(trigger.buckets, key=lambda each: cells[each.cell].regression):
            history = self.open_history(cells[bucket.cell])
            if history is None:
                continue
            bisection = Bisection(
                BisectionState.UNFINISHED,
                self._combinations[bucket.cell],
                bucket.signature,
                status=trigger.status,
                known=_list_known_look_alikes(trigger, bucket.signature, cells[bucket.cell]),
                is_unexplained=bucket.is_unexplained,
            )
            try:
                runs, earlier = self._count_builds(bucket.cell, trigger, history, tonight)
                if previous and previous.cell == bucket.cell:  # The nights before had another bug.
                    earlier = iter(since_absence)
                good_end = find_good_end(runs, earlier, trigger.status)
                if good_end is None:
                    raise UsageError(NO_GOOD_BUILD_REASON)
                bisection = _add_range(bisection, history, good_end.commit, runs.commit)
            except (UsageError, ClusterError) as error:
                impossible = impossible or Subject(_make_impossible(bisection, error), bucket.cell)
                continue
            return Subject(replace(bisection, rate=runs.least_rate), bucket.cell)
        return impossible

    def _find_previous_subject(self, trigger: Trigger) -> Subject | None:
        for subject, _ in self._earlier:
            bisection = subject.bisection
            if trigger.status == GroupStatus.KNOWN:
                fits = bisection.state == BisectionState.FOUND
            else:
                fits = trigger.status in {bisection.status, GroupStatus.NEW}
            if fits and bisection.signature in trigger.signatures:
                return subject
        return None

    def _cut_at_absence(
        self, previous: Subject, trigger: Trigger, tonight: Sequence[CombinationRuns]
    ) -> list[BuildRuns]:
        """Returns the builds since a bisected failure was gone, or none if it has stayed."""
        bisection, history = previous.bisection, self.open_history(self._metadata.cells[previous.cell])
        assert history is not None
        try:
            runs, earlier = self._count_builds(previous.cell, trigger, history, tonight)
        except (UsageError, ClusterError):
            return []
        since = takewhile(lambda each: history.is_ancestor(bisection.bad, each.commit), earlier)
        return cut_at_absence(runs, list(since), trigger.status, bisection.rate)

    def _count_builds(
        self, cell_index: int, trigger: Trigger, history: StoreHistory, tonight: Sequence[CombinationRuns]
    ) -> tuple[BuildRuns, Iterator[BuildRuns]]:
        """Returns the combination's runs tonight, and those on its ancestors in earlier nights."""
        combination = self._combinations[cell_index]
        own = [each for each in tonight if each.combination == combination]
        runs = max(own, key=lambda each: each.count_failed(trigger.signatures), default=None)
        bad = self._require_commit(cell_index, history, runs.identity if runs else BuildIdentity())
        assert runs is not None

        def list_earlier_builds() -> Iterator[BuildRuns]:
            for night in self._nights:
                # Then tonight's failure is new by its conditions, and the sightings of that night were other ones.
                was_known = trigger.status == GroupStatus.NEW and any(
                    group.status == GroupStatus.KNOWN and group.signature in trigger.signatures
                    for group in night.groups
                )
                for each in night.combinations:
                    commit = each.identity.commit
                    is_usable = each.combination == combination and commit and not each.identity.dirty
                    if is_usable and history.is_ancestor(commit, bad):
                        failed = 0 if was_known else each.count_failed(trigger.signatures)
                        yield BuildRuns(commit if history.has_changed(commit, bad) else bad, failed, each.judged)

        # Only an experiment may have met the failure.
        return BuildRuns(bad, max(1, runs.count_failed(trigger.signatures)), max(1, runs.judged)), list_earlier_builds()

    def _require_commit(self, cell_index: int, history: StoreHistory, identity: BuildIdentity) -> str:
        """Returns tonight's commit. Raises `UsageError` with the reason if no bisection can end at it."""
        if not self._can_run_here(self._metadata.cells[cell_index]):
            raise UsageError(WORKERS_REASON)
        if not identity.commit:
            raise UsageError(f"the runs name no commit; is {history.repository.folder} in a git clone?")
        if identity.dirty:
            files = history.name_changed_files()
            such_as = f", such as {join_with_and(files)}" if files else ""
            raise UsageError(f"the build had uncommitted changes{such_as}; commit them, or let git ignore them")
        if history.is_shallow():
            raise UsageError(SHALLOW_REASON)
        return identity.commit

    def _find_slowdown_subject(
        self, cell_index: int, comparison: ComparedBuilds, tonight: Sequence[CombinationRuns]
    ) -> Subject | None:
        cell, limits = self._metadata.cells[cell_index], select_exceeded_limits(comparison)
        if not limits or (history := self.open_history(cell)) is None:
            return None
        bisection = Bisection(BisectionState.UNFINISHED, comparison.combination, limit=format_limits(limits))
        identities = (each.identity for each in reversed(tonight) if each.combination == comparison.combination)
        try:
            bad = self._require_commit(cell_index, history, comparison.identity or next(identities, BuildIdentity()))
            if not cell.against.startswith("git:"):
                raise UsageError(f"`against` is {cell.against}, and not a revision such as git:v1.4")
            bisection = _add_range(bisection, history, cell.against.removeprefix("git:"), bad)
        except (UsageError, ClusterError) as error:
            return Subject(_make_impossible(bisection, error), cell_index)
        # After a night within its limits, this may be another slowdown.
        last_night = [self._folder.parent / night.folder for night in self._nights[:1]]
        for subject, folder in self._earlier:
            earlier = subject.bisection
            is_same = (earlier.combination, earlier.good) == (bisection.combination, bisection.good)
            if is_same and folder in last_night and parse_performance_limits(earlier.limit).items() & limits.items():
                return subject
        return Subject(bisection, cell_index)


def select_exceeded_limits(comparison: ComparedBuilds) -> dict[str, float]:
    """Leaves out the limits that are only undecided."""
    limits, ratios = parse_performance_limits(comparison.limit), comparison.ratios
    return {
        metric.key: limits[metric.key]
        for metric in METRICS
        if metric.key in limits and metric.key in ratios
        if check_ratio_against_limit(metric, ratios[metric.key], limits[metric.key]) == LimitStatus.EXCEEDED
    }


def _list_known_look_alikes(trigger: Trigger, signature: str, cell: Cell) -> tuple[Failure, ...]:
    """Returns those that only their conditions tell from a failure that is new or back."""
    target = Target.of(cell.plan)
    known = target.list_known_failures(trigger.marks) if trigger.status != GroupStatus.RISEN else ()
    own = signature.removeprefix(target.prefix)
    return tuple(each for each in known if each.conditions and are_similar(each.signature, own))


def _identify_store(cell: Cell) -> tuple[str, bool]:
    """A scenario is replayed on the combination's cluster, but one of the simulator says little about real nodes."""
    return Target.of(cell.plan).prefix, cell.plan.cluster == "sim"


def _locate_scenarios(reproducers: Mapping[str, StoredReproducer], folder: Path) -> dict[str, StoredReproducer]:
    return {
        name: replace(each, scenario=each.scenario and str(folder / each.scenario))
        for name, each in reproducers.items()
    }


def _restart(old: Bisection, cell: int, folder: Path, history: StoreHistory, *, has_seeds: bool) -> Subject | None:
    """Keeps only the ends and the scenario of an unfinished bisection of an earlier version."""
    if old.state != BisectionState.UNFINISHED:
        return None
    reproducers = {REPLAY: StoredReproducer(old.scenario)} if old.scenario else {}
    if has_seeds and not old.limit:
        reproducers[FRESH_SEEDS] = StoredReproducer()
    try:
        bisection = _add_range(replace(old, suspects=(), runs=0, other_failures=()), history, old.good, old.bad)
    except (UsageError, ClusterError):
        return None
    return Subject(bisection, cell, _locate_scenarios(reproducers, folder))


def _add_range(bisection: Bisection, history: StoreHistory, good: str, bad: str) -> Bisection:
    commits = history.list_range(good, bad)
    if len(commits) == 1:
        raise UsageError(f"no commit since {good} has changed the store")
    return replace(bisection, good=commits[0].commit, bad=bad, commits=tuple(commits), version=BISECTION_VERSION)


def _make_impossible(bisection: Bisection, error: Exception) -> Bisection:
    return replace(bisection, state=BisectionState.IMPOSSIBLE, reason=str(error).partition("\n")[0])
