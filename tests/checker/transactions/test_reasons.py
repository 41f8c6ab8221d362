"""Whatever an explanation claims of two transactions is so: each step of each cycle is looked up in what they read and wrote."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import pytest
import stores
from stores import concurrent_history, make_transaction, parse_register_mops, serial_history

from splitbrain.checker import History, check, make_model
from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.history import Op
from splitbrain.checker.transactions import explain, kernels
from splitbrain.checker.transactions.analyze import Analysis, analyze_history, decide_consistency
from splitbrain.checker.transactions.cycles import classify_cycle


def _steps(op: Op, function: str) -> list[list[Any]]:
    return [each for each in op.result or op.value if each[0] == function]


def _reads(history: History, key: object) -> list[list[int]]:
    return [value for op in history.operations if op.result for _, name, value in _steps(op, "r") if name == key]


def _is_so(kind: int, one: Op, other: Op, history: History) -> bool:
    """Whether the first transaction precedes the second one by an edge of this kind, by the definition."""
    if kind == kernels.REALTIME:
        return one.returned is not None and one.returned < other.invoked
    if kind == kernels.PROCESS:
        return one.process == other.process and one.invoked < other.invoked
    if kind == kernels.WR:
        written = {(key, value) for _, key, value in _steps(one, "append")}
        return any(value and (key, value[-1]) in written for _, key, value in _steps(other, "r"))
    for _, key, value in _steps(other, "append"):
        unread = all(value not in read for read in _reads(history, key))
        longest = max(_reads(history, key), key=len, default=[])
        if kind == kernels.RW:
            for _, name, read in _steps(one, "r"):
                behind = read == longest if unread else value in longest and read == longest[: longest.index(value)]
                # What a transaction appends in a row is one step, so what it read may end before the first of it.
                own = [each for _, named, each in _steps(other, "append") if named == key]
                if name == key and (
                    behind or (value in longest and set(longest[len(read) : longest.index(value)]) <= set(own))
                ):
                    return True
        else:
            for _, name, earlier in _steps(one, "append"):
                before = earlier in longest and (
                    unread or (value in longest and longest.index(earlier) < longest.index(value))
                )
                if name == key and before:
                    return True
    return False


@pytest.mark.parametrize("level", ["stale", "snapshot", "committed"])
def test_each_step_of_each_cycle_is_so_and_the_last_one_closes_it(level: str) -> None:
    random = Random(level)
    shown = 0
    for _ in range(60):
        history = stores.simulate_store(random, level, transactions=30, clients=5)
        analysis: Analysis = analyze_history(history, BudgetMeter(Budget()), of_lists=True)
        for kind, cycle in analysis.cycles.shortest.items():
            shown += 1
            assert classify_cycle(cycle.steps) == kind
            for step, following in zip(cycle.steps, [*cycle.steps[1:], cycle.steps[0]], strict=True):
                assert step.target == following.source
                assert _is_so(step.kind, history.operations[step.source], history.operations[step.target], history)
            text = explain.describe_cycle(cycle, analysis.findings)
            assert text.count("because") == len(cycle.steps)
            assert text.endswith(": a contradiction!")
    assert shown > 20


def test_the_cycle_is_told_as_elle_does() -> None:
    verdict = check(concurrent_history("ax1 ay1", "rx1 ry"), make_model("list-append"))
    left = "strong-read-committed, prefix, update-atomic, monotonic-snapshot-read, monotonic-view, cursor-stability"
    assert verdict.explanation.splitlines() == [
        f"Not strict-serializable: G-single (1); it may still be {left}.",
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
    row = verdict.anomalies["G-single"]
    assert (row["count"], row["forbidden"]) == (1, True)
    assert [(step["from"], step["kind"], step["to"]) for step in row["cycle"]] == [
        ("T1", "wr", "T2"),
        ("T2", "rw", "T1"),
    ]
    json.dumps(verdict.as_dict())


def test_registers_and_real_time_are_told_alike() -> None:
    verdict = check(serial_history("wx1", "rx", read=parse_register_mops), make_model("rw-register"))
    assert '  - T1 < T2, because T1 did not observe 1, which T2 wrote to key "x".' in verdict.explanation
    assert (
        "However, T2 < T1, because T2 returned at event 1, before T1 was invoked at event 2: a contradiction!"
        in verdict.explanation
    )
    skew = check(concurrent_history("rx wy1", "ry wx1", "rx1 wx2", read=parse_register_mops), make_model("rw-register"))
    assert set(skew.anomalies) == {"G2-item"}


def test_the_cycles_that_are_told_have_these_edges() -> None:
    meter = BudgetMeter(Budget())
    cycle = analyze_history(concurrent_history("ax1 ay1", "rx1 ry"), meter, of_lists=True).cycles.shortest["G-single"]
    assert sorted(step.kind for step in cycle.steps) == [kernels.WR, kernels.RW]
    assert sorted((step.source, step.target) for step in cycle.steps) == [(0, 1), (1, 0)]
    assert analyze_history(serial_history("ax1", "rx1"), meter, of_lists=True).cycles.shortest == {}
    analysis = analyze_history(serial_history("wx1", "wx2", "rx1", read=parse_register_mops), meter, of_lists=False)
    facts = decide_consistency(analysis, "strict-serializable", meter).without_order
    assert facts is not None
    cycle = explain.Refutation(analysis.findings, facts, "strict-serializable", meter).proof[-1].cycle
    assert sorted(step.kind for step in cycle.steps) == [kernels.WW, kernels.REALTIME]


def test_a_valid_history_with_allowed_anomalies_says_so() -> None:
    verdict = check(concurrent_history("rx ay1", "ry ax1"), make_model("list-append", consistency="snapshot-isolation"))
    assert verdict.verdict == "valid"
    assert verdict.explanation == "snapshot-isolation holds; there are anomalies that it allows: G2-item (1)"
    assert verdict.consistency["not"] == ["repeatable-read"]


def test_orders_that_rest_on_each_other_end_in_a_proof() -> None:
    """Found by random histories: the proof went back and forth between two orders for ever."""
    told = [
        (2, 0, 8, "rc1 rb"),
        (3, 1, 6, "ra1 wb1 wb2"),
        (0, 2, 4, "wa1 rc wc1"),
        (1, 3, 9, "wa2 wc2"),
        (0, 5, 11, "ra1 rb2 rc2"),
        (2, 10, 12, "rc2"),
    ]
    history = History(
        make_transaction(parse_register_mops(text), begun, ended, process=process)
        for process, begun, ended, text in told
    )
    verdict = check(history, make_model("rw-register"))
    assert verdict.verdict == "invalid"
    assert verdict.explanation.count("a contradiction!") == 3
