"""Tests running a comparison: both builds get the same seeds and faults, and the results are written to files."""

from __future__ import annotations

import itertools
import json
import math
import os
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.campaigns import jobs
from splitbrain.harness.campaigns.compare import paired_runs
from splitbrain.harness.campaigns.compare.paired_runs import (
    ComparisonSpec,
    choose_load_time_slice_ms,
    compare_builds,
    parse_performance_limits,
    recognize_settings,
    validate_builds_and_make_run_plan,
)
from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner import real_cluster_session
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult, make_interrupted_result
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.units import MILLISECOND
from tests.support.harness import fake_cluster
from tests.support.harness.comparison_samples import BUGGY_BUILD, make_measured_run, pair_up_runs
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ, make_result_with_findings
from tests.support.harness.fake_cluster import FakeCluster, correct_response
from tests.support.harness.inline_pool import InlinePool

SLOW_STORE_ADAPTER = """
from splitbrain.systems import System

class Slow(System):
    time_scale = 3.0
    settings = {"sync": ("yes", "no"), "password": ""}

    def command(self, node, nodes):
        return ["sleep", "1"]
"""


def open_fake_cluster(adapter: PreparedAdapter, **_: Any) -> FakeCluster:
    """Returns a cluster in memory. With the buggy build, it acknowledges every fiftieth append without applying it."""
    cluster = FakeCluster()
    append_counter = itertools.count()

    def respond_and_lose_appends(request: OperationRequest, state: dict[str, Any]) -> OperationAttempt:
        if request.f == "append" and next(append_counter) % 50 == 49:
            return OperationAttempt("n1", 200, body={"index": 1})
        return correct_response(request, state)

    if adapter.choice.build == BUGGY_BUILD:
        cluster.respond = respond_and_lose_appends
    return cluster


@pytest.fixture
def plan(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Plan:
    """Returns a plan whose runs use the real driver on a fake cluster."""
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", open_fake_cluster)
    # Clients send requests without pause during their turns, so a higher latency keeps the histories short.
    monkeypatch.setattr(fake_cluster, "LATENCY_NS", 40 * MILLISECOND)
    return Plan(workloads=("append",), faults=("kill",), seconds=10.0, rate=60.0, concurrency=5, out=str(tmp_path))


@pytest.mark.thorough
@pytest.mark.slow
def test_buggy_build_fails_the_comparison_and_the_results_are_written(plan: Plan) -> None:
    comparison = compare_builds(ComparisonSpec(plan, "current", BUGGY_BUILD, (1, 2)), SilentProgress(), run_plan)
    runs = [(record.build, record.seed) for record in comparison.runs]
    assert runs == [("current", 1), (BUGGY_BUILD, 1), ("current", 2), (BUGGY_BUILD, 2)]
    assert (comparison.outcome, comparison.same_schedules) == (Outcome.VIOLATION, True)
    turns_ms = [json.loads(Path(record.run, "run.json").read_text())["plan"]["turn_ms"] for record in comparison.runs]
    assert turns_ms == [20, 20, 100, 100], "the turns grow once the latency of 40 ms is known"

    folder = Path(comparison.folder)
    assert len(list(folder.glob("*/schedule.json"))) == 4
    assert not list(folder.glob(".*")), "the files that synchronize the two runs are removed"
    heading = f"# current against {BUGGY_BUILD}: only {BUGGY_BUILD} had lost-update"
    assert heading in (folder / "compare.md").read_text()
    stored = json.loads((folder / "compare.json").read_text())
    assert stored == json.loads(msgspec.json.encode(comparison))
    assert {"outcome", "sentence", "a", "b", "seeds", "rows", "runs", "folder"} <= stored.keys()
    assert (folder.parent / "index.html").is_file()


@pytest.mark.slow
@pytest.mark.thorough
def test_build_compared_with_itself_shows_no_difference(plan: Plan) -> None:
    comparison = compare_builds(ComparisonSpec(plan, "current", "current", (1,)), SilentProgress(), run_plan)
    assert comparison.outcome == Outcome.PASS
    assert comparison.message.startswith("no difference shown: neither A nor B had a violation; too few runs ")


@pytest.mark.slow
@pytest.mark.thorough
def test_interrupted_comparison_reports_the_runs_so_far(plan: Plan) -> None:
    def run_until_seed_2(plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        return make_interrupted_result(plan) if plan.seed >= 2 else run_plan(plan, progress, argv)

    spec = ComparisonSpec(plan, "current", BUGGY_BUILD, (1, 2, 3))
    comparison = compare_builds(spec, SilentProgress(), run_until_seed_2)
    assert len(comparison.runs) == 4
    assert (comparison.interrupted, comparison.outcome) == (True, Outcome.VIOLATION)
    assert comparison.message.endswith("; it was interrupted")


@pytest.mark.parametrize(
    "a, b, seeds, message",
    [
        ("current", "bug:no-dedupe", (1,), "did you mean no-dedup"),
        ("git:nowhere", "current", (1,), "no revision 'nowhere'|needs a git clone"),
        ("current", "current", (), "at least one seed"),
    ],
)
def test_invalid_comparison_is_rejected_before_anything_is_written(
    plan: Plan, tmp_path: Path, a: str, b: str, seeds: tuple[int, ...], message: str
) -> None:
    with pytest.raises(UsageError, match=message):
        compare_builds(ComparisonSpec(plan, a, b, seeds), SilentProgress(), run_plan)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.thorough
@pytest.mark.parametrize(
    "requested_seconds, faults, expected_seconds",
    [(0.0, ("kill",), 27.0), (0.0, (), 15.0), (20.0, ("kill",), 20.0)],
)
def test_slow_store_gets_more_time_for_its_faults(
    tmp_path: Path, requested_seconds: float, faults: tuple[str, ...], expected_seconds: float
) -> None:
    """In the six seconds that are enough for the built-in store, a slow store would get no fault at all."""
    (tmp_path / "slow.py").write_text(SLOW_STORE_ADAPTER)
    plan = Plan(system=str(tmp_path / "slow.py"), seconds=requested_seconds, faults=faults)
    spec = ComparisonSpec(plan, "current", "current")
    assert validate_builds_and_make_run_plan(spec, SilentProgress()).seconds == expected_seconds


@pytest.mark.parametrize(
    "latencies_ms, turn_ms",
    [((), 20), ((math.nan,), 20), ((2, 3, 90), 20), ((8, math.nan), 50), ((15,), 100), ((900,), 100)],
)
def test_slower_store_gets_longer_turns(latencies_ms: tuple[float, ...], turn_ms: int) -> None:
    runs = [make_measured_run(latency_ms=latency_ms) for latency_ms in latencies_ms]
    assert choose_load_time_slice_ms(pair_up_runs(runs, [])) == turn_ms


def test_limit_for_a_named_metric_overrides_the_limit_for_all_metrics() -> None:
    limits = parse_performance_limits("p99=50%,10%")
    assert (limits["p99"], limits["p50"]) == (0.5, 0.1)


def recognize(folder: Path, a: str, b: str, *options: str) -> ComparisonSpec:
    (folder / "slow.py").write_text(SLOW_STORE_ADAPTER)
    spec = ComparisonSpec(Plan(system=str(folder / "slow.py"), options=options), a, b)
    return recognize_settings(spec, SilentProgress())


@pytest.mark.parametrize(
    "a, b, build, options",
    [("sync=yes", "sync=no", "current", ("sync=no",)), ("O=1", "O=2", "O=2", ()), ("v1", "sync=no", "sync=no", ())],
)
def test_only_two_values_of_a_declared_setting_are_no_builds(
    tmp_path: Path, a: str, b: str, build: str, options: tuple[str, ...]
) -> None:
    spec = recognize(tmp_path, a, b)
    plan_b = spec.make_plans(spec.plan)[1]
    assert (plan_b.build, plan_b.options) == (build, options)


@pytest.mark.thorough
def test_compared_setting_is_validated(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="--set must not give it too"):
        recognize(tmp_path, "sync=yes", "sync=no", "sync=no")
    with pytest.raises(UsageError, match="must be one of yes, no"):
        validate_builds_and_make_run_plan(recognize(tmp_path, "sync=maybe", "sync=no"), SilentProgress())


def test_compared_secrets_are_hidden(tmp_path: Path) -> None:
    with mock.patch.dict(os.environ):
        assert "swordfish" not in repr(recognize(tmp_path, "password=swordfish1", "password=swordfish2"))


def test_each_build_expects_its_own_earlier_violations(plan: Plan, monkeypatch: pytest.MonkeyPatch) -> None:
    received = {}

    def run(own, *_arguments, expected=(), **_options):
        received[own.build] = expected
        return make_result_with_findings(own, *([STALE_FOLLOWER_READ] if own.build == BUGGY_BUILD else []))

    monkeypatch.setattr(jobs, "run_plan", run)
    monkeypatch.setattr(paired_runs, "LocalProcessPool", lambda **options: InlinePool(options["job_runner"]))
    compare_builds(ComparisonSpec(plan, BUGGY_BUILD, "current", (1, 2)), SilentProgress())
    assert received == {BUGGY_BUILD: ("stale-read/follower",), "current": ()}


@pytest.mark.slow
@pytest.mark.thorough
def test_further_pair_has_the_faults_of_the_failed_run_and_folders_of_its_own(plan: Plan) -> None:
    spec = ComparisonSpec(plan, "current", BUGGY_BUILD, (1,), spare_seeds=(2,))
    comparison = compare_builds(spec, SilentProgress(), run_plan)
    schedules = [file.read_text() for file in Path(comparison.folder).glob("*/schedule.json")]
    assert (len(schedules), len(set(schedules))) == (4, 1)
    assert [run.outcome for run in comparison.runs] == [Outcome.PASS, Outcome.VIOLATION] * 2
