"""Tests that `run --budget` makes runs that continue each other, and renders no reports for intermediate passes."""

import json
import re
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
import typer
from typer.testing import CliRunner

from splitbrain.checker import rules
from splitbrain.harness.__main__ import build_app
from splitbrain.harness.commands import seed_series
from splitbrain.harness.commands.series_output import print_results_of_runs
from splitbrain.harness.commands.time_budget import parse_budget_seconds
from splitbrain.harness.config.plan import Plan, make_plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.evidence import learn_conditions
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import OtherViolation, Trial, conclude_experiment, write_experiment
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.search import history_file
from splitbrain.harness.search.fault_coverage import SearchCoverage
from splitbrain.harness.search.history import SearchTotals
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress


@pytest.mark.parametrize("text, seconds", [("90", 90), ("1e2", 100), ("10m", 600), ("1.5h", 5400), (None, None)])
def test_budget_accepts_seconds_and_durations(text, seconds):
    assert parse_budget_seconds(text) == seconds


@pytest.mark.parametrize("text", ["", "0", "0m", "-1", "inf", "ten", "10 minutes"])
def test_malformed_budget_is_rejected(text):
    with pytest.raises(UsageError, match="--budget must be"):
        parse_budget_seconds(text)


def spend_budget(monkeypatch, outcome, operations):
    """Spends a budget of 100 s on runs of 30 s by a fake clock, and returns the report mode of each run."""
    report_modes = []

    def fake_run(plan, *_, report, **__):
        report_modes.append(report)
        return msgspec.structs.replace(make_run_result(make_plan(plan), outcome, []), operations={"ok": operations})

    monkeypatch.setattr(seed_series, "run_plan", fake_run)
    monkeypatch.setattr("time.monotonic", lambda: 30.0 * len(report_modes))
    invoke_run("--budget", "100", "--json")
    return report_modes


def test_only_last_passing_run_of_a_budget_gets_a_report(monkeypatch):
    assert spend_budget(monkeypatch, Outcome.PASS, 500) == ["unless-pass", "unless-pass", "unless-pass", True]


def test_store_that_does_not_start_ends_the_search(monkeypatch):
    assert len(spend_budget(monkeypatch, Outcome.INFRASTRUCTURE, 0)) == 1
    assert len(spend_budget(monkeypatch, Outcome.INFRASTRUCTURE, 500)) == 4


def invoke_run(*arguments, start_seconds=None):
    return CliRunner().invoke(build_app(["run"]), ["run", *arguments], obj=start_seconds)


@pytest.mark.parametrize(
    "options, overhead_seconds, lengths",
    [
        ("--faults chaos --budget 20m", 10, [30, *[50] * 19]),
        ("--faults chaos --budget 20m", 40, [30, *[120] * 7]),
        ("--faults chaos --budget 20m", 2, [30] * 37),
        ("--faults chaos --budget 20m --time 30", 10, [30] * 30),
        ("--faults chaos --budget 5m", 10, [30, *[50] * 4]),
        ("--faults chaos --budget 2m", 10, [30] * 3),
        ("--faults kill --budget 20m", 10, [30] * 30),
    ],
)
def test_long_search_lengthens_costly_runs_and_counts_its_start(monkeypatch, options, overhead_seconds, lengths):
    planned = []

    def fake_run(plan, *_, **__):
        planned.append(plan.seconds)
        return make_run_result(make_plan(plan), Outcome.PASS, [])

    monkeypatch.setattr(seed_series, "run_plan", fake_run)
    monkeypatch.setattr("time.monotonic", lambda: 20 + sum(planned) + overhead_seconds * len(planned))
    invoke_run("--json", *options.split(), start_seconds=0)
    assert planned == lengths


@pytest.mark.parametrize("options, expected", [("--seeds 1..3", [True, False, False]), ("--seeds 4", [False])])
def test_only_the_first_run_of_a_search_opens_it(monkeypatch, options, expected):
    openings = []

    def fake_run(plan, *_, opens_search, **__):
        openings.append(opens_search)
        return make_run_result(make_plan(plan), Outcome.PASS, [])

    monkeypatch.setattr(seed_series, "run_plan", fake_run)
    invoke_run("--json", "--faults", "chaos", *options.split())
    assert openings == expected


@pytest.fixture
def store_with_two_bugs(monkeypatch):
    """Fakes runs in which seeds 2 and 3 show one error, and seed 4 shows that error and another one."""
    errors_by_seed = {2: ["bad index"], 3: ["bad index"], 4: ["bad index", "lost key"]}
    coverage = SearchCoverage(SearchTotals(runs=1), SearchTotals(runs=1), [])

    def fake_run(plan, *_, **__):
        findings = [
            Finding(Outcome.VIOLATION, "exit", part=error, node="n1", evidence=f"seed {plan.seed}: {error}")
            for error in errors_by_seed.get(plan.seed, [])
        ] or [Finding(Outcome.PASS, "history", evidence="all is well")]
        result = make_run_result(make_plan(plan), findings[0].outcome, [finding.evidence for finding in findings])
        return msgspec.structs.replace(result, findings=findings, run=f"folder-{plan.seed}", coverage=coverage)

    monkeypatch.setattr(seed_series, "run_plan", fake_run)
    monkeypatch.setattr(seed_series, "run_experiment", lambda *_: None)


@pytest.mark.parametrize("options, seeds", [([], [1, 2]), (["--keep-going"], [1, 2, 3, 4, 5])])
def test_only_keep_going_continues_after_a_violation(store_with_two_bugs, options, seeds):
    invocation = invoke_run("--seeds", "1..5", "--json", *options)
    printed = json.loads(invocation.stdout)
    assert (invocation.exit_code, printed["outcome"]) == (1, Outcome.VIOLATION)
    assert [result["seed"] for result in printed["runs"]] == seeds


def test_keep_going_explains_each_violation_once_and_lists_all_at_the_end(store_with_two_bugs):
    printed = invoke_run("--seeds", "1..5", "--keep-going").stdout
    assert "seed 2: bad index" in printed
    assert "seed 4: lost key" in printed
    assert "seed 3: bad index" not in printed
    assert "folder-3" in printed
    assert re.search(r"^report .*folder-2$", printed, re.MULTILINE)
    outcome, first, first_folder, second, _, second_folder = printed.splitlines()[-6:]
    assert (Path(first_folder.strip()).name, Path(second_folder.strip()).name) == ("folder-2", "folder-4")
    assert outcome == "violation  5 runs: 3 violation, 2 pass"
    assert first.startswith("    runs 2, 3 and 4: ")
    assert second.startswith("    run 4: ")


@pytest.fixture
def experiments(monkeypatch, tmp_path):
    """Fakes runs of 30 s: seeds 1 and 2 read stale values, and the others lose data. Returns (seed, budget) pairs."""
    budgets, durations = [], []

    def fake_run(plan, *_, **__):
        typer.echo(f"starting seed {plan.seed}", err=True)
        durations.append(30)
        rule = rules.STALE if plan.seed <= 2 else rules.LOST
        folder = tmp_path / str(plan.seed)
        folder.mkdir()
        findings = [Finding(Outcome.VIOLATION, "history", rule, evidence=f"evidence {plan.seed}")]
        return msgspec.structs.replace(
            make_run_result(make_plan(plan), Outcome.VIOLATION, []), findings=findings, run=str(folder)
        )

    def fake_experiment(folder, _results, seconds, *_):
        budgets.append((int(folder.name), round(seconds)))
        durations.append(min(70, seconds))
        write_experiment(folder, conclude_experiment(Trial(failed=3, runs=3), []))

    monkeypatch.setattr(seed_series, "run_plan", fake_run)
    monkeypatch.setattr(seed_series, "run_experiment", fake_experiment)
    monkeypatch.setattr("time.monotonic", lambda: sum(durations))
    return budgets


@pytest.mark.parametrize(
    "options, budgets",
    [
        ("--seed 1 --budget 300 --keep-going", [(1, 100), (3, 30)]),
        ("--seed 1 --budget 1200 --keep-going --faults chaos", [(1, 120), (3, 50)]),
        ("--seed 1 --budget 300", [(1, 270)]),
        ("--seeds 1..8 --keep-going", [(1, 120), (3, 50)]),
        ("--seed 1 --budget 300 --skip-experiments", []),
        ("--seed 1 --budget 300 --faults none", [(1, 270)]),
    ],
)
def test_each_new_group_gets_one_experiment_within_the_budget(experiments, options, budgets):
    printed = json.loads(invoke_run("--json", *options.split()).stdout)
    assert experiments == budgets
    assert sum(bool(group["experiment"]) for group in printed["groups"]) == len(budgets)


def test_group_is_explained_before_the_next_run_and_the_worst_is_listed_first(experiments):
    printed = invoke_run("--seeds", "1..4", "--keep-going").output
    assert printed.index("evidence 1") < printed.index("starting seed 2")
    assert re.search(r"starting seed 2\n.*run 2: .*stale.*as in run 1.*\nstarting seed 3", printed)
    assert re.search(r"runs 3 and 4: .*\n +needs no fault.*\n.*\n +runs 1 and 2: ", printed)


@pytest.mark.parametrize("seeds, origin", [("1..2", "in an experiment"), ("1..3", "run 3")])
def test_violation_that_an_experiment_meets_has_one_group(experiments, monkeypatch, seeds, origin):
    def meet_loss(folder, *_):
        finding = Finding(Outcome.VIOLATION, "history", rules.LOST)
        loss = OtherViolation(rules.LOST, "it is gone", "kept", finding, is_primary=True)
        write_experiment(folder, conclude_experiment(Trial(runs=1), [], [loss]))

    monkeypatch.setattr(seed_series, "run_experiment", meet_loss)
    summary = invoke_run("--seeds", seeds, "--keep-going").stdout.rpartition("\nviolation")[2]
    assert re.findall(r"^ {4}(\w.*?): ", summary, re.MULTILINE) == [origin, "runs 1 and 2"]


def test_group_gets_its_experiment_in_the_first_run_that_it_leads():
    findings = [Finding(Outcome.VIOLATION, "history", rule) for rule in (rules.LOST, rules.STALE)]
    result = make_run_result(Plan(), Outcome.VIOLATION, [])
    results = [
        msgspec.structs.replace(result, findings=found, run=str(len(found))) for found in (findings, findings[1:])
    ]
    assert seed_series._needs_experiment(results)
    assert not seed_series._needs_experiment([*results, msgspec.structs.replace(results[-1], run="repeat")])


def test_the_same_anomaly_without_its_needed_condition_is_news(monkeypatch):
    def fake_run(plan, *_, **__):
        present = ConditionSet(faults=("power" if plan.seed <= 4 else "kill",))
        has_failed = plan.seed not in {5, 6, 7, 8}
        result = make_run_result(make_plan(plan), Outcome.VIOLATION if has_failed else Outcome.PASS, [])
        result.findings = [Finding(result.outcome, "history", rules.LOST)]
        result.observation = Observation("", present, (Sighting(Failure(rules.LOST, present), present),) * has_failed)
        return result

    monkeypatch.setattr(seed_series, "run_plan", fake_run)
    printed = invoke_run("--seeds", "1..9", "--keep-going", "--skip-experiments").stdout
    assert re.search(r"^new +an update was lost, this time without a power cut", printed, re.MULTILINE)
    assert "3 and 4: an update was lost\n        needs a power cut: 4 of 4 runs with, 0 of 4 without" in printed


def make_runs_that_fail_with_scans(folder, count):
    """Returns `count` failures and as many passes. The passes differ in many other kinds of request too."""
    results = []
    for has_failed in (True, False):
        present = ConditionSet(requests=("scan",) if has_failed else tuple("abcdefghi"))
        result = make_run_result(Plan(), Outcome.VIOLATION if has_failed else Outcome.PASS, [])
        result.run = str(folder)
        result.findings = [Finding(result.outcome, "history", rules.LOST)] * has_failed
        result.observation = Observation("", present, (Sighting(Failure(rules.LOST, present)),) * has_failed)
        results += [result] * count
    return results


@pytest.mark.parametrize(
    "count, count_in_experiment, claims",
    [
        (3, 1, []),
        (4, 1, ["may need scan requests: 4 of 4 runs with, 0 of 4 without (not yet confirmed)"]),
        (4, 6, ["needs scan requests: 6 of 6 runs with, 0 of 6 without"]),
        (7, 6, ["needs scan requests: 7 of 7 runs with, 0 of 7 without"]),
    ],
)
def test_summary_states_a_condition_once_and_as_surely_as_it_is_known(
    tmp_path, capsys, count, count_in_experiment, claims
):
    earlier = make_runs_that_fail_with_scans(tmp_path, count_in_experiment)
    evidence = learn_conditions([rules.LOST], [result.observation for result in earlier])
    write_experiment(tmp_path, conclude_experiment(Trial(failed=1, runs=1), [], evidence=evidence))
    print_results_of_runs(make_runs_that_fail_with_scans(tmp_path, count))
    printed = capsys.readouterr().out
    assert re.findall(r"(?:may need|needs) [^;\n]*", printed) == [*claims, "needs no fault: 1 of 1 run without faults"]


def test_summary_says_where_the_report_has_a_further_failure(tmp_path, capsys):
    result = make_run_result(Plan(), Outcome.VIOLATION, [])
    result.run = str(tmp_path)
    result.findings = [Finding(result.outcome, "history", rules.LOST), Finding(result.outcome, "exit", part="bad page")]
    print_results_of_runs([result])
    _, first, further = capsys.readouterr().out.split("run 1: ")
    assert "Other failures" not in first
    assert "Other failures" in further


def test_ctrl_c_in_an_experiment_ends_the_search_with_its_violation(experiments, monkeypatch):
    monkeypatch.setattr(seed_series, "run_experiment", Mock(side_effect=KeyboardInterrupt))
    invocation = invoke_run("--seeds", "1..4", "--keep-going", "--json")
    assert (invocation.exit_code, len(json.loads(invocation.stdout)["runs"])) == (1, 1)


@pytest.mark.parametrize(
    "options, advice", [([], "add --budget or --seeds"), (["--cluster", "sim", "--budget", "1"], "campaign")]
)
def test_keep_going_is_rejected_where_it_would_have_no_effect(options, advice):
    error = invoke_run("--keep-going", *options).exception
    assert isinstance(error, UsageError)
    assert advice in str(error)


@pytest.mark.slow
@pytest.mark.thorough
def test_second_run_continues_search_memory_unless_memory_is_disabled(tmp_path):
    plan = Plan(nodes=3, faults=("chaos",), seconds=10, rate=50, concurrency=6, out=str(tmp_path))
    first, second = (run_plan(plan, SilentProgress(), report="unless-pass") for _ in range(2))
    assert second.coverage.so_far == first.coverage.this_run + second.coverage.this_run
    schedules = [json.loads(Path(result.run, "schedule.json").read_text()) for result in (first, second)]
    assert schedules[0] != schedules[1]
    for result in (first, second):
        assert Path(result.run, "report.html").exists() == (result.outcome != Outcome.PASS)
    assert run_plan(plan, SilentProgress(), report="unless-pass", use_search_memory=False).coverage is None
    assert history_file.load_tried_fault_counts(plan).totals.runs == 2
