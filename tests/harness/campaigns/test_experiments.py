"""Tests which failures of a campaign get an experiment, with how much time, and where its result is shown."""

import pytest
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.campaigns import experiments
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.failure_groups import read_campaign_summary
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import OtherViolation, Trial, conclude_experiment, write_experiment
from tests.support.harness.fake_campaign import (
    STALE_FOLLOWER_READ,
    FakeRunner,
    run_campaign_with_findings,
    run_fake_campaign,
)

LOSS = Finding(Outcome.VIOLATION, Check.HISTORY, rules.LOST, subject="append", evidence="it is gone")


@pytest.fixture
def budgets(monkeypatch):
    """Fakes the experiments, and returns their budgets by the seed of the failed run."""
    budgets = {}

    def run_experiment(folder, _results, seconds, *_):
        budgets[int(folder.name.rpartition("-")[2])] = seconds
        write_experiment(folder, conclude_experiment(Trial(runs=5), [Trial("a <kill>", ("kill-1",), 4, 5)]))

    monkeypatch.setattr(experiments, "run_experiment", run_experiment)
    monkeypatch.setattr(experiments, "estimate_experiment_seconds", lambda *_, **__: 70)
    return budgets


def test_each_group_gets_an_experiment_on_a_run_in_which_it_is_the_primary_violation(budgets, tmp_path):
    report = run_campaign_with_findings(tmp_path, [LOSS, STALE_FOLLOWER_READ], [LOSS], [STALE_FOLLOWER_READ])
    assert budgets.keys() == {1, 3}
    for name in ("index.html", "summary.md", "findings.json"):
        count = (report.folder / name).read_text().count("is enough: 4 of 5 runs, and 0 of 5 without faults")
        # The page has only that of its example, and findings.json also keeps each cause for later nights.
        assert count == {"index.html": 1, "summary.md": 2, "findings.json": 4}[name]
    assert "<kill>" not in (report.folder / "index.html").read_text()


@pytest.mark.parametrize("is_known, run_count, expected", [(False, 4, {1: 200}), (True, 6, {})])
def test_only_a_new_failure_takes_time_from_the_budget(budgets, tmp_path, monkeypatch, is_known, run_count, expected):
    if is_known:
        (tmp_path / "known.toml").write_text('[[failure]]\nsignature = "stale-read"\n')
    runner = FakeRunner(lambda _: STALE_FOLLOWER_READ)
    monkeypatch.setattr("time.monotonic", lambda: 100.0 * len(runner.runs))
    monkeypatch.setattr("splitbrain.harness.campaigns.job_dispatcher.MIN_OUTPUT_INTERVAL_SECONDS", 1000)
    report = run_fake_campaign(tmp_path, runner, Campaign("night", (Matrix(seeds="1..9"),), time="10m"))
    assert (report.results.run_count, budgets) == (run_count, expected)


@pytest.mark.parametrize("estimate", [None, 201])
def test_no_time_is_reserved_for_an_experiment_that_will_not_start(budgets, tmp_path, monkeypatch, estimate):
    monkeypatch.setattr(experiments, "estimate_experiment_seconds", lambda *_, **__: estimate)
    runner = FakeRunner(lambda _: STALE_FOLLOWER_READ)
    monkeypatch.setattr("time.monotonic", lambda: 100.0 * len(runner.runs))
    monkeypatch.setattr("splitbrain.harness.campaigns.job_dispatcher.MIN_OUTPUT_INTERVAL_SECONDS", 1000)
    report = run_fake_campaign(tmp_path, runner, Campaign("night", (Matrix(seeds="1..9"),), time="10m"))
    assert report.results.run_count == 6


@pytest.mark.parametrize("faults, continues", [("kill,power", True), ("chaos", False)])
def test_provisional_mark_gets_further_experiments_only_with_named_faults(
    budgets, tmp_path, monkeypatch, faults, continues
):
    (tmp_path / "known.toml").write_text('[[failure]]\nsignature = "stale-read"\n')
    monkeypatch.setattr(experiments.KnownFailure, "is_provisional", True)
    campaign = Campaign("night", (Matrix(seeds="1..1", faults=(faults,)),), time="10m")
    run_fake_campaign(tmp_path, FakeRunner(lambda _: STALE_FOLLOWER_READ), campaign)
    assert bool(budgets) == continues


def test_ctrl_c_in_an_experiment_still_reports_the_failure(tmp_path, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(experiments, "run_experiment", interrupt)
    report = run_campaign_with_findings(tmp_path, [LOSS])
    assert (report.ended, report.outcome) == (True, Outcome.VIOLATION)


@pytest.mark.parametrize(
    "decided, groups",
    [
        (LOSS, [[rules.LOST, rules.STALE_OR_LOST]]),
        (STALE_FOLLOWER_READ, [[rules.STALE_OR_LOST], ["stale-read/follower"]]),
    ],
)
def test_undecided_anomaly_shares_the_group_and_experiment_of_a_loss_only(budgets, tmp_path, decided, groups):
    undecided = Finding(Outcome.VIOLATION, Check.HISTORY, rules.STALE_OR_LOST)
    report = run_campaign_with_findings(tmp_path, [undecided], [undecided], [decided])
    assert [group.signatures for group in report.groups] == groups
    assert len(budgets) == len(groups)
    assert 3 in budgets


def test_campaign_that_was_killed_in_an_experiment_continues_it_with_the_remaining_time(budgets, tmp_path, monkeypatch):
    def die(folder, *_):
        write_experiment(folder, replace(conclude_experiment(Trial(runs=1), []), wall_seconds=50))
        raise SystemExit

    runner = FakeRunner(lambda _: LOSS)
    campaign = Campaign("night", (Matrix(seeds="1..1"),), time="200s")
    monkeypatch.setattr("time.monotonic", lambda: 30.0 * len(runner.runs))
    with monkeypatch.context() as patch:
        patch.setattr(experiments, "run_experiment", die)
        with pytest.raises(SystemExit):
            run_fake_campaign(tmp_path, runner, campaign)
    assert run_fake_campaign(tmp_path, runner, campaign).ended
    assert (runner.seeds, budgets) == ([1], {1: 120})


def test_violation_that_only_an_experiment_meets_gets_a_group(tmp_path, monkeypatch):
    def meet_loss(folder, *_):
        loss = OtherViolation(rules.LOST, "it is gone", str(folder / "experiment" / "r"), LOSS, is_primary=True)
        write_experiment(folder, conclude_experiment(Trial(runs=1), [], [loss]))

    monkeypatch.setattr(experiments, "run_experiment", meet_loss)
    report = run_campaign_with_findings(tmp_path, [STALE_FOLLOWER_READ])
    loss, stale = read_campaign_summary(report.folder).groups
    assert (loss.signature, loss.status, loss.run) == (rules.LOST, GroupStatus.NEW, f"{stale.run}/experiment/r")
    assert (loss.rate.value, stale.rate.value) == (0, 1)
    assert (report.folder / "junit.xml").read_text().count("<failure") == 2
