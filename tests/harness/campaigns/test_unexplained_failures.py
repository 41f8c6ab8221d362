"""Tests that no command tolerates an unexplained failure, that it can be marked, and that its mark hides no proof."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.campaign_outcome import summarize_failure_groups
from splitbrain.harness.campaigns.compare.paired_runs import ComparisonSpec, choose_seeds
from splitbrain.harness.campaigns.compare.verdict import decide_build_comparison_verdict
from splitbrain.harness.campaigns.config import Campaign, Matrix, Retention
from splitbrain.harness.campaigns.known_failures import read_known_failures
from splitbrain.harness.campaigns.seed_search import SeedSearchResult
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.run_groups import summarize_groups
from splitbrain.harness.commands.series_output import print_results_of_runs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.observation import Observation, Sighting, collect_signatures
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness import fake_campaign as fake
from tests.support.harness import scripted_comparison
from tests.support.harness.comparison_samples import compare_measured_runs, make_measured_run, pair_up_runs

STALE, UNDECIDED = fake.STALE_FOLLOWER_READ, fake.INCONCLUSIVE_CHECK
HUNG = Finding(Outcome.INCONCLUSIVE, Check.LIVENESS, "start", evidence="n2 did not come back")
PROVEN_HUNG = replace(HUNG, outcome=Outcome.VIOLATION)
NO_START = Finding(Outcome.INFRASTRUCTURE, Check.EXIT, part="bad magic/in open", evidence="n1 exited at its start")
IDLE = Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject="updates", evidence="too few", is_about_depth=True)


def run_night(folder, *findings_by_run, runs=20, matrix=None, faults_by_run=(), **fields):
    """The first runs have the findings, and the others pass. With `faults_by_run`, they are observed."""
    findings, faults = iter(findings_by_run), iter(faults_by_run)

    def run(plan, *arguments):
        record = fake.FakeRunner(lambda _: next(findings, None))(plan, *arguments)
        if fault := next(faults, None):
            conditions = ConditionSet(faults=(fault,))
            sightings = tuple(Sighting(replace(identify(each), conditions=conditions)) for each in record.findings)
            record.observation = Observation(Path(record.run).name, conditions, sightings)
        return record

    campaign = Campaign("nightly", (matrix or Matrix(seeds=f"fresh {runs}"),), **fields)
    return fake.run_fake_campaign(folder / "results", run, campaign, file_folder=folder)


def triage(folder, **options):
    list_or_mark_campaign_failures(TriageArgs("nightly", results=str(folder / "results"), **options))
    return read_known_failures(folder / "known.toml")


def list_groups(report):
    return [(group.status, group.signature, group.is_unexplained) for group in summarize_failure_groups(report)]


def list_junit_results(report):
    return re.findall(r"<(failure|error|skipped) ", (report.folder / "junit.xml").read_text())


def make_runs(*findings_by_run, count=12):
    padded = [*findings_by_run, *[()] * count][:count]
    return [make_measured_run(*findings, seed=seed) for seed, findings in enumerate(padded)]


@pytest.mark.parametrize("finding, outcome", [(HUNG, "inconclusive"), (NO_START, "inconclusive"), (UNDECIDED, "pass")])
def test_only_a_shortfall_is_tolerated(tmp_path, finding, outcome):
    report = run_night(tmp_path, [finding, IDLE], tolerate=100)
    assert (report.outcome, sum(report.tolerated_runs.values())) == (outcome, outcome == "pass")


@pytest.mark.parametrize("matrix", [Matrix(seeds="fresh 4"), Matrix(seeds="1..4")])
@pytest.mark.parametrize("finding", [HUNG, NO_START])
def test_it_is_shown_as_unexplained_until_it_is_marked(tmp_path, capsys, matrix, finding):
    report = run_night(tmp_path, finding, matrix=matrix)
    triage(tmp_path)
    texts = [(report.folder / name).read_text() for name in ("summary.md", "junit.xml", "index.html")]
    for text in (*texts, capsys.readouterr().out):
        assert "unexplained" in text
        assert f"triage --known {report.groups[0].id}" in text
        assert "not tested " not in text
    assert list_junit_results(report) == ["error"]
    assert [entry.unexplained for entry in triage(tmp_path, known_="all")] == [True]
    report = run_night(tmp_path, finding, matrix=matrix, tolerate=0)
    assert report.outcome == "pass"
    assert list_junit_results(report) == ["skipped"]


def test_known_violation_in_the_same_run_does_not_hide_it(tmp_path):
    assert run_night(tmp_path, [STALE, HUNG], runs=2).outcome == "violation"
    triage(tmp_path, known_=run_night(tmp_path, STALE, runs=2).groups[0].id)
    report = run_night(tmp_path, [STALE, HUNG], matrix=Matrix(seeds="1..2"))
    assert report.outcome == "inconclusive"
    assert list_groups(report) == [("new", "liveness/start", True), ("known", "stale-read/follower", False)]
    assert list_junit_results(report) == ["error"]


def test_its_mark_covers_no_violation_but_the_mark_of_a_violation_covers_it(tmp_path):
    run_night(tmp_path, HUNG, runs=2)
    triage(tmp_path, known_="all")
    report = run_night(tmp_path, HUNG, PROVEN_HUNG, runs=2)
    (group,) = summarize_failure_groups(report)
    assert (report.outcome, group.is_unexplained) == ("violation", False)
    assert group.differences == ["known only as unexplained; this run proves a violation"]
    assert [entry.unexplained for entry in triage(tmp_path, known_="all")] == [True, False]
    (tmp_path / "known.toml").write_text('[[failure]]\nsignature = "liveness/start"\n')
    assert run_night(tmp_path, HUNG, PROVEN_HUNG, runs=2).outcome == "pass"


@pytest.mark.parametrize("vague", [replace(NO_START, part=""), replace(HUNG, rule="responses")])
def test_its_mark_covers_no_failure_with_further_details(tmp_path, vague):
    run_night(tmp_path, vague, runs=2)
    triage(tmp_path, known_="all")
    assert run_night(tmp_path, vague, runs=2).outcome == "pass"
    assert run_night(tmp_path, replace(vague, part="no quorum"), runs=2).outcome == "inconclusive"


def test_marking_it_does_not_widen_the_mark_of_a_violation(tmp_path):
    (tmp_path / "known.toml").write_text('[[failure]]\nsignature = "liveness/start"\nfaults = ["power"]\nformat = 3\n')
    assert run_night(tmp_path, HUNG, runs=2, faults_by_run=["kill"]).outcome == "inconclusive"
    triage(tmp_path, known_="all")
    assert run_night(tmp_path, HUNG, runs=2, faults_by_run=["kill"]).outcome == "pass"
    assert run_night(tmp_path, PROVEN_HUNG, runs=2, faults_by_run=["kill"]).outcome == "violation"


def test_its_mark_gets_the_conditions_that_the_runs_support(tmp_path):
    run_night(tmp_path, *[HUNG] * 6, runs=12, faults_by_run=["power"] * 6 + ["kill"] * 6)
    assert triage(tmp_path, known_="all")[0].faults == ("power",)
    assert run_night(tmp_path, HUNG, runs=2, faults_by_run=["kill"]).outcome == "inconclusive"


@pytest.mark.parametrize(
    "marked, later, outcome",
    [(HUNG, HUNG, "inconclusive"), (PROVEN_HUNG, HUNG, "inconclusive"), (PROVEN_HUNG,) * 2 + ("violation",)],
)
def test_its_rise_is_no_violation(tmp_path, marked, later, outcome):
    run_night(tmp_path, marked)
    triage(tmp_path, known_="all")
    report = run_night(tmp_path, *[later] * 19)
    assert (report.outcome, list_groups(report)) == (outcome, [("risen", "liveness/start", later is HUNG)])


@pytest.mark.parametrize("later, outcome", [(HUNG, "inconclusive"), (PROVEN_HUNG, "violation")])
def test_after_a_fix_it_is_back_in_either_form(tmp_path, later, outcome):
    run_night(tmp_path, HUNG, runs=2)
    triage(tmp_path, known_="all")
    triage(tmp_path, fixed="all")
    report = run_night(tmp_path, later, runs=2)
    assert (report.outcome, report.groups[0].status) == (outcome, "back")


def test_night_in_which_no_cluster_started_stays_red_with_a_mark(tmp_path):
    assert run_night(tmp_path, NO_START, NO_START, runs=2).outcome == "infrastructure"
    triage(tmp_path, known_="all")
    assert run_night(tmp_path, NO_START, NO_START, runs=2).outcome == "infrastructure"


@pytest.mark.parametrize("finding, outcome", [(NO_START, "inconclusive"), (fake.INFRASTRUCTURE_PROBLEM, "pass")])
def test_retry_does_not_hide_it(tmp_path, finding, outcome):
    assert run_night(tmp_path, finding, runs=2, retries=1).outcome == outcome


@pytest.mark.parametrize("finding, is_kept", [(HUNG, True), (UNDECIDED, False)])
def test_its_last_run_outlives_the_limit_on_disk_space(tmp_path, monkeypatch, finding, is_kept):
    monkeypatch.setattr("splitbrain.harness.campaigns.retention.FOLDER_TIME_FORMAT", "%Y%m%dT%H%M%S.%fZ")
    (record,) = run_night(tmp_path, finding, runs=1).results.records
    run_night(tmp_path, runs=1, keep=Retention(gigabytes=1e-9))
    assert Path(record.run).exists() == is_kept


@pytest.mark.parametrize("finding, clean_runs", [(HUNG, 0), (IDLE, 1)])
def test_its_run_does_not_clear_a_revision_in_a_bisection(finding, clean_runs):
    assert BisectedFailure(identify(STALE)).is_checked_by(make_measured_run(finding).record) == clean_runs


def test_later_runs_expect_only_violations():
    sightings = (Sighting(identify(HUNG)), Sighting(identify(STALE)))
    assert collect_signatures([Observation("run", ConditionSet(), sightings)]) == {"stale-read/follower"}


def test_search_on_real_nodes_names_it(capsys):
    results = [run.record for run in make_runs([HUNG], [UNDECIDED], [STALE], count=3)]
    groups = [(group.signature, group.is_unexplained) for group in summarize_groups(results)]
    assert groups == [("stale-read/follower", False), ("liveness/start", True)]
    print_results_of_runs(results[:2])
    assert "did not come up (unexplained)" in capsys.readouterr().out


@pytest.mark.parametrize("findings, outcome", [([IDLE], "pass"), ([IDLE, HUNG], "inconclusive")])
def test_simulated_search_tolerates_only_idle_runs(findings, outcome):
    search = SeedSearchResult([run.record for run in make_runs([], findings)], Coverage())
    assert search.outcome == outcome
    assert search.find_unexplained_seeds() == ({"liveness/start": 1} if HUNG in findings else {})


@pytest.mark.parametrize(
    "runs_a, runs_b, outcome",
    [
        ([], [[HUNG]], "inconclusive"),
        ([[STALE]], [[STALE, HUNG]], "inconclusive"),
        ([[HUNG]], [[HUNG]] * 5, "pass"),
        ([[STALE, HUNG], *[[STALE]] * 11], [[STALE, HUNG]] * 12, "inconclusive"),
        ([[HUNG]], [[PROVEN_HUNG]], "violation"),
        ([[PROVEN_HUNG]], [[HUNG]], "pass"),
        ([[HUNG]], [], "pass"),
        ([], [[UNDECIDED]], "pass"),
    ],
)
def test_comparison_does_not_pass_if_it_is_new_in_b(runs_a, runs_b, outcome):
    comparison = compare_measured_runs(make_runs(*runs_a), make_runs(*runs_b))
    assert comparison.outcome == outcome
    assert ("liveness/start (unexplained)" in comparison.lines[0]) == (outcome == "inconclusive")


def test_comparison_asks_whether_a_has_it_too():
    spec = ComparisonSpec(Plan(), "A", "B", seeds=(), spare_seeds=(20,))
    for runs_a, further in (([], [20]), ([[HUNG]], [])):
        pairs = pair_up_runs(make_runs(*runs_a), make_runs([HUNG]))
        assert list(choose_seeds(spec, pairs, SilentProgress())) == further


@pytest.mark.parametrize("new, outcome", [([HUNG], "inconclusive"), ([], "pass")])
def test_comparison_of_a_campaign_goes_by_the_marks(new, outcome):
    pairs = pair_up_runs(make_runs([HUNG]), make_runs([HUNG]))
    pairs = replace(pairs, find_new_failures=lambda _: list(map(identify, new)))
    assert decide_build_comparison_verdict(pairs, Path("/nowhere"), {}).outcome == outcome


@pytest.mark.parametrize("finding, outcome", [(HUNG, "pass"), (PROVEN_HUNG, "violation")])
def test_its_mark_covers_it_in_a_comparison(monkeypatch, finding, outcome):
    monkeypatch.setattr(scripted_comparison, "make_finding", lambda finding: finding)
    spec = ComparisonSpec(Plan(), "A", "B", known=[KnownFailure("liveness/start", unexplained=True)])
    comparison = scripted_comparison.compare_scripted(
        lambda plan: [finding] * (plan.build == "B" and plan.seed == 1), spec
    )
    assert comparison.outcome == outcome
