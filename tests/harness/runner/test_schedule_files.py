"""Tests that a run injects each fault of a schedule file once, and that any run's schedule.json is such a file."""

import json
from collections import Counter

import msgspec
import pytest

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.schedule_file import load_fault_schedule_into_plan
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.topology import generate_node_names
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster
from tests.support.sampling import REPETITION


@pytest.fixture
def run_schedule(make_run, tmp_path):
    def run(path):
        """Returns the result, and how often each fault was injected. The rate is too low for the planned baseline."""
        plan = load_fault_schedule_into_plan(Plan(rate=15.0, out=str(tmp_path)), str(path))
        cluster = FakeCluster(plan.node_ids)
        result = make_run(cluster, **msgspec.structs.asdict(plan))
        return result, Counter(fault.id for _, fault in cluster.injected)

    return run


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "at_seconds",
    [
        0,
        1.5,
        50,
        pytest.param(0.5, marks=pytest.mark.thorough),
        pytest.param(2, marks=pytest.mark.thorough),
        pytest.param(3, marks=pytest.mark.thorough),
    ],
)
def test_fault_is_injected_once_whenever_it_starts(run_schedule, tmp_path, at_seconds):
    path = tmp_path / "faults.json"
    path.write_text(json.dumps([{"fault": "kill:all", "at_seconds": at_seconds, "duration_seconds": 1}]))
    result, counts = run_schedule(path)
    assert (result.outcome, list(counts.values())) == ("pass", [1]), result.reasons


def test_fault_that_an_early_event_triggers_is_injected_once(run_schedule, tmp_path):
    times = Trigger(on="op-ok"), Trigger(on="installed", after=SECOND)
    path = tmp_path / "faults.json"
    path.write_bytes(msgspec.json.encode([Fault("f", "kill", "kill", ("n1",), {"order": ["n1"]}, *times)]))
    assert run_schedule(path)[1] == {"f": 1}


@pytest.mark.parametrize(
    "seed", [seed if seed in {0, 4} else pytest.param(seed, marks=pytest.mark.thorough) for seed in range(25)]
)
def test_schedule_of_a_chaos_run_is_repeated_without_other_options(make_run, run_schedule, seed):
    nodes = (1, 2, 3, 5, 7)[seed % 5]
    cluster = FakeCluster(generate_node_names(nodes))
    original = make_run(cluster, faults=("chaos",), nodes=nodes, seconds=20.0 + 10 * (seed % 4), rate=15.0, seed=seed)
    result, counts = run_schedule(original.run)
    assert counts == {fault.id: 1 for _, fault in cluster.injected}
    assert result.outcome == original.outcome == "pass", result.reasons


def test_schedule_of_a_run_without_faults_is_accepted(make_run, run_schedule):
    result, counts = run_schedule(make_run(FakeCluster(), faults=()).run)
    assert (result.outcome, counts) == ("pass", {})


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [*range(10), *(pytest.param(seed, marks=REPETITION) for seed in range(10, 40))])
def test_schedule_of_simulated_chaos_does_not_accuse_the_correct_store(tmp_path, seed):
    plan = Plan(cluster="sim", rate=30.0, seed=seed, out=str(tmp_path))
    original = run_plan(msgspec.structs.replace(plan, faults=("chaos",)), SilentProgress(), report=False)
    result = run_plan(load_fault_schedule_into_plan(plan, original.run), SilentProgress(), report=False)
    # A schedule that leaves time for a baseline has stricter coverage requirements than chaos.
    assert {finding.check for finding in result.findings} <= {"kept", "requirement"}, result.reasons
