"""A run that goes on beyond its plan, over a cluster in memory and virtual time."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.cluster import NANOSECONDS, OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.replay import load_replay_source, replay_on_real_cluster
from splitbrain.harness.runner import cluster_lifecycle, run_result
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_cluster import FakeCluster

pytestmark = pytest.mark.slow


class Listening(SilentProgress):
    def __init__(self) -> None:
        self.said: list[str] = []

    def print_message(self, sentence: str) -> None:
        self.said.append(sentence)


@pytest.fixture
def watcher() -> Listening:
    return Listening()


@pytest.fixture
def make_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, watcher: Listening) -> Callable[..., RunResult]:
    def make(fake: FakeCluster, rate: float = 100.0, *, drawn: bool = False) -> RunResult:
        monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", lambda **_: fake)
        with monkeypatch.context() as patch:
            if not drawn:
                patch.setattr(run_result, "_draw", lambda *_: None)
            return run_plan(Plan(seconds=12.0, rate=rate, concurrency=10, out=str(tmp_path)), watcher)

    return make


def lines(record: RunResult, name: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (Path(record.run) / name).read_text().splitlines()]


def invoked(record: RunResult) -> list[int]:
    """When the load was asked, final reads aside."""
    return [each["t"] for each in lines(record, "history.jsonl") if each["type"] == "invoke" and not each.get("final")]


def test_a_run_that_still_misses_something_goes_on_until_it_has_it_and_says_so(
    make_run: Callable[..., RunResult], watcher: Listening
) -> None:
    """A short run on a busy machine: no planned kill hit the leader."""
    cluster = FakeCluster()
    cluster.kills_miss_leader_until_ns = 12 * NANOSECONDS
    record = make_run(cluster, drawn=True)
    assert (record.outcome, record.extended_for) == ("pass", ["elections after kills of the leader"])
    assert 0 < record.extended_seconds < 6
    assert (
        "still missing for a pass: elections after kills of the leader (required at least 1, observed none: no kill hit the leader);"
        " going on for at most 12 s"
    ) in watcher.said
    assert 12 * NANOSECONDS < max(invoked(record)) < (12 + record.extended_seconds) * NANOSECONDS
    *_, (at, further) = cluster.injected
    assert (further.family, further.targets, at >= 12 * NANOSECONDS) == ("kill", ("leader",), True)
    folder = Path(record.run)
    assert json.loads((folder / "run.json").read_text())["extended_for"] == record.extended_for
    assert f"12 s, extended by {record.extended_seconds:.3g} s" in (folder / "report.html").read_text()
    kept = msgspec.json.decode((folder / "scenario.json").read_bytes(), type=Scenario)
    assert kept.plan.seconds == pytest.approx(12 + record.extended_seconds, abs=0.001)
    assert (kept.faults[-1].id, kept.faults[-1].at) == (further.id, at)
    planned = json.loads((folder / "schedule.json").read_text())
    assert [each["id"] for each in planned] == [each.id for each in kept.faults[:-1]]


def test_a_replay_of_an_extended_run_has_all_its_faults_and_operations(
    make_run: Callable[..., RunResult], watcher: Listening, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = FakeCluster(), FakeCluster()
    first.kills_miss_leader_until_ns = second.kills_miss_leader_until_ns = 12 * NANOSECONDS
    record = make_run(first)
    monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", lambda **_: second)
    (again,) = replay_on_real_cluster(
        load_replay_source(tmp_path, record.run), "local", 1, tmp_path, "", watcher, []
    ).runs
    assert (again.outcome, again.extended_seconds) == ("pass", 0)
    assert [(at, fault.id) for at, fault in second.injected] == [(at, fault.id) for at, fault in first.injected]
    assert invoked(again) == invoked(record)


def test_a_run_goes_on_at_most_as_long_again(make_run: Callable[..., RunResult]) -> None:
    cluster = FakeCluster()
    cluster.kills_miss_leader_until_ns = 99 * NANOSECONDS
    record = make_run(cluster)
    assert record.outcome == "inconclusive"
    (reason,) = record.reasons
    assert reason.startswith("not earned: elections after kills of the leader: required at least 1, observed none: no")
    assert reason.endswith(" kill hit the leader; use a longer --time")
    assert record.extended_seconds == 12
    assert 23 * NANOSECONDS < max(invoked(record)) < 24 * NANOSECONDS


def test_a_store_whose_faults_last_longer_than_the_rest_of_a_run_gets_a_shorter_one(
    watcher: Listening, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = FakeCluster()
    monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", lambda **_: cluster)
    plan = Plan(seconds=12.0, rate=100.0, concurrency=10, faults=("partition",), time_scale=6.0, out=str(tmp_path))
    record = run_plan(plan, watcher)
    assert [fault.family for _, fault in cluster.injected] == ["partition"]
    assert record.outcome == "pass", record.reasons


def test_faults_wait_until_every_kind_of_operation_was_answered_often_enough_to_compare_with(
    make_run: Callable[..., RunResult],
) -> None:
    """Successful cas operations are rare: at a low rate the calibration takes longer, and all faults come later."""
    cluster = FakeCluster()
    record = make_run(cluster, rate=12.0)
    assert record.outcome == "pass", record.reasons
    assert "register cas operations answered before the faults" in record.extended_for
    planned = json.loads((Path(record.run) / "schedule.json").read_text())
    late = round(record.extended_seconds * NANOSECONDS)
    assert [at for at, _ in cluster.injected] == [each["at"] + late for each in planned]


def test_a_plan_that_will_hardly_pass_is_warned_about_before_it_starts(
    make_run: Callable[..., RunResult], watcher: Listening
) -> None:
    make_run(FakeCluster(), rate=3.0)
    assert watcher.said[0].startswith(
        "this run will probably end inconclusive: 3 operations per second for 12 s are too"
    )


def silent(cluster: FakeCluster, since: float, until: float) -> FakeCluster:
    """The cluster refuses everything for some seconds."""
    right = cluster.respond

    def answer(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if since * NANOSECONDS < cluster.now() < until * NANOSECONDS:
            return OperationAttempt("n1", 503, "no-leader", definite=True)
        return right(request, state)

    cluster.respond = answer
    return cluster


def test_a_cluster_that_does_not_recover_gets_no_more_time_by_going_on(make_run: Callable[..., RunResult]) -> None:
    cluster = silent(FakeCluster(), 8, 32.5)
    cluster.kills_miss_leader_until_ns = 12 * NANOSECONDS
    record = make_run(cluster)
    assert (record.outcome, record.extended_seconds) == ("violation", 0), record.reasons


def test_what_was_refused_under_the_planned_faults_is_not_made_up_for_afterwards(
    make_run: Callable[..., RunResult],
) -> None:
    record = make_run(silent(FakeCluster(), 2, 11.5), rate=600.0)
    assert (record.outcome, record.extended_seconds) == ("inconclusive", 0)
    assert "operations answered under faults" in record.reasons[0]


def test_a_replay_of_a_run_with_a_longer_calibration_is_judged_by_it(
    make_run: Callable[..., RunResult], watcher: Listening, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    record = make_run(FakeCluster(), rate=12.0)
    monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", lambda **_: FakeCluster())
    (again,) = replay_on_real_cluster(
        load_replay_source(tmp_path, record.run), "local", 1, tmp_path, "", watcher, []
    ).runs
    assert (record.outcome, again.outcome) == ("pass", "pass"), again.reasons
