"""Chaos has nodes come and go: what only then can be seen is seen, and the right node keeps all its promises.

Snapshots, changes of the membership and transfers are drawn into chaos.
"""

from __future__ import annotations

from itertools import islice

import msgspec
import pytest

from benchmarks.bugs import plan_of
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from tests.support.harness.manual_simulation import advance_time, create_cluster, make_fault

SEEDS = range(1, 60)
SEEN = {"in-joint", "leader-leaves", "leader-removed", "learner-promoted", "change-refused", "fault-members"}


def moving() -> list[Scenario]:
    """Some of the runs in which nodes come and go."""
    scenarios = (generate_scenario(plan_of("", seed)) for seed in SEEDS)
    return [each for each in scenarios if any(fault.family == "members" for fault in each.faults)]


def test_nodes_come_and_go_under_faults_and_every_promise_is_kept() -> None:
    coverage = Coverage()
    for scenario in moving():
        done = simulate(scenario, None, coverage)
        assert done.failure is None, (scenario.plan.seed, done.judgement.findings)
    assert set(coverage.runs_by_probe) >= SEEN


def test_who_waits_to_be_added_is_called_in_at_the_end() -> None:
    """Without any other fault: one node begins, and every node answers for every key in the end."""
    scenario = moving()[0]
    quiet = msgspec.structs.replace(scenario.conditions, founders=1)
    done = simulate(msgspec.structs.replace(scenario, conditions=quiet, faults=()))
    assert done.failure is None, done.judgement.findings
    assert any(event["type"] == "ok" for event in done.history)


def test_a_leader_that_dies_of_the_first_request_is_not_asked_again() -> None:
    """It has a fuse: the next effect of its core ends it, in the midst of what the administrator asks for."""
    simulated = create_cluster(None)
    (leader,) = advance_time(simulated, 5.0)
    simulated.inject(make_fault("f1", "kill", "kill", ("leader",), effects=1))
    simulated.inject(make_fault("f2", "members", "remove", ("leader",), times=2))
    assert not simulated.hosts[leader.node].up
    simulated.heal("f1")
    advance_time(simulated, 1.0)
    assert simulated.hosts[leader.node].start_count == 2


def test_all_are_called_home_also_where_a_stopped_leader_was_asked_for_something_else_meanwhile() -> None:
    """It does that only once it goes on, long after the last change seemed to be over. Nobody else can lead meanwhile."""
    simulated = create_cluster(None)
    (leader,) = advance_time(simulated, 5.0)
    other, third = (node for node in simulated.hosts if node != leader.node)
    simulated.inject(make_fault("f1", "kill", "kill", (third,)))
    simulated.inject(make_fault("f2", "pause", "pause", (leader.node,)))
    simulated.inject(make_fault("f3", "members", "remove", (other,)))
    simulated.heal("f3")
    advance_time(simulated, 0.45)  # more, and it would resign
    simulated.heal("f2")
    simulated.heal("f1")
    advance_time(simulated, 0.05)
    assert other not in simulated.hosts[leader.node].core.configuration.voters
    advance_time(simulated, 5.0)
    assert all(set(each.core.configuration.voters) == set(simulated.hosts) for each in simulated.hosts.values())


@pytest.mark.parametrize(
    "family, hidden",
    [("members", {"fault-members", "in-joint"}), ("transfer", {"fault-transfer", "transfer-begun"})],
)
def test_without_a_family_its_situations_are_seen_no_more(family: str, hidden: set[str]) -> None:
    """If a family of faults is turned off, the table shows what is no longer seen."""
    plans = (plan_of("", seed) for seed in SEEDS)
    drawn = (plan for plan in plans if any(fault.family == family for fault in generate_scenario(plan).faults))
    whole, without = Coverage(), Coverage()
    for plan in islice(drawn, 4):
        simulate(generate_scenario(plan), coverage=whole)
        simulate(generate_scenario(msgspec.structs.replace(plan, faults=("chaos", f"-{family}"))), coverage=without)
    assert hidden <= whole.runs_by_probe.keys()
    assert hidden <= set(without.as_dict()["never_seen"])
