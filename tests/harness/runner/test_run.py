"""Tests complete runs, from the plan to the result files, on a fake cluster in virtual time."""

from __future__ import annotations

import errno
import itertools
import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pandas as pd
import pytest

from splitbrain.checker import Budget, History, Model, Verdict
from splitbrain.harness import run_pruning
from splitbrain.harness.analysis import analyze
from splitbrain.harness.cluster import (
    ClusterError,
    Completion,
    Fault,
    FaultTime,
    NodeEvent,
    OperationAttempt,
    OperationRequest,
    Trigger,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver import scenario
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports import run_report, tables
from splitbrain.harness.run_dir import ResultsWriteError, RunFolder, find_run_folder
from splitbrain.harness.runner import cluster_lifecycle, real_cluster_session, result_files
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.support.harness.fake_cluster import LATENCY_NS, FakeCluster, correct_response
from tests.support.harness.sample_run_folder import write_run_folder
from tests.support.sampling import tiered_params

MakeRun = Callable[..., RunResult]
LOW_RATE = 10.0  # Examining many wrong reads takes long.
READS = {"read", "elements"}
TIMED_PHASES = ("triggered", "installed", "healed")


@pytest.fixture(autouse=True)
def few_repeated_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """No store here is wrong by chance. test_examination.py tests the repetitions."""
    monkeypatch.setattr("splitbrain.harness.driver.doubtful_reads.MAX_ROUNDS", 1)


def respond_with(request: OperationRequest, value: object) -> OperationAttempt:
    """Responds as the addressed node. Otherwise the final reads would be retried until the recovery timeout."""
    return OperationAttempt(request.preferred_node or "n1", 200, body={"value": value})


def lose_all_updates(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
    """Responds like a store that acknowledges updates, but returns no value for any read."""
    if request.f in READS:
        return respond_with(request, None)
    return correct_response(request, state)


def read_run_file(result: RunResult, name: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (Path(result.run) / name).read_text().splitlines()]


def test_correct_store_passes_and_leaves_a_complete_run_folder(make_run: MakeRun, tmp_path: Path) -> None:
    cluster = FakeCluster()
    result = make_run(cluster, faults=("partition", "kill", "pause"), with_report=True)
    assert (result.outcome, result.explanation) == ("pass", None)
    assert cluster.close_count == 1
    folder = Path(result.run)
    names = {path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file()}
    expected = {"run.json", "schedule.json", "history.jsonl", "faults.jsonl", "cluster.jsonl", "report.html"}
    assert expected | {"checks/register.json", "checks/append.json", "tables/operations.parquet"} <= names
    stored = json.loads((folder / "run.json").read_text())
    assert (stored["phase"], stored["outcome"], stored["seed"]) == ("reported", "pass", 1)
    assert all(criterion["met"] for criterion in stored["floors"])
    assert find_run_folder(tmp_path, "latest") == folder


@pytest.mark.thorough
@pytest.mark.parametrize("loses_updates", [False, True], ids=["pass", "violation"])
@pytest.mark.usefixtures("without_reports")
def test_node_data_is_kept_unless_the_run_passed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, loses_updates: bool
) -> None:

    def open_fake_cluster(folder: Path, **_: Any) -> FakeCluster:
        (folder / "nodes" / "n1" / "data").mkdir(parents=True)
        fake = FakeCluster()
        fake.respond = lose_all_updates if loses_updates else fake.respond
        return fake

    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", open_fake_cluster)
    plan = Plan(seconds=12.0, rate=50.0, concurrency=10, recovery_seconds=1.0, out=str(tmp_path))
    result = run_plan(plan, SilentProgress())
    assert result.outcome == ("violation" if loses_updates else "pass"), result.reasons
    assert (Path(result.run) / "nodes" / "n1" / "data").exists() == loses_updates


@pytest.mark.thorough
def test_run_is_listed_in_the_index(make_run: MakeRun, tmp_path: Path) -> None:
    first, second = (make_run(FakeCluster(), seed=seed, rate=20.0, with_report=True) for seed in (1, 2))
    page = (tmp_path / "index.html").read_text()
    for result in (first, second):
        assert f'href="runs/{Path(result.run).name}/report.html"' in page
    assert sorted(pd.read_parquet(tmp_path / "runs.parquet")["seed"]) == [1, 2]


def test_unwritable_index_does_not_change_the_outcome(make_run: MakeRun, tmp_path: Path) -> None:
    (tmp_path / "index.html").mkdir()
    result = make_run(FakeCluster(), with_report=True)
    assert result.outcome == "pass"
    assert (Path(result.run) / "report.html").is_file()


def test_run_folder_contains_no_absolute_paths(
    make_run: MakeRun, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Users send run folders to other people."""
    monkeypatch.chdir(tmp_path)
    folder = Path(make_run(FakeCluster(), out="kept", with_report=True).run)
    assert [path for path in folder.rglob("*") if path.is_file() and str(tmp_path).encode() in path.read_bytes()] == []


def test_history_has_one_invocation_and_one_completion_per_operation_in_time_order(make_run: MakeRun) -> None:
    events = read_run_file(make_run(FakeCluster()), "history.jsonl")
    assert [event["i"] for event in events] == list(range(len(events)))
    assert all(earlier["t"] <= later["t"] for earlier, later in itertools.pairwise(events))
    by_op: dict[str, list[str]] = {}
    for event in events:
        by_op.setdefault(event["op"], []).append(event["type"])
    assert all(types in (["invoke", "ok"], ["invoke", "fail"]) for types in by_op.values())


@pytest.mark.thorough
def test_load_is_open_loop_at_the_requested_rate(make_run: MakeRun) -> None:
    events = read_run_file(make_run(FakeCluster(), rate=200.0), "history.jsonl")
    invoked = [event for event in events if event["type"] == "invoke" and event["t"] < 12 * SECOND]
    assert len(invoked) == pytest.approx(12 * 200, rel=0.1)


def test_same_seed_gives_the_same_history(make_run: MakeRun) -> None:
    first, second, other = (
        read_run_file(make_run(FakeCluster(), seed=seed, rate=20.0), "history.jsonl") for seed in (5, 5, 6)
    )
    assert first == second
    assert first != other


@pytest.mark.parametrize("fault_types", [("partition", "kill"), ("pause",), ("delay",)])
def test_faults_without_effect_make_the_run_inconclusive(make_run: MakeRun, fault_types: tuple[str, ...]) -> None:
    cluster = FakeCluster()
    cluster.faults_take_effect = False
    result = make_run(cluster, faults=fault_types)
    assert result.outcome == "inconclusive"
    assert result.findings[0].subject.endswith("took effect")
    assert result.extended_seconds == 0, "more time would not have helped"


def make_fault(name: str, at: FaultTime, until: FaultTime, family: str = "kill", target: str = "actor") -> Fault:
    return Fault(name, family, family, (target,), {"order": ("n1", "n2", "n3", "n4", "n5")}, at, until)


def use_schedule(monkeypatch: pytest.MonkeyPatch, *faults: Fault) -> None:
    monkeypatch.setattr(scenario, "generate_schedule", lambda *_, **_options: faults)


def test_triggered_fault_follows_its_event_and_targets_the_actor(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The run records both when the trigger fired and when the fault was installed."""
    after_500_ms = Trigger(on="installed", after=500 * MILLISECOND)
    use_schedule(
        monkeypatch,
        make_fault("f1", 3 * SECOND, after_500_ms, target="leader"),
        make_fault("f2", Trigger(on="leader-elected", after=3 * MILLISECOND), after_500_ms),
        make_fault("f3", Trigger(on="f2:healed"), after_500_ms, target="$f1"),
    )
    cluster = FakeCluster()
    result = make_run(cluster, faults=("kill",))
    steps = [
        step for step in read_run_file(result, "faults.jsonl") if step["phase"] in {"triggered", "installed", "healed"}
    ]
    elected, installed, healed = (next(step["t"] for step in steps if step["phase"] == name) for name in TIMED_PHASES)
    assert [(step["fault"], step["phase"], step["t"] - elected) for step in steps][:4] == [
        ("f1", "installed", -300 * MILLISECOND),
        ("f2", "triggered", 0),
        ("f2", "installed", 3 * MILLISECOND),
        ("f1", "healed", 200 * MILLISECOND),
    ]
    assert (installed, healed) == (3 * SECOND, 3 * SECOND + 500 * MILLISECOND)
    assert [(at, fault.id, fault.targets) for at, fault in cluster.injected] == [
        (3 * SECOND, "f1", ("leader",)),
        (elected + 3 * MILLISECOND, "f2", ("n3",)),
        (elected + 503 * MILLISECOND, "f3", ("n2",)),
    ]
    assert result.outcome == "pass", result.reasons
    stored = json.loads((Path(result.run) / "schedule.json").read_text())
    assert stored[1]["at"] == {"on": "leader-elected", "nth": 1, "after": 3 * MILLISECOND, "within": 0, "node": ""}
    assert stored[1]["targets"] == ["actor"]
    assert "leader-elected" in cluster.subscribed_kinds


@pytest.mark.parametrize("elects", [True, False])
def test_kill_of_the_leader_waits_for_a_leader_until_its_end(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch, *, elects: bool
) -> None:
    tenth = SECOND // 10
    first = make_fault("f1", 30 * tenth, 35 * tenth, target="leader")
    second = make_fault("f2", 31 * tenth, 40 * tenth, target="leader")
    use_schedule(monkeypatch, first, second)
    cluster = FakeCluster()
    cluster.elects_leaders = elects
    make_run(cluster, faults=("kill",), recovery_seconds=1.0)
    elected, end = 33 * tenth, second.until
    assert [at for at, _ in cluster.injected] == [first.at, elected if elects else end]


@pytest.mark.thorough
def test_client_operations_can_trigger_faults(make_run: MakeRun, monkeypatch: pytest.MonkeyPatch) -> None:
    after_500_ms = Trigger(on="installed", after=500 * MILLISECOND)
    use_schedule(
        monkeypatch,
        make_fault("f1", Trigger(on="op-invoked", nth=7), after_500_ms, "pause"),
        make_fault("f2", Trigger(on="op-ok", nth=400, node="n1"), after_500_ms, "pause"),
    )
    cluster = FakeCluster()
    result = make_run(cluster, faults=("pause",), rate=100.0)
    events = read_run_file(result, "history.jsonl")
    invocation = [event for event in events if event["type"] == "invoke"][6]
    completion = [event for event in events if event["type"] == "ok" and event["node"] == "n1"][399]
    home = f"n{invocation['worker'] % 5 + 1}"
    assert [(at, fault.targets) for at, fault in cluster.injected] == [
        (invocation["t"], (home,)),
        (completion["t"], ("n1",)),
    ]
    assert result.outcome == "pass", result.reasons


@pytest.mark.thorough
def test_unreached_trigger_is_reported_and_an_extra_fault_replaces_it(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch
) -> None:
    after_500_ms = Trigger(on="installed", after=500 * MILLISECOND)
    unreached = make_fault("f9", Trigger(on="cut", nth=3, within=4 * SECOND), after_500_ms, "pause")
    timed = make_fault("f1", 3 * SECOND, 4 * SECOND, "pause", "n1")
    use_schedule(monkeypatch, timed, unreached)
    result = make_run(FakeCluster(), faults=("pause",), with_report=True)
    (step,) = [step for step in read_run_file(result, "faults.jsonl") if step["fault"] == "f9"]
    assert (step["phase"], step["t"]) == ("not-reached", 4 * SECOND)
    assert step["evidence"] == {"reason": "cut 3 did not come by 4 s"}
    assert result.outcome == "pass", result.reasons
    assert "f9 (pause actor at cut 3): cut 3 did not come by 4 s" in (Path(result.run) / "report.html").read_text()
    figures = pd.read_csv(Path(result.run) / "tables" / "summary.csv").set_index("name")["value"]
    assert (figures["faults"], figures["faults_not_reached"]) == (1, 1)
    use_schedule(monkeypatch, unreached)
    result = make_run(FakeCluster(), faults=("pause",))
    assert (result.outcome, result.extended_for) == ("pass", ["pause faults that started"])


def test_fault_with_unreached_end_trigger_heals_at_the_end_of_the_fault_period(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_schedule(monkeypatch, make_fault("f1", 3 * SECOND, Trigger(on="cut"), "pause", "n1"))
    result = make_run(FakeCluster(), faults=("pause",))
    steps = {step["phase"]: step["t"] for step in read_run_file(result, "faults.jsonl")}
    assert steps["end-not-reached"] == steps["healed"] == Plan(seconds=12.0).faults_end_ns
    assert result.outcome == "pass", result.reasons


def test_broken_invariant_reported_by_the_cluster_ends_the_run(make_run: MakeRun) -> None:
    class InvariantBreakingCluster(FakeCluster):
        def poll(self, until: int) -> list[Any]:
            reports = super().poll(until)
            if 4 * SECOND < self.now() < 5 * SECOND:
                fields = {"rule": "election-safety", "cause": "", "evidence": "two leaders in term 3"}
                reports.append(NodeEvent("n2", "invariant-broken", self.now(), fields))
            return reports

    result = make_run(InvariantBreakingCluster())
    assert (result.outcome, result.reasons[0]) == ("violation", "safety: election-safety: two leaders in term 3")
    assert read_run_file(result, "history.jsonl")[-1]["t"] < 5 * SECOND


@pytest.mark.thorough
def test_leader_kills_without_elections_make_the_run_inconclusive(make_run: MakeRun) -> None:
    cluster = FakeCluster()
    cluster.elects_leaders = False
    result = make_run(cluster, faults=("kill",), recovery_seconds=1.0)
    assert result.outcome == "inconclusive"
    assert [finding.rule for finding in result.findings if finding.is_unexplained] == ["failover"]
    assert "elections after kills of the leader" in result.headline


def test_run_without_successful_operations_does_not_pass(make_run: MakeRun) -> None:
    cluster = FakeCluster()
    cluster.respond = lambda _request, _state: OperationAttempt("n1", error="timeout")
    result = make_run(cluster, recovery_seconds=1.0)
    assert result.outcome != "pass"
    assert any(finding.subject == "register write operations answered before the faults" for finding in result.findings)
    processes = [event["process"] for event in read_run_file(result, "history.jsonl") if event["type"] == "info"]
    assert len(processes) == len(set(processes))
    assert processes


def test_lost_append_is_a_violation_with_a_counterexample(make_run: MakeRun, tmp_path: Path) -> None:
    count = itertools.count()

    def lose_some_appends(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if request.f == "append" and next(count) % 50 == 49:
            return OperationAttempt("n1", 200, body={"index": 1})
        return correct_response(request, state)

    cluster = FakeCluster()
    cluster.respond = lose_some_appends
    result = make_run(cluster, recovery_seconds=1.0, with_report=True)
    assert result.outcome == "violation"
    assert (result.findings[0].check, result.findings[0].subject) == ("history", "append")
    assert result.explanation
    folder = find_run_folder(tmp_path, "latest-violation")
    assert folder == Path(result.run)
    assert (folder / "counterexample" / "explain.md").exists()


@pytest.mark.thorough
def test_failed_run_prunes_node_files_and_keeps_its_report(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_pruning, "MAX_NODE_FILES_BYTES", 1000)
    messages: list[str] = []

    class RecordingProgress(SilentProgress):
        def print_message(self, message: str) -> None:
            messages.append(message)

    def open_fake_cluster(*, folder: Path, **_: Any) -> FakeCluster:
        (folder / "nodes" / "n1" / "data").mkdir(parents=True)
        for name in ("stderr.log", "data/small", "data/large"):
            (folder / "nodes" / "n1" / name).write_bytes(b"x" * (5000 if name == "data/large" else 300))
        cluster = FakeCluster()
        cluster.respond = lambda request, state: (
            respond_with(request, 77) if request.f == "read" else correct_response(request, state)
        )
        return cluster

    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", open_fake_cluster)
    plan = Plan(seconds=10.0, rate=20.0, workloads=("register",), faults=(), recovery_seconds=1.0, out=str(tmp_path))
    folder = Path(run_plan(plan, RecordingProgress()).run)
    remaining_files = {str(path.relative_to(folder)) for path in folder.glob("nodes/**/*") if path.is_file()}
    assert remaining_files == {"nodes/n1/stderr.log", "nodes/n1/data/small", "nodes/left-out.txt"}
    assert (folder / "nodes" / "left-out.txt").read_text() == "5000 bytes of n1/data/large\n"
    assert any("nodes/left-out.txt" in message for message in messages)
    page = (folder / "report.html").read_text()
    run_report.write_report(folder)
    assert (folder / "report.html").read_text() == page
    without_report = Path(run_scenario(scenario.generate_scenario(plan), SilentProgress(), report=False).run)
    assert not (without_report / "nodes" / "n1" / "data" / "large").exists(), "bisect leaves many such runs"


def test_wall_clock_time_of_a_failure_is_derived_from_the_history_file(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True)
    end = json.loads((folder / "history.jsonl").read_text().splitlines()[-1])["t"] / SECOND
    os.utime(folder / "history.jsonl", (1000 + end, 1000 + end))
    assert result_files._unix_time_of_failure(folder) == pytest.approx(1005.12, abs=0.01)


GARBAGE = ("garbage", 7, {"of": "another kind"}, True)
MIXED_LIST = [1, "x", {}, None, [2]]


@pytest.mark.parametrize(
    "garbage", [GARBAGE[0], *(pytest.param(value, marks=pytest.mark.thorough) for value in GARBAGE[1:])]
)
def test_malformed_read_result_is_a_violation_and_other_workloads_are_checked(
    make_run: MakeRun, garbage: object
) -> None:
    """Such a result must not be mistaken for a usage error, which would discard the other verdicts."""

    def return_garbage_for_lists(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if request.f in READS and request.key.startswith("a"):
            return respond_with(request, garbage)
        return correct_response(request, state)

    cluster = FakeCluster()
    cluster.respond = return_garbage_for_lists
    result = make_run(cluster, recovery_seconds=1.0, with_report=True)
    assert result.outcome == "violation"
    assert result.reasons[0].startswith("safety: append is not linearizable: the read of a")
    assert f"a read of a list must give a list, this is {garbage!r}" in result.reasons[0]
    folder = Path(result.run)
    verdicts = {name: json.loads((folder / "checks" / f"{name}.json").read_text()) for name in ("append", "register")}
    assert [verdict["verdict"] for verdict in verdicts.values()] == ["invalid", "valid"]
    assert (folder / "counterexample" / "explain.md").exists()


@pytest.mark.parametrize(
    "garbage", tiered_params([*GARBAGE, None, MIXED_LIST, [[], 1.5, -0.0], 2**70], gate=[None, MIXED_LIST, 2**70])
)
def test_any_garbage_read_result_is_a_violation(make_run: MakeRun, garbage: object) -> None:
    cluster = FakeCluster()
    cluster.respond = lambda request, state: (
        respond_with(request, garbage) if request.f in READS else correct_response(request, state)
    )
    assert make_run(cluster, rate=LOW_RATE, recovery_seconds=1.0).outcome == "violation"


@pytest.mark.thorough
def test_responses_without_values_do_not_end_the_run(make_run: MakeRun) -> None:
    def respond_without_body(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        return msgspec.structs.replace(correct_response(request, state), body={})

    cluster = FakeCluster()
    cluster.respond = respond_without_body
    result = make_run(cluster, recovery_seconds=1.0)
    assert result.outcome != "pass"
    assert read_run_file(result, "history.jsonl")[-1]["t"] >= 12 * SECOND
    assert any(finding.subject == "append read operations answered before the faults" for finding in result.findings)


def test_checker_crash_does_not_hide_a_violation_in_another_workload(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_check = analyze.check

    def crash_on_registers(history: History, model: Model, budget: Budget, **_: Any) -> Verdict:
        if model.name == "cas-register":
            raise ZeroDivisionError("by chance")
        return real_check(history, model, budget)

    monkeypatch.setattr(analyze, "check", crash_on_registers)
    result = make_run(FakeCluster())
    assert result.outcome == "infrastructure"
    assert result.reasons[0].startswith("register could not be checked: internal error: ZeroDivision")
    cluster = FakeCluster()
    cluster.respond = lose_all_updates
    result = make_run(cluster, rate=LOW_RATE, recovery_seconds=1.0)
    assert result.outcome == "violation"
    assert (result.findings[0].check, result.findings[0].subject) == ("history", "append")


def test_internal_error_during_the_run_does_not_hide_a_violation(make_run: MakeRun) -> None:
    class CrashingCluster(FakeCluster):
        def poll(self, until: int) -> list[Any]:
            if self.now() > 4 * SECOND:
                raise ZeroDivisionError("by chance")
            return super().poll(until)

    assert make_run(CrashingCluster()).outcome == "infrastructure"
    cluster = CrashingCluster()
    cluster.respond = lose_all_updates
    assert make_run(cluster, rate=LOW_RATE).outcome == "violation"


def test_history_with_a_torn_last_line_is_checked(make_run: MakeRun, tmp_path: Path) -> None:
    """A full disk leaves such a line."""

    class HistoryTearingCluster(FakeCluster):
        def close(self) -> None:
            (history,) = tmp_path.glob("runs/*/history.jsonl")
            with history.open("a") as file:
                file.write('{"i":99')

    assert make_run(HistoryTearingCluster()).outcome == "pass"


def test_two_leaders_in_one_term_are_reported_after_the_history_violations(make_run: MakeRun, tmp_path: Path) -> None:
    class TwoLeaderCluster(FakeCluster):
        def close(self) -> None:
            (nodes,) = tmp_path.glob("runs/*/nodes")
            for node in ("n2", "n5"):
                (nodes / node).mkdir()
                (nodes / node / "events.jsonl").write_text('{"kind":"leader-elected","term":13}\n')

    result = make_run(TwoLeaderCluster(), with_report=True)
    assert (result.outcome, result.reasons) == (
        "violation",
        ["safety: election-safety: two leaders in term 13: n2 and n5"],
    )
    stored = json.loads((Path(result.run) / "checks" / "invariants.json").read_text())
    assert (stored["verdict"], stored["broken"]) == ("invalid", ["election-safety: two leaders in term 13: n2 and n5"])
    assert "two leaders in term 13: n2 and n5" in (Path(result.run) / "report.html").read_text()
    shutil.rmtree(result.run)
    cluster = TwoLeaderCluster()
    cluster.respond = lose_all_updates
    findings = make_run(cluster, rate=LOW_RATE, recovery_seconds=1.0).findings
    assert list(dict.fromkeys(finding.check for finding in findings)) == ["history", "invariant"]


def test_node_exit_without_restart_ends_the_run_and_quotes_its_output(make_run: MakeRun) -> None:
    cluster = FakeCluster()
    cluster.node_exit_at_ns = 3 * SECOND
    result = make_run(cluster)
    assert (result.findings[0].is_failure, result.findings[0].check) == (True, "exit")
    assert "n2 exited unexpectedly; its last lines: out of paper" in result.reasons[0]
    assert read_run_file(result, "history.jsonl")[-1]["t"] < 4 * SECOND


@pytest.mark.parametrize(
    "crashed, is_unresponsive, outcome",
    [(True, False, "violation"), (False, True, "violation"), (False, False, "pass")],
)
def test_restarted_node_exit_is_a_finding_and_the_run_continues(
    make_run: MakeRun, *, crashed: bool, is_unresponsive: bool, outcome: str
) -> None:
    """The node is restarted, and the final reads show whether it has come back."""
    cluster = FakeCluster()
    cluster.node_exit_at_ns = 3 * SECOND
    cluster.exit_fields = {"starts_again": True, "crashed": crashed, "code": 134 if crashed else 3}
    if not crashed:  # A partition excuses this.
        cluster.exit_fields["last_lines"] = ["FATAL cannot join the peers: connection refused"]
    if is_unresponsive:
        cluster.respond = lambda request, state: (
            OperationAttempt("n2", error="connect-failed", sent=False)
            if request.preferred_node == "n2"
            else correct_response(request, state)
        )
    result = make_run(cluster, recovery_seconds=1.0)
    assert result.outcome == outcome
    assert read_run_file(result, "history.jsonl")[-1]["t"] > 9 * SECOND
    if crashed:
        assert result.reasons[0].startswith("safety: exit: n2 exited")
        assert "; its last lines: out of paper; exit status 134 at 3.0 s" in result.reasons[0]
    elif is_unresponsive:  # It has started since, so that one exit does not explain this.
        assert result.reasons[0].startswith("liveness: after all faults had healed, n2 served no read")


@pytest.mark.thorough
@pytest.mark.parametrize("crashed", [True, False])
def test_crash_loop_ends_the_run_early_only_if_the_node_had_served(make_run: MakeRun, *, crashed: bool) -> None:
    """A node that has never accepted connections may still come up, so it gets the whole recovery timeout."""
    cluster = FakeCluster()
    cluster.node_exit_at_ns, cluster.node_exit_interval_ns = 3 * SECOND, SECOND
    cluster.exit_fields = {"starts_again": True, "crashed": crashed, "code": 134 if crashed else 3}
    cluster.respond = lambda request, state: (
        OperationAttempt("n2", error="connect-failed", sent=False)
        if request.preferred_node == "n2"
        else correct_response(request, state)
    )
    result = make_run(cluster)
    first = result.findings[0]
    assert (first.outcome, first.check, first.node) == ("violation", "exit", "n2")
    assert (cluster.now() < 12 * SECOND) if crashed else (cluster.now() > 30 * SECOND)


@pytest.mark.parametrize("exit_fields", [{"code": 137}, {"last_lines": ["write failed: No space left on device"]}])
def test_exit_is_not_blamed_on_the_host_without_a_measurement(make_run: MakeRun, exit_fields: dict[str, Any]) -> None:
    """A shell that started the store reports SIGKILL as status 137."""
    cluster = FakeCluster()
    cluster.node_exit_at_ns = 3 * SECOND
    cluster.exit_fields = {"starts_again": True, "crashed": True, **exit_fields}
    assert make_run(cluster).findings[0].is_failure


@pytest.mark.parametrize("family", ["members", "clock"])
def test_exit_is_excused_during_membership_change_or_clock_skew(make_run: MakeRun, family: str) -> None:
    cluster = FakeCluster()
    cluster.exit_fields = {"starts_again": True, "crashed": True, "last_lines": ["the clock is wrong"]}
    cluster.node_exits_under = family
    result = make_run(cluster, faults=(family,))
    assert cluster.node_exits_under == ""
    assert result.outcome == "pass", result.reasons


def test_deliberate_exit_is_excused_by_clock_skew_on_another_node(make_run: MakeRun) -> None:
    cluster = FakeCluster()
    cluster.exit_fields = {"starts_again": True, "crashed": True, "last_lines": ["the clock is wrong"]}
    cluster.node_exits_under = "clock"
    cluster._elect_next_leader(0)  # The leader, and so the target of the fault, is now n3.
    result = make_run(cluster, faults=("clock",))
    assert (result.outcome, [crash.node for crash in result.excused_crashes]) == ("pass", ["n2"])


def test_exit_is_excused_just_after_a_clock_skew_heals(make_run: MakeRun) -> None:
    """Correcting the clock may set it back by a day."""

    class ExitAfterHealCluster(FakeCluster):
        def heal(self, fault: str) -> None:
            super().heal(fault)
            self.node_exit_at_ns = self.node_exit_at_ns or self.now() + 100 * MILLISECOND

    cluster = ExitAfterHealCluster()
    cluster.exit_fields = {"starts_again": True, "crashed": True, "last_lines": ["the clock is wrong"]}
    result = make_run(cluster, faults=("clock",))
    assert result.outcome == "pass", result.reasons
    assert {crash.message for crash in result.excused_crashes} == {"the clock is wrong"}


def test_interrupt_closes_the_cluster_and_analyzes_the_history_so_far(make_run: MakeRun) -> None:
    cluster = FakeCluster()
    cluster.interrupt_at_ns = 4 * SECOND
    result = make_run(cluster)
    assert cluster.close_count == 1
    assert result.outcome == "inconclusive"
    assert result.reasons[0] == "interrupted before the end"
    assert result.operations["ok"] > 100


def test_interrupt_does_not_hide_a_violation(make_run: MakeRun) -> None:
    cluster = FakeCluster()
    cluster.interrupt_at_ns = 4 * SECOND
    cluster.respond = lose_all_updates
    assert make_run(cluster, rate=LOW_RATE).outcome == "violation"


@pytest.mark.parametrize("where", ["close", "check", "write_csv_and_parquet_tables"])
def test_interrupt_after_the_load_keeps_the_results_so_far(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    """The cluster is always shut down completely, whereas the check or the report is abandoned."""
    cluster = FakeCluster()

    def raise_interrupt(*_: Any, **_options: Any) -> None:
        raise KeyboardInterrupt

    owner = {"close": cluster, "check": analyze, "write_csv_and_parquet_tables": tables}[where]
    monkeypatch.setattr(owner, where, raise_interrupt)
    result = make_run(cluster, with_report=True)
    assert result.outcome == "inconclusive"
    assert result.is_interrupted
    assert "interrupted before the end" in result.reasons
    stored = json.loads((Path(result.run) / "run.json").read_text())
    assert stored["phase"] == ("checked" if where == "write_csv_and_parquet_tables" else "reported")
    if where == "check":
        assert json.loads((Path(result.run) / "checks" / "append.json").read_text())["verdict"] == "unknown"


def test_interrupt_during_the_report_does_not_hide_a_violation(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_interrupt(_: Path) -> None:
        raise KeyboardInterrupt

    cluster = FakeCluster()
    cluster.respond = lose_all_updates
    monkeypatch.setattr(tables, "write_csv_and_parquet_tables", raise_interrupt)
    assert make_run(cluster, rate=LOW_RATE, recovery_seconds=1.0, with_report=True).outcome == "violation"


def test_failure_to_close_the_cluster_is_reported_and_the_history_is_analyzed(make_run: MakeRun) -> None:
    class UnclosableCluster(FakeCluster):
        def close(self) -> None:
            raise ClusterError("the run's network could not be removed: in use")

    result = make_run(UnclosableCluster())
    assert (result.outcome, result.reasons[0]) == (
        "infrastructure",
        "the run's network could not be removed: in use",
    )
    assert result.operations["ok"] > 100


def test_full_disk_is_an_infrastructure_error(make_run: MakeRun, monkeypatch: pytest.MonkeyPatch) -> None:
    class DiskFillingCluster(FakeCluster):
        def poll(self, until: int) -> list[Any]:
            if self.now() > 4 * SECOND:
                raise OSError(errno.ENOSPC, "No space left on device")
            return super().poll(until)

    result = make_run(DiskFillingCluster())
    assert result.outcome == "infrastructure"
    assert "No space left on device" in result.reasons[0]


@pytest.mark.parametrize("loses_updates, outcome", [(False, "inconclusive"), (True, "violation")])
def test_nearly_full_disk_casts_doubt_on_a_crash_but_no_wrong_result(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch, outcome: str, *, loses_updates: bool
) -> None:
    cluster = FakeCluster()
    cluster.node_exit_at_ns = SECOND
    cluster.exit_fields = {"starts_again": True, "crashed": True}
    cluster.respond = lose_all_updates if loses_updates else cluster.respond
    usage = shutil.disk_usage(".")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=2**25) if cluster.now() > SECOND else usage)
    result = make_run(cluster, rate=LOW_RATE, recovery_seconds=1.0)
    assert result.outcome == outcome
    assert any("nearly full" in reason for reason in result.reasons)


def test_cluster_that_does_not_start_is_an_infrastructure_error(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_to_open(**_: Any) -> FakeCluster:
        raise ClusterError("no free port between 1 and 2")

    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "docker", fail_to_open)
    result = make_run(FakeCluster(), cluster="docker")
    assert (result.outcome, result.reasons[0]) == ("infrastructure", "no free port between 1 and 2")


def test_unsupported_fault_is_reported_before_the_load_starts(make_run: MakeRun) -> None:
    cluster = FakeCluster()
    cluster.unsupported_faults = {"pause": "Operation not permitted"}
    result = make_run(cluster, faults=("partition", "pause"))
    assert result.outcome == "infrastructure"
    assert result.reasons[0] == "pause faults do not work here with --cluster local: Operation not permitted"
    assert result.operations["ok"] == 0


def test_final_reads_request_every_key_at_every_node(make_run: MakeRun) -> None:
    requested: list[tuple[str, str]] = []

    def record_request(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if request.preferred_node:
            requested.append((request.preferred_node, request.key))
        return correct_response(request, state)

    cluster = FakeCluster()
    cluster.respond = record_request
    events = read_run_file(make_run(cluster), "history.jsonl")
    keys = {event["key"] for event in events}
    assert set(requested) >= {(node, key) for node in cluster.node_ids for key in keys}


def test_failed_final_reads_are_retried_until_the_recovery_timeout(make_run: MakeRun) -> None:
    silent_until = 14 * SECOND
    cluster = FakeCluster()

    def respond_late(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if cluster.now() > 12 * SECOND + 100 * MILLISECOND and cluster.now() < silent_until:
            return OperationAttempt("n1", 503, "no-leader", definite=True)
        return correct_response(request, state)

    cluster.respond = respond_late
    assert make_run(cluster).outcome == "pass"


def test_node_that_serves_no_final_read_is_a_liveness_violation(make_run: MakeRun) -> None:
    """The clients of that node move on to the next node, whose responses must not count for the first node."""
    cluster = FakeCluster()

    def never_serve_at_n4(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        response = correct_response(request, state)
        return msgspec.structs.replace(response, node="n5") if request.preferred_node == "n4" else response

    cluster.respond = never_serve_at_n4
    result = make_run(cluster, recovery_seconds=1.0)
    assert result.outcome == "violation"
    assert result.reasons[0] == (
        "liveness: after all faults had healed, n4 served no read of append and register;"
        " Splitbrain waited 7 s; if the store needs longer to recover,"
        " raise `recovery_timeout_seconds` in its adapter"
    )
    last = json.loads((Path(result.run) / "run.json").read_text())["floors"][-1]
    assert (last["name"], last["met"]) == ("final reads at every node", False)


@pytest.mark.thorough
@pytest.mark.parametrize("all_served_before, outcome", [(True, "violation"), (False, "pass")])
def test_unavailable_response_counts_as_a_redirect_only_if_followers_never_served(
    make_run: MakeRun, *, all_served_before: bool, outcome: str
) -> None:
    """In a store in which only the leader serves reads, a follower may respond that it is unavailable."""

    class UnavailableN4Cluster(FakeCluster):
        def submit(self, request: OperationRequest) -> None:
            home = self.node_ids[request.worker % len(self.node_ids)] if all_served_before else "n1"
            response = msgspec.structs.replace(
                correct_response(request, self._state), node=request.preferred_node or home
            )
            unavailable = OperationAttempt("n4", error="KeyError", body={"answered": 503})
            attempts = (
                (unavailable, msgspec.structs.replace(response, node="n1"))
                if request.preferred_node == "n4"
                else (response,)
            )
            self._schedule_report(LATENCY_NS, Completion(request.worker, request.op, attempts))

    result = make_run(UnavailableN4Cluster(), recovery_seconds=1.0)
    assert result.outcome == outcome, result.reasons
    assert ("n4 served no read" in result.reasons[0]) == all_served_before


def test_node_that_serves_late_is_retried_until_it_serves(make_run: MakeRun) -> None:
    cluster = FakeCluster()

    def serve_late_at_n4(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        response = correct_response(request, state)
        respond_late = request.preferred_node == "n4" and cluster.now() < 13 * SECOND
        return msgspec.structs.replace(response, node="n5") if respond_late else response

    cluster.respond = serve_late_at_n4
    assert make_run(cluster).outcome == "pass"


def test_unwritable_results_folder_is_reported_before_the_run_starts(tmp_path: Path) -> None:
    blocked = tmp_path / "file"
    blocked.write_text("in the way")
    with pytest.raises(ResultsWriteError, match=r"cannot write results to .*choose another place with --out"):
        run_plan(Plan(out=str(blocked)), SilentProgress())


def test_events_before_the_start_have_negative_times(make_run: MakeRun) -> None:
    """Otherwise the first leader would seem to be elected in the middle of the run, perhaps after it was killed."""
    cluster = FakeCluster()
    cluster._clock = 3 * SECOND
    elected = [line for line in read_run_file(make_run(cluster), "cluster.jsonl") if line["kind"] == "leader-elected"]
    assert elected[0]["t"] == -3 * SECOND
    assert all(line["t"] > 0 for line in elected[1:])


class FakeStreamingChecks:
    """Replaces `StreamingChecks`, and reports a violation after a number of polls."""

    def __init__(self, polls_until_violation: int) -> None:
        self.remaining_polls, self.close_count = polls_until_violation, 0

    def has_found_violation(self) -> bool:
        self.remaining_polls -= 1
        return self.remaining_polls < 0

    def close(self) -> list[str]:
        self.close_count += 1
        return []


@pytest.mark.parametrize("loses_updates, outcome", [(True, "violation"), (False, "infrastructure")])
def test_stop_at_violation_ends_the_run_and_the_full_check_decides(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch, *, loses_updates: bool, outcome: str
) -> None:
    streaming_checks = FakeStreamingChecks(polls_until_violation=700)
    monkeypatch.setattr(cluster_lifecycle, "StreamingChecks", lambda *_: streaming_checks)

    cluster = FakeCluster()
    cluster.respond = lose_all_updates if loses_updates else cluster.respond
    result = make_run(
        cluster, rate=LOW_RATE, stop_at_violation=True, faults=("partition",), seconds=60.0, recovery_seconds=1.0
    )
    assert result.outcome == outcome
    assert "stopped before the end, at the first violation" in result.reasons
    retracted = "the live check stopped the run, but the check of the whole history found no violation"
    assert (retracted in result.reasons) != loses_updates
    assert (streaming_checks.close_count, cluster.close_count) == (1, 1)
    assert read_run_file(result, "history.jsonl")[-1]["t"] < 30 * SECOND
    steps = [step["phase"] for step in read_run_file(result, "faults.jsonl")]
    assert steps.count("installed") == steps.count("heal-shown")
    assert "--stop-at-violation" in result.command


@pytest.mark.parametrize("name", ["checks/", "run.json"])
@pytest.mark.parametrize("loses_updates, outcome", [(True, "violation"), (False, "infrastructure")])
def test_outcome_is_returned_even_if_it_cannot_be_written(
    make_run: MakeRun, monkeypatch: pytest.MonkeyPatch, *, name: str, loses_updates: bool, outcome: str
) -> None:
    """No later failure can turn a violation into another outcome."""
    write = RunFolder.write_json

    def write_to_full_disk(folder: RunFolder, file_name: str, value: Any) -> None:
        if file_name.startswith(name) and (name != "run.json" or value["phase"] == "checked"):
            raise OSError(errno.ENOSPC, "No space left on device")
        write(folder, file_name, value)

    monkeypatch.setattr(RunFolder, "write_json", write_to_full_disk)
    cluster = FakeCluster()
    cluster.respond = lose_all_updates if loses_updates else cluster.respond
    result = make_run(cluster, rate=LOW_RATE, recovery_seconds=1.0)
    assert result.outcome == outcome
    assert bool(result.explanation) == loses_updates
    assert any("could not be written: [Errno 28] No space left on device" in reason for reason in result.reasons)


def test_analyzing_a_run_twice_gives_the_same_findings_and_leaves_the_log_unchanged() -> None:
    log = create_empty_run_log(Plan(faults=()), ())
    log.ending.stopped_at_violation = True
    log.nodes.events = dict.fromkeys(("n2", "n5"), b'{"kind":"leader-elected","term":13}\n')
    findings = analyze.analyze_run(log).findings
    assert {"invariant", "trouble"} <= {finding.check for finding in findings}
    assert log.findings == []
    assert analyze.analyze_run(log).findings == findings
