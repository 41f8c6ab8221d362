"""Chooses the *rechecks* of a night: replays of one run for each failure on real nodes that is not gone yet.

Fresh seeds may not meet a rare failure for many nights, so they are slow to show that it is gone. A replay of a failed
run usually shows it far more often. A recheck is a regression that the night keeps by itself: a cell with a scenario,
and a combination of its own in the history. So its failures count like any other, and its clean runs count for "Gone"
at the rate that it has had on builds with the failure (`history/periods.py`). That rate is measured from the night of
the first sighting on, since the next build may have the fix. The failed run itself was chosen for failing, and is no
part of it.

The scenarios lie beside the pages of the failures. They outlive their runs, and get tonight's build before each use.
"""

from __future__ import annotations

import contextlib
import logging
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.campaigns.history.periods import Period
from splitbrain.harness.campaigns.history.records import HamperedRuns, name_combinations
from splitbrain.harness.campaigns.history.states import FailureState, State, list_failures
from splitbrain.harness.campaigns.history.tonight import derive_lives_until, sketch_night
from splitbrain.harness.campaigns.matrix import Cell, Recheck, RecheckGoal
from splitbrain.harness.campaigns.output.failure_pages import name_failures_folder
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.presence import Presence, SoughtFailure, judge_presence
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.experiment import can_experiment_with
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.scenario_paths import encode_portable_scenario
from splitbrain.harness.reports.stored_run import try_read_stored_run
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.progress import ProgressReporter

logger = logging.getLogger("splitbrain")

MAX_RECHECK_SHARE = 1 / 3  # of the budget
WANTED_FAILURES = 5  # for a rate. After 5 failures in 10 runs it takes 9 clean ones, but 19 after 2 in 4.
MIN_CLEAN_RUNS = 10  # Before that many runs, no replay counts as weak either.
MAX_RUNS = 100  # of one recheck in one night
RESERVED_RUNS = 20  # for each failure
MAX_RUNS_WITHOUT_VERDICT = 3  # beyond the judged ones
WEAK_RATE = 1 / 5


class _Candidate(NamedTuple):
    """A failed run, and how its replays have done."""

    recheck: Recheck  # without goals
    failed: int
    tries: int

    @property
    def rank(self) -> tuple[int, float]:
        """The best has the lowest. An untried one gets its turn once the others have turned out to be weak."""
        if not self.tries:
            return 1, 0.0
        is_weak = self.tries >= MIN_CLEAN_RUNS and self.failed < WEAK_RATE * self.tries
        return 2 if is_weak else 0, -self.failed / self.tries


class RecheckPlanner:
    def __init__(self, folder: Path, metadata: CampaignMetadata, progress: ProgressReporter) -> None:
        self._results_folder = folder.parent
        self._scenarios_folder = folder.parent / name_failures_folder(metadata.campaign)
        self._folder = folder
        self._metadata = metadata
        self._progress = progress
        self._cell_indexes = {name: index for index, name in enumerate(name_combinations(metadata.cells))}
        self._bucket_count = -1
        self._failure_count = 0
        # The failures that have had their turn tonight. A resumed night may have some.
        self._planned = {goal.signatures[0] for cell in metadata.cells if cell.recheck for goal in cell.recheck.goals}

    def estimate_seconds(self, results: CampaignResults, known: Sequence[KnownFailure]) -> float:
        """Returns how much of the night to reserve. The dispatcher asks several times a second."""
        tallies = [tally for cell, tally in zip(results.cells, results.tallies, strict=True) if _can_recheck(cell)]
        if not (run_count := sum(tally.run_count for tally in tallies)):
            return 0.0
        if len(results.buckets) != self._bucket_count:
            self._bucket_count = len(results.buckets)
            try:
                failures = filter(self._is_waiting, self._list_open_failures(results, known))
                self._failure_count = sum(bool(self._rank_candidates(each.period)) for each in failures)
            except Exception:  # The runs must go on.
                logger.exception("the rechecks of %s cannot be planned", self._folder)
        run_seconds = sum(tally.wall_seconds for tally in tallies) / run_count
        jobs = sum(tally.wall_seconds for tally in results.tallies) / max(1.0, results.elapsed_seconds)
        seconds = self._failure_count * RESERVED_RUNS * run_seconds / max(1.0, jobs)
        return min(seconds, MAX_RECHECK_SHARE * self._metadata.budget_seconds)

    def make_cells(self, results: CampaignResults, known: Sequence[KnownFailure]) -> list[Cell]:
        """Returns those that the night lacks. Failures of one run share a cell.

        It writes their scenarios, and deletes those that no open failure needs.
        """
        cells: dict[str, Cell] = {}
        replayed = {cell.recheck.run for cell in results.cells if cell.recheck}
        needed = set(map(self._locate_scenario, replayed))
        for failure in self._list_open_failures(results, known):
            # Their combination may be missing only tonight.
            proven = (each.runs.recheck for each in failure.period.sightings)
            needed.update(self._locate_scenario(each.run) for each in proven if each)
            candidates = self._rank_candidates(failure.period)
            needed.update(self._locate_scenario(each.recheck.run) for each in candidates if each.tries)
            for candidate in candidates if self._is_waiting(failure) else ():
                run = candidate.recheck.run
                if run in replayed or results.is_build_broken(candidate.recheck.cell):
                    continue
                if cell := cells.get(run) or self._make_cell(candidate.recheck, results):
                    cells[run] = _add_goal(cell, failure, candidate)
                    needed.add(self._locate_scenario(run))
                    break
            self._planned.add(failure.group.all_signatures[0])
        self._failure_count = 0
        for path in set(self._scenarios_folder.glob("*.json")) - needed:
            with contextlib.suppress(OSError):
                path.unlink()
        return list(cells.values())

    def _is_waiting(self, failure: FailureState) -> bool:
        return failure.group.all_signatures[0] not in self._planned

    def _list_open_failures(self, results: CampaignResults, known: Sequence[KnownFailure]) -> list[FailureState]:
        """Those that tonight's runs have not shown come first, even if these runs suffice to call them gone."""
        night = sketch_night(replace(self._metadata, cells=tuple(results.cells)), results, known)
        failures = list_failures(derive_lives_until(self._folder, self._metadata.campaign, night, known).values())
        cells = {name: self._metadata.cells[index] for name, index in self._cell_indexes.items()}
        regressions = {name for name, cell in cells.items() if (cell.regression or cell.scenario) and not cell.recheck}
        still_open = (each for each in failures if each.state is not State.GONE or each.is_news)
        without_regression = (each for each in still_open if regressions.isdisjoint(each.period.combinations))
        return sorted(without_regression, key=lambda each: each.life.is_seen_tonight(each.period))

    def _rank_candidates(self, period: Period) -> list[_Candidate]:
        """Of equally good ones, the newest comes first."""
        candidates = (each for each in self._list_candidates(period) if each.failed or each.tries < MIN_CLEAN_RUNS)
        return sorted((each for each in candidates if self._find_source(each.recheck.run)), key=lambda each: each.rank)

    def _find_source(self, run: str) -> Path | None:
        """Returns what a replay needs, if it is still there."""
        path, folder = self._locate_scenario(run), self._results_folder / run
        if path.is_file():
            return path
        return folder if (folder / "schedule.json").is_file() else None

    def _list_candidates(self, period: Period) -> Iterator[_Candidate]:
        """Yields each night's example, and each run whose rechecks have shown the failure, perhaps beside their own."""
        combinations: dict[str, str] = {}
        for sighting in reversed(period.sightings):
            if recheck := sighting.runs.recheck:
                combinations[recheck.run] = recheck.combination
            elif sighting.group and sighting.group.run:
                combinations[sighting.group.run] = sighting.group.example_combination
        own_sightings = set(map(id, period.sightings))
        for run, combination in combinations.items():
            index = self._cell_indexes.get(combination)
            if index is not None and _can_recheck(self._metadata.cells[index]):
                own = [each for each in period.timeline if each.runs.recheck and each.runs.recheck.run == run]
                failed = sum(each.failed for each in own if id(each) in own_sightings)
                # The passes since the last sighting may be due to a fix.
                tries = sum(each.runs.runs for each in own if not failed or each.number <= period.last.number)
                yield _Candidate(Recheck(run, combination, index), failed, tries)

    def _locate_scenario(self, run: str) -> Path:
        return self._scenarios_folder / f"{Path(run).name}.json"

    def _load_scenario(self, run: str) -> Scenario:
        """Falls back on the run's folder if the saved scenario is damaged. Raises `UsageError`."""
        with contextlib.suppress(UsageError):
            return load_run_or_scenario_to_replay(Path(), str(self._locate_scenario(run))).scenario
        return load_run_or_scenario_to_replay(Path(), str(self._results_folder / run)).scenario

    def _make_cell(self, recheck: Recheck, results: CampaignResults) -> Cell | None:
        path, tonight = self._locate_scenario(recheck.run), self._metadata.cells[recheck.cell].plan
        try:
            scenario = self._load_scenario(recheck.run)
            _require_same_promises(scenario.plan, results.records_by_cell[recheck.cell])
            plan = replace(
                scenario.plan, system=tonight.system, build=tonight.build, other_build=tonight.other_build, out=""
            )
            path.parent.mkdir(exist_ok=True)
            write_atomically(path, encode_portable_scenario(replace(scenario, plan=plan), path.parent).decode())
        except (UsageError, OSError) as error:
            self._progress.print_message(f"no recheck of {recheck.run}: {error}")
            return None
        return Cell(
            plan, MAX_RUNS, min_runs=0, unlimited=True, regression=True, scenario=relative_to_cwd(path), recheck=recheck
        )


def _require_same_promises(replayed: Plan, tonight: Sequence[RunResult]) -> None:
    """A replay keeps the promises of its run. If the adapter has withdrawn one, it would accuse a correct store."""

    def list_promises(plan: Plan) -> tuple[object, ...]:
        return plan.promises, plan.faults, plan.unsupported_requests, plan.survives_first_start_crash

    stored = filter(None, (try_read_stored_run(Path(record.run)) for record in tonight if record.run))
    promises = [list_promises(run.plan) for run in stored]
    if promises and list_promises(replayed) not in promises:
        raise UsageError("the adapter no longer makes the promises under which that run has failed")


def _add_goal(cell: Cell, failure: FailureState, candidate: _Candidate) -> Cell:
    assert cell.recheck
    needed = failure.period.count_runs_until_gone(cell.label, MAX_RUNS) if candidate.failed else 0
    failures = max(1, WANTED_FAILURES - candidate.failed)
    goal = RecheckGoal(
        tuple(failure.group.all_signatures), failures, max(MIN_CLEAN_RUNS, needed), failure.period.last.crash_points
    )
    return replace(cell, recheck=replace(cell.recheck, goals=(*cell.recheck.goals, goal)))


def is_recheck_settled(results: CampaignResults, cell_index: int) -> bool:
    """Returns whether further runs would add little tonight."""
    recheck, tally = results.cells[cell_index].recheck, results.tallies[cell_index]
    assert recheck

    def is_answered(goal: RecheckGoal) -> bool:
        sought = SoughtFailure(tuple(map(Failure, goal.signatures)), crash_points=goal.crash_points)
        answers: Counter[Presence] = Counter()
        for row, count in tally.list_runs():
            evidence = HamperedRuns(row.signatures, row.avoided, row.is_cut_short, count, row.crash_points).evidence
            answers[
                judge_presence(sought, evidence).presence if row.classification.is_judged else Presence.UNTESTED
            ] += count
        failed, clean = tally.count_failed(goal.signatures), answers[Presence.ABSENT]
        lacks_verdicts = tally.run_count >= 2 * (failed + clean) + MAX_RUNS_WITHOUT_VERDICT
        return failed >= goal.failures or clean >= goal.clean_runs or lacks_verdicts

    return all(map(is_answered, recheck.goals))


def _can_recheck(cell: Cell) -> bool:
    """A night of simulations has runs enough, and no commit fixes a planted bug."""
    return can_experiment_with(cell.plan) and not (cell.plan.planted_build or cell.regression or cell.scenario)
