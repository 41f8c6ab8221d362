"""Once faults have stopped, simulated nodes must elect, commit and converge within bounds, or the run says which they did not."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.findings import Failure, extract_failures
from splitbrain.harness.analysis.run_log import RunLog, create_run_log
from splitbrain.harness.cluster import NANOSECONDS, OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import RECOVERY_PROBE_KEY, create_loop, run_loop
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim import setup as simulated_module
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.env.host import StepObserver
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.workloads.scripted import planned_ops_from_events
from tests.support.harness import manual_simulation as driven_cluster
from tests.support.harness.fake_cluster import FakeCluster, correct_response
from tests.support.harness.manual_simulation import advance_time, make_fault, make_request, run_operation

PLAN = Plan(cluster="sim", nodes=5, seconds=10.0, rate=60.0, concurrency=7, faults=(), recovery_seconds=5.0)


class Seen:
    """What a test lets be seen of the nodes."""

    def __init__(self, leader: str = "n1", apart: Callable[[int], list[str]] = lambda _look: []) -> None:
        self._leader, self._apart, self._looks = leader, apart, 0

    def current_leader(self) -> str:
        return self._leader

    def last_log_indexes(self) -> dict[str, int]:
        return {"n1": 30, "n2": 3}

    def unconverged_nodes(self) -> list[str]:
        self._looks += 1
        return self._apart(self._looks)


def healed(cluster: FakeCluster, insight: Seen | None) -> tuple[RunLog, MemoryRecording]:
    observed, memory = create_run_log(PLAN, ()), MemoryRecording()
    loop = create_loop(PLAN, cluster, memory, observed, SilentProgress())
    loop.introspection = insight
    run_loop(loop)
    return observed, memory


def failure(observed: RunLog) -> Failure | None:
    return next(iter(extract_failures(analyze_run(observed).findings)), None)


def no_update_once_healed(request: OperationRequest, state: dict[str, object]) -> OperationAttempt:
    if request.key == RECOVERY_PROBE_KEY and request.f != "read":
        return OperationAttempt("n1", error="timeout")
    return correct_response(request, state)


def test_a_healed_cluster_that_elects_commits_and_converges_passes() -> None:
    """The states may be apart for a while."""
    observed, memory = healed(FakeCluster(), Seen(apart=lambda look: ["n2"] if look < 20 else []))
    assert analyze_run(observed).outcome == "pass"
    assert observed.findings == []
    updates = [event for event in memory.events if event["key"] == RECOVERY_PROBE_KEY]
    assert [event["type"] for event in updates] == ["invoke", "ok"]
    assert not any(each.key == RECOVERY_PROBE_KEY for each in planned_ops_from_events(memory.events)), (
        "a replay asks its own"
    )


def test_a_healed_cluster_without_a_leader_breaks_liveness_by_its_elections() -> None:
    observed, _ = healed(FakeCluster(), Seen(leader=""))
    assert failure(observed) == Failure("liveness", "election")


def test_a_healed_cluster_that_answers_reads_only_breaks_liveness_by_its_commits() -> None:
    cluster = FakeCluster()
    cluster.respond = no_update_once_healed
    observed, memory = healed(cluster, Seen())
    assert failure(observed) == Failure("liveness", "commit")
    values = [
        event["value"] for event in memory.events if event["key"] == RECOVERY_PROBE_KEY and event["type"] == "invoke"
    ]
    assert len(values) == len(set(values)) > 1, "one that is unknown may come true yet"


def test_a_healed_node_that_stays_behind_breaks_liveness_by_its_state() -> None:
    observed, _ = healed(FakeCluster(), Seen(apart=lambda _look: ["n3 (applied 2 of 9)"]))
    assert failure(observed) == Failure("liveness", "converge")
    assert "n3 (applied 2 of 9)" in observed.findings[0].evidence


def test_of_real_nodes_final_reads_are_asked_and_nothing_else() -> None:
    cluster = FakeCluster()
    cluster.respond = no_update_once_healed
    observed, memory = healed(cluster, None)
    assert analyze_run(observed).outcome == "pass"
    assert not any(event["key"] == RECOVERY_PROBE_KEY for event in memory.events)
    observed.unread_keys = ["r1"]
    assert failure(observed) == Failure("liveness", "reads")


def test_nothing_is_asked_of_less_than_a_majority() -> None:
    """Nodes that rightly refuse to start on a rotten disk are gone for good."""
    observed = create_run_log(PLAN, ())
    observed.refused_starts = ["n1", "n2", "n3"]
    loop = create_loop(PLAN, FakeCluster(), MemoryRecording(), observed, SilentProgress())
    loop.introspection = Seen(leader="")
    run_loop(loop)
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
        return simulate(Scenario(PLAN, Conditions(), ()), observer=StepObserver())


def test_a_node_that_was_cut_off_is_apart_until_it_has_caught_up() -> None:
    simulated = driven_cluster.create_cluster(None)
    assert simulated.current_leader() == ""
    (first,) = advance_time(simulated, 2.0)
    assert (simulated.current_leader(), simulated.unconverged_nodes()) == (first.node, [])
    behind = next(node for node in simulated.node_ids if node != first.node)
    simulated.inject(make_fault("f1", "partition", "isolate", (behind,)))
    beside = simulated.node_ids.index(first.node)
    assert run_operation(simulated, make_request(beside, 1, "write", 5)).attempts[-1].status == 200
    advance_time(simulated, 0.2)  # the others hear of it
    assert [each.split()[0] for each in simulated.unconverged_nodes()] == [behind]
    simulated.heal("f1")
    advance_time(simulated, 3.0)
    assert simulated.unconverged_nodes() == []


def test_a_killed_leader_leads_no_more() -> None:
    simulated = driven_cluster.create_cluster(None)
    (first,) = advance_time(simulated, 2.0)
    simulated.inject(make_fault("f1", "kill", "kill", (first.node,)))
    assert simulated.current_leader() == ""
    (second,) = advance_time(simulated, 3.0)
    assert simulated.current_leader() == second.node
    assert simulated.now() == 5 * NANOSECONDS
