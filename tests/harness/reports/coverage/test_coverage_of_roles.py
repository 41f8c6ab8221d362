"""Tests that faults and crash points are counted for each role, in a run, a series of runs and a campaign."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.role_faults import count_faults_by_role
from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.fault_coverage import combine_run_coverage
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.commands.series_output import print_results_of_runs
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.disk.crash_point_coverage import CrashAttempt, NodePhase, PointSummary
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.coverage.summary import format_fault_coverage_lines, summarize_faults_tried_so_far
from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.search.fault_coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.history import FailedCrashPoint
from splitbrain.harness.search.run_record import SuspectFault, summarize_faults_tried_in_run
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.inline_pool import InlinePool
from tests.support.harness.role_samples import WEB_SERVICE, cut_between
from tests.support.harness.search_coverage_samples import FIRST_RUN_TOTALS, write_run_with_coverage

PLAN = Plan(system="mine.py", nodes=5, roles=WEB_SERVICE, faults=("chaos",))
KINDS = ("kill:db:one", "kill:app:one", "kill:app:all", "partition:app/db:one", "pause:leader")
COVERAGE = SearchCoverage(
    FIRST_RUN_TOTALS,
    FIRST_RUN_TOTALS,
    [FaultKindSummary(kind, 1, 1, 0) for kind in KINDS],
    failed_points=[FailedCrashPoint(NodePhase.SERVING, "sync log", "db")],
)
POINTS = [
    PointSummary(NodePhase.SERVING, "sync log", 2, 2, role="db"),
    PointSummary(NodePhase.RESTART, "sync log", 0, 0, role="db"),
    PointSummary(NodePhase.SERVING, "sync log", 0, 0, role="cache"),
]
EXPECTED_LINES = {
    "crash points of db: 1 of 2 tried",
    "crash points of cache: 0 of 1 tried",
    "may have caused a violation: sync log (db, serving)",
}


def create_log_with_fault(fault, resolved):
    log = create_empty_run_log(PLAN, (fault,))
    log.ending.completed = True
    log.faults.steps = [
        FaultProgress(fault.id, FaultPhase.REQUESTED, fault.at),
        FaultProgress(fault.id, FaultPhase.TOOK_EFFECT, fault.at, resolved),
    ]
    return log


@pytest.mark.parametrize(
    "kind, parameters, hit_roles", [("between", {}, ["db", "app"]), ("isolate", {"role": "app"}, ["app"])]
)
def test_partition_counts_for_the_roles_that_it_was_aimed_at(kind, parameters, hit_roles):
    fault = Fault("cut", "partition", kind, ("app1", "app2"), parameters, SECOND, 2 * SECOND)
    counts = count_faults_by_role(create_log_with_fault(fault, cut_between(["app1", "app2"], ["db"])))
    assert [role for role in counts if counts[role]["partition"]] == hit_roles


def test_violation_is_blamed_on_the_crash_point_of_the_role_that_crashed():
    parameters = {"order": ("db",), "role": "db", "phase": "serving", "method": "kill before", "point": "sync log"}
    fault = Fault("crash", "crash", "kill", ("db",), parameters, SECOND, 2 * SECOND)
    log = create_log_with_fault(fault, {"nodes": ["db"]})
    log.faults.crash_visits = [
        CrashAttempt(NodePhase.SERVING, "kill before", "sync log", (), role=role) for role in ("db", "cache")
    ]
    findings = [Finding(Outcome.VIOLATION, Check.EXIT, node="db", at_ns=3 * SECOND)]
    record = summarize_faults_tried_in_run(
        log, RunAnalysis(Outcome.VIOLATION, findings, {}, [], None), "", SuspectFault(fault, 1)
    )
    assert [record.failed_point] == COVERAGE.failed_points
    assert [attempt.role for attempt in record.crash_visits if attempt.failed] == ["db"]


def test_same_call_in_two_roles_is_two_crash_points():
    assert set(format_fault_coverage_lines(COVERAGE, POINTS)) >= EXPECTED_LINES
    result = replace(make_run_result(PLAN, Outcome.PASS, []), coverage=COVERAGE, crash_points=POINTS)
    assert set(summarize_faults_tried_so_far(combine_run_coverage([result, result]))) >= EXPECTED_LINES


def make_result_that_hit(plan, fault_type, hit_role, outcome=Outcome.PASS):
    faults_by_role = {role.name: {fault_type: int(role.name in {hit_role, "app"})} for role in WEB_SERVICE}
    result = make_run_result(plan, outcome, ["as it is"])
    return replace(result, roles=WEB_SERVICE, faults_by_role=faults_by_role)


def test_series_names_the_roles_that_no_conclusive_run_has_hit(capsys):
    results = [
        make_result_that_hit(PLAN, "kill", "db"),
        make_result_that_hit(PLAN, "kill", "worker", Outcome.INCONCLUSIVE),
        make_result_that_hit(PLAN, "pause", "db"),
        make_result_that_hit(PLAN, "pause", "cache"),
    ]
    print_results_of_runs(results)
    _, never_hit = capsys.readouterr().out.split("never hit")
    assert [line.strip() for line in never_hit.splitlines()] == [
        "cache, by kill faults",
        "worker, by any fault",
        "(counted over all 4 runs)",
    ]


def test_campaign_counts_the_faults_of_each_role_over_all_runs(tmp_path):
    def fake_run_plan(plan, *_):
        return make_result_that_hit(plan, *[("kill", "db"), ("pause", "db"), ("pause", "cache")][plan.seed - 1])

    campaign = Campaign("night", (Matrix(seeds="1..3"),))
    pool = InlinePool(partial(run_job, runner=fake_run_plan))
    folder = run_campaign(campaign, tmp_path / "night.toml", tmp_path / "results", SilentProgress(), pool=pool).folder
    assert (
        "| role | nodes | kill | pause |\n|---|---|---|---|\n| db | db | 1 | 1 |\n| cache | cache | 0 | 1 |\n"
        "| worker | worker | 0 | 0 |\n| app | app1, app2 | 1 | 2 |\n\n"
        "Never hit: cache, by kill faults; worker, by any fault.\n"
    ) in (folder / "summary.md").read_text()
    banner, main = (folder / "index.html").read_text().split("<main")
    assert "cache, by kill faults; worker, by any fault." in banner
    assert "app1, app2" in main


@pytest.mark.browser
@pytest.mark.thorough
def test_coverage_grid_groups_crash_points_by_role_and_kinds_by_aim(browser, tmp_path):
    opened = BrowserPage(browser, write_report(write_run_with_coverage(tmp_path / "run", COVERAGE, POINTS)))
    headings = opened.page.locator("#search h3").all_inner_texts()
    assert headings[:2] == ["Crash points of db by phase", "Crash points of cache by phase"]
    groups = [text.replace("✓", "").split() for text in opened.page.locator(".families .tiles").all_inner_texts()]
    assert groups == [["db", "one", "1"], ["app", "one", "1", "all", "1"], ["app/db", "one", "1"], ["leader", "1"]]
    assert opened.find_accessibility_violations() == []
