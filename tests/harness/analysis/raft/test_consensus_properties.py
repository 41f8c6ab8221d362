"""Tests each consensus property with short histories that keep or violate it."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.harness.analysis.raft.consensus_properties import MINORITY_WRITE_RULE, evaluate_consensus_properties
from splitbrain.harness.analysis.raft.invariants import RaftCheck
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import (
    Ending,
    Faults,
    FinalReads,
    Times,
)
from splitbrain.harness.util.units import SECOND

NODES = ("n1", "n2", "n3", "n4", "n5")
EDGES_FROM_MINORITY = [(source, to) for source in ("n1", "n2") for to in ("n3", "n4", "n5")]
BLOCKED_EDGES = [*EDGES_FROM_MINORITY, *((to, source) for source, to in EDGES_FROM_MINORITY)]
PARTITION_PHASE_SECONDS = {
    FaultPhase.INSTALLED: 10,
    FaultPhase.TOOK_EFFECT: 11,
    FaultPhase.HEALED: 21,
    FaultPhase.HEAL_CONFIRMED: 21,
}


def make_history(*operations: tuple[str, str, str, Any, float, float, str]) -> list[dict[str, Any]]:
    """Builds a history from (node, workload, f, value, start second, end second, type), with one client for each."""
    events = []
    for process, (node, workload, f, value, start, end, completion_type) in enumerate(operations):
        common = {"process": process, "workload": workload, "f": f, "key": "k", "node": node}
        events.append({**common, "type": "invoke", "t": start * SECOND, "value": None if f == "read" else value})
        events.append({**common, "type": completion_type, "t": end * SECOND, "value": value})
    return sorted(events, key=lambda event: event["t"])


def evaluate_partitioned_run(
    history: list[dict[str, Any]],
    partition_kind: str = "halves",
    other_faults: tuple[Fault, ...] = (),
    violated_rules: tuple[str, ...] = (),
    *,
    requires_majority: bool = True,
    **log_fields: Any,
) -> dict[str, bool | None]:
    """Returns whether each property holds in a run that partitions n1 and n2 from the others between 10 and 20 s."""
    partition = Fault("partition-1", "partition", partition_kind, (), {"order": NODES}, 10 * SECOND, 20 * SECOND)
    log = RunLog(
        plan=Plan(cluster="local"),
        schedule=(partition, *other_faults),
        history=history,
        **log_fields,
        faults=Faults(
            types=("partition",),
            steps=[
                FaultProgress(partition.id, phase, second * SECOND, {"edges": BLOCKED_EDGES})
                for phase, second in PARTITION_PHASE_SECONDS.items()
            ],
        ),
        times=Times(baseline_end_ns=SECOND, faults_end_ns=25 * SECOND),
        ending=Ending(completed=True),
    )
    findings = [
        Finding(Outcome.VIOLATION, Check.INVARIANT, rule, evidence="n1 and n2 differ") for rule in violated_rules
    ]
    raft = RaftCheck("valid", 1, leaders=2, commits=3, findings=findings)
    results = evaluate_consensus_properties(log, raft, requires_majority=requires_majority)
    return {result.name: result.holds for result in results}


def test_correct_run_keeps_all_properties_that_it_has_evidence_for() -> None:
    history = make_history(
        ("n1", "append", "append", 1, 1, 2, "ok"),
        ("n1", "append", "append", 2, 12, 13, "fail"),
        ("n4", "append", "append", 3, 12, 13, "ok"),
        *((node, "append", "read", [1, 3], 22, 23, "ok") for node in NODES),
    )
    results = evaluate_partitioned_run(history)
    assert results.pop("bounded-recovery") is None, "no node was down"
    assert set(results.values()) == {True}


@pytest.mark.parametrize(
    "violated_property, final_reads",
    [
        ("agreement", {"n1": [1], "n2": [1, 2]}),
        ("validity", {"n1": [1, 7]}),
        ("durability", {"n1": [1]}),
        ("exactly-once", {"n1": [1, 2, 2]}),
    ],
)
def test_wrong_final_reads_violate_the_matching_property(
    violated_property: str, final_reads: dict[str, list[int]]
) -> None:
    appends = [("n3", "append", "append", value, value, value + 0.5, "ok") for value in (1, 2)]
    reads = [(node, "append", "read", elements, 22, 23, "ok") for node, elements in final_reads.items()]
    assert evaluate_partitioned_run(make_history(*appends, *reads))[violated_property] is False


@pytest.mark.parametrize(
    "node, start, end, partition_kind, holds",
    [
        pytest.param("n1", 12, 13, "halves", False, id="in the minority"),
        pytest.param("n4", 12, 13, "halves", None, id="in the majority"),
        pytest.param("n1", 9, 12, "halves", None, id="invoked before the partition was confirmed"),
        pytest.param("n1", 12, 20.5, "halves", None, id="completed when the heal may have begun"),
        pytest.param("n1", 12, 13, "one-way", None, id="under an asymmetric partition"),
    ],
)
def test_acknowledged_write_is_a_violation_only_in_a_certain_minority(
    node: str, start: float, end: float, partition_kind: str, holds: object
) -> None:
    history = make_history((node, "register", "write", 1, start, end, "ok"))
    assert evaluate_partitioned_run(history, partition_kind)[MINORITY_WRITE_RULE] is holds
    # After a membership change, two nodes may be a majority.
    for fault_type in ("members", "replace"):
        change = Fault("change-1", fault_type, "remove", ("one",), {"order": NODES}, 0, 1)
        assert evaluate_partitioned_run(history, partition_kind, (change,))[MINORITY_WRITE_RULE] is None
    # A store with a fixed primary may accept writes without a majority.
    assert evaluate_partitioned_run(history, partition_kind, requires_majority=False)[MINORITY_WRITE_RULE] is None


def test_violations_in_the_event_logs_violate_the_matching_properties() -> None:
    results = evaluate_partitioned_run([], violated_rules=("log-matching", "state-machine-safety"))
    assert (results["terms-and-logs"], results["agreement"]) == (False, False)


def test_empty_history_has_no_evidence_for_termination() -> None:
    assert evaluate_partitioned_run([])["termination"] is None


def test_follower_that_redirects_final_reads_does_not_violate_termination() -> None:
    history = make_history(
        ("n2", "register", "write", 1, 12, 13, "info"),
        ("n1", "register", "write", 2, 22, 23, "ok"),
        ("n1", "register", "read", 2, 24, 25, "ok"),
    )
    assert evaluate_partitioned_run(history, final=FinalReads(1))["termination"] is True
    results = evaluate_partitioned_run(history, final=FinalReads(1, unresponsive_nodes=[("register", "n2")]))
    assert results["termination"] is False


def test_node_that_never_responds_after_the_heal_violates_termination() -> None:
    history = make_history(("n1", "register", "write", 1, 22, 23, "ok"), ("n2", "register", "write", 2, 22, 24, "info"))
    assert evaluate_partitioned_run(history)["termination"] is False


def test_reading_the_value_of_an_uncompleted_append_keeps_validity() -> None:
    """A run that ends at an invariant violation leaves operations without a completion."""
    history = make_history(
        ("n1", "append", "append", 1, 1, 2, "ok"),
        ("n1", "append", "append", 7, 3, 24, "ok"),
        *((node, "append", "read", [1, 7], 22, 23, "ok") for node in NODES),
    )
    assert evaluate_partitioned_run(history[:-1])["validity"] is True


@pytest.mark.parametrize(
    "rule, last_read, agreement, durability",
    [("stale-read", [], None, None), ("lost-update", [1], None, False), ("updates-diverged", [1], False, None)],
)
def test_properties_follow_the_checker(rule: str, last_read: list[int], agreement: object, durability: object) -> None:
    history = make_history(("n3", "append", "append", 1, 1, 2, "ok"), ("n3", "append", "read", last_read, 3, 4, "ok"))
    results = evaluate_partitioned_run(history, findings=[Finding(Outcome.VIOLATION, Check.HISTORY, rule)])
    assert (results["agreement"], results["durability"]) == (agreement, durability)


def test_stopped_run_does_not_deny_that_its_faults_ended() -> None:
    steps = [FaultProgress("kill-1", FaultPhase.HEALED, SECOND, {})]
    log = RunLog(
        plan=Plan(),
        schedule=(),
        faults=Faults(types=(), steps=steps),
        times=Times(baseline_end_ns=0, faults_end_ns=SECOND),
    )
    results = evaluate_consensus_properties(log, RaftCheck("valid", 1), requires_majority=True)
    assert {result.name: result.evidence for result in results}["termination"] == "the run stopped before its end"
