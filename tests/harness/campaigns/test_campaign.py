"""Tests running a campaign: the order of its runs, its outcome, retries, budgets, and comparisons with other builds."""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path

import pandas as pd
import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns import campaign as campaign_module
from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.compare import paired_runs as compare_module
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.campaigns.compare.paired_runs import compare_builds
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.history.nights import read_night
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.campaigns.known_failures import write_known_failures
from splitbrain.harness.campaigns.progress_journal import read_journal
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner import real_cluster_session
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import (
    GENERIC_VIOLATION,
    INCONCLUSIVE_CHECK,
    INFRASTRUCTURE_PROBLEM,
    INTERRUPTION,
    SMALL_CAMPAIGN,
    STALE_FOLLOWER_READ,
    FakeRunner,
    make_result_with_findings,
    run_fake_campaign,
)
from tests.support.harness.fake_cluster import FakeCluster
from tests.support.harness.inline_pool import InlinePool
from tests.support.harness.scripted_nights import convert_to_release_1_2


def test_every_cell_runs_each_seed_once_in_the_order_of_the_seeds(tmp_path: Path) -> None:
    runner = FakeRunner()
    report = run_fake_campaign(tmp_path, runner)
    assert runner.runs == [("current", 1), ("bug:no-dedup", 1), ("current", 2), ("bug:no-dedup", 2)]
    assert (report.ended, report.outcome) == (True, Outcome.PASS)
    assert (tmp_path / "small").resolve() == report.folder


def test_log_has_one_line_for_the_result_of_a_run(tmp_path: Path) -> None:
    runner = FakeRunner(lambda _: Finding(Outcome.VIOLATION, Check.EXIT, node="n1", evidence="panic\nat line 5"))
    progress, messages = SilentProgress(), []
    progress.print_message = messages.append
    pool = InlinePool(partial(run_job, runner=runner))
    run_campaign(SMALL_CAMPAIGN, tmp_path / "small.toml", tmp_path, progress, pool=pool, with_experiments=False)
    assert [message.count("\n") for message in messages if message.startswith("  violation")] == [0] * 4


def test_passing_blocks_of_simulated_seeds_leave_no_folders(tmp_path: Path) -> None:
    matrix = Matrix(seeds="1..7", block=3, clusters=("sim",), faults=("chaos",), nodes=3, rate=20)
    campaign = Campaign("sim", (matrix,))
    report = run_campaign(campaign, tmp_path / "sim.toml", tmp_path, SilentProgress(), pool=InlinePool())
    assert [record.command.rpartition(" ")[2] for record in report.results.records] == ["1..3", "4..6", "7"]
    assert (report.outcome, report.results.run_count) == (Outcome.PASS, 7)
    assert list(report.folder.glob("*/run.json")) == []


@pytest.mark.thorough
def test_block_of_seeds_continues_after_a_violation_and_reruns_one_seed_with_a_folder(tmp_path: Path) -> None:
    """If a block stopped at its first violation, one known bug would prevent most runs of a campaign."""
    matrix = Matrix(seeds="1..6", block=3, clusters=("sim",), faults=("chaos",), builds=("bug:quorum-half",))
    campaign = Campaign("sim", (matrix,))
    report = run_campaign(campaign, tmp_path / "sim.toml", tmp_path, SilentProgress(), pool=InlinePool())
    assert [record.outcome for record in report.results.records] == [Outcome.VIOLATION] * 2
    assert all((Path(record.run) / "report.html").is_file() for record in report.results.records)
    assert report.results.run_count == 6
    assert len(list(report.folder.glob("*/run.json"))) == 2


@pytest.mark.parametrize(
    "findings, outcome",
    [
        ([], Outcome.PASS),
        ([INCONCLUSIVE_CHECK], Outcome.INCONCLUSIVE),
        ([INCONCLUSIVE_CHECK, INFRASTRUCTURE_PROBLEM], Outcome.INFRASTRUCTURE),
        ([INCONCLUSIVE_CHECK, INFRASTRUCTURE_PROBLEM, GENERIC_VIOLATION], Outcome.VIOLATION),
    ],
)
def test_campaign_has_the_worst_outcome_of_its_runs(tmp_path: Path, findings: list[Finding], outcome: Outcome) -> None:
    finding_by_run = dict(zip([("current", 1), ("current", 2), ("bug:no-dedup", 1)], findings, strict=False))
    runner = FakeRunner(lambda plan: finding_by_run.get((plan.build, plan.seed)))
    assert run_fake_campaign(tmp_path, runner).outcome == outcome


def test_bug_in_the_harness_is_an_infrastructure_error_of_one_run(tmp_path: Path) -> None:
    def raise_in_first_run(plan: Plan) -> None:
        if (plan.build, plan.seed) == ("current", 1):
            raise ZeroDivisionError("in the harness")

    records = run_fake_campaign(tmp_path, FakeRunner(raise_in_first_run)).results.records
    assert [record.outcome for record in records] == [Outcome.INFRASTRUCTURE, *[Outcome.PASS] * 3]
    assert records[0].reasons == ["internal error: ZeroDivisionError: in the harness"]


@pytest.mark.parametrize("retries, outcome", [(2, Outcome.PASS), (1, Outcome.INFRASTRUCTURE)])
def test_infrastructure_errors_are_retried_up_to_the_limit_and_counted(
    tmp_path: Path, retries: int, outcome: Outcome
) -> None:
    def fail_seed_2_twice(plan: Plan) -> Finding | None:
        attempts = runner.runs.count((plan.build, plan.seed))
        return INFRASTRUCTURE_PROBLEM if plan.seed == 2 and attempts <= 2 else None

    runner = FakeRunner(fail_seed_2_twice)
    report = run_fake_campaign(tmp_path, runner, replace(SMALL_CAMPAIGN, retries=retries))
    assert (report.outcome, len(runner.runs)) == (outcome, 4 + 2 * retries)
    assert f"Repeated after infrastructure errors: {2 * retries} runs." in (report.folder / "summary.md").read_text()


@pytest.mark.thorough
@pytest.mark.usefixtures("without_reports")
def test_campaign_runs_the_real_driver_on_a_fake_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: FakeCluster())
    matrix = Matrix(seeds=(1,), workloads=("register", "append"), faults=("kill",), time=12, rate=50, concurrency=10)
    report = run_campaign(Campaign("real", (matrix,)), tmp_path / "real.toml", tmp_path, SilentProgress())
    assert [record.outcome for record in report.results.records] == [Outcome.PASS] * 2
    assert [result.cell for result in read_journal(report.folder)] == [0, 1]
    assert len(pd.read_parquet(report.folder / "runs.parquet")) == 2
    # Without --name, repeating a run's command does not write into the campaign's folder.
    assert all("--name" not in record.command for record in report.results.records)


class TestBudget:
    MATRICES = (
        Matrix(seeds="fresh", builds=("current",), weight=3.0, least=2),
        Matrix(seeds="fresh", builds=("bug:no-dedup",), weight=1.0, least=2),
    )

    def test_cells_share_the_time_by_weight_after_their_minimum_runs(self, tmp_path: Path) -> None:
        report = run_fake_campaign(tmp_path, FakeRunner(), Campaign("x", self.MATRICES, time="1h", runs=40))
        run_counts = [tally.run_count for tally in report.results.tallies]
        assert (sum(run_counts), report.ended) == (40, True)
        assert 28 <= run_counts[0] <= 31

    def test_each_cell_runs_until_its_own_budget_is_spent(self, tmp_path: Path) -> None:
        """Each fake run takes 15.5 seconds."""
        matrices = (replace(self.MATRICES[0], budget="1m"), replace(self.MATRICES[1], budget="2m"))
        report = run_fake_campaign(tmp_path, FakeRunner(), Campaign("x", matrices))
        assert ([tally.run_count for tally in report.results.tallies], report.ended) == ([4, 8], True)

    def test_the_progress_counts_on_the_rest_of_the_budgets(self, tmp_path: Path) -> None:
        totals = []

        class RecordTotals(SilentProgress):
            def update_progress(self, elapsed: float, total: float, _status: str) -> None:
                totals.append(total - elapsed)

        campaign = Campaign("x", tuple(replace(matrix, budget="10m") for matrix in self.MATRICES), runs=2)
        pool = InlinePool(partial(run_job, runner=FakeRunner()))
        run_campaign(campaign, tmp_path / "x.toml", tmp_path, RecordTotals(), pool=pool)
        assert totals == pytest.approx([1200, 1200 - 15.5], abs=10)

    def test_a_resumed_cell_gets_only_the_rest_of_its_budget(self, tmp_path: Path) -> None:
        campaign = Campaign("x", (Matrix(seeds="fresh", budget="2m"),))
        interrupted = FakeRunner(lambda _: INTERRUPTION if len(interrupted.runs) > 3 else None)
        assert not run_fake_campaign(tmp_path, interrupted, campaign).ended
        resumed = FakeRunner()
        assert run_fake_campaign(tmp_path, resumed, campaign).results.run_count == 8
        assert len(resumed.runs) == 5

    def test_runs_that_cannot_start_use_up_the_budget(self, tmp_path: Path) -> None:
        campaign = Campaign("x", (Matrix(seeds="fresh 50", budget="1m", time=20),))
        report = run_fake_campaign(
            tmp_path, lambda plan, *_: make_result_with_findings(plan, INFRASTRUCTURE_PROBLEM), campaign
        )
        assert report.results.run_count == 3

    def test_cell_stops_after_enough_violations(self, tmp_path: Path) -> None:
        campaign = Campaign("x", tuple(replace(matrix, enough=2) for matrix in self.MATRICES), time="1h", runs=40)
        report = run_fake_campaign(tmp_path, FakeRunner(lambda _: GENERIC_VIOLATION), campaign)
        assert [tally.run_count for tally in report.results.tallies] == [2, 2]

    def test_campaign_stops_after_its_limit_of_violations(self, tmp_path: Path) -> None:
        campaign = Campaign("x", self.MATRICES, time="1h", stop_after=3)
        assert run_fake_campaign(tmp_path, FakeRunner(lambda _: GENERIC_VIOLATION), campaign).results.run_count == 3


def run_campaign_with_comparison(
    out: Path, monkeypatch: pytest.MonkeyPatch, slowdown: float, comparison_runner: FakeRunner
) -> CampaignReport:
    """Runs a passing campaign whose build has `slowdown` times the latency of the build that it is compared with."""

    def make_fake_metrics(record: RunResult, _plan: Plan) -> RunMetrics:
        latency = (1.01, 0.99)[record.seed % 2] * slowdown if record.build == "current" else 1.0
        return RunMetrics(record, {**{metric.key: 1.0 for metric in METRICS}, "p50": latency})

    monkeypatch.setattr(compare_module, "compute_run_performance_metrics", make_fake_metrics)
    monkeypatch.setattr(campaign_module, "compare_builds", partial(compare_builds, runner=comparison_runner))
    matrix = Matrix(seeds=(1,), faults=("none",), against="bug:no-dedup", limit="p50=20%")
    return run_fake_campaign(out, FakeRunner(), Campaign("x", (matrix,)))


class TestComparisonWithAnotherBuild:
    @pytest.mark.thorough
    @pytest.mark.parametrize("slowdown, outcome", [(1.1, Outcome.PASS), (1.3, Outcome.VIOLATION)])
    def test_build_that_exceeds_the_limit_fails_the_campaign(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, slowdown: float, outcome: Outcome
    ) -> None:
        report = run_campaign_with_comparison(tmp_path, monkeypatch, slowdown, FakeRunner())
        (entry,) = report.comparisons
        assert (report.outcome, entry.comparison.a, entry.comparison.b) == (outcome, "bug:no-dedup", "current")
        assert (report.folder / entry.page).is_file()
        for name in ("summary.md", "index.html"):
            text = (report.folder / name).read_text()
            assert entry.page in text
            low, high = map(int, re.findall(r"p50 is between (\d+).% and (\d+).% slower", text)[0])
            assert low < 100 * (slowdown - 1) < high
            assert ("Slower: " if outcome == Outcome.VIOLATION else "Nothing failed in") in text
            assert not re.search("· Violation|x: violation", text)
        assert entry.page in (tmp_path / "nights.html").read_text()
        (compared,) = read_night(report.folder).comparisons
        convert_to_release_1_2(report.folder)
        assert read_night(report.folder).comparisons[0].ratios == compared.ratios
        assert ("<failure" in (report.folder / "junit.xml").read_text()) == (outcome == Outcome.VIOLATION)

    def test_violation_during_the_comparison_counts_unless_it_is_known(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Whether the other build happens to show the same violation is a matter of chance, and does not count."""
        report = run_campaign_with_comparison(tmp_path, monkeypatch, 1.0, FakeRunner(lambda _: STALE_FOLLOWER_READ))
        assert report.outcome == Outcome.VIOLATION
        assert "x: violation" in (report.folder / "summary.md").read_text()
        assert "not marked as known: stale-read" in report.compared[0].message

        write_known_failures(tmp_path / "known.toml", [KnownFailure("stale-read/follower")])
        only_current_fails = FakeRunner(lambda plan: STALE_FOLLOWER_READ if plan.build == "current" else None)
        assert run_campaign_with_comparison(tmp_path, monkeypatch, 1.0, only_current_fails).outcome == Outcome.PASS

    def test_interrupted_comparison_keeps_the_violations_of_the_campaign(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def raise_keyboard_interrupt(*_: object, **__: object) -> None:
            raise KeyboardInterrupt

        monkeypatch.setattr(campaign_module, "compare_builds", raise_keyboard_interrupt)
        campaign = Campaign("x", (Matrix(seeds=(1,), against="bug:no-dedup"),))
        report = run_fake_campaign(tmp_path, FakeRunner(lambda _: GENERIC_VIOLATION), campaign)
        assert (report.outcome, report.ended) == (Outcome.VIOLATION, False)
        assert "<failure" in (report.folder / "junit.xml").read_text()

    @pytest.mark.parametrize(
        "fields, message",
        [
            ({"against": "bug:no-dedupe"}, "did you mean no-dedup"),
            ({"against": "current", "limit": "p98=5%"}, "unknown figure 'p98'"),
            ({"limit": "5%"}, "`limit` needs `against`"),
        ],
    )
    def test_invalid_comparison_is_rejected_before_the_first_run(
        self, tmp_path: Path, fields: dict[str, str], message: str
    ) -> None:
        runner = FakeRunner()
        with pytest.raises(UsageError, match=message):
            run_fake_campaign(tmp_path, runner, Campaign("x", (Matrix(seeds=(1,), **fields),)))
        assert runner.runs == []
