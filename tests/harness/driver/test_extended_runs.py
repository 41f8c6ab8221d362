"""Tests runs that are extended beyond their plan, on a fake cluster in virtual time."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.failures.replay import replay_on_real_cluster
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.runner import real_cluster_session, result_files
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.evidence import EvidenceGuard
from tests.support.harness.fake_cluster import FakeCluster

pytestmark = pytest.mark.slow


class RecordingProgress(SilentProgress):
    def __init__(self) -> None:
        self.messages: list[str] = []
        self.statuses: list[str] = []

    def update_progress(self, elapsed_seconds: float, total_seconds: float, status: str) -> None:
        self.statuses.append(status)

    def print_message(self, message: str) -> None:
        self.messages.append(message)


@pytest.fixture
def progress() -> RecordingProgress:
    return RecordingProgress()


@pytest.fixture
def make_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, progress: RecordingProgress) -> Callable[..., RunResult]:
    def run_on_cluster(fake: FakeCluster, rate: float = 50.0, *, with_report: bool = False) -> RunResult:
        monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: fake)
        with monkeypatch.context() as patch:
            if not with_report:
                patch.setattr(result_files, "_write_tables_and_reports", lambda *_: None)
            plan = Plan(seconds=12.0, rate=rate, concurrency=10, recovery_seconds=2.0, out=str(tmp_path))
            return run_plan(replace(plan, schedule_version=1), progress)  # The tests rely on the times of its faults.

    return run_on_cluster


def read_run_file(result: RunResult, name: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (Path(result.run) / name).read_text().splitlines()]


def load_invocation_times(result: RunResult) -> list[int]:
    """Returns the invocation times of all operations except the final reads."""
    return [
        entry["t"]
        for entry in read_run_file(result, "history.jsonl")
        if entry["type"] == "invoke" and not entry.get("final")
    ]


@pytest.mark.thorough
def test_run_with_unmet_criterion_is_extended_until_it_is_met(
    make_run: Callable[..., RunResult], progress: RecordingProgress
) -> None:
    """No planned kill hits the leader, as can happen in a short run on a busy machine."""
    cluster = FakeCluster()
    cluster.kills_miss_leader_until_ns = 12 * SECOND
    result = make_run(cluster, with_report=True)
    assert (result.outcome, result.extended_for) == ("pass", ["elections after kills of the leader"])
    assert 0 < result.extended_seconds < 6
    assert (
        "still missing for a pass: elections after kills of the leader (required at least 1, observed none: no kill"
        " hit the leader);"
        " extending the run by at most 12 s"
    ) in progress.messages
    assert 12 * SECOND < max(load_invocation_times(result)) < (12.5 + result.extended_seconds) * SECOND
    *_, (at, extra_fault) = cluster.injected
    assert (extra_fault.family, extra_fault.targets, at >= 12 * SECOND) == ("kill", ("leader",), True)
    folder = Path(result.run)
    assert json.loads((folder / "run.json").read_text())["extended_for"] == result.extended_for
    assert f"12 s, extended by {result.extended_seconds:.3g} s" in (folder / "report.html").read_text()
    stored = msgspec.json.decode((folder / "scenario.json").read_bytes(), type=Scenario)
    assert stored.plan.seconds == pytest.approx(12 + result.extended_seconds, abs=0.001)
    assert (stored.faults[-1].id, stored.faults[-1].at) == (extra_fault.id, at)
    planned = json.loads((folder / "schedule.json").read_text())
    assert [entry["id"] for entry in planned] == [entry.id for entry in stored.faults[:-1]]


@pytest.mark.thorough
@pytest.mark.usefixtures("without_reports")
def test_replay_of_extended_run_has_all_its_faults_and_operations(
    make_run: Callable[..., RunResult], progress: RecordingProgress, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = FakeCluster(), FakeCluster()
    first.kills_miss_leader_until_ns = second.kills_miss_leader_until_ns = 12 * SECOND
    result = make_run(first)
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: second)
    (replayed,) = replay_on_real_cluster(
        load_run_or_scenario_to_replay(tmp_path, result.run), "local", 1, tmp_path, "", progress, []
    ).runs
    assert (replayed.outcome, replayed.extended_seconds) == ("pass", 0)
    assert [(at, fault.id) for at, fault in second.injected] == [(at, fault.id) for at, fault in first.injected]
    assert load_invocation_times(replayed) == load_invocation_times(result)


@pytest.mark.thorough
def test_run_is_extended_to_at_most_twice_its_length(make_run: Callable[..., RunResult]) -> None:
    cluster = FakeCluster()
    cluster.kills_miss_leader_until_ns = 99 * SECOND
    result = make_run(cluster)
    assert result.outcome == "inconclusive"
    (finding,) = result.findings
    assert (finding.check, finding.subject) == ("requirement", "elections after kills of the leader")
    assert finding.evidence == "required at least 1, observed none: no kill hit the leader; use a longer --time"
    assert result.extended_seconds == 12
    assert 23 * SECOND < max(load_invocation_times(result)) < 24.5 * SECOND  # A few updates follow the last fault.


@pytest.mark.usefixtures("without_reports")
def test_extension_lasts_until_its_fault_has_started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(EvidenceGuard, "is_ready_for_fault", False)
    cluster = FakeCluster()
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: cluster)
    plan = Plan(seconds=12.0, rate=50.0, faults=("kill",), time_scale=6.0, has_leader=False, out=str(tmp_path))
    run_scenario(generate_scenario(plan), SilentProgress(), report=False)
    assert [fault.family for _, fault in cluster.injected] == ["kill"]


@pytest.mark.usefixtures("without_reports")
def test_extra_fault_is_shortened_to_fit_into_the_run(
    progress: RecordingProgress, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = FakeCluster()
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: cluster)
    plan = Plan(seconds=12.0, rate=50.0, concurrency=10, faults=("partition",), time_scale=6.0, out=str(tmp_path))
    result = run_plan(plan, progress)
    assert [fault.family for _, fault in cluster.injected] == ["partition"]
    assert result.outcome == "pass", result.reasons


def test_baseline_is_extended_until_every_kind_of_operation_has_succeeded(
    make_run: Callable[..., RunResult], progress: RecordingProgress
) -> None:
    """Successful cas operations are rare, so at a low rate the baseline takes longer and all faults start later."""
    cluster = FakeCluster()
    result = make_run(cluster, rate=12.0)
    assert result.outcome == "pass", result.reasons
    assert "register cas operations answered before the faults" in result.extended_for
    assert not any("still missing" in message for message in progress.messages)
    assert any("extended until enough" in status for status in progress.statuses)
    planned = json.loads((Path(result.run) / "schedule.json").read_text())
    delay_ns = round(result.extended_seconds * SECOND)
    assert [at for at, _ in cluster.injected] == [entry["at"] + delay_ns for entry in planned]


def test_plan_with_too_few_operations_is_warned_about_before_the_run(
    make_run: Callable[..., RunResult], progress: RecordingProgress
) -> None:
    make_run(FakeCluster(), rate=3.0)
    assert progress.messages[0].startswith(
        "this run will probably end inconclusive: 3 operations per second for 12 s are too"
    )


def make_unavailable(cluster: FakeCluster, start_seconds: float, end_seconds: float) -> FakeCluster:
    """Makes the cluster reject all requests during a period."""
    original_respond = cluster.respond

    def respond(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if start_seconds * SECOND < cluster.now() < end_seconds * SECOND:
            return OperationAttempt("n1", 503, "no-leader", definite=True)
        return original_respond(request, state)

    cluster.respond = respond
    return cluster


def test_unresponsive_cluster_gets_no_extension(make_run: Callable[..., RunResult]) -> None:
    cluster = make_unavailable(FakeCluster(), 8, 999)
    cluster.kills_miss_leader_until_ns = 12 * SECOND
    result = make_run(cluster)
    assert (result.outcome, result.extended_seconds) == ("violation", 0), result.reasons


@pytest.mark.thorough
def test_unavailability_under_planned_faults_cannot_be_made_up_by_an_extension(
    make_run: Callable[..., RunResult],
) -> None:
    result = make_run(make_unavailable(FakeCluster(), 2, 11.5), rate=600.0)
    assert (result.outcome, result.extended_seconds) == ("inconclusive", 0)
    assert any("operations answered under faults" in reason for reason in result.reasons)


@pytest.mark.usefixtures("without_reports")
def test_replay_uses_the_extended_baseline_of_the_original_run(
    make_run: Callable[..., RunResult], progress: RecordingProgress, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = make_run(FakeCluster(), rate=12.0)
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: FakeCluster())
    (replayed,) = replay_on_real_cluster(
        load_run_or_scenario_to_replay(tmp_path, result.run), "local", 1, tmp_path, "", progress, []
    ).runs
    assert (result.outcome, replayed.outcome) == ("pass", "pass"), replayed.reasons
