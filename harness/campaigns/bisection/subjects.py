"""Decides what a night bisects, and between which commits. Nothing here runs or writes anything.

A *subject* is a period (`history/periods.py`) of a failure that is new, back or risen, or a slowdown beyond a limit. An
unfinished bisection goes on until its failure is gone, or is marked as fixed and stays away. An answer is carried from
night to night while its period lasts, unless its commits have left the branch.

One bug can give several failures. A failure *shares* the bisection of another if their anomalies are related, both
began in the same night, and most of its runs tonight have the other too. It then has no runs of its own, so nothing is
left to continue when the other is gone. That is decided anew in each night that has it. Two bugs can look like that, so
the other's commit is not stated as its own.

Nothing that release 1.3 has found out is trusted. Its unfinished bisections start again, and its answers lapse.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import islice
from operator import attrgetter
from pathlib import Path
from statistics import median_low
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.good_end import BuildRuns, find_good_end
from splitbrain.harness.campaigns.bisection.record import (
    BISECTION_VERSION,
    Bisection,
    StoredReproducer,
    read_bisections,
)
from splitbrain.harness.campaigns.bisection.renames import are_similar
from splitbrain.harness.campaigns.bisection.reproducers import FRESH_SEEDS, REPLAY
from splitbrain.harness.campaigns.bisection.slowdown_search import format_limits
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory
from splitbrain.harness.campaigns.bisection.stored_search import make_target
from splitbrain.harness.campaigns.commit_log import CommitLog, name_revision
from splitbrain.harness.campaigns.compare.comparison_result import LimitStatus, check_ratio_against_limit
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.campaigns.compare.paired_runs import parse_performance_limits
from splitbrain.harness.campaigns.failure_groups import list_earlier_campaign_folders
from splitbrain.harness.campaigns.history.nights import MAX_EARLIER_NIGHTS, read_earlier_nights
from splitbrain.harness.campaigns.history.records import CombinationRuns, ComparedBuilds, name_combinations
from splitbrain.harness.campaigns.history.states import FailureState, State, has_result, list_failures
from splitbrain.harness.campaigns.history.tonight import derive_lives_until, sketch_night
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.samples import list_risen_cells
from splitbrain.harness.campaigns.sightings import GroupStatus, Target
from splitbrain.harness.campaigns.tallies import CampaignResults, FailureBucket, RunId
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.defaults import DEFAULT_BUILD
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.text import join_with_and

SHALLOW_REASON = (
    "the clone is shallow; get the whole history with `git fetch --unshallow`, or `fetch-depth: 0` on GitHub"
)
WORKERS_REASON = "the runs are made by --workers, but a bisection would run the store on this machine"
URGENT_SIGHTINGS = 3  # Then a failure is frequent enough for an answer, and has a rate.
SHRUNK_SCENARIO = "shrunk scenario"
NO_GOOD_BUILD_REASON = "no earlier night has run this combination on an earlier commit that was free of it"


class Subject(NamedTuple):
    bisection: Bisection
    cell: int
    reproducers: Mapping[str, StoredReproducer] = {}  # with the path of each run or scenario
    is_urgent: bool = False


class _Row(NamedTuple):
    subject: Subject
    failure: FailureState
    buckets: Sequence[FailureBucket]

    @property
    def runs(self) -> set[tuple[int, RunId]]:
        """Tonight's, by cell."""
        return {(bucket.cell, run) for bucket in self.buckets for run in bucket.run_ids}

    def may_share_with(self, other: _Row) -> bool:
        own, shared = self.subject.bisection, other.subject.bisection
        is_one_cause = (
            are_similar(own.signature, shared.signature)
            and (own.status, own.is_unexplained) == (shared.status, shared.is_unexplained)
            and self.failure.period.first.number == other.failure.period.first.number
            and 2 * len(self.runs & other.runs) > len(self.runs)
        )
        return own.is_open and not own.runs and has_result(shared) and is_one_cause


class SubjectFinder:
    def __init__(self, folder: Path, metadata: CampaignMetadata, commit_log: CommitLog, *, has_workers: bool) -> None:
        self._folder = folder
        self._metadata = metadata
        self._has_workers = has_workers
        self._combinations = name_combinations(metadata.cells)
        self.open_history = commit_log.open_history

    def find_subjects(
        self, results: CampaignResults, known: Sequence[KnownFailure], comparisons: Sequence[ComparedBuilds] = ()
    ) -> list[Subject]:
        """Returns slowdowns and urgent failures first, and then the most frequent, which take the fewest runs."""
        night = sketch_night(self._metadata, results, known)
        lives = derive_lives_until(self._folder, self._metadata.campaign, night, known)
        rows: list[_Row] = []
        for failure in list_failures(lives.values()):
            buckets = self._list_buckets(results, failure)
            subject = self._find_failure_subject(failure, buckets, known)
            if subject and not any(each.subject.bisection == subject.bisection for each in rows):
                # The rechecks of one run are no independent evidence that two failures come together.
                own = [each for each in buckets if not results.cells[each.cell].recheck] or buckets
                rows.append(_Row(subject._replace(is_urgent=_is_urgent(failure)), failure, own))
        subjects = [self._add_reproducers(subject, results) for subject in _share_bisections(rows)]
        subjects += [each for each, folder in self._slowdowns if folder == self._folder or each.bisection.is_open]
        cells = (index for index, cell in enumerate(self._metadata.cells) if cell.against)
        for index, comparison in zip(cells, comparisons, strict=False):
            if not any(
                each.bisection.limit and each.bisection.combination == comparison.combination for each in subjects
            ):
                subjects += filter(None, [self._find_slowdown_subject(index, comparison, night.combinations)])
        return sorted(
            subjects, key=lambda subject: (not subject.bisection.limit, not subject.is_urgent, -subject.bisection.rate)
        )

    def list_warnings(self) -> Iterator[str]:
        """Tells before the runs what would keep their failures from being bisected."""
        cells = (cell for cell in self._metadata.cells if cell.plan.tested_build == DEFAULT_BUILD)
        for history in dict.fromkeys(filter(None, map(self.open_history, filter(self._can_run_here, cells)))):
            if files := history.name_changed_files():
                yield f"warning: no failure can be bisected while the store has {_describe_changes(files)}"

    def may_bisect_slowdown(self, cell: Cell) -> bool:
        is_limited = bool(cell.limit) and cell.against.startswith("git:")
        return is_limited and self._can_run_here(cell) and self.open_history(cell) is not None

    @cached_property
    def _slowdowns(self) -> list[tuple[Subject, Path]]:
        """The latest bisection of each slowdown that has begun. A resumed night has its own."""
        earlier_folders = list_earlier_campaign_folders(self._folder, self._metadata.campaign)[-MAX_EARLIER_NIGHTS:]
        latest = {}
        for folder in (self._folder, *reversed(earlier_folders)):
            for bisection in (each for each in read_bisections(folder) if each.limit):
                if bisection.combination not in latest and (subject := self._carry_over(bisection, folder)):
                    latest[bisection.combination] = subject, folder
        return list(latest.values())

    def _carry_over(self, bisection: Bisection, folder: Path) -> Subject | None:
        if not bisection.commits or bisection.combination not in self._combinations or bisection.is_worth_retrying:
            return None
        index = self._combinations.index(bisection.combination)
        cell = self._metadata.cells[index]
        history = self.open_history(cell) if self._can_run_here(cell) else None
        if history is None or not history.is_ancestor(bisection.bad, name_revision(cell)):
            return None
        if bisection.version < BISECTION_VERSION:
            return _restart(bisection, index, folder, history, has_seeds=not cell.scenario)
        return Subject(bisection, index, _locate_scenarios(bisection.reproducers, folder))

    def _add_reproducers(self, subject: Subject, results: CampaignResults) -> Subject:
        """Adds those that tonight's runs offer. A regression may have been kept since the bisection began."""
        bisection, cells = subject.bisection, self._metadata.cells
        if not bisection.is_open or bisection.limit:
            return subject
        own = cells[subject.cell]
        # Replays of one run would not tell the rise from the failure's usual causes.
        may_replay = bisection.status != GroupStatus.RISEN or bool(own.scenario)
        offered: dict[str, StoredReproducer] = {}
        for bucket in sorted(results.buckets.values(), key=lambda each: each.cell):
            cell, example = cells[bucket.cell], bucket.example
            if bucket.signature != bisection.signature or _identify_store(cell) != _identify_store(own):
                continue
            if bucket.status == GroupStatus.KNOWN and bisection.known:  # That is the bug which looks like it.
                continue
            runs = results.tallies[bucket.cell].run_count
            counts = (0, 0) if bucket.is_from_experiment else (min(bucket.runs, runs), runs)
            if may_replay and (cell.scenario or cell.regression) and (source := cell.scenario or example.run):
                name = f"scenario {cell.scenario}" if cell.scenario else f"regression of seed {cell.all_seeds[0]}"
                replayed = Path(offered[REPLAY].scenario).name if REPLAY in offered else None
                is_same_replay = cell.recheck and Path(cell.recheck.run).name == replayed
                times = map(make_target(bisection, cell).find_time_ns, results.records_by_cell[bucket.cell])
                offered[REPLAY if is_same_replay else name] = StoredReproducer(
                    source, *counts, failure_times_ns=tuple(each for each in times if each is not None)
                )
            if bucket.cell == subject.cell and not cell.scenario:
                if may_replay and example.scenario and example.is_primary:  # It has only the first failure of its run.
                    offered[SHRUNK_SCENARIO] = StoredReproducer(example.scenario)
                if may_replay and example.run:
                    offered[REPLAY] = StoredReproducer(example.run)
                offered[FRESH_SEEDS] = _offer_fresh_seeds(results, subject.cell, counts)
            elif cell.recheck and cell.recheck.cell == subject.cell:
                offered.setdefault(FRESH_SEEDS, _offer_fresh_seeds(results, subject.cell, (0, 0)))
        added = {name: source for name, source in offered.items() if name not in subject.reproducers}
        return subject._replace(reproducers={**subject.reproducers, **added})

    def _can_run_here(self, cell: Cell) -> bool:
        return not self._has_workers or cell.plan.cluster == "sim"

    def _list_buckets(self, results: CampaignResults, failure: FailureState) -> list[FailureBucket]:
        """Returns tonight's, in the order in which to try them. A regression may be too new to have a good end."""
        if not failure.state.fails_night:
            return []
        group, cells = failure.group, self._metadata.cells
        combinations = {each.combination for each in failure.tonight if each.group}
        buckets = [
            bucket
            for bucket in results.buckets.values()
            if bucket.signature in group.all_signatures and self._combinations[bucket.cell] in combinations
            if (bucket.status == GroupStatus.KNOWN) == (failure.state is State.RISEN)
        ]
        if failure.state is State.RISEN and failure.period.mark:  # Elsewhere, runs would lead to the known bug.
            risen_cells = list_risen_cells(results, failure.period.mark)
            buckets = [bucket for bucket in buckets if bucket.cell in risen_cells] or buckets
        return sorted(
            buckets,
            key=lambda each: (
                cells[each.cell].regression,
                each.is_unexplained,
                each.signature != group.signature,
                -each.runs,
            ),
        )

    def _find_failure_subject(
        self, failure: FailureState, buckets: Sequence[FailureBucket], known: Sequence[KnownFailure]
    ) -> Subject | None:
        """Takes the first combination in which the failure can be bisected."""
        is_seen = failure.life.is_seen_tonight(failure.period)
        if failure.is_over:
            return None
        stored = failure.stored_bisection
        if stored and failure.state is State.RISEN:  # It says nothing about a rise in another combination.
            has_risen = any(self._combinations[each.cell] == stored.bisection.combination for each in buckets)
            stored = stored if has_risen else None
        if stored and (previous := self._carry_over(stored.bisection, self._folder.parent / stored.folder)):
            is_tonight = stored.folder == self._folder.name
            return previous if is_seen or is_tonight or previous.bisection.is_open else None
        status = GroupStatus.BACK if failure.is_marked_fixed else GroupStatus.NEW
        if failure.state is State.RISEN:
            status = GroupStatus.RISEN
        impossible = None
        for bucket in buckets:
            recheck = self._metadata.cells[bucket.cell].recheck
            index = recheck.cell if recheck else bucket.cell  # No earlier build has had that recheck.
            cell = self._metadata.cells[index]
            if (history := self.open_history(cell)) is None:
                continue
            bisection = Bisection(
                BisectionState.UNFINISHED,
                self._combinations[index],
                bucket.signature,
                status=status,
                known=() if status == GroupStatus.RISEN else _list_known_look_alikes(known, bucket.signature, cell),
                is_unexplained=bucket.is_unexplained,
            )
            try:
                runs, earlier = self._count_builds(index, failure, history)
                good_end = find_good_end(runs, earlier, status)
                if good_end is None:
                    raise UsageError(NO_GOOD_BUILD_REASON)
                bisection = _add_range(bisection, history, good_end, runs.commit)
            except (UsageError, ClusterError) as error:
                impossible = impossible or Subject(_make_impossible(bisection, error), index)
                continue
            return Subject(replace(bisection, rate=runs.least_rate), index)
        return impossible

    def _count_builds(
        self, cell_index: int, failure: FailureState, history: StoreHistory
    ) -> tuple[BuildRuns, Iterator[BuildRuns]]:
        """Returns the combination's runs tonight, and those on its ancestors since the failure's previous period."""
        period, combination = failure.period, self._combinations[cell_index]
        night_count = len(failure.life.nights)
        runs = max(period.select(night_count - 2, night_count, [combination]), key=attrgetter("failed"))
        bad = self._require_commit(cell_index, history, runs.build)

        def list_earlier_builds() -> Iterator[BuildRuns]:
            for each in reversed(list(period.select(period.start_after, runs.number, [combination]))):
                commit = each.build.commit
                if commit and not each.build.dirty and history.is_ancestor(commit, bad):
                    yield BuildRuns(
                        commit if history.has_changed(commit, bad) else bad, each.failed, each.able_anywhere
                    )

        # Only an experiment or a recheck may have met the failure.
        return BuildRuns(bad, max(1, runs.failed), max(1, runs.able_anywhere)), list_earlier_builds()

    def _require_commit(self, cell_index: int, history: StoreHistory, identity: BuildIdentity) -> str:
        """Returns tonight's commit. Raises `UsageError` with the reason if no bisection can end at it."""
        if not self._can_run_here(self._metadata.cells[cell_index]):
            raise UsageError(WORKERS_REASON)
        if not identity.commit:
            raise UsageError(f"the runs name no commit; is {history.repository.folder} in a git clone?")
        if identity.dirty:
            raise UsageError(f"the build had {_describe_changes(history.name_changed_files())}")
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
        nights = islice(read_earlier_nights(self._folder, self._metadata.campaign), 1)
        last_night = [self._folder.parent / night.folder for night in nights]
        for subject, folder in self._slowdowns:
            earlier = subject.bisection
            is_same = (earlier.combination, earlier.good) == (bisection.combination, bisection.good)
            if is_same and folder in last_night and parse_performance_limits(earlier.limit).items() & limits.items():
                return subject
        return Subject(bisection, cell_index)


def _offer_fresh_seeds(results: CampaignResults, cell_index: int, counts: tuple[int, int]) -> StoredReproducer:
    records = results.records_by_cell[cell_index] if results.cells[cell_index].plan.varies_settings else ()
    seconds = median_low([record.load_seconds for record in records if record.load_seconds] or [0.0])
    return StoredReproducer("", *counts, seconds)


def _share_bisections(rows: Sequence[_Row]) -> list[Subject]:
    """The one that has begun stays, or else that of the most frequent failure, or of the one that names its run."""

    def rank(row: _Row) -> tuple[bool, int, bool]:
        return not row.subject.bisection.runs, -len(row.runs), not row.failure.group.is_primary

    separate: list[_Row] = []
    subjects = [row.subject for row in rows]
    for index, row in sorted(enumerate(rows), key=lambda each: rank(each[1])):
        if other := next((each.subject.bisection for each in separate if row.may_share_with(each)), None):
            reason = f"it comes in the same runs as {other.signature}, and shares the bisection of that failure"
            own = replace(row.subject.bisection, commits=(), suspects=(), command="", shared_with=other.signature)
            subjects[index] = Subject(replace(own, state=BisectionState.IMPOSSIBLE, reason=reason), row.subject.cell)
        else:
            separate.append(row)
    return subjects


def _describe_changes(files: Sequence[str]) -> str:
    such_as = f", such as {join_with_and(files)}" if files else ""
    return f"uncommitted changes{such_as}; commit them, or let git ignore them"


def _is_urgent(failure: FailureState) -> bool:
    """Whether it awaits its first bisection, and the night is red whatever further runs show, unlike for a rise."""
    period = failure.period
    is_first_chance = period.night_count == 1 or not any(has_result(each.bisection) for each in period.bisections)
    is_news = failure.state.fails_night and failure.state is not State.RISEN and is_first_chance
    failed = sum(each.failed for each in failure.tonight)
    return is_news and not failure.group.is_unexplained and failed >= URGENT_SIGHTINGS


def select_exceeded_limits(comparison: ComparedBuilds) -> dict[str, float]:
    """Leaves out the limits that are only undecided."""
    limits, ratios = parse_performance_limits(comparison.limit), comparison.ratios
    return {
        metric.key: limits[metric.key]
        for metric in METRICS
        if metric.key in limits and metric.key in ratios
        if check_ratio_against_limit(metric, ratios[metric.key], limits[metric.key]) == LimitStatus.EXCEEDED
    }


def _list_known_look_alikes(marks: Sequence[KnownFailure], signature: str, cell: Cell) -> tuple[Failure, ...]:
    """Returns those that only their conditions tell from a failure that is new or back."""
    target = Target.of(cell.plan)
    known = target.list_known_failures(marks)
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
