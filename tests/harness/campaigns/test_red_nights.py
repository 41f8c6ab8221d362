"""Tests when a night with known failures, or with runs that have no verdict, is red."""

import itertools
import json
import re
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.campaigns import campaign as campaign_module
from splitbrain.harness.campaigns import campaign_outcome, job_dispatcher, samples
from splitbrain.harness.campaigns.config import Campaign, Matrix, read_campaign
from splitbrain.harness.campaigns.history.lives import derive_lives
from splitbrain.harness.campaigns.history.nights import read_night
from splitbrain.harness.campaigns.known_failures import read_known_failures, write_known_failures
from splitbrain.harness.campaigns.marking import Marker
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure, identify
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import TriageStatus
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import Conclusion, Experiment, Trial
from splitbrain.harness.search.history import SearchHistory, SearchTotals
from splitbrain.harness.search.history_file import load_tried_fault_counts, save_tried_fault_counts
from splitbrain.harness.util.errors import UsageError
from tests.support.harness import fake_campaign as fake

STALE, BROKEN, UNDECIDED = fake.STALE_FOLLOWER_READ, fake.INFRASTRUCTURE_PROBLEM, fake.INCONCLUSIVE_CHECK
KILL, PAUSE = ConditionSet(faults=("kill",)), ConditionSet(faults=("pause",))
RECIPE = Path(__file__).parents[3] / "campaigns/ci/github.yml"


def run_night(folder, findings, runs=40, *, avoiding=0, suspects=(), spared=0, tolerate=None, **matrix):
    """The first runs have the findings and suspects, and the last ones avoid kills. Spared ones avoid pauses."""
    numbers = itertools.count()

    def run(plan, *arguments):
        number = next(numbers)
        own = findings[number : number + 1]
        record = fake.FakeRunner(lambda _: own)(plan, *arguments)
        present, avoided = (PAUSE, KILL) if number >= runs - avoiding else (KILL, ConditionSet())
        avoided = PAUSE if number < spared else avoided
        sightings = (Sighting(Failure("stale-read/follower", present), *suspects[number : number + 1]),) * own.count(
            STALE
        )
        return replace(record, observation=Observation(Path(record.run).name, present, sightings, avoided=avoided))

    campaign = Campaign("nightly", (Matrix(**{"seeds": f"fresh {runs}", **matrix}),), tolerate=tolerate)
    return fake.run_fake_campaign(folder / "results", run, campaign, file_folder=folder)


def mark(folder, ids="all"):
    list_or_mark_campaign_failures(TriageArgs("nightly", known_=ids, results=str(folder / "results")))
    return read_known_failures(folder / "known.toml")[0]


def read_group(report):
    return json.loads((report.folder / "findings.json").read_text())["groups"][0]


def test_slow_rise_fails_a_night_until_its_id_is_marked(tmp_path, capsys):
    run_night(tmp_path, [STALE])
    for count, outcome in ((4, "pass"), (12, "pass"), (36, "violation"), (36, "violation")):
        assert mark(tmp_path).rates[0].failed == 1
        report = run_night(tmp_path, [STALE] * count)
        assert report.outcome == outcome
    assert read_group(report)["status"] == "risen"
    assert "to accept the new rate" in capsys.readouterr().out
    for name in ("index.html", "summary.md", "junit.xml"):
        assert "36 of 40 runs, but 1 of 40" in (report.folder / name).read_text()
    (page,) = report.folder.parent.glob("*+failures/*.html")
    assert re.findall(r'class="figure".*>(\d+) of 40', page.read_text()) == ["1", "4", "12", "36", "36"]
    mark(tmp_path, report.groups[0].id)
    assert run_night(tmp_path, [STALE] * 40).outcome == "pass"


@pytest.mark.parametrize("first, second", [({"time": 10}, {"time": 100}), ({"avoiding": 38}, {})])
def test_longer_runs_and_other_steering_are_no_rise(tmp_path, first, second):
    run_night(tmp_path, [STALE] * 2, **first)
    mark(tmp_path)
    report = run_night(tmp_path, [STALE] * 40, **second)
    assert (report.outcome, read_group(report)["warnings"]) == ("pass", [])


@pytest.mark.parametrize("failed, outcome", [(22, "pass"), (60, "violation")])
def test_runs_of_twice_the_length_can_still_show_a_rise(tmp_path, failed, outcome):
    run_night(tmp_path, [STALE] * 12, 60, time=30)
    mark(tmp_path)
    assert run_night(tmp_path, [STALE] * failed, 60, time=60).outcome == outcome


@pytest.mark.parametrize("restarted, risen", [(35, {"restarted"}), (20, {"restarted", "follower"})])
def test_only_the_forms_that_make_up_a_rise_have_risen(tmp_path, restarted, risen):
    run_night(tmp_path, [STALE] * 3)
    mark(tmp_path)
    report = run_night(tmp_path, [replace(STALE, part="restarted")] * restarted + [STALE] * (40 - restarted))
    groups = campaign_outcome.summarize_failure_groups(report)
    assert (report.outcome, len(groups)) == ("violation", 2)
    assert {each.signature.partition("/")[2] for each in groups if each.status == "risen"} == risen
    assert report.rises[0].describe().startswith("together with the related forms")
    follower = next(each.id for each in groups if each.signature.endswith("follower"))
    assert mark(tmp_path, follower).rates[0].failed == (40 if "follower" in risen else 3)


def test_avoidance_hides_no_rise(tmp_path):
    run_night(tmp_path, [STALE])
    mark(tmp_path)
    assert run_night(tmp_path, [STALE] * 13, avoiding=27).outcome == "violation"


@pytest.mark.parametrize("version, name", [("PLANNER_VERSION", "planner 99"), ("GENERATOR_VERSION", "load 99")])
@pytest.mark.parametrize("failed, outcome", [(3, "pass"), (40, "violation")])
def test_new_planner_or_load_is_held_to_the_former_rate(tmp_path, monkeypatch, version, name, failed, outcome):
    run_night(tmp_path, [STALE], faults=("chaos",))
    former = mark(tmp_path).rates[0].setup
    monkeypatch.setattr(samples, version, 99)
    report = run_night(tmp_path, [STALE] * failed, faults=("chaos",))
    assert report.outcome == outcome
    assert name in read_group(report)["warnings"][0]
    assert any(former in line for line in read_group(report)["differences"]) == (outcome == "violation")
    assert len(mark(tmp_path).rates) == 1 + (outcome == "pass"), "only its id accepts a rise"
    assert mark(tmp_path, report.groups[0].id).rates[-1].failed == failed
    assert run_night(tmp_path, [STALE] * failed, faults=("chaos",)).outcome == "pass"


@pytest.mark.parametrize("faults, outcome", [("kill", "violation"), ("pause", "pass")])
def test_changed_combination_is_held_to_the_nearest_rate(tmp_path, faults, outcome):
    run_night(tmp_path, [STALE], faults=("kill",))
    mark(tmp_path)
    mark(tmp_path, run_night(tmp_path, [STALE] * 40, faults=("pause",)).groups[0].id)
    assert run_night(tmp_path, [STALE] * 40, faults=(faults,), concurrency=7).outcome == outcome


@pytest.mark.parametrize("version", [1, 2])
def test_rate_holds_for_one_version_of_the_schedules(tmp_path, version):
    run_night(tmp_path, [STALE], schedule_version=1)
    assert "version" not in mark(tmp_path).rates[0].setup  # as release 1.2 has named it
    report = run_night(tmp_path, [STALE], schedule_version=version)
    assert any("no usual rate" in warning for warning in read_group(report)["warnings"]) == (version == 2)


def test_night_records_the_crash_points_of_runs_and_of_failures(tmp_path):
    def run(plan, *arguments):
        own = [STALE] * (plan.seed == 1)
        record = fake.FakeRunner(lambda _: own)(plan, *arguments)
        sightings = (Sighting(Failure("stale-read/follower", KILL), crash_point="sync 1"),) * len(own)
        return replace(record, observation=Observation("run", KILL, sightings, crash_points=(f"sync {plan.seed % 2}",)))

    report = fake.run_fake_campaign(tmp_path / "results", run, Campaign("nightly", (Matrix(seeds="1..6"),)))
    (life,) = derive_lives(tmp_path / "results", [read_night(report.folder)], ()).values()
    assert life.periods[0].first.rate == (1, 3)


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("faults, untried", [("partition", True), ("partition:halves", False)])
def test_green_night_lists_the_kinds_of_fault_that_it_never_tried(tmp_path, faults, untried):
    matrix = Matrix("fresh 2", clusters=("sim",), faults=(faults,), nodes=3, time=10, rate=100)
    report = fake.run_fake_campaign(tmp_path / "results", None, Campaign("nightly", (matrix,)), file_folder=tmp_path)
    assert (
        "kinds of fault that none of these runs has tried: partition:" in (report.folder / "summary.md").read_text()
    ) == untried


def test_mark_of_an_earlier_release_gets_a_warning_and_by_its_id_a_rate(tmp_path):
    (tmp_path / "known.toml").write_text('[[failure]]\nsignature = "stale-read"\n')
    report = run_night(tmp_path, [STALE] * 3, 3)
    assert "no usual rate" in read_group(report)["warnings"][0]
    assert not mark(tmp_path).rates
    assert mark(tmp_path, report.groups[0].id).rates


def test_failure_known_with_one_node_is_new_with_three(tmp_path):
    run_night(tmp_path, [STALE], 2, nodes=1, faults=("kill",))
    mark(tmp_path)
    report = run_night(tmp_path, [STALE], 2, nodes=3, faults=("kill",))
    assert report.outcome == "violation"
    assert read_group(report)["differences"] == ["known only with nodes = [1]; this run had 3"]
    assert mark(tmp_path).nodes == (1, 3)


@pytest.mark.parametrize(
    "findings, runs, options, outcome",
    [
        ([BROKEN, UNDECIDED], 10, {}, "pass"),
        ([BROKEN, UNDECIDED], 9, {}, "infrastructure"),
        ([UNDECIDED] * 3, 20, {}, "inconclusive"),
        ([UNDECIDED] * 3, 150, {}, "pass"),
        ([UNDECIDED] * 3, 20, {"tolerate": "15%"}, "pass"),
        ([UNDECIDED], 10, {"tolerate": 0}, "inconclusive"),
        ([UNDECIDED], 10, {"seeds": "1..10"}, "inconclusive"),
        ([UNDECIDED, STALE], 10, {}, "violation"),
    ],
)
def test_few_runs_without_a_verdict_are_tolerated_and_listed(tmp_path, findings, runs, options, outcome):
    report = run_night(tmp_path, findings, runs, **options)
    assert report.outcome == outcome
    assert "out of time" in (report.folder / "summary.md").read_text()


def test_bad_tolerance_is_refused(tmp_path):
    (tmp_path / "a.toml").write_text('name = "a"\ntolerate = "few"\n')
    with pytest.raises(UsageError, match="share like"):
        read_campaign(tmp_path / "a.toml")


def test_github_recipe_carries_a_night_to_a_fresh_machine(tmp_path):
    first, second, recipe = tmp_path / "first", tmp_path / "second", RECIPE.read_text()
    report = run_night(first, [STALE], 2, faults=("chaos",))
    plan = replace(report.metadata.cells[0].plan, out=str(first / "results"))
    save_tried_fault_counts(plan, SearchHistory(totals=SearchTotals(7)))
    restored, saved = (paths.split() for paths in re.findall(r"path: \|\n((?: +results/.*\n)+)", recipe))
    assert restored == saved
    for file in (file for pattern in saved for file in first.glob(pattern)):
        (second / file.relative_to(first)).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, second / file.relative_to(first))
    assert load_tried_fault_counts(replace(plan, out=str(second / "results"))).totals == SearchTotals(7)
    assert read_group(run_night(second, [STALE], 2, faults=("chaos",)))["nights"] == 1
    subprocess.run(re.search(r"run: (tar .*)", recipe)[1].split(), cwd=second, check=True)
    assert (second / recipe.split()[-1]).is_file()


def test_campaign_ends_within_its_time_with_its_start(tmp_path, monkeypatch):
    spent = []
    for module in (campaign_module, job_dispatcher):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: sum(spent)))
    monkeypatch.setattr(campaign_module, "require_writable_results_dir", lambda _: spent.append(30))
    runner = fake.FakeRunner(lambda _: spent.append(15.5))
    fake.run_fake_campaign(tmp_path, runner, Campaign("nightly", (Matrix(seeds="fresh"),), time="100s"))
    assert sum(spent) == 92


def test_long_run_of_a_finished_combination_leaves_the_others_their_time(tmp_path):
    def run(plan, *arguments):
        return replace(fake.FakeRunner()(plan, *arguments), wall_seconds=10**6 if plan.seed == 1 else 1)

    campaign = Campaign("nightly", (Matrix(seeds="1..1"), Matrix(seeds="fresh 5")), time="1d")
    assert fake.run_fake_campaign(tmp_path, run, campaign).results.run_count == 6


def test_rate_of_a_short_night_is_improved_by_a_long_one_and_never_replaces_it(tmp_path):
    for runs, is_named in ((3, False), (40, False), (3, True)):
        report = run_night(tmp_path, [STALE], runs)
        entry = mark(tmp_path, report.groups[0].id if is_named else "all")
    assert [rate.runs for rate in entry.rates] == [40]


@pytest.mark.parametrize("change", [{}, {"builds": ("current", "bug:no-dedup")}])
def test_rise_to_all_runs_shows_after_a_short_night(tmp_path, change):
    run_night(tmp_path, [STALE] * 2, 20)
    mark(tmp_path)
    assert len(run_night(tmp_path, [STALE] * 40, 20, **change).rises) == 1


def test_widened_mark_gets_a_rate_for_its_new_conditions(tmp_path):
    run_night(tmp_path, [STALE] * 8, 20, avoiding=10)
    assert mark(tmp_path).rates[0].needs.find_unmet(PAUSE)
    run_night(tmp_path, [STALE], avoiding=40)
    mark(tmp_path)
    assert run_night(tmp_path, [STALE] * 40, avoiding=40).outcome == "violation"


def test_triage_and_the_page_name_runs_without_a_verdict_beside_known_failures(tmp_path, capsys):
    report = run_night(tmp_path, [STALE, BROKEN, BROKEN], 4)
    mark(tmp_path)
    assert "no free port" in capsys.readouterr().out
    assert "Not tested enough: 2 runs" in (report.folder / "index.html").read_text()


def test_spread_to_another_fault_fails_a_night_although_the_mark_is_broad(tmp_path):
    run_night(tmp_path, [STALE] * 20, 60, suspects=[KILL] * 19 + [PAUSE])
    assert not mark(tmp_path).faults
    assert run_night(tmp_path, [STALE] * 40, 60, suspects=[KILL] * 37 + [PAUSE] * 3).outcome == "pass"
    report = run_night(tmp_path, [STALE] * 40, 60, suspects=[KILL, PAUSE] * 20)
    assert report.outcome == "violation"
    assert "without a kill just before it: 20 of 60 runs, but 1 of 60" in read_group(report)["differences"][0]
    mark(tmp_path, report.groups[0].id)
    assert run_night(tmp_path, [STALE] * 40, 60, suspects=[KILL, PAUSE] * 20).outcome == "pass"


def test_failure_of_every_run_follows_whichever_fault_comes_first(tmp_path):
    run_night(tmp_path, [STALE] * 40, suspects=[KILL] * 40)
    mark(tmp_path)
    assert run_night(tmp_path, [STALE] * 40, suspects=[PAUSE] * 40).outcome == "pass"


def test_cause_outlives_the_night_that_found_it_but_does_not_explain_other_conditions(tmp_path, monkeypatch):
    experiment = Experiment(Conclusion.FAULTS_ARE_ENOUGH, "a kill is enough", Trial(), ())
    with monkeypatch.context() as patch:
        patch.setattr(campaign_outcome, "read_experiment", lambda _: experiment)
        first = run_night(tmp_path, [STALE], 2, nodes=3)
    mark(tmp_path)
    run_night(tmp_path, [], 2, nodes=3)
    cause = read_group(run_night(tmp_path, [STALE], 2, nodes=3))["cause"]
    assert cause.startswith("a kill is enough\nfound on ")
    shutil.rmtree(first.folder)
    assert read_group(run_night(tmp_path, [STALE], 2, nodes=3))["cause"] == cause
    assert "enough" not in read_group(run_night(tmp_path, [STALE], 2, nodes=5))["cause"]


def test_mark_of_a_group_without_a_command_has_no_example(tmp_path):
    (group,) = campaign_outcome.summarize_failure_groups(run_night(tmp_path, [STALE], 2))
    marker = Marker([], [])
    marker.mark_group(replace(group, command=""), TriageStatus.KNOWN, is_named=True)
    assert not marker.entries[0].example


SIMULATED_BUG = {"clusters": ("sim",), "faults": ("chaos",), "builds": ("bug:quorum-half",), "block": 3}


@pytest.mark.parametrize("matrix, end_seconds", [(SIMULATED_BUG, 9950), ({"against": "bug:no-dedup"}, 9500)])
def test_runs_leave_time_for_shrinking_and_comparisons(tmp_path, monkeypatch, matrix, end_seconds):
    clock = property(lambda dispatcher: end_seconds if dispatcher._results.run_count >= 6 else 9000)
    monkeypatch.setattr(job_dispatcher.JobDispatcher, "_elapsed_seconds", clock)
    for step in ("_run_comparisons", "shrink_new_failures"):
        monkeypatch.setattr(campaign_module, step, lambda report, _: report)
    campaign = Campaign("nightly", (Matrix(seeds="1..12", **matrix),), time="10000s")
    assert 6 <= fake.run_fake_campaign(tmp_path, fake.FakeRunner(), campaign).results.run_count < 12


def test_end_of_avoiding_a_second_trigger_is_no_spread(tmp_path):
    run_night(tmp_path, [STALE] * 20, 60, suspects=[KILL] * 20, spared=57)
    mark(tmp_path)
    assert run_night(tmp_path, [STALE] * 40, 60, suspects=[KILL, PAUSE] * 20).outcome == "pass"


CRASH = Finding(Outcome.VIOLATION, Check.EXIT, part="boom/in apply")
OFTEN, RARE = (ConditionSet((f"snapshots={value}",)) for value in ("often", "rare"))


def run_scripted_night(folder, script, *rows):
    """`script` takes a run's number and plan. It returns the findings, and the fields to change in the result."""
    numbers = itertools.count()

    def run(plan, *arguments):
        findings, fields = script(next(numbers), plan)
        return replace(fake.FakeRunner(lambda _: findings)(plan, *arguments), **fields)

    return fake.run_fake_campaign(folder / "results", run, Campaign("nightly", rows), file_folder=folder)


@pytest.mark.parametrize("field, outcome", [("wall_seconds", "violation"), ("load_seconds", "pass")])
def test_only_more_time_under_load_allows_a_higher_rate(tmp_path, field, outcome):
    chaos = Matrix(seeds="fresh 40", faults=("chaos",))
    run_scripted_night(tmp_path, lambda number, _: ([STALE] * (number < 3), {field: 35.0}), chaos)
    mark(tmp_path)
    assert run_scripted_night(tmp_path, lambda *_: ([STALE], {field: 350.0}), chaos).outcome == outcome


def run_night_with_setting(folder, is_failing, often_every=2):
    def script(number, _plan):
        conditions = RARE if number % often_every else OFTEN
        findings = [CRASH] * is_failing(number)
        sightings = tuple(Sighting(replace(identify(each), conditions=conditions)) for each in findings)
        return findings, {"observation": Observation(f"{id(is_failing)}-{number}", conditions, sightings)}

    return run_scripted_night(folder, script, Matrix(seeds="fresh 40"))


def test_crash_that_needed_a_setting_rises_by_spreading_but_not_by_more_runs_with_it(tmp_path):
    run_night_with_setting(tmp_path, lambda number: number % 4 == 0, often_every=4)
    assert not mark(tmp_path).conditions
    assert run_night_with_setting(tmp_path, lambda _: True, often_every=1).outcome == "pass"
    report = run_night_with_setting(tmp_path, lambda _: True)
    assert "20 of 20 runs without snapshots=often, but 0 of 30" in read_group(report)["differences"][0]
    mark(tmp_path)
    assert run_night_with_setting(tmp_path, lambda _: True).outcome == "violation"
    mark(tmp_path, report.groups[0].id)
    assert run_night_with_setting(tmp_path, lambda _: True).outcome == "pass"


def test_stored_rate_with_conditions_also_limits_the_other_runs_of_its_mark(tmp_path):
    run_night_with_setting(tmp_path, lambda number: number == 0)
    entry = mark(tmp_path)
    stored = replace(entry, rates=(replace(entry.rates[0], runs=20, needs=OFTEN),))
    write_known_failures(tmp_path / "known.toml", [stored])
    report = run_night_with_setting(tmp_path, lambda number: number == 1)
    assert (report.outcome, "no usual rate" in read_group(report)["warnings"][0]) == ("pass", True)
    assert run_night_with_setting(tmp_path, lambda number: number % 2).outcome == "violation"
    assert mark(tmp_path).rates == stored.rates


@pytest.mark.parametrize("faults", ["kill", "pause"])
@pytest.mark.parametrize("is_added", [True, False], ids=["added", "removed"])
def test_row_with_another_build_leaves_a_row_its_rate(tmp_path, faults, is_added):
    own = Matrix(seeds="fresh 30", faults=("kill",), builds=("git:HEAD",))
    first, second = [(own,), (own, Matrix(seeds="fresh 2", faults=(faults,)))][:: 1 if is_added else -1]

    def fail_in(count):
        seen = itertools.count()
        return lambda _, plan: ([STALE] * (plan.build == "git:HEAD" and next(seen) < count), {})

    with patch.object(campaign_module, "inspect_code_under_test", lambda *_: CodeUnderTest("")):
        run_scripted_night(tmp_path, fail_in(1), *first)
        mark(tmp_path)
        report = run_scripted_night(tmp_path, fail_in(2), *second)
        assert (report.outcome, read_group(report)["warnings"]) == ("pass", [])
        assert run_scripted_night(tmp_path, fail_in(30), *second).outcome == "violation"


@pytest.mark.parametrize("known_nodes, statuses", [(1, ["known", "back"]), (3, ["back", "back"])])
def test_fix_leaves_only_the_mark_for_another_number_of_nodes(tmp_path, known_nodes, statuses):
    run_night(tmp_path, [STALE], 2, nodes=known_nodes, faults=("kill",))
    entry = mark(tmp_path)
    group = run_night(tmp_path, [STALE], 2, nodes=3, faults=("kill",)).groups[0]
    list_or_mark_campaign_failures(TriageArgs("nightly", fixed=group.id, results=str(tmp_path / "results")))
    assert (entry in read_known_failures(tmp_path / "known.toml")) == (known_nodes == 1)
    reports = [run_night(tmp_path, [STALE], 2, nodes=count, faults=("kill",)) for count in (1, 3)]
    assert [report.groups[0].status for report in reports] == statuses
