"""Tests when a night bisects, on a real repository with scripted runs and a clock that only runs advance."""

from __future__ import annotations

import json
import shlex
import shutil
import signal
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.adapters.preparation.git_builds import Repository
from splitbrain.harness.campaigns import campaign as campaign_module
from splitbrain.harness.campaigns import commit_log, job_dispatcher, jobs
from splitbrain.harness.campaigns.bisection import night, night_search, slowdown_runner, stored_search, subjects
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Suspect
from splitbrain.harness.campaigns.bisection.failure_runner import run_batch_job
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch
from splitbrain.harness.campaigns.bisection.record import (
    Bisection,
    read_bisections,
    write_bisections,
)
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory
from splitbrain.harness.campaigns.bisection.subjects import SubjectFinder, select_exceeded_limits
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.history.records import ComparedBuilds, name_combinations
from splitbrain.harness.campaigns.output import writer
from splitbrain.harness.campaigns.samples import collect_samples
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.commands import bisect as command
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.diagnosis.marks import UsualRate
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util import signals
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.stats import Estimate
from tests.support.harness.fake_campaign import FakeRunner, run_fake_campaign
from tests.support.harness.inline_pool import InlinePool
from tests.support.harness.scripted_bisection import (
    LOST,
    ScriptedReproducer,
    commit_all,
    create_repository,
    make_run,
    make_timed_run,
    run_git,
)
from tests.support.harness.scripted_nights import list_night_failures

FOUND, OLDER, UNFINISHED, IMPOSSIBLE = BisectionState
RUN_SECONDS = 60


class Project:
    """A store whose commits from `first_bad` on lose an update in every run of a bisection."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder, self.clone = folder, folder / "store"
        self.commits = create_repository(self.clone, [str(number) for number in range(16)])
        self._monkeypatch = monkeypatch
        self.first_bad = 6
        self.signature = LOST
        self.replays_fail = True
        self.with_rechecks = False
        self.broken: set[str] = set()  # the commits that do not build
        self.now = 0.0
        self.bisected: list[str] = []  # the kind of each run
        clock = SimpleNamespace(monotonic=lambda: self.now)
        for module in (night, job_dispatcher, campaign_module):
            monkeypatch.setattr(module, "time", clock)
        for page in (
            "render_campaign_page",
            "render_nights_page",
            "write_run_index_page",
            "write_failure_pages",
        ):  # They take most of the time.
            monkeypatch.setattr(writer, page, lambda *_: "")
        monkeypatch.setattr(job_dispatcher, "write_campaign_outputs", lambda _: None)
        monkeypatch.setattr(commit_log, "open_store_history", lambda *_: StoreHistory(Repository(self.clone, "store")))
        monkeypatch.setattr(stored_search, "make_replays", self._make_replays)
        monkeypatch.setattr(stored_search, "FreshSeeds", self._make_fresh_seeds)
        monkeypatch.setattr(command, "open_store_history", commit_log.open_store_history)
        monkeypatch.setattr(command, "make_replays", lambda *arguments: self._make_replays(*arguments, (0, 0)))
        monkeypatch.setattr(command, "FreshSeeds", lambda plan: self._make_fresh_seeds(plan, (0, 0)))
        for module in (night_search, command):
            monkeypatch.setattr(module, "make_local_pool", lambda each, _: InlinePool(partial(run_batch_job, each)))

    def _make_replays(self, name, *arguments, **_):
        return ScriptedReproducer(partial(self.run_commit, name), self.broken, name=name, earlier_counts=arguments[-1])

    def _make_fresh_seeds(self, _plan, counts, **_):
        return ScriptedReproducer(
            partial(self.run_commit, "fresh"), self.broken, name="fresh seeds", earlier_counts=counts
        )

    def run_commit(self, kind, commit):
        self.now += RUN_SECONDS
        self.bisected.append(kind)
        is_bad = self.has_bug(commit) and (self.replays_fail or kind != "replay")
        return make_run(self.signature) if is_bad else make_run()

    def has_bug(self, commit):
        return StoreHistory(Repository(self.clone, "store")).is_ancestor(self.commits[self.first_bad], commit)

    def play(self, head, failures=0, *, time="2h", dirty=False, matrix=None, **fields) -> list[Bisection]:
        """The first runs of the night fail. `failures` is their number, or the signatures of each."""
        failed = [[LOST]] * failures if isinstance(failures, int) else failures
        findings = iter([make_run(*signatures).findings for signatures in failed])
        fake = FakeRunner(lambda _: next(findings, None))

        def run_on_head(plan, progress, argv):
            self.now += RUN_SECONDS
            record = fake(plan, progress, argv)
            scenario = replace(generate_scenario(plan), failure=FailedCheck("history", "register"), signature=LOST)
            Path(record.run, "scenario.json").write_bytes(encode_scenario(scenario))
            if self.with_rechecks:
                Path(record.run, "schedule.json").write_text("{}")
            identity = BuildIdentity(commit=self.commits[head], dirty=dirty)
            return replace(record, wall_seconds=RUN_SECONDS, build_identity=identity)

        self.bisected.clear()
        self._monkeypatch.setattr(jobs, "run_scenario_file", lambda _file, *arguments: run_on_head(*arguments))
        campaign = Campaign("nightly", (matrix or Matrix(seeds="1..6"),), time=time, **fields)
        self.report = run_fake_campaign(self.folder / "results", run_on_head, campaign, file_folder=self.folder)
        return read_bisections(self.report.folder)

    def mark(self, status: str) -> None:
        (self.folder / "known.toml").write_text(f'[[failure]]\nsignature = "{LOST}"\nstatus = "{status}"\n')

    def bisect_by_hand(self, good, bad, run, cluster=""):
        self.bisected.clear()
        return command._bisect_failure(good, bad, str(run), cluster, 0.01, 0, self.folder / "results")

    def find_culprit(self, bisections: list[Bisection]) -> int:
        (bisection,) = bisections
        return self.commits.index(bisection.culprit.commit)


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(campaign_module, "run_experiments_on_new_failures", lambda *_: None)
    monkeypatch.setattr(campaign_module, "compute_reserved_seconds", lambda *_: 0.0)
    monkeypatch.setattr(job_dispatcher, "compute_reserved_seconds", lambda *_: 0.0)
    return Project(tmp_path, monkeypatch)


def test_new_failure_is_bisected_once_from_the_last_good_build(project):
    assert project.play(0) == project.play(3) == []
    bisections = project.play(12, 4)
    assert project.find_culprit(bisections) == 6
    assert (bisections[0].good, bisections[0].bad) == (project.commits[3], project.commits[12])
    seen = bisections[0].answer.confirmation
    counts = f"it fails in {seen.runs} of {seen.runs} extra runs, its parent in 0 of {seen.parent_runs}"
    assert bisections[0].describe() == f"since {project.commits[6][:12]} (Change 6): {counts}"
    assert shlex.split(bisections[0].command)[-2:] == ["show", project.commits[6][:12]]
    assert project.bisected[0] == "replay"
    assert (project.report.outcome, project.report.results.run_count) == (Outcome.VIOLATION, 6)
    assert project.play(13, 4) == bisections
    assert not project.bisected


def test_failure_that_was_clearly_gone_is_bisected_again(project):
    project.play(0)
    project.play(7, 6)
    project.play(9, matrix=Matrix(seeds="1..20"))
    project.first_bad = 11
    assert project.find_culprit(project.play(12, 6)) == 11


@pytest.mark.parametrize("clean_runs, is_marked", [(20, False), (1, True)])
def test_unfinished_bisection_stops_at_the_fix_and_a_return_gets_its_own(project, clean_runs, is_marked):
    project.play(0)
    assert project.play(7, 6, time="8m")[0].state == UNFINISHED
    if is_marked:
        project.mark("fixed")
    assert (project.play(9, matrix=Matrix(seeds=f"1..{clean_runs}")), project.bisected) == ([], [])
    project.first_bad = 11
    bisections = project.play(12, 6)
    assert (bisections[0].good, project.find_culprit(bisections)) == (project.commits[9], 11)
    assert bisections[0].author


def test_rarer_bug_with_the_signature_of_a_fixed_one_gets_its_own_commit(project):
    project.play(0)
    project.play(7, 6)
    project.play(8)
    project.play(9)
    project.first_bad = 11
    bisections = project.play(12, 1)
    assert (bisections[0].good, project.find_culprit(bisections)) == (project.commits[8], 11)
    assert project.play(13, 1) == bisections


def test_rare_failure_keeps_its_answer_through_a_clean_night(project):
    project.play(0)
    bisections = project.play(7, 1)
    project.play(9)
    assert project.play(12, 1) == bisections
    assert not project.bisected


def test_end_that_could_not_be_built_is_tried_again(project, monkeypatch):
    def fail(*_, **__):
        raise UsageError("the network is down")

    project.play(0)
    with monkeypatch.context() as patch:
        patch.setattr(ScriptedReproducer, "build_commit", fail)
        assert "the network is down" in project.play(12, 4)[0].reason
    assert project.find_culprit(project.play(12, 4)) == 6


def test_answer_is_dropped_when_its_commits_are_rebased_away(project):
    project.play(0)
    project.play(12, 4)
    run_git(project.clone, "reset", "--quiet", "--hard", project.commits[3])
    for number in range(4, 16):
        (project.clone / "store.py").write_text(f"rebased {number}")
        project.commits[number] = commit_all(project.clone, f"Change {number}")
    assert project.find_culprit(project.play(12, 4)) == 6


def test_build_that_hangs_does_not_hold_up_the_night(project, monkeypatch):
    project.play(0)
    monkeypatch.setattr(night, "OVERTIME_SECONDS", 0.1 - 3 * RUN_SECONDS)
    monkeypatch.setattr(campaign_module, "compute_total_budget_seconds", lambda _: 9 * RUN_SECONDS)
    monkeypatch.setattr(ScriptedReproducer, "build_commit", lambda *_, **__: time.sleep(100))
    (bisection,) = project.play(12, 4)
    assert (bisection.state, bisection.runs, project.report.outcome) == (UNFINISHED, 0, Outcome.VIOLATION)


def test_failure_that_is_back_is_bisected_again_and_a_known_one_is_not(project):
    project.play(0)
    answers = project.play(7, 4)
    project.mark("known")
    assert (project.play(8, 4), project.bisected) == (answers, [])
    assert "Change 6" in (project.report.folder / "summary.md").read_text().partition("## Failures")[2]
    project.mark("fixed")
    project.play(9)
    project.first_bad = 11
    bisections = project.play(12, 4)
    assert (bisections[0].status, project.find_culprit(bisections)) == (GroupStatus.BACK, 11)


def test_known_bug_with_the_same_signature_does_not_make_a_new_one_older(project):
    def run_commit(kind, commit):
        """Fresh seeds have power cuts, under which all commits lose updates."""
        faults = ("power",) if kind == "fresh" else ("partition",)
        seen = Failure(LOST, ConditionSet(faults=faults))
        observation = Observation("run", seen.conditions, (Sighting(seen),))
        return (
            replace(make_run(LOST), observation=observation)
            if kind == "fresh" or project.has_bug(commit)
            else make_run()
        )

    (project.folder / "known.toml").write_text(f'[[failure]]\nsignature = "{LOST}"\nfaults = ["power"]\n')
    project.play(0)
    project.run_commit = run_commit
    assert project.find_culprit(project.play(12, 4)) == 6


def test_failure_that_was_known_from_the_start_is_not_bisected(project):
    project.play(0)
    project.mark("known")
    assert project.play(8, 4) == []


def test_risen_failure_is_bisected_with_fresh_seeds(project, monkeypatch):
    project.mark("known")
    project.play(0, 1, matrix=Matrix(seeds="1..20"))
    usual = UsualRate(collect_samples(project.report.results)[0].setup, 1, 100, 30)
    marks = (replace(project.report.known[0], rates=(usual,)),)
    monkeypatch.setattr(job_dispatcher, "read_known_failures", lambda _: marks)
    bisections = project.play(12, 6)
    assert (bisections[0].status, project.find_culprit(bisections)) == (GroupStatus.RISEN, 6)
    assert set(project.bisected) == {"fresh"}
    shutil.rmtree(project.report.folder)
    project.play(12, 4, time="60m", matrix=Matrix(seeds="fresh"))
    assert project.report.outcome == Outcome.PASS, "an early cluster must not end the runs that would refute a rise"


def test_rise_is_bisected_in_the_combination_that_has_it(project, monkeypatch):
    matrix = Matrix(seeds="1..6", faults=("partition", "kill"))
    project.mark("known")
    project.play(0, matrix=matrix)
    partitions, kills = (each.setup for each in collect_samples(project.report.results))
    rates = UsualRate(partitions, 100, 100, 30), UsualRate(kills, 1, 100, 30)
    marks = (replace(project.report.known[0], rates=rates),)
    monkeypatch.setattr(job_dispatcher, "read_known_failures", lambda _: marks)
    (bisection,) = project.play(12, 12, matrix=matrix)
    assert (bisection.status, bisection.combination.split(", ")[-1]) == (GroupStatus.RISEN, "kill")


@pytest.mark.slow
def test_second_rise_does_not_inherit_the_commit_of_the_first(project, monkeypatch):
    matrix = Matrix(seeds="1..40")
    project.mark("known")
    project.play(0, matrix=matrix)
    setup, mark = collect_samples(project.report.results)[0].setup, project.report.known[0]
    usual = SimpleNamespace(failed=1)
    monkeypatch.setattr(
        job_dispatcher,
        "read_known_failures",
        lambda _: (replace(mark, rates=(UsualRate(setup, usual.failed, 100, 30),)),),
    )
    assert project.find_culprit(project.play(8, 10, time="4h", matrix=matrix)) == 6
    usual.failed = 20
    project.play(9, 8, time="4h", matrix=matrix)
    assert project.report.outcome == Outcome.PASS
    assert "(Change 6) made it more frequent" in list_night_failures(project.report)[0].describe_state()
    project.first_bad = 11
    assert project.find_culprit(project.play(12, 40, time="4h", matrix=matrix)) == 11


def test_failure_that_is_back_shortens_only_its_first_night(project):
    project.play(0)
    project.play(3, 6, time="8m")
    project.mark("fixed")
    project.play(4)
    assert project.play(12, 4, time="9m")[0].is_open
    project.play(12, 3, time="60m", matrix=Matrix(seeds="fresh"))
    assert project.report.results.run_count == 40


def test_bug_that_the_good_end_has_too_is_older(project):
    project.play(8)
    (bisection,) = project.play(12, 4)
    assert (bisection.state, bisection.culprit) == (OLDER, None)
    assert bisection.describe().startswith("older than these commits")


def test_fresh_seeds_take_over_if_replays_do_not_fail(project):
    project.replays_fail = False
    project.play(0)
    assert project.find_culprit(project.play(12, 4)) == 6
    assert project.bisected.count("replay") < 10


def test_unfinished_bisection_goes_on_with_only_the_files_that_ci_keeps(project):
    project.play(0)
    (first,) = project.play(12, 4, time="9m")
    assert (first.state, first.culprit, first.runs) == (UNFINISHED, None, 6)
    assert f"{project.commits[0][:12]}..{project.commits[12][:12]}" in first.describe()
    assert f"{len(first.suspects)} commits are left: {first.suspects[0].label}, " in first.describe()
    assert Path(shlex.split(first.command)[-1]).is_file()
    results, kept = project.folder / "results", project.folder / "kept"
    for line in (Path(__file__).parents[4] / "campaigns/ci/github.yml").read_text().splitlines():
        for file in project.folder.glob(line.strip()) if line.strip().startswith("results/") else ():
            (kept / file.relative_to(results)).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, kept / file.relative_to(results))
    shutil.rmtree(results)
    kept.rename(results)
    bisections = project.play(13, matrix=Matrix(seeds="1..2"))
    assert project.find_culprit(bisections) == 6
    assert bisections[0].runs == 6 + len(project.bisected)
    assert project.report.outcome == Outcome.PASS
    assert project.play(14, matrix=Matrix(seeds="1")) == []


def test_command_of_an_unfinished_bisection_continues_it(project):
    project.play(0)
    (first,) = project.play(12, 4, time="20m")
    _, _, _, good, _, bad, _, scenario = shlex.split(first.command)
    assert (first.state, good, bad) == (UNFINISHED, first.good[:12], first.bad[:12])
    result, continued_runs = project.bisect_by_hand(good, bad, scenario), len(project.bisected)
    assert (result.is_found, result.suspects[0].commit) == (True, project.commits[6])
    assert (result.runs, read_bisections(project.report.folder)) == (first.runs + continued_runs, [first])
    result = project.bisect_by_hand(good, bad, shutil.copy(scenario, project.folder))
    assert (result.is_found, result.runs) == (True, len(project.bisected))
    assert continued_runs < result.runs


def test_bisect_with_a_run_of_the_night_and_another_range_keeps_the_runs_of_its_commits(project):
    project.play(0)
    (first,) = project.play(12, 4, time="20m")
    run = project.report.results.records[0].run
    result = project.bisect_by_hand(project.commits[2], project.commits[14], Path(run, "scenario.json"))
    assert (result.suspects[0].commit, len(result.commits)) == (project.commits[6], 12)
    assert next(each for each in result.commits if each.commit == first.bad).failures == first.commits[-1].failures


@pytest.mark.parametrize("change", [{"signature": "stale-read"}, {"version": 1}, {"state": OLDER}])
def test_bisect_continues_no_bisection_of_another_failure_nor_one_without_evidence(project, change):
    project.play(0)
    (first,) = project.play(12, 4, time="9m")
    write_bisections(project.report.folder, [replace(first, **change)])
    result = project.bisect_by_hand(first.good, first.bad, project.report.folder / first.scenario)
    assert result.runs == len(project.bisected)


def test_rechecks_of_the_example_count_for_its_replay_and_are_no_further_reproducer(project):
    project.with_rechecks = True
    project.play(0)
    (bisection,) = project.play(12, 20, time="6h")
    assert bisection.reproducers.keys() == {"replay", "fresh seeds"}
    assert bisection.reproducers["replay"].failures == len(bisection.reproducers["replay"].failure_times_ns) == 5


def test_failure_that_only_rechecks_have_met_is_bisected_in_the_combination_of_their_run(project):
    project.with_rechecks = True
    project.play(0)
    other = "invented-value"
    bisections = project.play(12, [*[[other]] * 6, *[[other, LOST]] * 5], time="6h")
    (bisection,) = (each for each in bisections if each.signature == LOST)
    assert project.find_culprit([bisection]) == project.first_bad
    assert "fresh seeds" in bisection.reproducers
    assert bisection in [each.bisection for each in list_night_failures(project.report)]


STALE, REFUSAL = "stale-read/deposed-leader", "stale-refusal"


def list_shared(bisections):
    return {each.signature: each.shared_with for each in bisections}


def test_failures_of_one_run_and_one_cause_share_a_bisection_that_ends_when_they_are_gone(project):
    project.signature = STALE
    project.play(0)
    first, second = project.play(12, [[STALE, REFUSAL], *[[STALE]] * 5], time="9m")
    assert list_shared([first, second]) == {STALE: "", REFUSAL: STALE}
    assert (first.is_open, second.is_open, second.runs) == (True, False, 0)
    assert "shares the bisection of that failure" in (project.report.folder / "summary.md").read_text()
    assert (project.play(13, matrix=Matrix(seeds="1..10")), project.bisected) == ([], [])


def test_shared_bisection_lasts_until_the_failure_comes_alone(project):
    project.signature = STALE
    project.play(0)
    project.play(12, [[STALE, REFUSAL], [STALE]])
    assert list_shared(project.play(12, [[STALE, REFUSAL], [STALE]]))[REFUSAL] == STALE
    assert not project.bisected
    project.signature, project.first_bad = REFUSAL, 9
    assert project.find_culprit(project.play(13, [[REFUSAL]] * 3)) == 9


@pytest.mark.parametrize(
    "earlier, failures",
    [([], [[STALE], [REFUSAL]]), ([], [[STALE, "invented-value"]]), ([[STALE]], [[STALE, REFUSAL]])],
    ids=["other runs", "unrelated anomalies", "another beginning"],
)
def test_failures_that_may_have_two_causes_have_their_own_bisections(project, earlier, failures):
    project.play(0)
    project.play(7, earlier, time="8m")
    assert list(list_shared(project.play(12, failures, time="8m")).values()) == ["", ""]


def test_unfinished_bisection_of_release_1_4_goes_on_with_its_runs(project):
    project.play(0)
    project.play(12, 4, time="9m")
    shutil.copy(Path(__file__).with_name("bisections-1.4.0.json"), project.report.folder / "bisections.json")
    (old,) = read_bisections(project.report.folder)
    assert (old.state, old.search.confirmation.commit) == (UNFINISHED, project.commits[6])
    by_hand = project.bisect_by_hand(old.good, old.bad, project.report.folder / old.scenario)
    assert (by_hand.suspects[0].commit, by_hand.runs) == (project.commits[6], old.runs + len(project.bisected))
    bisections = project.play(13, matrix=Matrix(seeds="1..2"))
    assert (project.find_culprit(bisections), bisections[0].runs) == (6, old.runs + len(project.bisected))
    assert len(project.bisected) < bisections[0].answer.confirmation.parent_runs


def test_killed_night_has_saved_the_runs_of_its_bisection(project, monkeypatch):
    monkeypatch.setattr(night_search, "SAVE_INTERVAL_SECONDS", 0)
    run_commit, results, copy = project.run_commit, project.folder / "results", project.folder / "at the kill"

    def copy_results_in_fifth_run(kind, commit):
        if len(project.bisected) == 4:
            shutil.copytree(results, copy, symlinks=True)
        return run_commit(kind, commit)

    project.play(0)
    project.run_commit = copy_results_in_fifth_run
    project.play(12, 4)
    shutil.rmtree(results)
    copy.rename(results)
    (saved,) = read_bisections(project.report.folder)
    assert (saved.state, saved.runs) == (UNFINISHED, 4)
    assert sum(each.failures + each.passes for each in saved.commits) >= 3
    project.run_commit = run_commit
    bisections = project.play(12, 4)
    assert (project.find_culprit(bisections), bisections[0].runs) == (6, 4 + len(project.bisected))


def test_night_without_time_for_a_run_lists_every_commit_of_the_range(project, monkeypatch):
    monkeypatch.setattr(night_search.NightSearch, "advance", lambda *_: None)
    project.play(0)
    (bisection,) = project.play(12, 4)
    summary = (project.report.folder / "summary.md").read_text()
    assert (bisection.runs, len(bisection.suspects)) == (0, 12)
    assert all(commit[:12] in summary for commit in project.commits[1:13])


def test_unfinished_bisection_of_release_1_3_starts_again_without_its_evidence(project):
    project.play(0)
    (first,) = project.play(12, 4, time="9m")
    misled = [{"commit": commit, "subject": "", "passes": 30} for commit in project.commits[:12]]
    write_bisection_of_1_3(project, first, "unfinished", [*misled, {"commit": first.bad, "subject": "", "failures": 9}])
    bisections = project.play(13, matrix=Matrix(seeds="1..2"))
    assert (project.find_culprit(bisections), bisections[0].runs) == (6, len(project.bisected))


def test_answer_of_release_1_3_stays_on_its_page_but_is_not_repeated(project):
    project.play(0)
    (first,) = project.play(12, 4)
    write_bisection_of_1_3(project, first, "found", [{"commit": each, "subject": ""} for each in project.commits[:13]])
    assert (
        "(Innocent), with a probability of 99 % after 40 runs" in read_bisections(project.report.folder)[0].describe()
    )
    assert project.find_culprit(project.play(13, 4)) == 6


def write_bisection_of_1_3(project, bisection, state, commits):
    names = ("combination", "signature", "good", "bad", "status", "scenario", "rate")
    suspects = [{"commit": project.commits[12], "subject": "Innocent", "probability": 0.99}]
    record = {name: getattr(bisection, name) for name in names}
    record |= {"state": state, "runs": 40, "commits": commits, "suspects": suspects}
    (project.report.folder / "bisections.json").write_text(json.dumps([record]))


def test_regression_that_was_kept_since_the_last_night_becomes_a_reproducer(project):
    project.play(0)
    (first,) = project.play(12, 1, time="8m")
    shutil.copy(project.report.folder / first.scenario, project.folder / "kept.json")
    (project.folder / "regressions.toml").write_text('name = "r"\n[[scenario]]\nfile = "kept.json"\ntimes = 3\n')
    project.replays_fail = False
    bisections = project.play(12, 3, regressions="regressions.toml")
    assert project.find_culprit(bisections) == 6
    assert bisections[0].answer.confirmation.reproducer.endswith("kept.json")


def add_merge(project, *, is_pull):
    """Adds commits 16 to 18, which start from commit 2, and their merge with commit 5 as 19. Commit 17 is bad."""
    run_git(project.clone, "reset", "--quiet", "--hard", project.commits[2])
    for number in range(3):
        (project.clone / "topic.py").write_text(str(number))
        project.commits.append(commit_all(project.clone, f"Topic {number}"))
    own, other = (18, 5) if is_pull else (5, 18)
    run_git(project.clone, "reset", "--quiet", "--hard", project.commits[own])
    run_git(project.clone, "merge", "--quiet", "--no-edit", project.commits[other])
    project.commits.append(run_git(project.clone, "rev-parse", "HEAD"))
    project.first_bad = 17


@pytest.mark.parametrize("is_pull", [True, False], ids=["pull", "merged branch"])
@pytest.mark.parametrize("first_bad, parent", [(17, 16), (16, 2), (4, 3)])
def test_commit_is_found_on_either_side_of_a_merge(project, is_pull, first_bad, parent):
    add_merge(project, is_pull=is_pull)
    project.first_bad = first_bad
    project.play(3)
    bisections = project.play(19, 4)
    assert project.find_culprit(bisections) == first_bad
    assert bisections[0].answer.confirmation.parent == project.commits[parent]
    assert shlex.split(bisections[0].command)[-2:] == ["show", project.commits[first_bad][:12]]


@pytest.mark.parametrize("first_bad, suspects", [(17, [17]), (5, [19, 5])])
def test_merge_is_entered_although_its_first_parent_does_not_build(project, first_bad, suspects):
    add_merge(project, is_pull=False)
    project.first_bad, project.broken = first_bad, {project.commits[5]}
    project.play(3)
    (bisection,) = project.play(19, 4)
    assert [project.commits.index(each.commit) for each in bisection.suspects] == suspects


def test_merge_of_two_good_sides_is_guilty_itself(project):
    add_merge(project, is_pull=False)
    project.first_bad = 19
    project.play(3)
    (bisection,) = project.play(19, 4)
    assert (project.find_culprit([bisection]), bisection.is_open) == (19, False)
    assert "the merged commits are good by themselves" in bisection.describe()


def test_merge_is_the_answer_until_a_later_night_has_searched_inside_it(project, monkeypatch):
    add_merge(project, is_pull=False)
    project.play(3)
    with monkeypatch.context() as patch:
        enter = FailureSearch._enter_merge

        def enter_at_the_end_of_the_night(*arguments):
            enter(*arguments)
            project.now += 7200

        patch.setattr(FailureSearch, "_enter_merge", enter_at_the_end_of_the_night)
        (first,) = project.play(19, 4)
    assert project.find_culprit([first]) == 19
    assert "inside the merge, 3 commits are left" in first.describe()
    assert first.describe().endswith("the next night continues it")
    assert shlex.split(first.command)[-3:] == ["diff", project.commits[5][:12], project.commits[19][:12]]
    assert project.find_culprit(project.play(19)) == 17


def test_branch_whose_base_does_not_build_cannot_take_the_blame_for_a_later_commit(project):
    add_merge(project, is_pull=True)
    (project.clone / "later.py").write_text("")
    project.commits.append(commit_all(project.clone, "Later"))
    project.has_bug = lambda commit: project.commits.index(commit) in {16, 17, 18, 20}
    project.broken = {project.commits[2]}
    project.play(5)
    assert project.find_culprit(project.play(20, 4)) == 20


def test_author_is_not_blamed_for_a_bug_that_was_fixed_before_the_pull(project):
    add_merge(project, is_pull=True)
    project.has_bug = lambda commit: project.commits.index(commit) in {2, 16, 17, 18, 19}
    project.play(5)
    (bisection,) = project.play(19, 4)
    assert [project.commits.index(each.commit) for each in bisection.suspects] == [19, 18, 17, 16]


@pytest.mark.parametrize("stop_signal, has_experiments", [(signal.SIGTERM, False), (signal.SIGINT, True)])
def test_sigterm_ends_the_night_and_ctrl_c_only_its_bisections(project, monkeypatch, stop_signal, has_experiments):
    experiments = []
    monkeypatch.setattr(signals, "_state", signals._InterruptState())
    monkeypatch.setattr(campaign_module, "run_experiments_on_new_failures", lambda *_: experiments.append(1))
    project.play(0, bisect=False)
    experiments.clear()
    project.run_commit = lambda *_: signals._handle_stop_signal(stop_signal, None)
    (bisection,) = project.play(12, 4)
    assert (bisection.state, project.report.outcome, bool(experiments)) == (
        UNFINISHED,
        Outcome.VIOLATION,
        has_experiments,
    )


def test_bisection_gives_up_after_too_many_runs(project, monkeypatch):
    monkeypatch.setattr(night_search, "MAX_BATCHES", 3)
    project.play(0)
    (bisection,) = project.play(12, 4)
    assert bisection.describe().startswith("not bisected: 3 runs did not decide it; 12 commits are left: ")
    project.play(12, 4)
    assert not project.bisected


def test_nothing_is_bisected_if_turned_off_or_without_a_repository(project, monkeypatch):
    project.play(0)
    assert project.play(12, 4, bisect=False) == []
    assert project.play(12, 4, matrix=Matrix(seeds="1..6", builds=("bug:no-dedup",))) == []
    monkeypatch.setattr(commit_log, "open_store_history", lambda *_: None)
    assert project.play(12, 4) == []


def test_uncommitted_changes_are_the_reason_and_stay(project):
    project.play(0)
    (project.clone / "store.py").write_text("mine")
    (bisection,) = project.play(12, 4, dirty=True)
    assert bisection.state == IMPOSSIBLE
    assert "uncommitted changes, such as store.py" in bisection.reason
    assert (project.clone / "store.py").read_text() == "mine"
    assert project.find_culprit(project.play(12, 4)) == 6


@pytest.mark.parametrize(
    "is_changed, build, bisect, count",
    [(True, "current", True, 1), (False, "current", True, 0), (True, "git:HEAD", True, 0), (True, "current", False, 0)],
)
def test_night_warns_of_uncommitted_changes_before_its_runs(project, monkeypatch, is_changed, build, bisect, count):
    messages = []
    monkeypatch.setattr(SilentProgress, "print_message", lambda _, line: messages.append((project.now, line)))
    if is_changed:
        (project.clone / "store.py").write_text("mine")
    project.play(0, bisect=bisect, matrix=Matrix(seeds="1..2", builds=(build,), faults=("kill", "pause")))
    assert [at for at, line in messages if "uncommitted changes, such as store.py" in line] == [0] * count


def test_shallow_clone_is_the_reason(project):
    run_git(project.folder, "clone", "--quiet", "--depth=1", f"file://{project.clone}", "shallow")
    project.clone = project.folder / "shallow"
    project.play(0)
    assert "shallow" in project.play(15, 4)[0].reason


@pytest.mark.parametrize(
    "earlier", [{"head": 12}, {"head": 14}, {"head": 0, "dirty": True}, {"head": 0, "matrix": Matrix("1..6", nodes=3)}]
)
def test_good_end_must_be_a_committed_ancestor_that_ran_the_combination(project, earlier):
    project.play(**earlier)
    (bisection,) = project.play(12, 4)
    assert (bisection.state, bisection.reason) == (IMPOSSIBLE, subjects.NO_GOOD_BUILD_REASON)


def test_machine_with_workers_runs_no_store(project):
    project.play(0)
    project.play(12, 4, bisect=False)
    report = project.report
    finder = SubjectFinder(
        report.folder, report.metadata, commit_log.CommitLog(report.metadata.cells), has_workers=True
    )
    (subject,) = finder.find_subjects(report.results, report.known)
    assert subject.bisection.reason == subjects.WORKERS_REASON


@pytest.mark.parametrize("error", [KeyboardInterrupt, OSError, RuntimeError])
def test_interrupt_or_error_leaves_the_night_as_it_was(project, error):
    def fail(*_):
        raise error

    project.play(0)
    project.run_commit = fail
    (bisection,) = project.play(12, 4)
    assert (bisection.state, project.report.ended, project.report.outcome) == (UNFINISHED, True, Outcome.VIOLATION)
    assert (error.__name__ in bisection.describe()) == (error is not KeyboardInterrupt)


@pytest.mark.parametrize(
    "failures, fields, least, runs",
    [(2, {}, 1, 20), (0, {}, 1, 29), (2, {"bisect": False}, 1, 29), (2, {}, 26, 26)],
    ids=["a third", "nothing to bisect", "turned off", "least comes first"],
)
def test_bisection_gets_a_third_of_the_budget(project, failures, fields, least, runs):
    project.play(0)
    project.play(12, failures, time="30m", matrix=Matrix(seeds="fresh", least=least), **fields)
    assert project.report.results.run_count == runs
    assert runs + len(project.bisected) <= 30


@pytest.mark.parametrize(
    "time, least, is_known, runs",
    [("60m", 1, False, 15), ("60m", 26, False, 26), ("60m", 1, True, 40), ("3h", 1, False, 80)],
    ids=["short", "least comes first", "known", "a hundred runs"],
)
def test_short_red_night_leaves_time_for_an_answer(project, time, least, is_known, runs):
    project.play(0)
    if is_known:
        assert project.play(12, 4, time="9m")[0].is_open
        project.mark("known")
    bisections = project.play(12, 3, time=time, matrix=Matrix(seeds="fresh", least=least))
    assert project.report.results.run_count == runs
    if runs == 15:
        assert project.find_culprit(bisections) == 6


def test_failure_that_is_still_there_does_not_shorten_every_night(project):
    project.play(0)
    assert project.play(12, 4, time="9m")[0].is_open
    project.play(12, 3, time="60m", matrix=Matrix(seeds="fresh"))
    assert project.report.results.run_count == 40


def test_failure_that_could_not_be_bisected_gets_its_time_in_the_next_night(project):
    project.play(0)
    assert project.play(12, 4, dirty=True)[0].state == IMPOSSIBLE
    assert project.find_culprit(project.play(12, 3, time="60m", matrix=Matrix(seeds="fresh"))) == 6


def test_first_bisection_leaves_no_time_for_experiments(project, monkeypatch):
    monkeypatch.setattr(campaign_module, "compute_reserved_seconds", lambda *_: 600)
    project.play(0)
    assert project.play(12, 4, time="12m")[0].runs == 9


def test_bisections_leave_time_for_experiments_once_a_commit_is_named(project, monkeypatch):
    answers, advance = [], night_search.NightSearch.advance

    def ask_before_and_after(search, has_time_for, *others):
        late = project.now + 110 * RUN_SECONDS  # 114 minutes are left after the night's runs
        answers.append(has_time_for(late - project.now))
        advance(search, has_time_for, *others)
        answers.append(has_time_for(late - project.now))

    monkeypatch.setattr(campaign_module, "compute_reserved_seconds", lambda *_: 600)
    monkeypatch.setattr(night_search.NightSearch, "advance", ask_before_and_after)
    project.play(0)
    project.play(12, 4)
    assert answers == [True, False]


def make_comparison(low, high, limit="p50=10%", figure="p50", combination="", commit=""):
    ratios = {figure: Estimate((low + high) / 2, low, high)}
    identity = BuildIdentity(commit=commit)
    return ComparedBuilds(combination, identity, "", BuildIdentity(), Outcome.VIOLATION, "", ratios, limit, "")


@pytest.mark.parametrize(
    "comparison, exceeded",
    [
        (make_comparison(1.2, 1.5), {"p50": 0.1}),
        (make_comparison(1.05, 1.5), {}),
        (make_comparison(1.2, 1.5, "cpu=10%"), {}),
        (make_comparison(0.6, 0.8, "10%", "throughput"), {"throughput": 0.1}),
        (make_comparison(1.2, 1.5, "10%", "throughput"), {}),
    ],
)
def test_only_a_limit_that_is_certainly_exceeded_is_followed(comparison, exceeded):
    assert select_exceeded_limits(comparison) == exceeded


def test_slowdown_is_bisected_once_from_its_baseline(project, monkeypatch):
    def compare(metadata, _comparisons):
        return [make_comparison(1.2, 1.5, combination=name_combinations(metadata.cells)[0], commit=project.commits[12])]

    def run_pair(_plan, spec, *_):
        is_slow = project.run_commit("pair", spec.b.removeprefix("git:")).findings
        return [make_timed_run(), make_timed_run(p50=1.4 if is_slow else 1.0)]

    for module in (campaign_module, slowdown_runner):
        monkeypatch.setattr(module, "validate_builds_and_make_run_plan", lambda spec, _: spec.plan)
    monkeypatch.setattr(campaign_module, "_run_comparisons", lambda report, _: report)
    monkeypatch.setattr(night, "summarize_comparisons", compare)
    monkeypatch.setattr(slowdown_runner, "run_pair", run_pair)
    monkeypatch.setattr(slowdown_runner, "inspect_code_under_test", lambda *_, **__: CodeUnderTest(""))
    matrix = Matrix(seeds="1..2", nodes=3, against="git:HEAD~14", limit="p50=10%,cpu=10%")
    (unfinished,) = project.play(12, matrix=matrix, time="4m")
    assert shlex.split(unfinished.command)[-4:] == ["--limit", "p50=10%", "--nodes", "3"]
    bisections = project.play(12, matrix=matrix)
    assert (bisections[0].good, project.find_culprit(bisections)) == (project.commits[1], 6)
    assert bisections[0].describe().startswith("beyond p50=10% since ")
    assert project.play(12, matrix=matrix) == bisections
    assert not project.bisected
    write_bisections(project.report.folder, [replace(bisections[0], state=IMPOSSIBLE, reason="too close to tell")])
    assert project.find_culprit(project.play(12, matrix=matrix)) == 6
    assert "not a revision" in project.play(12, matrix=replace(matrix, against="image:old"))[0].reason


def test_several_suspects_are_no_culprit():
    suspects = (Suspect("a" * 40, "One", 0.5), Suspect("b" * 40, "Two", 0.5))
    bisection = Bisection(FOUND, "", LOST, suspects=suspects)
    assert bisection.culprit is None
    assert bisection.describe().startswith("since one of 2 commits")


@pytest.mark.parametrize("content", [b'[{"state": 1', b'[{"state": "older", "combination": "\xff"}]'])
def test_damaged_record_counts_as_none(tmp_path, content):
    (tmp_path / "bisections.json").write_bytes(content)
    assert read_bisections(tmp_path) == []
