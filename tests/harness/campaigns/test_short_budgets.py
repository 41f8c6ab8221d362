"""Tests what a campaign runs and reports if its budget is too short for its file."""

import json
import re
from unittest.mock import patch
from xml.etree import ElementTree as ET

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.job_dispatcher import JobDispatcher
from splitbrain.harness.campaigns.output.markdown import format_configuration_table_rows
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import (
    GENERIC_VIOLATION,
    INTERRUPTION,
    STALE_FOLLOWER_READ,
    FakeRunner,
    run_fake_campaign,
)


@pytest.fixture
def runs_take_15_seconds(monkeypatch):
    monkeypatch.setattr(JobDispatcher, "_elapsed_seconds", property(lambda self: 15 * self._results.run_count))


@pytest.fixture
def run_night(tmp_path, runs_take_15_seconds):
    """Two regressions want ten runs each."""
    (tmp_path / "kept.toml").write_text('name = "kept"\n[[matrix]]\nseeds = "1..10"\nfaults = ["kill", "pause"]')

    def run(least, seeds="fresh", **budget):
        matrix = Matrix(seeds=seeds, faults=("none", "partition"), least=least)
        return run_fake_campaign(tmp_path, FakeRunner(), Campaign("x", (matrix,), regressions="kept.toml", **budget))

    return run


@pytest.mark.parametrize(
    "least, budget, run_counts, outcome",
    [
        (1, {"time": "50s"}, [1, 1, 1, 1], "pass"),
        (2, {"runs": 11}, [4, 3, 2, 2], "pass"),
        (1, {"runs": 3}, [1, 1, 1, 0], "pass"),
        (1, {"time": "10s"}, [1, 0, 0, 0], "inconclusive"),
        (0, {"time": "50s"}, [2, 2, 0, 0], "inconclusive"),
    ],
)
def test_regressions_take_turns_with_the_matrix(run_night, least, budget, run_counts, outcome):
    report = run_night(least, **budget)
    assert ([tally.run_count for tally in report.results.tallies], report.outcome) == (run_counts, outcome)
    assert ("had no run" in (report.folder / "summary.md").read_text()) == (0 in run_counts)


@pytest.mark.parametrize("seeds", ["fresh", "1..3"])
@pytest.mark.parametrize("runs, tags", [(2, ["error", "error"]), (3, ["skipped"])])
def test_junit_has_the_combinations_without_a_run(run_night, seeds, runs, tags):
    suite = ET.parse(run_night(1, seeds, runs=runs).folder / "junit.xml")  # noqa: S314 - The test has written it.
    assert [element.tag for element in suite.findall(".//testcase/*")] == [*tags, "skipped"]  # The regressions are cut.


def test_workloads_that_an_adapter_never_chose_are_not_listed(run_night):
    report = run_night(0, runs=2)
    cells = tuple(replace(cell, plan=replace(cell.plan, system="etcd")) for cell in report.metadata.cells)
    rows = format_configuration_table_rows(replace(report, metadata=replace(report.metadata, cells=cells)))
    assert [bool(row[2]) for row in rows] == [True, True, False, False]


@pytest.mark.parametrize("runs, missing", [(11, ["5", "6"]), (21, ["1"]), (22, [])])
def test_regressions_that_were_cut_short_are_named(run_night, capsys, runs, missing):
    folder = run_night(1, runs=runs).folder
    list_or_mark_campaign_failures(TriageArgs(str(folder)))
    assert re.findall(r"(\d+) of 10 runs of the regression", capsys.readouterr().out) == missing
    assert ("only some of" in (folder / "summary.md").read_text()) == bool(missing)


def test_triage_names_the_combinations_without_a_run(run_night, capsys):
    list_or_mark_campaign_failures(TriageArgs(str(run_night(1, runs=1).folder)))
    headline, _, unrun = capsys.readouterr().out.partition("not run")
    assert "not everything ran" in " ".join(headline.split())
    assert "partition" in unrun
    assert unrun.count("the regression from seed 1 (") == 2


@pytest.mark.parametrize("runs, made, outcome, cut_short", [(20, 4, "violation", 0), (4, 3, "pass", 1)])
def test_known_failure_does_not_end_a_regression(tmp_path, capsys, runs, made, outcome, cut_short):
    (tmp_path / "kept.toml").write_text('name = "kept"\n[[matrix]]\nseeds = "1..10"')
    campaign = Campaign("x", (Matrix(seeds="99"),), regressions="kept.toml", runs=runs)
    runner = FakeRunner(lambda plan: {1: STALE_FOLLOWER_READ, 4: GENERIC_VIOLATION}.get(plan.seed))
    first = run_fake_campaign(tmp_path, runner, campaign)
    assert first.results.tallies[0].run_count == 1
    list_or_mark_campaign_failures(TriageArgs(str(first.folder), known_="all"))

    second = run_fake_campaign(tmp_path, runner, campaign, fresh=True)
    assert (second.results.tallies[0].run_count, second.outcome) == (made, outcome)
    assert (second.folder / "junit.xml").read_text().count("7 of 10 runs") == cut_short
    capsys.readouterr()
    list_or_mark_campaign_failures(TriageArgs(str(second.folder), json=True))
    assert len(json.loads(capsys.readouterr().out)["not_run"]) == cut_short


def test_regression_counts_once_towards_stop_after(tmp_path):
    (tmp_path / "kept.toml").write_text('name = "kept"\n[[matrix]]\nseeds = "1..3"')
    campaign = Campaign("x", (Matrix(seeds="11..13"),), regressions="kept.toml", stop_after=2)
    runner = FakeRunner(lambda plan: STALE_FOLLOWER_READ if plan.seed < 10 else None)
    list_or_mark_campaign_failures(TriageArgs(str(run_fake_campaign(tmp_path, runner, campaign).folder), known_="all"))
    report = run_fake_campaign(tmp_path, runner, campaign, fresh=True)
    assert [tally.run_count for tally in report.results.tallies] == [3, 3]


@pytest.mark.parametrize("key", ["stop_after", "enough"])
@pytest.mark.parametrize("seeds, runs, is_cut_short", [("fresh", 9, True), ("fresh", 2, False), ("1..2", 9, False)])
def test_pass_says_that_known_failures_ended_it_early(tmp_path, key, seeds, runs, is_cut_short):
    matrix = Matrix(seeds=seeds, enough=2 if key == "enough" else 0)
    campaign = Campaign("x", (matrix,), runs=runs, stop_after=2 if key == "stop_after" else 0)
    runner = FakeRunner(lambda _: STALE_FOLLOWER_READ)
    first = run_fake_campaign(tmp_path, runner, campaign)
    list_or_mark_campaign_failures(TriageArgs(str(first.folder), known_="all"))

    report = run_fake_campaign(tmp_path, runner, campaign, fresh=True)
    assert (report.results.run_count, report.outcome) == (2, "pass")
    assert [line.endswith(f"{key} = 2") for line in report.not_run] == [True] * is_cut_short
    for name in ("summary.md", "junit.xml"):
        assert ("violations reached" in (report.folder / name).read_text()) == is_cut_short
    assert ("known. A limit on violations" in (report.folder / "summary.md").read_text()) == is_cut_short


def test_combination_with_enough_violations_is_named_after_others_spent_the_budget(tmp_path):
    campaign = Campaign("x", (Matrix(seeds="fresh", faults=("kill", "pause"), enough=1),), runs=6)
    runner = FakeRunner(lambda plan: STALE_FOLLOWER_READ if "pause" in plan.faults else None)
    report = run_fake_campaign(tmp_path, runner, campaign)
    assert [tally.run_count for tally in report.results.tallies] == [5, 1]
    (line,) = report.not_run
    assert re.fullmatch("further runs of .*pause.*: violations reached enough = 1", line)


@pytest.mark.parametrize(
    "enough, status, total_seconds", [(1, "4 of 10 runs (4 left out), ", 90), (0, "9 of 10 runs, ", 150)]
)
def test_progress_does_not_wait_for_runs_that_were_left_out(
    tmp_path, runs_take_15_seconds, enough, status, total_seconds
):
    campaign = Campaign("x", (Matrix(seeds="1..5", faults=("kill", "pause"), enough=enough),))
    runner = FakeRunner(lambda plan: STALE_FOLLOWER_READ if "pause" in plan.faults else None)
    with patch.object(SilentProgress, "update_progress") as update:
        run_fake_campaign(tmp_path, runner, campaign)
    assert {call.args[1] for call in update.call_args_list if call.args[2].startswith(status)} == {total_seconds}


@pytest.mark.parametrize(
    "limit, line",
    [({"stop_after": 1}, "In all, 4 seeds of the file did not run."), ({"runs": 1}, "Not run: 4 seeds of the file.")],
)
def test_summary_does_not_present_the_seeds_of_an_early_stop_as_a_further_omission(tmp_path, limit, line):
    campaign = Campaign("x", (Matrix(seeds="1..5"),), **limit)
    report = run_fake_campaign(tmp_path, FakeRunner(lambda _: STALE_FOLLOWER_READ), campaign)
    summary = (report.folder / "summary.md").read_text()
    assert line in summary
    assert summary.count("Not run: ") == 1


def resume_after_last_run(folder, runner, *campaigns):
    die = patch("splitbrain.harness.campaigns.campaign.shrink_new_failures", side_effect=SystemExit)
    for campaign in campaigns:
        with die, pytest.raises(SystemExit):
            run_fake_campaign(folder, runner, campaign)
    return run_fake_campaign(folder, FakeRunner(), campaigns[-1])


@pytest.mark.parametrize("budget", [{"runs": 6}, {"time": "90s"}])
def test_resumed_campaign_remembers_what_was_cut_short(tmp_path, runs_take_15_seconds, budget):
    campaign = Campaign("x", (Matrix(seeds="fresh", faults=("kill", "pause"), enough=1),), **budget)
    runner = FakeRunner(lambda plan: STALE_FOLLOWER_READ if "pause" in plan.faults else None)
    (line,) = resume_after_last_run(tmp_path, runner, campaign).not_run
    assert line.endswith("enough = 1")


@pytest.mark.parametrize("later_limit, runs, stops", [(1, 1, 1), (0, 4, 0)])
def test_resumed_campaign_names_its_stop_unless_the_limit_was_removed(tmp_path, later_limit, runs, stops):
    campaigns = [Campaign("x", (Matrix(seeds="fresh"),), runs=4, stop_after=limit) for limit in (1, later_limit)]
    report = resume_after_last_run(tmp_path, FakeRunner(lambda _: STALE_FOLLOWER_READ), *campaigns)
    assert (report.results.run_count, len(report.not_run)) == (runs, stops)


def test_limit_cuts_nothing_off_if_all_runs_have_started(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.support.harness.fake_campaign.InlinePool.has_capacity_for", lambda *_: True)
    campaign = Campaign("x", (Matrix(seeds="fresh"),), runs=4, stop_after=1)
    report = resume_after_last_run(tmp_path, FakeRunner(lambda _: STALE_FOLLOWER_READ), campaign)
    assert (report.results.run_count, report.outcome, report.not_run) == (4, "violation", [])


def test_junit_of_an_interrupted_campaign_is_not_green(tmp_path):
    runner = FakeRunner(lambda plan: INTERRUPTION if plan.seed == 2 else None)
    report = run_fake_campaign(tmp_path, runner, Campaign("x", (Matrix(seeds="1..3"),)))
    (error,) = ET.parse(report.folder / "junit.xml").iter("error")  # noqa: S314
    assert "has not ended" in error.get("message")


def test_junit_names_a_cluster_that_no_worker_can_run(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "tests.support.harness.fake_campaign.InlinePool.lacks_cluster", lambda _, name: name == "docker"
    )
    matrices = Matrix(seeds="fresh"), Matrix(seeds="fresh", clusters=("docker",))
    report = run_fake_campaign(tmp_path, FakeRunner(), Campaign("x", matrices, runs=2))
    (error,) = ET.parse(report.folder / "junit.xml").iter("error")  # noqa: S314
    assert "no worker can run the cluster docker" in error.get("message")
