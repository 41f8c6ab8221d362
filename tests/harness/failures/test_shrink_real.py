"""Failures of real nodes: what is tried first, what is left of them, and the folder that one can send."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.adapters import skeleton
from splitbrain.harness.analysis.findings import Failure, Finding
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.matrix import expand_campaign
from splitbrain.harness.campaigns.regressions import add_regression
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, encode_scenario
from splitbrain.harness.failures import replay
from splitbrain.harness.failures import shrink_real as real
from splitbrain.harness.failures.bug_report import write_bug_report
from splitbrain.harness.failures.replay import ReplaySource, load_replay_source
from splitbrain.harness.failures.shrink_real import (
    build_short_scenario,
    obtain_failed_run,
    rank_suspect_faults,
    shrink_real_run,
    violation_interval_ns,
)
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.scripted import PlannedOp
from tests.support.harness.sample_run_folder import FAULTS, SECOND, write_run_folder

ROOT = Path(__file__).resolve().parents[3]
ORDER = {"order": ("n1", "n2", "n3", "n4", "n5")}
SCHEDULE = tuple(
    Fault(name, family, kind, ("leader",), ORDER, round(start * SECOND), round(end * SECOND))
    for name, family, kind, _, start, end, _ in FAULTS
)
PLAN = Plan(seconds=14.0, rate=60.0, concurrency=20, workloads=("register", "append"))
SCENARIO = Scenario(PLAN, Conditions(), SCHEDULE, (), failure=Failure("history", "register"))
Store = Callable[[Scenario], bool]


@pytest.fixture(scope="module")
def failed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A run with a stale read at 5.1 s, while the first partition cut off the node that gave it."""
    return write_run_folder(tmp_path_factory.mktemp("failed") / "run", violation=True, rate=60)


@pytest.fixture
def shrunk(failed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., real.Shrunk]:
    """Shrinks the run as if a store failed wherever a function says so."""

    def call(fails: Store, budget: float = 3600.0) -> real.Shrunk:
        def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
            call.runs += 1  # type: ignore[attr-defined]
            folder = tmp_path / f"run-{call.runs}"  # type: ignore[attr-defined]
            bad = fails(scenario)
            shutil.copytree(failed, folder)
            record = make_run_result(scenario.plan, "violation" if bad else "pass", [])
            return replace(record, run=str(folder), findings=read_run(failed).findings if bad else [])

        call.runs = 0  # type: ignore[attr-defined]
        monkeypatch.setattr(real, "run_scenario", run_scenario)
        return shrink_real_run(SCENARIO, failed, failed / "t", budget, SilentProgress())[0]

    return call


def test_the_fault_that_was_in_force_is_tried_first_and_alone(failed: Path) -> None:
    run = read_run(failed)
    assert [fault.id for fault in rank_suspect_faults(SCENARIO, run)] == ["partition-1"], "the others came later"
    short = build_short_scenario(SCENARIO, rank_suspect_faults(SCENARIO, run), violation_interval_ns(run)[1])
    (fault,) = short.faults
    assert isinstance(fault.at, int)
    assert isinstance(fault.until, int)
    assert fault.at == real.LEAD
    assert fault.until - fault.at == pytest.approx(2.5 * SECOND, rel=0.01)
    assert short.plan.seconds < 6
    assert short.periods[2], "it must not go on with faults of its own"


def test_only_what_the_failure_needs_is_left(shrunk: Callable[..., real.Shrunk]) -> None:
    found = shrunk(lambda each: bool(each.faults) and each.plan.concurrency >= 2)
    plan = found.scenario.plan
    assert ([fault.id for fault in found.scenario.faults], plan.concurrency, plan.nodes) == (["partition-1"], 2, 3)
    assert plan.workloads == ("register",)
    assert {each.key for each in found.scenario.operations or ()} == {"r77"}
    assert (found.ended_by, found.rate.share, found.scenario.recurrence) == ("", 1.0, (real.MEASURED, real.MEASURED))


def test_what_fails_too_seldom_is_not_taken_and_the_rate_is_that_of_further_runs(
    shrunk: Callable[..., real.Shrunk],
) -> None:
    """A store that fails in every fourth run with few clients, and nearly always with six."""
    runs = iter(range(10_000))
    found = shrunk(lambda each: bool(each.faults) and next(runs) % (10 if each.plan.concurrency >= 6 else 4) > 2)
    assert found.scenario.plan.concurrency >= 3
    assert found.rate.tried == real.MEASURED
    assert found.rate.share >= real.HALF


def test_what_never_comes_again_stays_as_it_was(shrunk: Callable[..., real.Shrunk]) -> None:
    found = shrunk(lambda _: False)
    assert (found.scenario.faults, found.rate.failed) == (SCENARIO.faults, 0)


def test_it_ends_when_the_time_is_over_or_somebody_wants_it_to(shrunk: Callable[..., real.Shrunk]) -> None:
    assert shrunk(lambda _: True, 0.1).ended_by == "budget"
    asked = iter(range(100))

    def impatient(_: Scenario) -> bool:
        if next(asked) == 4:
            raise KeyboardInterrupt
        return True

    found = shrunk(impatient)
    assert (found.ended_by, len(found.scenario.faults)) == ("interrupt", 1), "the best so far"


def test_another_failure_that_comes_first_does_not_hide_this_one(
    failed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Runs end at their first violation, which may be an old one that everybody knows."""
    whole = []

    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        folder = tmp_path / str(len(whole))
        whole.append(not scenario.plan.stop_at_violation)
        shutil.copytree(failed, folder)
        findings = read_run(failed).findings
        found = findings if whole[-1] else [replace(each, rule="no-order") for each in findings]
        return replace(make_run_result(scenario.plan, "violation", ["x"]), run=str(folder), findings=found)

    monkeypatch.setattr(real, "run_scenario", run_scenario)
    found, _ = shrink_real_run(SCENARIO, failed, failed / "t", 3600.0, SilentProgress())
    assert whole.count(False) == 1
    assert found.rate.share == 1.0


def test_a_machine_that_can_make_no_run_is_no_store_that_passes(
    failed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        (tmp_path / "run").mkdir()
        return replace(make_run_result(scenario.plan, "infrastructure", ["no room"]), run=str(tmp_path / "run"))

    monkeypatch.setattr(real, "run_scenario", run_scenario)
    with pytest.raises(ClusterError, match="no room"):
        shrink_real_run(SCENARIO, failed, failed / "t", 3600.0, SilentProgress())


@pytest.mark.parametrize(
    "scenario, why",
    [
        (replace(SCENARIO, failure=None), "did not fail"),
        (replace(SCENARIO, plan=replace(PLAN, cluster="elsewhere")), "each attempt needs a new cluster"),
    ],
)
def test_what_cannot_be_made_again_is_refused(scenario: Scenario, why: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=why):
        obtain_failed_run(ReplaySource(tmp_path / "scenario.json", scenario), tmp_path, SilentProgress())


def test_ctrl_c_ends_the_search_for_a_run_that_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    def replay_real(*_: object) -> Any:
        asked.append(1)
        stopped = replace(make_run_result(PLAN, "inconclusive", []), findings=[Finding("inconclusive", "interrupted")])
        return SimpleNamespace(runs=[stopped])

    monkeypatch.setattr(real, "replay_real", replay_real)
    with pytest.raises(KeyboardInterrupt):
        obtain_failed_run(ReplaySource(tmp_path / "small.json", SCENARIO), tmp_path, SilentProgress())
    assert len(asked) == 1


def test_what_a_store_cannot_do_is_not_taken(failed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It may need five nodes."""
    runs: list[Path] = []

    def run_scenario(scenario: Scenario, *_: object, **__: object) -> RunResult:
        runs.append(tmp_path / str(len(runs)))
        shutil.copytree(failed, runs[-1])
        if scenario.plan.nodes < 5:
            return replace(make_run_result(scenario.plan, "infrastructure", ["five are needed"]), run=str(runs[-1]))
        return replace(
            make_run_result(scenario.plan, "violation", ["x"]), run=str(runs[-1]), findings=read_run(failed).findings
        )

    monkeypatch.setattr(real, "run_scenario", run_scenario)
    found, _ = shrink_real_run(SCENARIO, failed, failed / "t", 3600.0, SilentProgress())
    assert (found.scenario.plan.nodes, found.scenario.plan.concurrency) == (5, 1)


# --- what comes out -----------------------------------------------------------------------------------------------------------


def of_a_store(folder: Path, **changes: Any) -> Scenario:
    """Two clients that read from followers, at the example store that `new` writes; its files are in `folder`."""
    for name, ours in (("my_store.py", "adapter.py"), ("store.py", "store.py")):
        shutil.copyfile(Path(str(skeleton.__file__)).parent / ours, folder / name)
    plan = Plan(
        **{"nodes": 3, "seconds": 3.0, "concurrency": 6, "workloads": ("read-write",), "faults": (), "led": False}
        | {"system": "my_store.py", **changes}
    )
    return Scenario(plan, Conditions(), (), None, failure=Failure("history", "read-write"), recurrence=(8, 8))


@pytest.mark.thorough
def test_the_folder_works_wherever_the_store_is_cloned(
    failed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clone = tmp_path / "a clone"
    (clone / "tests").mkdir(parents=True)
    monkeypatch.chdir(clone)
    scenario = of_a_store(clone / "tests", system="tests/my_store.py")
    folder = write_bug_report(scenario, failed, None)
    assert folder == Path("tests/my_store-stale-read")
    assert sorted(each.name for each in folder.iterdir()) == [
        *("issue.md", "report.html", "scenario.json", "test_my_store_stale_read.py")
    ]
    assert write_bug_report(scenario, failed, None).name == "my_store-stale-read-2", "nothing is overwritten"
    text = (folder / "issue.md").read_text()
    assert len([line for line in text.splitlines() if line]) <= 10
    assert "8 of 8 runs" in text
    assert 'href="history.jsonl"' not in (folder / "report.html").read_text(), "it stays behind"
    assert str(tmp_path) not in text + (folder / "scenario.json").read_text()
    elsewhere = tmp_path / "other"
    clone.rename(elsewhere)
    monkeypatch.chdir(tmp_path)
    read = load_replay_source(tmp_path, "other/tests/my_store-stale-read/scenario.json").scenario
    assert Path(read.plan.system).samefile(elsewhere / "tests" / "my_store.py")


def test_a_kept_scenario_is_run_as_often_as_it_takes_to_see_it_fail(
    failed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    folder = write_bug_report(replace(of_a_store(tmp_path), recurrence=(4, 8)), failed, None)
    file, nightly = tmp_path / "regressions.toml", tmp_path / "nightly.toml"
    assert "[[scenario]]" in add_regression(folder, file)
    assert add_regression(folder / "scenario.json", file) == "", "it has that one already"
    nightly.write_text('name = "x"\nregressions = "regressions.toml"\n[[matrix]]\nseeds = "1"\n')
    first, other = expand_campaign(read_campaign(nightly), nightly, "x")
    assert (first.regression, first.scenario, first.count) == (True, "my_store-stale-read/scenario.json", 11)
    assert first.max_violations == 1, "once it has failed, the night has better things to do"
    assert not other.scenario


def test_a_run_that_is_more_than_its_seed_is_kept_as_a_scenario(failed: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    shutil.copytree(failed, run)
    facts = json.loads((run / "run.json").read_text())
    (run / "run.json").write_text(json.dumps({**facts, "command": "splitbrain replay x"}))
    assert 'file = "run.json"' in add_regression(run, tmp_path / "regressions.toml")
    planned = load_replay_source(tmp_path, str(tmp_path / "run.json")).scenario.operations
    assert planned
    assert isinstance(planned[0], PlannedOp)


def test_a_failure_of_a_revision_becomes_a_test_of_what_is_checked_out(
    failed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else it fails for ever."""
    monkeypatch.chdir(tmp_path)
    folder = write_bug_report(of_a_store(tmp_path, build="git:v1.2"), failed, None)
    assert folder.name == "my_store-stale-read"
    assert load_replay_source(tmp_path, str(folder / "scenario.json")).scenario.plan.build == "current"
    assert " --build git:" in (folder / "issue.md").read_text()


@pytest.mark.thorough
def test_the_test_fails_until_the_store_is_repaired(
    failed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    folder = write_bug_report(of_a_store(tmp_path), failed, None)
    words = [sys.executable, "-P", "-m", "pytest", "-q", "-p", "splitbrain.pytest_plugin", "-p", "no:cacheprovider"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "packaging")}

    def tested() -> str:
        return subprocess.run(
            [*words, str(folder)], env=environment, capture_output=True, text=True, check=False
        ).stdout

    before = tested()
    assert "1 failed" in before
    assert "a stale read" in before
    page = next(word for word in before.split() if word.endswith("report.html"))
    assert Path(page).is_file()
    store = tmp_path / "store.py"
    wrong = 'self.answer(200, {"value": values.get(self.path)})'
    assert wrong in store.read_text()
    store.write_text(store.read_text().replace(wrong, f"{wrong} if LEADS else self.answer(421, {{}})"))
    assert "1 passed" in tested()


@pytest.mark.parametrize("ok, phase", [(0, "bitten"), (9, "not-bitten"), (9, "bitten")])
def test_runs_that_test_nothing_are_no_passes(
    ok: int, phase: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(scenario: Scenario, *_: object, draw: bool) -> RunResult:
        (tmp_path / "faults.jsonl").write_text(json.dumps({"phase": phase, "fault": "partition-1"}) + "\n")
        result = make_run_result(scenario.plan, "inconclusive", ["too few operations"])
        result.run, result.operations = str(tmp_path), {"ok": ok}
        return result

    monkeypatch.setattr(replay, "run_scenario", run)
    file = tmp_path / "scenario.json"
    file.write_bytes(encode_scenario(SCENARIO))
    if ok and phase == "bitten":
        replay.assert_scenario_passes(file, 3, tmp_path)
    else:
        with pytest.raises(AssertionError, match="nothing was tested in any of 3 runs: too few operations"):
            replay.assert_scenario_passes(file, 3, tmp_path)


@pytest.mark.thorough
def test_a_failed_run_becomes_a_small_scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    of_a_store(tmp_path)
    words = ["--system", "my_store.py", "--nodes", "3", "--faults", "partition", "--time", "12", "--rate", "100"]
    assert run_command_line(["run", *words]) == 1
    assert run_command_line(["shrink", "latest-violation", "--out", "small", "--budget", "200"]) == 0
    left = load_replay_source(tmp_path, "small/scenario.json").scenario
    assert not left.faults
    assert left.plan.concurrency <= real.CLIENTS
    assert left.recurrence[0] >= real.HALF * left.recurrence[1] > 0
    assert not list(tmp_path.glob("results/shrink-*"))
