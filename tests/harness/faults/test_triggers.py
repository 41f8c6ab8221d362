"""Faults that wait for events of the protocol: who is due when, to do what to whom."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultProgress, FaultTime, Trigger
from splitbrain.harness.faults.catalog import describe_fault, resolve_edges
from splitbrain.harness.faults.targets import affected_nodes, bind_trigger_targets
from splitbrain.harness.faults.triggers import (
    NEVER,
    EndFault,
    FaultScheduler,
    MissedFault,
    SchedulerAction,
    StartFault,
    TriggerEvent,
    trigger_latency_warning,
)

MILLISECOND = 1_000_000
FAULTS_END = 20 * NANOSECONDS
NODES = ("n1", "n2", "n3", "n4", "n5")


def kill(name: str, at: FaultTime, until: FaultTime, *targets: str) -> Fault:
    return Fault(name, "kill", "kill", targets or ("actor",), {"order": NODES}, at, until)


def own_start(after: int) -> Trigger:
    return Trigger(on="installed", after=after)


def taken(triggers: FaultScheduler, now: int) -> list[str]:
    """What is due by then, in short."""
    return [_short(act) for act in triggers.pop_due_actions(now)]


def _short(act: SchedulerAction) -> str:
    match act:
        case StartFault():
            return f"start {act.fault.id} on {' '.join(act.fault.targets)}"
        case EndFault():
            return f"end {act.fault_id}"
        case MissedFault():
            return f"miss {'the end of ' if act.is_end_trigger else ''}{act.fault_id}"


def test_a_fault_starts_so_long_after_the_nth_event_and_hits_the_node_whose_event_it_was() -> None:
    """300 us after the second leader is elected, it is killed."""
    on = Trigger(on="leader-elected", nth=2, after=300_000)
    triggers = FaultScheduler([kill("f1", on, own_start(MILLISECOND))], FAULTS_END)
    triggers.record_event("leader-elected", "n1", 1_000)
    assert triggers.pop_due_actions(NANOSECONDS) == []
    triggers.record_event("vote-granted", "n4", 2_000)
    triggers.record_event("leader-elected", "n3", 5 * MILLISECOND)
    assert triggers.next_due_ns == 5_300_000
    assert triggers.pop_due_actions(5_299_999) == []
    (start,) = triggers.pop_due_actions(5_300_000)
    assert isinstance(start, StartFault)
    assert (start.fault.targets, start.trigger_event) == (("n3",), TriggerEvent(5 * MILLISECOND, "n3"))


def test_without_a_delay_a_fault_is_due_at_the_very_instant() -> None:
    triggers = FaultScheduler([kill("f1", Trigger(on="candidate"), own_start(1))], FAULTS_END)
    triggers.record_event("candidate", "n2", 777)
    assert triggers.next_due_ns == 777
    assert taken(triggers, 777) == ["start f1 on n2"]


def test_a_fault_ends_so_long_after_its_own_start_was_shown_and_not_after_another_ones() -> None:
    faults = [kill(name, 1_000, own_start(50), "n1") for name in ("f1", "f2")]
    triggers = FaultScheduler(faults, FAULTS_END)
    assert taken(triggers, 1_000) == ["start f1 on n1", "start f2 on n1"]
    triggers.record_fault_progress(FaultProgress("f2", "installed", 2_000, {"nodes": ["n1"]}))
    assert taken(triggers, 2_050) == ["end f2"]
    assert list(triggers.active_faults) == ["f1"]


def test_what_happened_before_a_fault_does_not_end_it() -> None:
    """`until: leader-elected` is the next election, `until: leader-elected 5` the fifth of the run or a later one."""
    soon, later = (kill(f"f{nth}", 1_000, Trigger(on="leader-elected", nth=nth), "n1") for nth in (1, 5))
    triggers = FaultScheduler([soon, later], FAULTS_END)
    for at in (10, 20):
        triggers.record_event("leader-elected", "n1", at)
    triggers.pop_due_actions(1_000)
    triggers.record_event("leader-elected", "n2", 2_000)
    assert taken(triggers, 2_000) == ["end f1"]
    triggers.record_event("leader-elected", "n3", 3_000)
    assert triggers.pop_due_actions(3_000) == []
    triggers.record_event("leader-elected", "n4", 4_000)
    assert taken(triggers, 4_000) == ["end f5"]


def test_only_the_events_of_the_named_node_count() -> None:
    triggers = FaultScheduler([kill("f1", Trigger(on="appended", nth=2, node="n3"), own_start(1))], FAULTS_END)
    for node in ("n1", "n3", "n2", "n1"):
        triggers.record_event("appended", node, 5)
    assert triggers.pop_due_actions(5) == []
    triggers.record_event("appended", "n3", 6)
    assert taken(triggers, 6) == ["start f1 on n3"]


def test_a_fault_follows_upon_another_one_and_hits_whom_that_one_hit() -> None:
    """`{"targets":{"edges":[["$f3","n2"]]},"at":{"on":"f3:healed"}}`."""
    first = kill("f3", Trigger(on="leader-elected"), own_start(10), "leader")
    second = kill("f4", Trigger(on="f3:healed", after=7), own_start(10), "$f3")
    triggers = FaultScheduler([first, second], FAULTS_END)
    triggers.record_event("leader-elected", "n5", 100)
    assert taken(triggers, 100) == ["start f3 on leader"]
    triggers.record_fault_progress(FaultProgress("f3", "requested", 100, {"nodes": ["n5"]}))
    triggers.record_fault_progress(FaultProgress("f3", "installed", 100))
    assert taken(triggers, 110) == ["end f3"]
    triggers.record_fault_progress(FaultProgress("f3", "healed", 111))
    assert taken(triggers, 118) == ["start f4 on n5"]


def test_a_fault_that_names_one_which_hit_nobody_is_not_reached() -> None:
    triggers = FaultScheduler([kill("f4", 10, 20, "$f3")], FAULTS_END)
    (missed,) = triggers.pop_due_actions(10)
    assert missed == MissedFault("f4", "nothing that $f3 names was hit before")
    assert triggers.pop_due_actions(FAULTS_END) == []


def test_an_event_that_does_not_come_in_time_is_told_once() -> None:
    within = kill("f1", Trigger(on="cut", within=3 * NANOSECONDS), own_start(1))
    whole = kill("f2", Trigger(on="cut", nth=2), own_start(1))
    triggers = FaultScheduler([within, whole], FAULTS_END)
    assert triggers.next_due_ns == 3 * NANOSECONDS
    assert triggers.pop_due_actions(3 * NANOSECONDS) == [MissedFault("f1", "cut did not come by 3 s")]
    triggers.record_event("cut", "n1", 3 * NANOSECONDS + 1)
    assert triggers.pop_due_actions(3 * NANOSECONDS + 2) == []
    assert triggers.pop_due_actions(FAULTS_END) == [MissedFault("f2", "cut 2 did not come by 20 s")]
    assert triggers.next_due_ns == NEVER


def test_no_trigger_lets_a_fault_start_or_last_beyond_the_time_of_faults() -> None:
    late = kill("f1", Trigger(on="cut", after=NANOSECONDS), own_start(1))
    long = kill("f2", Trigger(on="cut"), own_start(FAULTS_END))
    endless = kill("f3", Trigger(on="cut"), Trigger(on="leader-elected"))
    triggers = FaultScheduler([late, long, endless], FAULTS_END)
    triggers.record_event("cut", "n1", FAULTS_END - NANOSECONDS)
    assert taken(triggers, FAULTS_END - NANOSECONDS) == ["start f2 on n1", "start f3 on n1"]
    triggers.record_fault_progress(FaultProgress("f2", "installed", FAULTS_END - NANOSECONDS))
    assert sorted(taken(triggers, FAULTS_END)) == ["end f2", "end f3", "miss f1", "miss the end of f3"]


def test_at_the_end_whatever_is_under_way_ends_and_nothing_starts_any_more() -> None:
    faults = [kill("f1", 10, FAULTS_END, "n1"), kill("f2", Trigger(on="cut"), 30), kill("f3", 15, 40, "n2")]
    triggers = FaultScheduler(faults, FAULTS_END)
    assert taken(triggers, 10) == ["start f1 on n1"]
    triggers.record_event("cut", "n1", 20)
    assert [_short(act) for act in triggers.end_all_faults(20)] == ["end f1"]
    assert (triggers.pop_due_actions(FAULTS_END), triggers.next_due_ns) == ([], NEVER)


def test_faults_with_times_alone_start_and_end_at_their_times_in_order() -> None:
    faults = [kill("f1", 10, 30, "n1"), kill("f2", 20, 25, "n2"), kill("f3", 30, 30, "n3")]
    faults = [msgspec.structs.replace(fault, family="pause") for fault in faults]
    triggers = FaultScheduler(faults, FAULTS_END)
    seen = [(now, each) for now in range(10, 31, 5) for each in taken(triggers, now)]
    assert seen == [
        (10, "start f1 on n1"),
        (20, "start f2 on n2"),
        (25, "end f2"),
        (30, "start f3 on n3"),
        (30, "end f1"),
        (30, "end f3"),
    ]


def test_a_rule_that_repeats_is_one_fault_for_each_time() -> None:
    """A storm keys the same fault to each second election: each comes once, in its turn."""
    faults = [kill(f"f{nth}", Trigger(on="leader-elected", nth=nth), own_start(1)) for nth in (6, 2, 4)]
    triggers = FaultScheduler(faults, FAULTS_END)
    started = []
    for count in range(1, 8):
        triggers.record_event("leader-elected", f"n{count % 5 + 1}", count)
        started += [(count, each) for each in taken(triggers, count)]
    assert started == [(2, "start f2 on n3"), (4, "start f4 on n5"), (6, "start f6 on n2")]


def test_a_cluster_is_asked_for_the_kinds_that_somebody_waits_for_and_for_no_others() -> None:
    faults = [
        kill("f1", Trigger(on="appended"), Trigger(on="candidate")),
        kill("f2", Trigger(on="op-invoked"), own_start(1)),
        kill("f3", Trigger(on="f1:healed"), Trigger(on="op-ok")),
        kill("f4", 5, 10),
    ]
    assert FaultScheduler(faults, FAULTS_END).awaited_event_kinds == {"appended", "candidate"}


def test_an_actor_stands_wherever_a_node_can() -> None:
    cut = Fault("f1", "partition", "halves", ("actor",), {"order": NODES}, Trigger(on="cut"), 5)
    bound = bind_trigger_targets(cut, "n4", {})
    assert bound is not None
    minority = {a for a, b in resolve_edges(bound, "n1", NODES) if b == "n1"}
    assert "n4" in minority
    assert len(minority) == 2
    slow = Fault("f2", "delay", "slow-one", ("actor", "$f1"), {"order": NODES, "delay_ms": 5}, Trigger(on="cut"), 5)
    bound = bind_trigger_targets(slow, "n4", {"f1": ("n2", "n4")})
    assert bound is not None
    assert bound.targets == ("n4", "n2")
    assert all({a, b} & {"n4", "n2"} for a, b in resolve_edges(bound, "n1", NODES))


def test_one_beside_an_actor_is_another_node() -> None:
    pair = Fault("f1", "partition", "isolate", ("n1", "one"), {"order": NODES}, 0, 5)
    assert {a for a, b in resolve_edges(pair, "n5", NODES) if b == "n3"} == {"n1", "n2"}


@pytest.mark.parametrize(
    "resolved, hit",
    [
        ({"nodes": ["n3", "n1"], "leader": "n3"}, ("n3", "n1")),
        ({"edges": [["n1", "n2"], ["n2", "n1"], ["n1", "n3"], ["n3", "n1"]]}, ("n1",)),
        ({"edges": [[a, b] for a in ("n1", "n2") for b in ("n3", "n4", "n5")]}, ("n1", "n2")),
        ({"leader": "n3"}, ()),
    ],
)
def test_a_cut_hit_those_that_most_of_its_edges_touch(resolved: dict[str, object], hit: tuple[str, ...]) -> None:
    assert affected_nodes(resolved) == hit


def test_a_schedule_with_triggers_survives_its_file_and_an_old_file_with_times_is_still_read() -> None:
    faults = (
        kill("f1", Trigger(on="leader-elected", nth=2, after=3 * MILLISECOND, within=NANOSECONDS), own_start(5)),
        kill("f2", 5, Trigger(on="f1:healed", node="n2")),
    )
    kept = msgspec.json.decode(msgspec.json.encode(faults), type=tuple[Fault, ...])
    assert [(each.id, each.targets, each.at, each.until) for each in kept] == [
        (each.id, each.targets, each.at, each.until) for each in faults
    ]
    old = b'[{"id":"k","family":"kill","kind":"kill","targets":["n1"],"parameters":{"order":["n1"]},"at":5,"until":9}]'
    (kept_time,) = msgspec.json.decode(old, type=tuple[Fault, ...])
    assert (kept_time.at, kept_time.until) == (5, 9)


def test_a_trigger_is_told_in_words() -> None:
    at = Trigger(on="leader-elected", nth=2, after=3 * MILLISECOND, node="n4")
    assert describe_fault(kill("f1", at, own_start(1))) == "kill actor at leader-elected 2 of n4 + 3 ms"
    assert describe_fault(kill("f1", 5, own_start(1), "leader")) == "kill leader"


def test_what_is_finer_than_a_cluster_can_tell_is_said() -> None:
    """Each cluster declares its trigger latency; a trigger with `after_ms` below it is warned about."""
    fine = Trigger(on="leader-elected", after=300_000)
    faults = [kill("f1", fine, own_start(MILLISECOND)), kill("f2", Trigger(on="cut"), 5), kill("f3", 1, fine)]
    assert trigger_latency_warning(faults, 0) == ""
    assert trigger_latency_warning(faults[1:2], MILLISECOND) == ""
    assert trigger_latency_warning(faults, MILLISECOND).startswith(
        "f1 (kill actor at leader-elected + 0.3 ms) and 1 more start later"
    )


def test_kills_come_one_after_the_other_however_long_a_restart_takes_and_keep_their_distance() -> None:
    """On a busy machine kills by the clock alone kept a cluster of containers down for minutes."""
    second, tenth = NANOSECONDS, NANOSECONDS // 10
    faults = [kill(f"f{place}", place * second, place * second + tenth, "n1") for place in (1, 2, 3, 4)]
    faults.append(Fault("cut", "partition", "isolate", ("n1",), {"order": NODES}, 2 * second, 5 * second))
    triggers = FaultScheduler(faults, 10 * second)
    assert taken(triggers, second) == ["start f1 on n1"]
    assert taken(triggers, second + tenth) == ["end f1"]
    assert taken(triggers, 3 * second) == ["start cut on n1"]
    triggers.record_fault_progress(FaultProgress("f1", "heal-shown", 5 * second + tenth))  # four seconds late
    assert taken(triggers, 6 * second - 1) == ["end cut"]
    assert taken(triggers, 6 * second) == ["start f2 on n1"]
    triggers.record_fault_progress(FaultProgress("f2", "heal-shown", 6 * second + 2 * tenth))
    assert taken(triggers, 7 * second) == ["start f3 on n1", "end f2"]
    assert taken(triggers, 9 * second) == ["end f3"]
    assert [_short(act) for act in triggers.end_all_faults(10 * second)] == ["miss f4"]


def test_on_a_machine_that_keeps_up_every_kill_comes_at_its_time() -> None:
    faults = [kill(f"f{place}", place * 100, place * 100 + 10, "n1") for place in range(1, 5)]
    triggers = FaultScheduler(faults, 1_000)
    for place in range(1, 5):
        assert taken(triggers, place * 100 - 1) == []
        assert taken(triggers, place * 100) == [f"start f{place} on n1"]
        assert taken(triggers, place * 100 + 10) == [f"end f{place}"]
        triggers.record_fault_progress(FaultProgress(f"f{place}", "heal-shown", place * 100 + 50))
    assert list(triggers.end_all_faults(1_000)) == []
