"""Tests when the fault scheduler starts and ends faults, both at fixed times and at the events that triggers await."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.harness.cluster import Fault, FaultProgress, FaultTime, Trigger
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import describe_fault, list_links_affected_by_fault
from splitbrain.harness.faults.scheduling.triggers import (
    NO_TIME_LEFT,
    RUN_STOPPED_EARLY,
    EndFault,
    FaultScheduler,
    MissedFault,
    SchedulerAction,
    StartFault,
    TriggerEvent,
    warn_if_trigger_delay_too_short,
)
from splitbrain.harness.faults.targets import affected_nodes, resolve_event_dependent_targets
from splitbrain.harness.util.units import MILLISECOND, NEVER_NS, SECOND

FAULTS_END_NS = 20 * SECOND
NODES = ("n1", "n2", "n3", "n4", "n5")


def make_kill(name: str, at: FaultTime, until: FaultTime, *targets: str) -> Fault:
    return Fault(name, "kill", "kill", targets or ("actor",), {"order": NODES}, at, until)


def after_own_start(after: int) -> Trigger:
    return Trigger(on="installed", after=after)


def pop_due_descriptions(scheduler: FaultScheduler, now: int) -> list[str]:
    return [describe_action(action) for action in scheduler.pop_due_actions(now)]


def describe_action(action: SchedulerAction) -> str:
    match action:
        case StartFault():
            return f"start {action.fault.id} on {' '.join(action.fault.targets)}"
        case EndFault():
            return f"end {action.fault_id}"
        case MissedFault():
            return f"miss {'the end of ' if action.is_end_trigger else ''}{action.fault_id}"


def test_trigger_starts_fault_after_nth_event_on_the_node_of_that_event() -> None:
    """Kills the second leader 300 microseconds after its election."""
    on = Trigger(on="leader-elected", nth=2, after=300_000)
    scheduler = FaultScheduler([make_kill("f1", on, after_own_start(MILLISECOND))], FAULTS_END_NS)
    scheduler.record_event("leader-elected", "n1", 1_000)
    assert scheduler.pop_due_actions(SECOND) == []
    scheduler.record_event("vote-granted", "n4", 2_000)
    scheduler.record_event("leader-elected", "n3", 5 * MILLISECOND)
    assert scheduler.next_due_ns == 5_300_000
    assert scheduler.pop_due_actions(5_299_999) == []
    (start,) = scheduler.pop_due_actions(5_300_000)
    assert isinstance(start, StartFault)
    assert (start.fault.targets, start.trigger_event) == (("n3",), TriggerEvent(5 * MILLISECOND, "n3"))


def test_trigger_without_delay_is_due_at_the_time_of_its_event() -> None:
    scheduler = FaultScheduler([make_kill("f1", Trigger(on="candidate"), after_own_start(1))], FAULTS_END_NS)
    scheduler.record_event("candidate", "n2", 777)
    assert scheduler.next_due_ns == 777
    assert pop_due_descriptions(scheduler, 777) == ["start f1 on n2"]


def test_end_trigger_counts_from_installation_of_its_own_fault() -> None:
    faults = [make_kill(name, 1_000, after_own_start(50), "n1") for name in ("f1", "f2")]
    scheduler = FaultScheduler(faults, FAULTS_END_NS)
    assert pop_due_descriptions(scheduler, 1_000) == ["start f1 on n1", "start f2 on n1"]
    scheduler.record_fault_progress(FaultProgress("f2", FaultPhase.INSTALLED, 2_000, {"nodes": ["n1"]}))
    assert pop_due_descriptions(scheduler, 2_050) == ["end f2"]
    assert list(scheduler.active_faults) == ["f1"]


def test_events_before_a_fault_starts_do_not_end_it() -> None:
    """Checks that `nth=1` means the next election, and `nth=5` the fifth of the run or a later one."""
    soon, later = (make_kill(f"f{nth}", 1_000, Trigger(on="leader-elected", nth=nth), "n1") for nth in (1, 5))
    scheduler = FaultScheduler([soon, later], FAULTS_END_NS)
    for at in (10, 20):
        scheduler.record_event("leader-elected", "n1", at)
    scheduler.pop_due_actions(1_000)
    scheduler.record_event("leader-elected", "n2", 2_000)
    assert pop_due_descriptions(scheduler, 2_000) == ["end f1"]
    scheduler.record_event("leader-elected", "n3", 3_000)
    assert scheduler.pop_due_actions(3_000) == []
    scheduler.record_event("leader-elected", "n4", 4_000)
    assert pop_due_descriptions(scheduler, 4_000) == ["end f5"]


def test_trigger_with_node_counts_only_events_of_that_node() -> None:
    scheduler = FaultScheduler(
        [make_kill("f1", Trigger(on="appended", nth=2, node="n3"), after_own_start(1))], FAULTS_END_NS
    )
    for node in ("n1", "n3", "n2", "n1"):
        scheduler.record_event("appended", node, 5)
    assert scheduler.pop_due_actions(5) == []
    scheduler.record_event("appended", "n3", 6)
    assert pop_due_descriptions(scheduler, 6) == ["start f1 on n3"]


def test_fault_can_follow_another_fault_and_reuse_its_targets() -> None:
    first = make_kill("f3", Trigger(on="leader-elected"), after_own_start(10), "leader")
    second = make_kill("f4", Trigger(on="f3:healed", after=7), after_own_start(10), "$f3")
    scheduler = FaultScheduler([first, second], FAULTS_END_NS)
    scheduler.record_event("leader-elected", "n5", 100)
    assert pop_due_descriptions(scheduler, 100) == ["start f3 on leader"]
    scheduler.record_fault_progress(FaultProgress("f3", FaultPhase.REQUESTED, 100, {"nodes": ["n5"]}))
    scheduler.record_fault_progress(FaultProgress("f3", FaultPhase.INSTALLED, 100))
    assert pop_due_descriptions(scheduler, 110) == ["end f3"]
    scheduler.record_fault_progress(FaultProgress("f3", FaultPhase.HEALED, 111))
    assert pop_due_descriptions(scheduler, 118) == ["start f4 on n5"]


def test_fault_referring_to_fault_without_targets_is_missed() -> None:
    scheduler = FaultScheduler([make_kill("f4", 10, 20, "$f3")], FAULTS_END_NS)
    (missed,) = scheduler.pop_due_actions(10)
    assert missed == MissedFault("f4", "$f3 refers to a fault that has affected no node yet")
    assert scheduler.pop_due_actions(FAULTS_END_NS) == []


def test_trigger_that_never_fires_is_reported_once() -> None:
    within = make_kill("f1", Trigger(on="cut", within=3 * SECOND), after_own_start(1))
    until_period_end = make_kill("f2", Trigger(on="cut", nth=2), after_own_start(1))
    scheduler = FaultScheduler([within, until_period_end], FAULTS_END_NS)
    assert scheduler.next_due_ns == 3 * SECOND
    assert scheduler.pop_due_actions(3 * SECOND) == [MissedFault("f1", "cut did not come by 3 s")]
    scheduler.record_event("cut", "n1", 3 * SECOND + 1)
    assert scheduler.pop_due_actions(3 * SECOND + 2) == []
    assert scheduler.pop_due_actions(FAULTS_END_NS) == [MissedFault("f2", "cut 2 did not come by 20 s")]
    assert scheduler.next_due_ns == NEVER_NS


def test_trigger_cannot_start_or_prolong_fault_beyond_the_fault_period() -> None:
    late = make_kill("f1", Trigger(on="cut", after=SECOND), after_own_start(1))
    long = make_kill("f2", Trigger(on="cut"), after_own_start(FAULTS_END_NS))
    endless = make_kill("f3", Trigger(on="cut"), Trigger(on="leader-elected"))
    scheduler = FaultScheduler([late, long, endless], FAULTS_END_NS)
    scheduler.record_event("cut", "n1", FAULTS_END_NS - SECOND)
    assert pop_due_descriptions(scheduler, FAULTS_END_NS - SECOND) == ["start f2 on n1", "start f3 on n1"]
    scheduler.record_fault_progress(FaultProgress("f2", FaultPhase.INSTALLED, FAULTS_END_NS - SECOND))
    assert sorted(pop_due_descriptions(scheduler, FAULTS_END_NS)) == [
        "end f2",
        "end f3",
        "miss f1",
        "miss the end of f3",
    ]


def test_end_all_faults_ends_active_faults_and_cancels_pending_ones() -> None:
    faults = [
        make_kill("f1", 10, FAULTS_END_NS, "n1"),
        make_kill("f2", Trigger(on="cut"), 30),
        make_kill("f3", 15, 40, "n2"),
    ]
    scheduler = FaultScheduler(faults, FAULTS_END_NS)
    assert pop_due_descriptions(scheduler, 10) == ["start f1 on n1"]
    scheduler.record_event("cut", "n1", 20)
    assert [describe_action(action) for action in scheduler.end_all_faults(20)] == ["end f1"]
    assert (scheduler.pop_due_actions(FAULTS_END_NS), scheduler.next_due_ns) == ([], NEVER_NS)


def test_timed_faults_start_and_end_in_order() -> None:
    faults = [make_kill("f1", 10, 30, "n1"), make_kill("f2", 20, 25, "n2"), make_kill("f3", 30, 30, "n3")]
    faults = [msgspec.structs.replace(fault, family="pause") for fault in faults]
    scheduler = FaultScheduler(faults, FAULTS_END_NS)
    actions = [(now, item) for now in range(10, 31, 5) for item in pop_due_descriptions(scheduler, now)]
    assert actions == [
        (10, "start f1 on n1"),
        (20, "start f2 on n2"),
        (25, "end f2"),
        (30, "start f3 on n3"),
        (30, "end f1"),
        (30, "end f3"),
    ]


def test_faults_on_different_occurrences_of_one_event_each_start_once() -> None:
    """Mimics an election storm, which schedules the same kill for every second election."""
    faults = [make_kill(f"f{nth}", Trigger(on="leader-elected", nth=nth), after_own_start(1)) for nth in (6, 2, 4)]
    scheduler = FaultScheduler(faults, FAULTS_END_NS)
    started = []
    for count in range(1, 8):
        scheduler.record_event("leader-elected", f"n{count % 5 + 1}", count)
        started += [(count, item) for item in pop_due_descriptions(scheduler, count)]
    assert started == [(2, "start f2 on n3"), (4, "start f4 on n5"), (6, "start f6 on n2")]


def test_awaited_event_kinds_lists_only_node_events_that_triggers_need() -> None:
    faults = [
        make_kill("f1", Trigger(on="appended"), Trigger(on="candidate")),
        make_kill("f2", Trigger(on="op-invoked"), after_own_start(1)),
        make_kill("f3", Trigger(on="f1:healed"), Trigger(on="op-ok")),
        make_kill("f4", 5, 10),
    ]
    assert FaultScheduler(faults, FAULTS_END_NS).awaited_event_kinds == {"appended", "candidate"}


def test_actor_can_be_the_target_of_partitions_and_delays() -> None:
    partition = Fault("f1", "partition", "halves", ("actor",), {"order": NODES}, Trigger(on="cut"), 5)
    bound = resolve_event_dependent_targets(partition, "n4", {})
    assert bound is not None
    minority = {a for a, b in list_links_affected_by_fault(bound, "n1", NODES) if b == "n1"}
    assert "n4" in minority
    assert len(minority) == 2
    slow = Fault("f2", "delay", "slow-one", ("actor", "$f1"), {"order": NODES, "delay_ms": 5}, Trigger(on="cut"), 5)
    bound = resolve_event_dependent_targets(slow, "n4", {"f1": ("n2", "n4")})
    assert bound is not None
    assert bound.targets == ("n4", "n2")
    assert all({a, b} & {"n4", "n2"} for a, b in list_links_affected_by_fault(bound, "n1", NODES))


def test_target_one_after_a_named_node_selects_a_different_node() -> None:
    pair = Fault("f1", "partition", "isolate", ("n1", "one"), {"order": NODES}, 0, 5)
    assert {a for a, b in list_links_affected_by_fault(pair, "n5", NODES) if b == "n3"} == {"n1", "n2"}


@pytest.mark.parametrize(
    "resolved, expected_nodes",
    [
        ({"nodes": ["n3", "n1"], "leader": "n3"}, ("n3", "n1")),
        ({"edges": [["n1", "n2"], ["n2", "n1"], ["n1", "n3"], ["n3", "n1"]]}, ("n1",)),
        ({"edges": [[a, b] for a in ("n1", "n2") for b in ("n3", "n4", "n5")]}, ("n1", "n2")),
        ({"leader": "n3"}, ()),
    ],
)
def test_affected_nodes_of_a_partition_are_those_with_most_blocked_links(
    resolved: dict[str, object], expected_nodes: tuple[str, ...]
) -> None:
    assert affected_nodes(resolved) == expected_nodes


def test_schedules_with_triggers_and_with_times_are_decoded_from_json() -> None:
    faults = (
        make_kill("f1", Trigger(on="leader-elected", nth=2, after=3 * MILLISECOND, within=SECOND), after_own_start(5)),
        make_kill("f2", 5, Trigger(on="f1:healed", node="n2")),
    )
    decoded = msgspec.json.decode(msgspec.json.encode(faults), type=tuple[Fault, ...])
    assert [(item.id, item.targets, item.at, item.until) for item in decoded] == [
        (item.id, item.targets, item.at, item.until) for item in faults
    ]
    old = b'[{"id":"k","family":"kill","kind":"kill","targets":["n1"],"parameters":{"order":["n1"]},"at":5,"until":9}]'
    (timed_fault,) = msgspec.json.decode(old, type=tuple[Fault, ...])
    assert (timed_fault.at, timed_fault.until) == (5, 9)


def test_fault_label_describes_its_trigger() -> None:
    at = Trigger(on="leader-elected", nth=2, after=3 * MILLISECOND, node="n4")
    assert describe_fault(make_kill("f1", at, after_own_start(1))) == "kill actor at leader-elected 2 of n4 + 3 ms"
    assert describe_fault(make_kill("f1", 5, after_own_start(1), "leader")) == "kill leader"


def test_trigger_delay_below_event_latency_causes_a_warning() -> None:
    too_soon = Trigger(on="leader-elected", after=300_000)
    faults = [
        make_kill("f1", too_soon, after_own_start(MILLISECOND)),
        make_kill("f2", Trigger(on="cut"), 5),
        make_kill("f3", 1, too_soon),
    ]
    assert warn_if_trigger_delay_too_short(faults, 0) is None
    assert warn_if_trigger_delay_too_short(faults[1:2], MILLISECOND) is None
    assert str(warn_if_trigger_delay_too_short(faults, MILLISECOND)).startswith(
        "f1 (kill actor at leader-elected + 0.3 ms) and 1 more start later"
    )


def test_kills_wait_for_slow_recovery_and_keep_their_spacing() -> None:
    """Covers a regression in which timed kills kept a cluster of containers on a busy machine down for minutes."""
    second, tenth = SECOND, SECOND // 10
    faults = [make_kill(f"f{number}", number * second, number * second + tenth, "n1") for number in (1, 2, 3, 4)]
    faults.append(Fault("cut", "partition", "isolate", ("n1",), {"order": NODES}, 2 * second, 5 * second))
    scheduler = FaultScheduler(faults, 10 * second)
    assert pop_due_descriptions(scheduler, second) == ["start f1 on n1"]
    assert pop_due_descriptions(scheduler, second + tenth) == ["end f1"]
    assert pop_due_descriptions(scheduler, 3 * second) == ["start cut on n1"]
    # The cluster recovers from the first kill four seconds later than planned.
    scheduler.record_fault_progress(FaultProgress("f1", FaultPhase.HEAL_CONFIRMED, 5 * second + tenth))
    assert pop_due_descriptions(scheduler, 6 * second - 1) == ["end cut"]
    assert pop_due_descriptions(scheduler, 6 * second) == ["start f2 on n1"]
    scheduler.record_fault_progress(FaultProgress("f2", FaultPhase.HEAL_CONFIRMED, 6 * second + 2 * tenth))
    assert pop_due_descriptions(scheduler, 7 * second) == ["start f3 on n1", "end f2"]
    assert pop_due_descriptions(scheduler, 9 * second) == ["end f3"]
    assert [describe_action(action) for action in scheduler.end_all_faults(10 * second)] == ["miss f4"]


def test_kills_start_on_time_if_recovery_is_fast() -> None:
    faults = [make_kill(f"f{number}", number * 100, number * 100 + 10, "n1") for number in range(1, 5)]
    scheduler = FaultScheduler(faults, 1_000)
    for number in range(1, 5):
        assert pop_due_descriptions(scheduler, number * 100 - 1) == []
        assert pop_due_descriptions(scheduler, number * 100) == [f"start f{number} on n1"]
        assert pop_due_descriptions(scheduler, number * 100 + 10) == [f"end f{number}"]
        scheduler.record_fault_progress(FaultProgress(f"f{number}", FaultPhase.HEAL_CONFIRMED, number * 100 + 50))
    assert list(scheduler.end_all_faults(1_000)) == []


@pytest.mark.parametrize("end_ns, reason", [(3 * SECOND, RUN_STOPPED_EARLY), (FAULTS_END_NS, NO_TIME_LEFT)])
def test_postponed_fault_is_missed_for_lack_of_time_only_if_the_time_is_over(end_ns: int, reason: str) -> None:
    scheduler = FaultScheduler([make_kill("f1", SECOND, 2 * SECOND, "n1")], FAULTS_END_NS)
    scheduler.suspend_schedule(0, end_ns)
    assert scheduler.pop_due_actions(end_ns) == []
    assert list(scheduler.end_all_faults(end_ns)) == [MissedFault("f1", reason)]
