"""Runs the workloads on the built-in store in the simulator: the correct build passes, and buggy builds fail."""

from __future__ import annotations

import pytest

from splitbrain.checker.budget import Budget
from splitbrain.harness.adapters.builtin.operation_http_requests import OPERATIONS
from splitbrain.harness.analysis import analyze
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.host import StepObserver
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.sampling import REPETITION, tiered_params

# Eventually consistent workloads are left out because their exact check can take long.
SUPPORTED_WORKLOADS = [
    name
    for name, workload in WORKLOADS.items()
    if {workload.asked(f) for f in set(workload.kinds) - workload.optional_operations} <= OPERATIONS
    and not workload.eventual
]
# The planted bug that each workload has to expose. For all others, it is "quorum-half".
BUG_BY_WORKLOAD = {
    "bank": "bank-check-before-log",
    "stale": "follower-read-no-wait",
}
SOURCES = (
    "workloads",
    "raftnode",
    "harness/sim",
    "harness/simenv",
    "harness/adapters/builtin/operation_http_requests.py",
    "checker/models",
)


def chaos_scenario(workload: str, seed: int, build: str = "current") -> Scenario:
    plan = Plan(
        cluster="sim", workloads=(workload,), faults=("chaos",), seed=seed, build=build, explicit_fields=("workloads",)
    )
    return generate_scenario(plan)


def assert_passes(workload: str, seed: int) -> None:
    result = simulate(chaos_scenario(workload, seed))
    # With some seeds, none of the faults takes effect. That is not a failure of the store.
    problems = [finding for finding in result.analysis.findings if finding.subject != "faults that took effect"]
    assert result.outcome == "pass" or not problems, (seed, result.analysis.findings)


@pytest.mark.parametrize("workload", tiered_params(SUPPORTED_WORKLOADS, gate=["register"]))
def test_correct_build_passes_under_chaos(workload: str) -> None:
    assert_passes(workload, 1000)


def test_node_that_takes_a_snapshot_after_the_others_lost_their_disks_has_kept_its_copy() -> None:
    assert_passes("unique-ids", 46)


@pytest.mark.thorough
@pytest.mark.parametrize("workload", SUPPORTED_WORKLOADS)
@pytest.mark.parametrize("seed_count", [10, pytest.param(100, marks=REPETITION)])
def test_correct_build_passes_under_chaos_with_many_seeds(workload: str, seed_count: int) -> None:
    for seed in range(seed_count):
        assert_passes(workload, seed)


@pytest.mark.parametrize("workload", SUPPORTED_WORKLOADS)
@pytest.mark.thorough
def test_history_alone_exposes_a_buggy_build(workload: str) -> None:
    build = f"bug:{BUG_BY_WORKLOAD.get(workload, 'quorum-half')}"
    runs = (simulate(chaos_scenario(workload, seed, build), StepObserver()) for seed in range(1, 30))
    findings = (finding for run in runs for finding in run.analysis.findings)
    assert any((finding.check, finding.subject) == ("history", workload) for finding in findings)


@pytest.mark.slow
@pytest.mark.thorough
def test_many_indeterminate_transactions_are_decided_in_few_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: depth-first search needed more than ten minutes for this history of 105 transactions."""
    monkeypatch.setattr(analyze, "STEP_BUDGET", Budget(steps=60_000, seconds=None))
    assert_passes("multi", 26)


@pytest.mark.thorough
def test_refused_retry_does_not_override_the_first_response() -> None:
    """Regression test: the duplicate request reached a follower, and the append was recorded as failed."""
    assert_passes("sessions", 29)
