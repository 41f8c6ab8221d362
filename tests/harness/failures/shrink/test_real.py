"""Tests shrinking a failure of real nodes, and the bug report folder that results from it."""

from __future__ import annotations

import itertools
import json
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.adapters import skeleton
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.matrix import expand_campaign
from splitbrain.harness.campaigns.regressions import save_failure_as_regression_test
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.commands.shrink import _print_shrink_result
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.driver.scenario import Scenario, encode_scenario
from splitbrain.harness.failures import replay
from splitbrain.harness.failures.bug_report import write_bug_report
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource, load_run_or_scenario_to_replay
from splitbrain.harness.failures.shrink import real, real_passes
from splitbrain.harness.failures.shrink.real import (
    find_or_reproduce_failed_run,
    shrink_real_cluster_run,
)
from splitbrain.harness.failures.shrink.simulated import ShrinkEnd, ShrinkResult
from splitbrain.harness.failures.stand_ins import has_stand_ins
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import (
    Setup,
    Trial,
    conclude_experiment,
    read_experiment,
)
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.scripted_load import PlannedOp
from splitbrain.workloads.varied_load import LoadPeriod
from tests.support.harness.fake_campaign import SHALLOW
from tests.support.harness.nested_pytest import run_pytest_with_plugin
from tests.support.harness.sample_run_folder import FAULTS, write_run_folder

ORDER = {"order": ("n1", "n2", "n3", "n4", "n5")}
SCHEDULE = tuple(
    Fault(name, family, kind, ("leader",), ORDER, round(start * SECOND), round(end * SECOND))
    for name, family, kind, _, start, end, _ in FAULTS
)
PLAN = Plan(seconds=14.0, rate=60.0, concurrency=20, workloads=("register", "append"))
SCENARIO = Scenario(PLAN, Conditions(), SCHEDULE, (), failure=FailedCheck(Check.HISTORY, "register"))
FailurePredicate = Callable[[Scenario], bool]


@pytest.fixture(scope="module")
def sample_run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a run with a stale read at 5.1 s, from a node that the first partition had isolated."""
    return write_run_folder(tmp_path_factory.mktemp("failed") / "run", violation=True, rate=60)


@pytest.fixture
def failed_run(sample_run: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a copy, because shrinking adds its experiment to the run."""
    return shutil.copytree(sample_run, tmp_path_factory.mktemp("copy") / "run")


@pytest.fixture
def shrink_with_fake_store(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Callable[..., ShrinkResult]:
    """Shrinks the run as if the store failed whenever the given function returns True."""
    run_numbers = itertools.count(1)

    def run_shrinker(fails: FailurePredicate, budget: float = 3600.0, original: Scenario = SCENARIO) -> ShrinkResult:
        def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
            folder = tmp_path / f"run-{next(run_numbers)}"
            has_failed = fails(scenario)
            shutil.copytree(failed_run, folder)
            run_result = make_run_result(scenario.plan, Outcome.VIOLATION if has_failed else Outcome.PASS, [])
            return replace(run_result, run=str(folder), findings=read_run(failed_run).findings if has_failed else [])

        monkeypatch.setattr(real, "run_scenario", run_scenario)
        return shrink_real_cluster_run(original, failed_run, failed_run / "t", budget, SilentProgress())[0]

    return run_shrinker


def test_result_has_only_the_faults_clients_and_keys_that_the_failure_needs(
    shrink_with_fake_store: Callable[..., ShrinkResult], failed_run: Path
) -> None:
    result = shrink_with_fake_store(lambda scenario: bool(scenario.faults) and scenario.plan.concurrency >= 2)
    plan = result.scenario.plan
    assert ([fault.id for fault in result.scenario.faults], plan.concurrency, plan.nodes) == (["partition-1"], 2, 3)
    experiment = read_experiment(failed_run)
    assert experiment
    assert experiment.sentence.endswith("is enough: 8 of 8 runs, and 0 of 3 without faults")
    assert plan.workloads == ("register",)
    assert {operation.key for operation in result.scenario.operations or ()} == {"r77"}
    assert (result.ended_by, result.rate.share, result.scenario.recurrence) == (
        ShrinkEnd.COMPLETED,
        1.0,
        (real.MEASUREMENT_RUNS, real.MEASUREMENT_RUNS),
    )


def test_result_has_a_steady_load_and_only_the_kinds_of_request_that_the_failure_needs(
    shrink_with_fake_store: Callable[..., ShrinkResult],
) -> None:
    plan = replace(PLAN, adapter_requests=("sql:a", "sql:b", "sql:c"), load_periods=(LoadPeriod(2, 3),))
    result = shrink_with_fake_store(
        lambda scenario: {"cas", "cas:missing-key", "sql:b"}.isdisjoint(scenario.plan.omitted_requests),
        original=replace(SCENARIO, plan=plan),
    )
    assert result.scenario.summary == ("kinds of request left: cas, cas:missing-key, read, sql:b, write",)


def test_fault_that_was_active_during_the_violation_is_removed_if_the_failure_does_not_need_it(
    shrink_with_fake_store: Callable[..., ShrinkResult],
) -> None:
    result = shrink_with_fake_store(lambda _: True)
    assert (result.scenario.faults, result.scenario.plan.faults, result.ended_by) == ((), (), ShrinkEnd.COMPLETED)


def test_rarely_failing_candidates_are_rejected_and_the_rate_comes_from_new_runs(
    shrink_with_fake_store: Callable[..., ShrinkResult],
) -> None:
    """The fake store fails in one of four runs with few clients, and in most runs with six clients."""
    runs = iter(range(10_000))
    result = shrink_with_fake_store(
        lambda scenario: bool(scenario.faults) and next(runs) % (10 if scenario.plan.concurrency >= 6 else 4) > 2
    )
    assert result.scenario.plan.concurrency >= 3
    assert result.rate.tried == real.MEASUREMENT_RUNS
    assert result.rate.share >= real.MIN_MEASURED_FAILURE_SHARE


def test_stand_in_is_not_recorded_as_the_cause_of_the_original_run(
    shrink_with_fake_store: Callable[..., ShrinkResult], failed_run: Path
) -> None:
    original = replace(SCENARIO, plan=replace(PLAN, faults=("chaos",)))
    result = shrink_with_fake_store(lambda scenario: has_stand_ins(scenario.faults), original=original)
    assert [fault.kind for fault in result.scenario.faults] == ["late-responses"]
    assert read_experiment(failed_run) is None


def test_failure_that_never_recurs_leaves_the_scenario_unchanged(
    shrink_with_fake_store: Callable[..., ShrinkResult],
) -> None:
    result = shrink_with_fake_store(lambda _: False)
    assert (result.scenario.faults, result.rate.failed) == (SCENARIO.faults, 0)


def test_shrinking_ends_when_the_budget_runs_out_or_on_ctrl_c(
    shrink_with_fake_store: Callable[..., ShrinkResult],
) -> None:
    assert shrink_with_fake_store(lambda _: True, 0.1).ended_by == ShrinkEnd.BUDGET
    run_numbers = iter(range(100))

    def interrupt_fifth_run(scenario: Scenario) -> bool:
        if next(run_numbers) == 4:
            raise KeyboardInterrupt
        return bool(scenario.faults)

    result = shrink_with_fake_store(interrupt_fifth_run)
    assert (result.ended_by, len(result.scenario.faults)) == (ShrinkEnd.INTERRUPT, 1)


def test_earlier_violation_of_another_kind_does_not_hide_the_expected_one(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Runs normally stop at their first violation, which may be a different, known bug."""
    ran_to_end = []

    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        folder = tmp_path / str(len(ran_to_end))
        ran_to_end.append(not scenario.plan.stop_at_violation)
        shutil.copytree(failed_run, folder)
        findings = read_run(failed_run).findings
        if not ran_to_end[-1]:
            findings = [replace(finding, rule="no-order") for finding in findings]
        return replace(make_run_result(scenario.plan, Outcome.VIOLATION, ["x"]), run=str(folder), findings=findings)

    monkeypatch.setattr(real, "run_scenario", run_scenario)
    result, _ = shrink_real_cluster_run(SCENARIO, failed_run, failed_run / "t", 3600.0, SilentProgress())
    assert ran_to_end.count(False) == 1
    (other,) = read_experiment(failed_run).other_violations
    assert Path(other.run, "report.html").is_file()
    assert result.rate.share == 1.0


def test_bug_report_is_about_the_shrunk_violation_even_if_later_runs_also_have_a_worse_one(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_numbers = itertools.count(1)

    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        number = next(run_numbers)
        folder = tmp_path / f"run-{number}"
        shutil.copytree(failed_run, folder)
        findings = read_run(failed_run).findings
        if number > 2:
            findings = [replace(findings[0], rule="lost-update"), *findings]
            metadata = json.loads((folder / "run.json").read_text())
            (folder / "run.json").write_bytes(msgspec.json.encode({**metadata, "findings": findings}))
        return replace(make_run_result(scenario.plan, Outcome.VIOLATION, ["x"]), run=str(folder), findings=findings)

    monkeypatch.setattr(real, "run_scenario", run_scenario)
    monkeypatch.chdir(tmp_path)
    result, example_run = shrink_real_cluster_run(
        SCENARIO, failed_run, tmp_path / "scratch", 3600.0, SilentProgress(), only_measure=True
    )
    assert write_bug_report(result.scenario, example_run, None).name.endswith("-stale-read")
    assert example_run.name == "run-2"
    assert result.rate.share == 1.0, "the later runs reproduce the stale read too"


def test_infrastructure_errors_in_all_runs_raise_an_error_instead_of_counting_as_passes(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        (tmp_path / "run").mkdir()
        return replace(make_run_result(scenario.plan, Outcome.INFRASTRUCTURE, ["no room"]), run=str(tmp_path / "run"))

    monkeypatch.setattr(real, "run_scenario", run_scenario)
    with pytest.raises(ClusterError, match="no room"):
        shrink_real_cluster_run(SCENARIO, failed_run, failed_run / "t", 3600.0, SilentProgress())


@pytest.mark.parametrize(
    "scenario, message",
    [
        (replace(SCENARIO, failure=None), "did not fail"),
        (replace(SCENARIO, plan=replace(PLAN, cluster="elsewhere")), "each attempt needs a new cluster"),
    ],
)
def test_passing_run_and_external_cluster_cannot_be_shrunk(scenario: Scenario, message: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=message):
        find_or_reproduce_failed_run(ReplaySource(tmp_path / "scenario.json", scenario), tmp_path, SilentProgress())


def test_ctrl_c_ends_the_attempts_to_reproduce_the_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []

    def interrupted_replay(*_: object) -> Any:
        calls.append(1)
        stopped = replace(
            make_run_result(PLAN, Outcome.INCONCLUSIVE, []), findings=[Finding(Outcome.INCONCLUSIVE, Check.INTERRUPTED)]
        )
        return SimpleNamespace(runs=[stopped])

    monkeypatch.setattr(real, "replay_on_real_cluster", interrupted_replay)
    with pytest.raises(KeyboardInterrupt):
        find_or_reproduce_failed_run(ReplaySource(tmp_path / "small.json", SCENARIO), tmp_path, SilentProgress())
    assert len(calls) == 1


def test_candidate_with_too_few_nodes_for_the_store_is_rejected(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs: list[Path] = []

    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        runs.append(tmp_path / str(len(runs)))
        shutil.copytree(failed_run, runs[-1])
        if scenario.plan.nodes < 5:
            return replace(
                make_run_result(scenario.plan, Outcome.INFRASTRUCTURE, ["five are needed"]), run=str(runs[-1])
            )
        return replace(
            make_run_result(scenario.plan, Outcome.VIOLATION, ["x"]),
            run=str(runs[-1]),
            findings=read_run(failed_run).findings,
        )

    monkeypatch.setattr(real, "run_scenario", run_scenario)
    result, _ = shrink_real_cluster_run(SCENARIO, failed_run, failed_run / "t", 3600.0, SilentProgress())
    assert (result.scenario.plan.nodes, result.scenario.plan.concurrency) == (5, 1)


# --- The bug report folder ---


def make_example_store_scenario(folder: Path, **changes: Any) -> Scenario:
    """Copies the example store into the folder, and returns a scenario in which its followers serve stale reads."""
    skeleton_folder = Path(skeleton.__file__).parent
    shutil.copyfile(skeleton_folder / "adapter.py", folder / "my_store.py")
    shutil.copyfile(skeleton_folder / "store.py", folder / "store.py")
    plan = Plan(nodes=3, seconds=3.0, concurrency=6, workloads=("read-write",), faults=(), has_leader=False)
    plan = replace(plan, **{"system": "my_store.py", **changes})
    return Scenario(plan, Conditions(), (), None, failure=FailedCheck(Check.HISTORY, "read-write"), recurrence=(8, 8))


@pytest.mark.thorough
def test_bug_report_still_works_after_the_project_is_moved(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clone = tmp_path / "a clone"
    (clone / "tests").mkdir(parents=True)
    monkeypatch.chdir(clone)
    scenario = make_example_store_scenario(clone / "tests", system="tests/my_store.py")
    folder = write_bug_report(scenario, failed_run, None)
    assert folder == Path("tests/my_store-stale-read")
    assert sorted(path.name for path in folder.iterdir()) == [
        *("issue.md", "report.html", "scenario.json", "test_my_store_stale_read.py")
    ]
    assert write_bug_report(scenario, failed_run, None).name == "my_store-stale-read-2", "nothing is overwritten"
    text = (folder / "issue.md").read_text()
    assert len([line for line in text.splitlines() if line]) <= 25
    assert "8 of 8 runs" in text
    assert 'href="history.jsonl"' not in (folder / "report.html").read_text(), "the history is not copied"
    assert str(tmp_path) not in text + (folder / "scenario.json").read_text()
    moved_project = tmp_path / "other"
    clone.rename(moved_project)
    monkeypatch.chdir(tmp_path)
    moved_scenario = load_run_or_scenario_to_replay(tmp_path, "other/tests/my_store-stale-read/scenario.json").scenario
    assert Path(moved_scenario.plan.system).samefile(moved_project / "tests" / "my_store.py")


def test_regression_is_repeated_often_enough_to_reproduce_its_failure(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    folder = write_bug_report(replace(make_example_store_scenario(tmp_path), recurrence=(4, 8)), failed_run, None)
    file, nightly = tmp_path / "regressions.toml", tmp_path / "nightly.toml"
    assert "[[scenario]]" in save_failure_as_regression_test(folder, file)
    assert save_failure_as_regression_test(folder / "scenario.json", file) == "", "a duplicate is not added"
    nightly.write_text('name = "x"\nregressions = "regressions.toml"\n[[matrix]]\nseeds = "1"\n')
    first, other = expand_campaign(read_campaign(nightly), nightly, "x")
    assert (first.regression, first.scenario, first.count) == (True, "my_store-stale-read/scenario.json", 11)
    assert not other.scenario


def test_run_that_its_seed_does_not_determine_becomes_a_scenario_regression(failed_run: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    shutil.copytree(failed_run, run)
    metadata = json.loads((run / "run.json").read_text())
    (run / "run.json").write_text(json.dumps({**metadata, "command": "splitbrain replay x"}))
    assert 'file = "run.json"' in save_failure_as_regression_test(run, tmp_path / "regressions.toml")
    operations = load_run_or_scenario_to_replay(tmp_path, str(tmp_path / "run.json")).scenario.operations
    assert operations
    assert isinstance(operations[0], PlannedOp)


def test_bug_report_for_a_git_revision_tests_the_current_checkout(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A test that is pinned to the failing revision could never pass."""
    monkeypatch.chdir(tmp_path)
    folder = write_bug_report(make_example_store_scenario(tmp_path, build="git:v1.2"), failed_run, None)
    assert folder.name == "my_store-stale-read"
    assert load_run_or_scenario_to_replay(tmp_path, str(folder / "scenario.json")).scenario.plan.build == "current"
    assert " --build git:" in (folder / "issue.md").read_text()


@pytest.mark.thorough
def test_generated_pytest_file_fails_until_the_store_is_fixed(
    failed_run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    folder = write_bug_report(make_example_store_scenario(tmp_path), failed_run, None)
    output_before_fix = run_pytest_with_plugin(tmp_path, str(folder))
    assert "1 failed" in output_before_fix
    assert "a stale read" in output_before_fix
    page = next(word for word in output_before_fix.split() if word.endswith("report.html"))
    assert Path(page).is_file()
    store = tmp_path / "store.py"
    stale_read_code = 'self.send_json(200, {"value": values.get(self.path)})'
    assert stale_read_code in store.read_text()
    store.write_text(
        store.read_text().replace(stale_read_code, f"{stale_read_code} if IS_LEADER else self.send_json(421, {{}})")
    )
    assert "1 passed" in run_pytest_with_plugin(tmp_path, str(folder))


@pytest.mark.parametrize(
    "ok_count, phase", [(0, FaultPhase.TOOK_EFFECT), (9, FaultPhase.NO_EFFECT), (9, FaultPhase.TOOK_EFFECT)]
)
def test_replay_fixture_fails_unless_operations_succeed_and_a_fault_takes_effect(
    ok_count: int, phase: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        (tmp_path / "faults.jsonl").write_text(json.dumps({"phase": phase, "fault": "partition-1"}) + "\n")
        result = make_run_result(scenario.plan, Outcome.INCONCLUSIVE, ["too few operations"])
        result.run, result.operations = str(tmp_path), {"ok": ok_count}
        result.findings = [SHALLOW]
        return result

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    file = tmp_path / "scenario.json"
    file.write_bytes(encode_scenario(SCENARIO))
    if ok_count and phase == FaultPhase.TOOK_EFFECT:
        replay.assert_scenario_passes(file, 3, tmp_path)
    else:
        with pytest.raises(AssertionError, match="nothing was tested in any of 3 runs: too few operations"):
            replay.assert_scenario_passes(file, 3, tmp_path)


@pytest.mark.parametrize("outcome", [Outcome.INCONCLUSIVE, Outcome.INFRASTRUCTURE])
def test_replay_fixture_fails_on_an_unexplained_failure(
    outcome: Outcome, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        (tmp_path / "faults.jsonl").write_text(json.dumps({"phase": FaultPhase.TOOK_EFFECT, "fault": "kill-1"}) + "\n")
        (tmp_path / "report.html").touch()
        result = make_run_result(scenario.plan, outcome, ["n2 exited unexpectedly"])
        result.run, result.operations, result.findings = str(tmp_path), {"ok": 9}, [Finding(outcome, Check.EXIT)]
        return result

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    file = tmp_path / "scenario.json"
    file.write_bytes(encode_scenario(SCENARIO))
    with pytest.raises(AssertionError, match="n2 exited unexpectedly\nrun 1 of 3"):
        replay.assert_scenario_passes(file, 3, tmp_path)


def make_every_fifth_read_stale(store: Path) -> None:
    """Changes the example store so that only its leader serves reads, and every fifth read of a key finds no value.

    Lagging followers would leave the kind of violation to chance. If the last two reads of a key are both stale, the
    checker reports a lost update, which recurs only if the timing at the end of a run is right.
    """
    replacements = {
        "import json\n": "import collections\nimport itertools\nimport json\n",
        "write_lock = ": "read_counters = collections.defaultdict(lambda: itertools.count(1))\nwrite_lock = ",
        'self.send_json(200, {"value": values.get(self.path)})': (
            'self.send_json(200, {"value": values.get(self.path) if next(read_counters[self.path]) % 5 else None})'
            " if IS_LEADER else self.send_json(421, {})"
        ),
    }
    code = store.read_text()
    for old, new in replacements.items():
        assert code.count(old) == 1
        code = code.replace(old, new)
    store.write_text(code)


@pytest.mark.thorough
def test_failed_run_of_the_example_store_shrinks_to_a_small_scenario(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The shrinker rightly keeps a fault if the failure is rare without it, or if the budget ends first.

    So the store has stale reads in every short run, and the budget suffices even on a slow machine.
    """
    monkeypatch.chdir(tmp_path)
    make_example_store_scenario(tmp_path)
    make_every_fifth_read_stale(tmp_path / "store.py")
    arguments = ["--system", "my_store.py", "--nodes", "3", "--faults", "partition", "--time", "12", "--rate", "100"]
    assert run_command_line(["run", *arguments, "--stop-at-violation"]) == 1
    assert load_run_or_scenario_to_replay(tmp_path, "latest-violation").scenario.faults
    assert run_command_line(["shrink", "latest-violation", "--out", "small", "--budget", "3000"]) == 0
    shrunk_scenario = load_run_or_scenario_to_replay(tmp_path, "small/scenario.json").scenario
    assert not shrunk_scenario.faults
    assert shrunk_scenario.plan.concurrency <= real_passes.SMALL_CLIENT_COUNT
    assert shrunk_scenario.recurrence[0] >= real.MIN_MEASURED_FAILURE_SHARE * shrunk_scenario.recurrence[1] > 0
    assert not list(tmp_path.glob("results/shrink-*"))


@pytest.mark.parametrize("failed_without_faults", [0, 1])
def test_needs_of_an_earlier_experiment_stay_unless_they_are_refuted(failed_without_faults):
    measured = conclude_experiment(Trial(failed=failed_without_faults, runs=3), [Trial("a kill", ("f1",), 8, 8)])
    earlier = replace(conclude_experiment(Trial(), []), needs=ConditionSet(faults=("kill",)), setups=(Setup((), 5),))
    merged = real._merge_experiments(earlier, measured, ())
    assert merged == (replace(measured, setups=earlier.setups) if failed_without_faults else earlier)


def test_bug_report_has_a_readable_title_and_explains_its_faults(failed_run: Path, tmp_path: Path) -> None:
    scenario = make_example_store_scenario(tmp_path, options=("snapshots=8/8",))
    fault = Fault("compound-1", "compound", "isolated-removal", ("all",), {}, 0, 1)
    folder = write_bug_report(msgspec.structs.replace(scenario, faults=(fault,)), failed_run, tmp_path / "report")
    text = (folder / "issue.md").read_text()
    assert text.startswith("# my_store snapshots=8/8: a stale read")
    assert "asked to remove all other members" in text


def test_output_explains_growth_and_calls_the_needed_runs_an_estimate(
    shrink_with_fake_store: Callable[..., ShrinkResult],
    failed_run: Path,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    result = shrink_with_fake_store(lambda _: True, 0.1)
    folder = write_bug_report(replace(result.scenario, recurrence=(2, 2)), failed_run, tmp_path / "report")
    assert "2 of 2 runs. By an estimate from that, 7 runs should" in (folder / "issue.md").read_text()
    for seconds in (PLAN.seconds, 25):
        _print_shrink_result(replace(result, after=replace(result.after, seconds=seconds)), folder)
        assert ("larger than the original" in capsys.readouterr().out) == (seconds == 25)
