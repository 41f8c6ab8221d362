"""The simulated cluster: the run loop's `Cluster`, decided by the seed alone, with the node's own code and the invariants."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from splitbrain.harness.cluster import NANOSECONDS, Completion, Fault, NodeEvent, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.cluster import MAX_EVENTS_PER_SECOND, Ceiling, SimulatedCluster
from splitbrain.harness.sim.env.config import Conditions, NetworkConditions
from splitbrain.harness.sim.env.scheduler import SimulationScheduler
from splitbrain.harness.sim.invariants.step_checks import InvariantChecker, InvariantViolation, ObservedHost
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.sim.setup import open_simulated_cluster, resolve_build
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, make_progress_reporter
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.messages import Effect, Event

NODES = ("n1", "n2", "n3")


def cluster(seed: int = 1, build: Build = CURRENT, conditions: Conditions | None = None) -> SimulatedCluster:
    return SimulatedCluster(
        node_ids=NODES,
        workers=3,
        seed=seed,
        conditions=conditions or Conditions(),
        build=build,
        observer=InvariantChecker(),
    )


def ask(worker: int, number: int, f: str, value: object = None) -> OperationRequest:
    return OperationRequest(worker, f"c{worker}-{number}", f, "x", value, "", NANOSECONDS, NANOSECONDS // 2)


def until_done(simulated: SimulatedCluster, request: OperationRequest) -> Completion:
    simulated.submit(request)
    for _ in range(10_000):
        for report in simulated.poll(simulated.now() + NANOSECONDS):
            if isinstance(report, Completion):
                return report
    raise AssertionError("no completion came")


def elected(simulated: SimulatedCluster, seconds: float = 5.0) -> list[NodeEvent]:
    """The leaders that are elected within so much simulated time."""
    end = simulated.now() + round(seconds * NANOSECONDS)
    found = []
    while simulated.now() < end:
        found += [each for each in simulated.poll(end) if isinstance(each, NodeEvent) and each.kind == "leader-elected"]
    return found


def fault(name: str, family: str, kind: str, targets: tuple[str, ...], **parameters: object) -> Fault:
    return Fault(name, family, kind, targets, {"order": NODES, **parameters}, 0, 0)


def test_clients_write_and_read_through_the_nodes_own_code() -> None:
    simulated = cluster()
    elected(simulated)
    assert until_done(simulated, ask(0, 1, "write", 5)).attempts[-1].status == 200
    read = until_done(simulated, ask(1, 1, "read")).attempts[-1]
    assert (read.status, read.body["value"]) == (200, 5)


def test_a_pair_is_written_and_read_by_transactions() -> None:
    simulated = cluster()
    elected(simulated)
    assert until_done(simulated, ask(0, 1, "write-pair", 5)).attempts[-1].status == 200
    assert until_done(simulated, ask(1, 1, "cas-pair", [5, 6])).attempts[-1].status == 200
    assert until_done(simulated, ask(2, 1, "cas-pair", [5, 7])).attempts[-1].error == "conditions-failed"
    read = until_done(simulated, ask(1, 2, "read-pair")).attempts[-1]
    assert read.body == {"value": 6}


def test_the_same_seed_goes_the_same_way_and_another_one_does_not() -> None:
    digests = []
    for seed in (1, 1, 2):
        simulated = cluster(seed)
        elected(simulated)
        until_done(simulated, ask(0, 1, "write", 5))
        digests.append(simulated.trace_hash)
    assert digests[0] == digests[1] != digests[2]


def test_a_killed_leader_is_replaced_and_comes_back_with_what_its_disk_had() -> None:
    simulated = cluster()
    (first,) = elected(simulated)
    until_done(simulated, ask(0, 1, "write", 5))
    simulated.inject(fault("f1", "kill", "kill", ("leader",)))
    (second,) = elected(simulated, 3.0)
    assert second.node != first.node
    simulated.heal("f1")
    elected(simulated, 1.0)
    assert simulated.hosts[first.node].up
    assert simulated.hosts[first.node].start_count == 2
    assert simulated.hosts[first.node].core.log.last_index >= 3


def test_a_leader_that_is_cut_off_is_replaced_and_its_clients_are_cut_off_with_it() -> None:
    simulated = cluster()
    (first,) = elected(simulated)
    simulated.inject(fault("f1", "partition", "isolate-leader", ("leader",)))
    (second,) = elected(simulated, 3.0)
    beside = NODES.index(first.node)
    # No session can be opened there, so the write itself is never sent.
    assert {attempt.sent for attempt in until_done(simulated, ask(beside, 1, "write", 5)).attempts} == {False}
    other = NODES.index(second.node)
    assert until_done(simulated, ask(other, 1, "write", 6)).attempts[-1].status == 200


def test_what_was_held_arrives_after_the_heal() -> None:
    """Messages of the past, delivered long after: the node must take them for what they are."""
    simulated = cluster(conditions=Conditions(network=NetworkConditions(stream=False)))
    (first,) = elected(simulated)
    simulated.inject(fault("f1", "partition", "isolate-leader", ("leader",), hold=True))
    elected(simulated, 3.0)
    held = sum(len(link.held_messages) for links in simulated.network.peers.values() for link in links.values())
    assert held
    simulated.heal("f1")
    elected(simulated, 2.0)
    assert not any(link.held_messages for links in simulated.network.peers.values() for link in links.values())
    assert simulated.hosts[first.node].core.role == "follower"


def test_a_process_dies_between_two_effects_of_its_core() -> None:
    simulated = cluster()
    (first,) = elected(simulated)
    simulated.inject(fault("f1", "kill", "kill", ("leader",), effects=2))
    host = simulated.hosts[first.node]
    assert host.up
    elected(simulated, 0.5)
    assert not host.up


def test_a_clock_that_was_bent_twice_runs_on_as_before_and_wakes_its_node() -> None:
    """Clocks "jumps, freezes": faults overlap, and the end of the last one leaves the clock at its own rate again."""
    simulated = cluster()
    (first,) = elected(simulated)
    for name in ("f1", "f2"):
        simulated.inject(fault(name, "clock", "freeze", (first.node,), rate_ppm=-1_000_000))
    (second,) = elected(simulated, 3.0)
    assert second.node != first.node
    clock = simulated.hosts[first.node].clock
    stood = clock.now()
    simulated.heal("f1")
    elected(simulated, 1.0)
    assert clock.now() == stood
    simulated.heal("f2")
    elected(simulated, 1.0)
    assert 0.99 * NANOSECONDS < clock.now() - stood < 1.01 * NANOSECONDS
    assert simulated.hosts[first.node].core.role == "follower"
    simulated.inject(fault("f3", "kill", "kill", ("leader",)))
    assert elected(simulated, 3.0), "the node whose clock stood is one of the two that can elect"


@pytest.mark.parametrize("build, says", [("current", "refused"), ("bug:damage-read-as-end", "rot-noticed")])
def test_a_node_does_not_start_on_a_log_in_which_a_bit_has_flipped(build: str, says: str) -> None:
    """Bit rot where it can be told from a torn tail: the node refuses to start; one that does not is caught."""
    simulated = cluster(2, resolve_build(build))  # flips one in a record: in the head of a file both nodes notice it
    (first,) = elected(simulated)
    until_done(simulated, ask(0, 1, "write", 5))
    simulated.inject(fault("f1", "rot", "rot", ("leader",)))
    elected(simulated, 3.0)
    simulated.heal("f1")
    end = simulated.now() + NANOSECONDS
    told = []
    while simulated.now() < end:
        told += [each for each in simulated.poll(end) if isinstance(each, NodeEvent)]
    assert any(says in (each.kind, str(each.fields.get("sentence", "")).partition(":")[0]) for each in told), told
    assert simulated.hosts[first.node].up == (build != "current")


def test_a_full_disk_ends_a_node_and_its_heal_brings_it_back() -> None:
    """A full disk and a failed sync stop the promises of a node: it stops, and is started when the disk works again."""
    for kind in ("full", "failing-sync"):
        simulated = cluster()
        (first,) = elected(simulated)
        simulated.inject(fault("f1", "disk", kind, (first.node,), room=10))
        until_done(simulated, ask(0, 1, "write", 5))
        assert not simulated.hosts[first.node].up
        simulated.heal("f1")
        elected(simulated, 1.0)
        assert simulated.hosts[first.node].up


def test_a_wrong_node_breaks_an_invariant_and_the_run_says_which(tmp_path: Path) -> None:
    record = _run(tmp_path, build="bug:read-without-quorum")
    assert record.outcome == "violation"
    assert any("read-safety" in reason for reason in record.reasons), record.reasons


def test_a_run_of_the_right_node_passes_and_keeps_what_the_nodes_told(tmp_path: Path) -> None:
    record = _run(tmp_path)
    assert record.outcome == "pass", record.reasons
    lines = (Path(record.run) / "nodes" / "n1" / "events.jsonl").read_text().splitlines()
    assert any(json.loads(line)["kind"] == "committed" for line in lines)


@pytest.mark.parametrize("build", ["git:nowhere", "image:node", "bug:no-such-bug"])
def test_only_our_own_nodes_are_simulated(build: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"simulated time takes the builds|unknown bug|no revision|needs a git clone"):
        _run(tmp_path, build=build)


@pytest.mark.parametrize("name", ["quorum-half", "no-prev-check", "obeys-older-term"])
def test_bugs_that_real_clusters_show_break_invariants_here(name: str) -> None:
    plan = Plan(cluster="sim", seconds=12, rate=200, seed=1, build=f"bug:{name}")
    assert simulate(generate_scenario(plan)).outcome == "violation"


def test_a_closed_loop_may_ask_for_any_number_of_operations_in_a_second_and_a_node_may_not_send_for_ever() -> None:
    """Clients who are answered at once ask again at once: 500 of them made more events than the bound, and Raft was accused."""
    world = SimulationScheduler(1)
    ceiling = Ceiling(world)
    for _ in range(90_000):
        ceiling.asked()
    world.event_count = MAX_EVENTS_PER_SECOND + 90_000 * 20
    assert not ceiling.broken()
    world.now_ns = NANOSECONDS
    assert not ceiling.broken()
    world.event_count += MAX_EVENTS_PER_SECOND + 1
    assert ceiling.broken(), "those operations were asked for in another second"


@pytest.mark.parametrize("rate, told", [(0.0, True), (50.0, False)])
def test_a_closed_loop_says_what_it_costs_and_what_asks_for_less(tmp_path: Path, rate: float, *, told: bool) -> None:
    said: list[str] = []
    scenario = generate_scenario(Plan(cluster="sim", rate=rate))
    open_simulated_cluster(scenario, tmp_path, said.append).close()
    assert any("--rate 0: each client asks again" in sentence for sentence in said) == told


def _run(tmp_path: Path, build: str = "current") -> RunResult:
    quiet: ProgressReporter = make_progress_reporter()
    return run_plan(Plan(cluster="sim", seconds=12, rate=200, seed=1, build=build, out=str(tmp_path)), quiet)


@pytest.mark.parametrize("bent", [{"rate_ppm": 300_000}, {"rate_ppm": -1_000_000}, {"jump_ns": NANOSECONDS}])
def test_timers_go_on_by_a_clock_that_is_bent(bent: dict[str, int]) -> None:
    """All clocks run faster, freeze for a second, or jump; a leader that dies after that has a successor."""
    simulated = cluster()
    elected(simulated)
    simulated.inject(fault("f1", "clock", "clock", NODES, **bent))
    elected(simulated, 1.0)
    simulated.heal("f1")
    elected(simulated, 1.0)
    simulated.inject(fault("f2", "kill", "kill", ("leader",)))
    assert elected(simulated, 4.0)


class Unforgiving(InvariantChecker):
    """Takes the first step after `wanted` for a broken invariant."""

    wanted = False

    def on_step(self, host: ObservedHost, event: Event, effects: list[Effect]) -> None:
        super().on_step(host, event, effects)
        if self.wanted:
            raise InvariantViolation("planted", f"{host.id} takes a step", host.id)


@pytest.mark.parametrize("family, at", [("pause", "heal"), ("reset", "inject")])
def test_an_invariant_that_breaks_while_a_fault_begins_or_ends_is_told(family: str, at: str) -> None:
    """A node that goes on after a pause, or loses its connections, may take a turn at that very moment."""
    watch = Unforgiving()
    simulated = SimulatedCluster(
        node_ids=NODES, workers=3, seed=1, conditions=Conditions(), build=CURRENT, observer=watch
    )
    elected(simulated)
    one = fault("f1", family, family, ("n2",))
    watch.wanted = at == "inject"
    simulated.inject(one)
    if at == "heal":
        simulated.poll(simulated.now() + NANOSECONDS)
        elected(simulated, 0.5)
        watch.wanted = True
        simulated.heal("f1")
    told = [report for report in simulated.poll(simulated.now() + 1) if isinstance(report, NodeEvent)]
    assert [each.kind for each in told] == ["invariant-broken"]
    assert told[0].fields["sentence"] == f"planted: {told[0].node} takes a step"


def test_an_entity_that_draws_one_number_has_its_own_in_each_world() -> None:
    """Choices are keyed per entity, so that removing one thing does not shift the others."""
    world = SimulationScheduler(1)
    names = [f"timeout/n1/1/{term}/1" for term in range(1_000)]
    drawn = [world.draw_once(name) for name in names]
    assert [world.draw_once(name) for name in reversed(names)] == drawn[::-1]
    assert SimulationScheduler(2).draw_once(names[0]) != drawn[0] != SimulationScheduler(1, salt=1).draw_once(names[0])
    assert all(0 <= number < 1 for number in drawn)
    assert [sum(place / 4 <= number < (place + 1) / 4 for number in drawn) > 200 for place in range(4)] == [True] * 4
