"""Explanations of cycles are true: each step is verified against the reads and writes of its two transactions."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import pytest

from splitbrain.checker import History, check, make_model
from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.history import Op
from splitbrain.checker.transactions import explain, numba_graph_loops
from splitbrain.checker.transactions.analyze import (
    TransactionAnalysis,
    decide_consistency,
    infer_dependencies_and_find_cycles,
)
from splitbrain.checker.transactions.cycles import classify_cycle
from splitbrain.checker.transactions.violation_proof import Refutation
from tests.support.checker import transaction_histories as stores
from tests.support.checker.transaction_histories import (
    concurrent_history,
    concurrent_register_history,
    make_transaction,
    parse_register_mops,
    serial_history,
    serial_register_history,
)
from tests.support.sampling import scaled_count


def _values_of(op: Op, function: str, key: object) -> list[Any]:
    """Returns the elements that a transaction appended to a key, or the lists that it read from the key."""
    return [mop[2] for mop in op.result or op.value if mop[0] == function and mop[1] == key]


def _has_edge(kind: int, source: Op, target: Op, history: History) -> bool:
    """Checks, by the definition, whether an edge of this kind leads from `source` to `target`."""
    if kind == numba_graph_loops.REALTIME:
        return source.returned is not None and source.returned < target.invoked
    if kind == numba_graph_loops.PROCESS:
        return source.process == target.process and source.invoked < target.invoked
    for function, key, value in target.result or target.value:
        if kind == numba_graph_loops.WR:
            if function == "r" and value and value[-1] in _values_of(source, "append", key):
                return True
        elif function == "append":
            reads = [read for op in history if op.result for read in _values_of(op, "r", key)]
            if _is_overwritten_by(kind, source, target, key, value, reads):
                return True
    return False


def _is_overwritten_by(kind: int, source: Op, target: Op, key: object, element: int, reads: list[list[int]]) -> bool:
    """Checks whether the target's append of `element` overwrites a version that the source wrote (ww) or read (rw)."""
    longest = max(reads, key=len, default=[])
    if element in longest:
        preceding = longest[: longest.index(element)]
    elif all(element not in read for read in reads):
        preceding = longest
    else:
        return False
    if kind == numba_graph_loops.WW:
        return any(earlier in preceding for earlier in _values_of(source, "append", key))
    for read in _values_of(source, "r", key):
        if read == preceding:
            return True
        # Consecutive appends of one transaction count as one write, so the read may end before the first of them.
        if element in longest and set(preceding[len(read) :]) <= set(_values_of(target, "append", key)):
            return True
    return False


@pytest.mark.parametrize("level", ["stale", "snapshot", "committed"])
def test_every_step_of_a_cycle_is_a_real_dependency(level: str) -> None:
    rng = Random(level)
    cycle_count = 0
    for _ in range(scaled_count(60)):
        history = stores.simulate_store(rng, level, transactions=30, clients=5)
        analysis: TransactionAnalysis = infer_dependencies_and_find_cycles(
            history, BudgetMeter(Budget()), of_lists=True
        )
        for kind, cycle in analysis.cycles.shortest.items():
            cycle_count += 1
            assert classify_cycle(cycle.steps) == kind
            for step, next_step in zip(cycle.steps, [*cycle.steps[1:], cycle.steps[0]], strict=True):
                assert step.target == next_step.source
                assert _has_edge(step.kind, history.operations[step.source], history.operations[step.target], history)
            text = explain.describe_cycle(cycle, analysis.findings)
            assert text.count("because") == len(cycle.steps)
            assert text.endswith(": a contradiction!")
    assert cycle_count > scaled_count(20)


def test_models_that_a_history_may_still_satisfy_are_not_refuted_when_asked_for() -> None:
    history = concurrent_history("ax1", "rx1 ay1", "ry1 rx")
    offered = check(history, make_model("list-append")).explanation.splitlines()[0].partition("may still be ")[2]
    for model in offered.removesuffix(".").split(", "):
        assert check(history, make_model("list-append", consistency=model)).verdict == "valid"


def test_cycle_is_explained_in_elles_format() -> None:
    verdict = check(concurrent_history("ax1 ay1", "rx1 ry"), make_model("list-append"))
    remaining_models = "strong-read-committed, cursor-stability"
    assert verdict.explanation.splitlines() == [
        f"Not strict-serializable: G-single (1); it may still be {remaining_models}.",
        "G-single:",
        "Let:",
        "  T1 = [append 1 to x, append 1 to y] (process 1000, invoked at event 0)",
        "  T2 = [read x as [1], read y as []] (process 1001, invoked at event 1)",
        "Then:",
        '  - T1 < T2, because T2 observed 1, which T1 appended to key "x".',
        '  - However, T2 < T1, because T2 did not observe 1, which T1 appended to key "y": a contradiction!',
    ]
    assert verdict.way == "dependency graph"
    assert [op["process"] for op in verdict.core] == [1000, 1001]
    entry = verdict.anomalies["G-single"]
    assert (entry["count"], entry["forbidden"]) == (1, True)
    assert [(step["from"], step["kind"], step["to"]) for step in entry["cycle"]] == [
        ("T1", "wr", "T2"),
        ("T2", "rw", "T1"),
    ]
    json.dumps(verdict.as_dict())


def test_register_and_realtime_edges_are_explained() -> None:
    verdict = check(serial_register_history("wx1", "rx"), make_model("rw-register"))
    assert '  - T1 < T2, because T1 did not observe 1, which T2 wrote to key "x".' in verdict.explanation
    assert (
        "However, T2 < T1, because T2 returned at event 1, before T1 was invoked at event 2: a contradiction!"
        in verdict.explanation
    )
    skew = check(concurrent_register_history("rx wy1", "ry wx1", "rx1 wx2"), make_model("rw-register"))
    assert set(skew.anomalies) == {"G2-item"}


def test_reported_cycles_have_the_expected_edges() -> None:
    meter = BudgetMeter(Budget())
    cycle = infer_dependencies_and_find_cycles(
        concurrent_history("ax1 ay1", "rx1 ry"), meter, of_lists=True
    ).cycles.shortest["G-single"]
    assert sorted(step.kind for step in cycle.steps) == [
        numba_graph_loops.WR,
        numba_graph_loops.RW,
    ]
    assert sorted((step.source, step.target) for step in cycle.steps) == [(0, 1), (1, 0)]
    assert infer_dependencies_and_find_cycles(serial_history("ax1", "rx1"), meter, of_lists=True).cycles.shortest == {}
    analysis = infer_dependencies_and_find_cycles(serial_register_history("wx1", "wx2", "rx1"), meter, of_lists=False)
    facts = decide_consistency(analysis, "strict-serializable", meter).unorderable
    assert facts is not None
    cycle = Refutation(analysis.findings, facts, "strict-serializable", meter).proof[-1].cycle
    assert sorted(step.kind for step in cycle.steps) == [
        numba_graph_loops.WW,
        numba_graph_loops.REALTIME,
    ]


def test_valid_verdict_lists_the_allowed_anomalies() -> None:
    verdict = check(concurrent_history("rx ay1", "ry ax1"), make_model("list-append", consistency="snapshot-isolation"))
    assert verdict.verdict == "valid"
    assert verdict.explanation == "snapshot-isolation holds; there are anomalies that it allows: G2-item (1)"
    assert verdict.consistency["not"] == ["repeatable-read"]


def test_proof_terminates_when_lemmas_refer_to_each_other() -> None:
    """Regression test from fuzzing: building the proof alternated between two write orders forever."""
    transactions = [
        (2, 0, 8, "rc1 rb"),
        (3, 1, 6, "ra1 wb1 wb2"),
        (0, 2, 4, "wa1 rc wc1"),
        (1, 3, 9, "wa2 wc2"),
        (0, 5, 11, "ra1 rb2 rc2"),
        (2, 10, 12, "rc2"),
    ]
    history = History(
        make_transaction(parse_register_mops(text), invoked, returned, process=process)
        for process, invoked, returned, text in transactions
    )
    verdict = check(history, make_model("rw-register"))
    assert verdict.verdict == "invalid"
    assert verdict.explanation.count("a contradiction!") == 3
