"""Once faults have stopped, simulated nodes must elect, commit and converge within bounds, or the run says which they did not."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import driven_cluster
import pytest
from driven_cluster import ask, fault, passes, until_done
from fake_cluster import FakeCluster, right_answer

from splitbrain.harness.analysis.analyze import judge
from splitbrain.harness.analysis.findings import Failure, failures_of
from splitbrain.harness.analysis.run_log import RunLog, new_log
from splitbrain.harness.cluster import NANOSECONDS, Attempt, Request
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import HEALED_KEY, drive, new_loop
from splitbrain.harness.driver.recorder import Memory
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim import setup as simulated_module
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.env.host import Watching
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.harness.util.progress import Quiet
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.workloads.scripted import planned_ops_from_events

PLAN = Plan(cluster="sim", nodes=5, seconds=10.0, rate=60.0, concurrency=7, faults=(), recovery_seconds=5.0)


class Seen:
    """What a test lets be seen of the nodes."""

    def __init__(self, leader: str = "n1", apart: Callable[[int], list[str]] = lambda _look: []) -> None:
        self._leader, self._apart, self._looks = leader, apart, 0

    def leader(self) -> str:
        return self._leader

    def ends(self) -> dict[str, int]:
        return {"n1": 30, "n2": 3}

    def apart(self) -> list[str]:
        self._looks += 1
        return self._apart(self._looks)


def healed(cluster: FakeCluster, insight: Seen | None) -> tuple[RunLog, Memory]:
    observed, memory = new_log(PLAN, ()), Memory()
    loop = new_loop(PLAN, cluster, memory, observed, Quiet())
    loop.insight = insight
    drive(loop)
    return observed, memory


def failure(observed: RunLog) -> Failure | None:
    return next(iter(failures_of(judge(observed).findings)), None)


def no_update_once_healed(request: Request, state: dict[str, object]) -> Attempt:
    if request.key == HEALED_KEY and request.f != "read":
        return Attempt("n1", error="timeout")
    return right_answer(request, state)


def test_a_healed_cluster_that_elects_commits_and_converges_passes() -> None:
    """The states may be apart for a while."""
    observed, memory = healed(FakeCluster(), Seen(apart=lambda look: ["n2"] if look < 20 else []))
    assert judge(observed).outcome == "pass"
    assert observed.findings == []
    updates = [event for event in memory.events if event["key"] == HEALED_KEY]
    assert [event["type"] for event in updates] == ["invoke", "ok"]
    assert not any(each.key == HEALED_KEY for each in planned_ops_from_events(memory.events)), "a replay asks its own"


def test_a_healed_cluster_without_a_leader_breaks_liveness_by_its_elections() -> None:
    observed, _ = healed(FakeCluster(), Seen(leader=""))
    assert failure(observed) == Failure("liveness", "election")


def test_a_healed_cluster_that_answers_reads_only_breaks_liveness_by_its_commits() -> None:
    cluster = FakeCluster()
    cluster.answers = no_update_once_healed
    observed, memory = healed(cluster, Seen())
    assert failure(observed) == Failure("liveness", "commit")
    values = [event["value"] for event in memory.events if event["key"] == HEALED_KEY and event["type"] == "invoke"]
    assert len(values) == len(set(values)) > 1, "one that is unknown may come true yet"


def test_a_healed_node_that_stays_behind_breaks_liveness_by_its_state() -> None:
    observed, _ = healed(FakeCluster(), Seen(apart=lambda _look: ["n3 (applied 2 of 9)"]))
    assert failure(observed) == Failure("liveness", "converge")
    assert "n3 (applied 2 of 9)" in observed.findings[0].evidence


def test_of_real_nodes_final_reads_are_asked_and_nothing_else() -> None:
    cluster = FakeCluster()
    cluster.answers = no_update_once_healed
    observed, memory = healed(cluster, None)
    assert judge(observed).outcome == "pass"
    assert not any(event["key"] == HEALED_KEY for event in memory.events)
    observed.final_missing = ["r1"]
    assert failure(observed) == Failure("liveness", "reads")


def test_nothing_is_asked_of_less_than_a_majority() -> None:
    """Nodes that rightly refuse to start on a rotten disk are gone for good."""
    observed = new_log(PLAN, ())
    observed.refused = ["n1", "n2", "n3"]
    loop = new_loop(PLAN, FakeCluster(), Memory(), observed, Quiet())
    loop.insight = Seen(leader="")
    drive(loop)
    assert observed.findings == []


def test_simulated_nodes_of_which_none_is_elected_at_all_are_not_live() -> None:
    """On real machines that is infrastructure: here nothing else than the nodes can be slow."""
    build = replace(CURRENT, rules=replace(CURRENT.rules, same_attempt=lambda _reply, _own: False))
    done = simulated_with(build)
    assert done.outcome == "violation"
    assert done.failure == Failure("liveness", "election")


def simulated_with(build: Build) -> SimulatedRun:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(simulated_module, "build_named", lambda _name: build)
        return simulate(Scenario(PLAN, Conditions(), ()), watch=Watching())


def test_a_node_that_was_cut_off_is_apart_until_it_has_caught_up() -> None:
    simulated = driven_cluster.cluster(None)
    assert simulated.leader() == ""
    (first,) = passes(simulated, 2.0)
    assert (simulated.leader(), simulated.apart()) == (first.node, [])
    behind = next(node for node in simulated.node_ids if node != first.node)
    simulated.inject(fault("f1", "partition", "isolate", (behind,)))
    beside = simulated.node_ids.index(first.node)
    assert until_done(simulated, ask(beside, 1, "write", 5)).attempts[-1].status == 200
    passes(simulated, 0.2)  # the others hear of it
    assert [each.split()[0] for each in simulated.apart()] == [behind]
    simulated.heal("f1")
    passes(simulated, 3.0)
    assert simulated.apart() == []


def test_a_killed_leader_leads_no_more() -> None:
    simulated = driven_cluster.cluster(None)
    (first,) = passes(simulated, 2.0)
    simulated.inject(fault("f1", "kill", "kill", (first.node,)))
    assert simulated.leader() == ""
    (second,) = passes(simulated, 3.0)
    assert simulated.leader() == second.node
    assert simulated.now() == 5 * NANOSECONDS
