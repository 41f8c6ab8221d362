"""Tests the rechecks of open failures, in scripted nights whose runs take 15 seconds, and on real nodes."""

import json
import shutil
from collections import Counter
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.history.states import State
from splitbrain.harness.campaigns.job_dispatcher import JobDispatcher
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.campaigns.observations import collect_observations
from splitbrain.harness.campaigns.samples import collect_samples
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import (
    GENERIC_VIOLATION,
    INFRASTRUCTURE_PROBLEM,
    INTERRUPTION,
    STALE_FOLLOWER_READ,
    FakeRunner,
    hash_source_files_once,
)
from tests.support.harness.inline_pool import InlinePool
from tests.support.harness.scripted_nights import COMMIT_A, COMMIT_B, COMMIT_C, list_night_failures
from tests.support.source_tree import ROOT

STORE = str(ROOT / "tests/support/harness/two_bug_store.py")
CARRIED_IN_CI = ("*-20*Z*/findings.json", "*+failures/*.json")


def make_exit(error):
    return Finding(Outcome.VIOLATION, Check.EXIT, part=error, evidence="n1 exited")


def never(_number):
    return None


def first_run(number):
    return STALE_FOLLOWER_READ if number == 0 else None


def every_other_run(number):
    return STALE_FOLLOWER_READ if number % 2 else None


@pytest.fixture
def play(tmp_path, monkeypatch):
    """`runs` and `rechecks` give the finding of each from its number."""
    monkeypatch.setattr(JobDispatcher, "_elapsed_seconds", property(lambda self: 15 * self._results.run_count))

    def play_night(commit, runs=never, /, rechecks=never, *, matrix=None, **fields):
        numbers = {False: count(), True: count()}

        def run_once(is_recheck, plan, progress, argv):
            finding = (rechecks if is_recheck else runs)(next(numbers[is_recheck]))
            record = FakeRunner(lambda _: finding)(plan, progress, argv)
            Path(record.run, "scenario.json").write_bytes(encode_scenario(generate_scenario(plan)))
            Path(record.run, "schedule.json").write_text("[]")
            observation = Observation(Path(record.run).name, ConditionSet())
            return replace(record, build_identity=BuildIdentity(commit=commit), observation=observation)

        def run(job):
            return run_job(replace(job, scenario=""), partial(run_once, bool(job.scenario)))

        matrix = matrix or Matrix(seeds="fresh 8", faults=("partition",))
        campaign = Campaign("nightly", (matrix,), **{"time": "10m", "bisect": False, **fields})
        arguments = campaign, tmp_path / "nightly.toml", tmp_path / "results", SilentProgress()
        with patch("splitbrain.harness.campaigns.campaign.hash_source_files", hash_source_files_once):
            return run_campaign(*arguments, pool=InlinePool(run), with_experiments=False)

    return play_night


def list_states(report):
    return [each.state for each in list_night_failures(report)]


def list_rechecked_runs(report):
    return [cell.recheck.run for cell in report.metadata.cells if cell.recheck]


def keep_only_cache(results):
    kept = {path for pattern in CARRIED_IN_CI for path in results.glob(pattern)}
    for path in results.rglob("*"):
        if path not in kept and (path.is_file() or path.is_symlink()):
            path.unlink()
    for folder in list(results.glob("*/*/")):
        if folder.is_dir():
            shutil.rmtree(folder)


@pytest.mark.parametrize("recheck, state", [(True, State.GONE), (False, State.UNSEEN)])
def test_the_night_after_a_fix_calls_a_rare_failure_gone(play, tmp_path, recheck, state):
    red = play(COMMIT_A, first_run, every_other_run, recheck=recheck)
    assert red.results.recheck_count == 10 * recheck
    keep_only_cache(tmp_path / "results")
    green = play(COMMIT_B, recheck=recheck)
    assert (green.outcome, list_states(green), green.results.recheck_count) == ("pass", [state], 10 * recheck)
    assert play(COMMIT_C, recheck=recheck).results.recheck_count == 0
    assert not list(tmp_path.glob("results/*+failures/*.json"))


def test_an_unfixed_failure_stays_although_the_other_runs_miss_it(play):
    red = play(COMMIT_A, lambda number: number < 6 and STALE_FOLLOWER_READ, every_other_run)
    assert list_night_failures(red)[0].count_tonight() == "6 of 8 runs and 5 of 10 rechecks"
    for commit in (COMMIT_B, COMMIT_C, "d" * 40, "e" * 40):
        night = play(commit, rechecks=every_other_run)
        assert (night.outcome, list_states(night), night.results.recheck_count) == ("violation", [State.OPEN], 2)
        assert list_rechecked_runs(night) == list_rechecked_runs(red)


def test_a_replay_that_has_never_shown_the_failure_vouches_for_nothing(play):
    play(COMMIT_A, first_run)
    night = play(COMMIT_B)
    assert (list_states(night), night.results.recheck_count) == ([State.UNSEEN], 0)


def test_clean_rechecks_of_the_same_build_vouch_for_nothing(play):
    play(COMMIT_A, first_run, every_other_run)
    assert list_states(play(COMMIT_A)) == [State.UNSEEN]


@pytest.mark.parametrize("period, is_replaced", [(2, False), (11, True)])
def test_another_run_takes_the_place_of_a_weak_replay(play, period, is_replaced):
    first = play(COMMIT_A, first_run, lambda number: number % period == 1 and STALE_FOLLOWER_READ, time="20m")
    second = play(COMMIT_B, first_run, every_other_run)
    assert (list_rechecked_runs(second) != list_rechecked_runs(first)) == is_replaced


def test_two_failures_of_one_run_share_its_rechecks_and_each_gets_its_answer(play):
    def both(_number):
        return [STALE_FOLLOWER_READ, make_exit("a")]

    red = play(COMMIT_A, lambda number: number == 0 and both(number), both)
    assert (len(red.groups), len(list_rechecked_runs(red))) == (2, 1)
    night = play(COMMIT_B, rechecks=lambda _: make_exit("a"))
    assert (list_states(night), night.results.recheck_count) == ([State.OPEN, State.GONE], 10)


def test_a_failure_that_only_a_recheck_has_met_is_rechecked_too(play):
    play(COMMIT_A, first_run, every_other_run)
    assert list_states(play(COMMIT_B, rechecks=lambda _: make_exit("a"))) == [State.NEW, State.GONE]
    assert list_states(play(COMMIT_C)) == [State.GONE]


def test_a_recheck_has_the_target_of_its_run(play):
    night = play(COMMIT_A, first_run, every_other_run, matrix=Matrix(seeds="fresh 2", nodes=3))
    assert [sighting.target.nodes for sighting in night.groups[0].sightings] == [3]


def test_a_replay_that_stops_working_is_no_fix(play):
    play(COMMIT_A, first_run, lambda _: STALE_FOLLOWER_READ)
    for commit in (COMMIT_B, COMMIT_C):
        assert list_states(play(commit, first_run)) == [State.OPEN]


def test_rechecks_count_in_no_usual_rate(play):
    red = play(COMMIT_A, first_run, every_other_run)
    list_or_mark_campaign_failures(TriageArgs(str(red.folder), known_="all"))
    night = play(COMMIT_B, first_run, lambda _: STALE_FOLLOWER_READ)
    assert (night.outcome, list_states(night), night.results.recheck_count) == ("pass", [State.KNOWN], 1)
    assert [sum(runs for _, runs in each.runs) for each in collect_samples(red.results)] == [8]
    (observed,) = collect_observations(red.results)
    assert Counter(bool(each.experiment) for each in observed.runs) == {False: 8, True: 10}
    assert list_night_failures(red)[0].group.rate.value == 1 / 8


@pytest.mark.parametrize(
    "finding, outcome, junit_failures, rechecks",
    [(GENERIC_VIOLATION, "violation", 1, 10), (INFRASTRUCTURE_PROBLEM, "pass", 0, 3)],
)
def test_only_the_failures_of_rechecks_change_the_outcome(play, finding, outcome, junit_failures, rechecks):
    play(COMMIT_A, first_run, every_other_run)
    night = play(COMMIT_B, rechecks=lambda _: finding)
    assert (night.outcome, night.not_run, night.results.recheck_count) == (outcome, [], rechecks)
    assert f'failures="{junit_failures}" errors="0"' in (night.folder / "junit.xml").read_text()


@pytest.mark.parametrize("runs, counts", [(first_run, [13, 6]), (never, [19])])
def test_rechecks_get_at_most_a_third_and_only_for_a_failure(play, runs, counts):
    night = play(COMMIT_A, runs, matrix=Matrix(seeds="fresh"), time="5m")
    assert [tally.run_count for tally in night.results.tallies] == counts


def test_other_runs_get_the_time_that_rechecks_leave(play):
    night = play(COMMIT_A, first_run, lambda _: STALE_FOLLOWER_READ, matrix=Matrix(seeds="fresh"))
    assert [tally.run_count for tally in night.results.tallies] == [34, 5]


@pytest.mark.parametrize("fields", [{"time": ""}, {"runs": 8}, {"stop_after": 1}])
def test_other_limits_leave_no_room_for_rechecks(play, fields):
    assert play(COMMIT_A, first_run, **fields).results.recheck_count == 0


def test_a_recheck_runs_tonights_build(play, monkeypatch):
    monkeypatch.setattr("splitbrain.harness.campaigns.campaign._inspect_stores", lambda *_: {})
    monkeypatch.setattr("splitbrain.harness.campaigns.campaign._validate_cells", lambda *_: None)
    for commit in (COMMIT_A, COMMIT_B):
        night = play(commit, first_run, every_other_run, matrix=Matrix(seeds="fresh 2", builds=(f"git:{commit}",)))
        scenario = load_run_or_scenario_to_replay(Path(), night.metadata.cells[1].scenario).scenario
        assert scenario.plan.build == f"git:{commit}"


def test_an_interrupted_night_continues_its_rechecks(play):
    stopped = play(COMMIT_A, first_run, lambda number: INTERRUPTION if number == 4 else every_other_run(number))
    assert (stopped.ended, stopped.results.recheck_count) == (False, 4)
    resumed = play(COMMIT_A, rechecks=every_other_run)
    assert (resumed.folder, resumed.ended) == (stopped.folder, True)
    assert [tally.run_count for tally in resumed.results.tallies] == [8, 10]


def test_a_damaged_scenario_does_not_stop_the_night(play, tmp_path):
    play(COMMIT_A, first_run, every_other_run)
    keep_only_cache(tmp_path / "results")
    (scenario,) = tmp_path.glob("results/*+failures/*.json")
    scenario.write_text("{")
    night = play(COMMIT_B)
    assert (night.ended, night.outcome, night.results.recheck_count) == (True, "pass", 0)


@pytest.mark.thorough
@pytest.mark.slow
def test_a_fix_on_real_nodes_is_gone_after_one_night(tmp_path, monkeypatch):
    """One run of the matrix could never show that. The time is so long that it limits nothing."""
    matrix = Matrix("fresh 1", (STORE,), faults=("none",), settings=("compaction=on",), nodes=1, time=10, rate=60)
    campaign, results = Campaign("nightly", (matrix,), time="5h", bisect=False), tmp_path / "results"
    states, outcomes = [], []
    for bugs in ("bad-compaction", ""):
        monkeypatch.setenv("STORE_BUGS", bugs)
        night = run_campaign(campaign, tmp_path / "nightly.toml", results, SilentProgress(), with_experiments=False)
        states.append(set(list_states(night)))
        outcomes.append(Counter(record.outcome for record in night.results.records))
        assert json.loads((night.folder / "findings.json").read_text())["combinations"][1]["recheck"]
        keep_only_cache(results)
    assert states == [{State.NEW}, {State.GONE}], outcomes


def test_a_failure_that_comes_after_the_first_rechecks_gets_its_own(play):
    def runs(number):
        return {0: make_exit("a"), 24: STALE_FOLLOWER_READ}.get(number)

    night = play(COMMIT_A, runs, lambda _: make_exit("a"), matrix=Matrix(seeds="fresh"), time="12m")
    assert [len(cell.recheck.goals) for cell in night.metadata.cells if cell.recheck] == [1, 1]


def test_a_night_without_the_combination_keeps_the_scenario(play, tmp_path):
    play(COMMIT_A, first_run, every_other_run)
    keep_only_cache(tmp_path / "results")
    play(COMMIT_A, matrix=Matrix(seeds="fresh 2", faults=("kill",)))
    assert list_states(play(COMMIT_B)) == [State.GONE]


def test_a_damaged_scenario_is_made_again_from_its_run(play, tmp_path):
    play(COMMIT_A, first_run, every_other_run)
    next(tmp_path.glob("results/*+failures/*.json")).write_text("{")
    assert list_states(play(COMMIT_B)) == [State.GONE]


def test_rechecks_that_were_cut_short_are_made_up_for(play, monkeypatch):
    play(COMMIT_A, first_run, every_other_run)
    numbers = count()
    monkeypatch.setitem(globals(), "Observation", partial(observe_incompletely, Observation, numbers))
    night = play(COMMIT_B, time="20m")
    assert (list_states(night), night.results.recheck_count > 10) == ([State.GONE], True)


def observe_incompletely(observe, numbers, *arguments):
    number = next(numbers)
    return observe(*arguments, is_complete=number < 8 or bool(number % 3))


@pytest.mark.parametrize("change", [{"promises": "sequential"}, {"survives_first_start_crash": False}, {}])
def test_a_promise_that_the_adapter_has_withdrawn_is_not_rechecked(play, monkeypatch, change):
    play(COMMIT_A, first_run, every_other_run)
    stored = SimpleNamespace(plan=replace(Plan(faults=("partition",)), **change))
    monkeypatch.setattr("splitbrain.harness.campaigns.rechecks.try_read_stored_run", lambda _: stored)
    assert play(COMMIT_B, rechecks=every_other_run).outcome == ("pass" if change else "violation")
