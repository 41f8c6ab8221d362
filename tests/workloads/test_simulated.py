"""Every workload on our own node in the simulator: the right node passes, and a wrong one is found by its answers."""

from __future__ import annotations

import pytest
from share import seeds

from splitbrain.harness.plan import Plan
from splitbrain.harness.simulation.scenario import Scenario, scenario_of
from splitbrain.harness.simulation.simulate import simulate
from splitbrain.harness.systems.requests import OPERATIONS
from splitbrain.harness.world.host import Watching
from splitbrain.workloads.catalog import WORKLOADS

OURS = [
    name
    for name, each in WORKLOADS.items()
    if {each.asked(f) for f in each.kinds} <= OPERATIONS and not each.eventual  # whose exact check can take long
]
WRONG = {  # elsewhere half of the nodes is enough for it
    "bank": "bank-check-before-log",
    "stale": "follower-read-no-wait",
}
SOURCES = (
    "workloads",
    "raftnode",
    "harness/simulation",
    "harness/world",
    "harness/systems/requests.py",
    "checker/models",
)


def chaos(workload: str, seed: int, build: str = "current") -> Scenario:
    plan = Plan(cluster="sim", workloads=(workload,), faults=("chaos",), seed=seed, build=build, given=("workloads",))
    return scenario_of(plan)


def passes(workload: str, seed: int) -> None:
    done = simulate(chaos(workload, seed))
    # A seed may draw faults that hit nobody.
    missing = [each for each in done.judgement.findings if each.subject != "faults that took effect"]
    assert done.outcome == "pass" or not missing, (seed, done.judgement.findings)


@pytest.mark.parametrize("workload", OURS)
def test_the_right_node_passes_under_chaos(workload: str) -> None:
    passes(workload, 1000)


@pytest.mark.thorough(*SOURCES)
@pytest.mark.parametrize("workload", OURS)
def test_the_right_node_passes_under_much_chaos(workload: str) -> None:
    for seed in seeds(100):
        passes(workload, seed)


@pytest.mark.parametrize("workload", OURS)
@pytest.mark.thorough("workloads", "checker", "raftnode", "harness/simulation", "harness/world")
def test_answers_alone_convict_a_wrong_node(workload: str) -> None:
    wrong = f"bug:{WRONG.get(workload, 'quorum-half')}"
    runs = (simulate(chaos(workload, seed, wrong), Watching()) for seed in range(1, 30))
    found = (finding for run in runs for finding in run.judgement.findings)
    assert any((finding.check, finding.subject) == ("history", workload) for finding in found)


def test_a_repetition_that_is_refused_does_not_undo_the_answer_before() -> None:
    """The repeated request met a node that did not lead, and the append counted as failed."""
    passes("sessions", 29)
