"""Tests the transactional models that do not use dependency graphs: txn, bank and long-fork."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.checker import History, HistoryError, Model, ModelError, check, make_model
from splitbrain.checker.history import OK, Op
from tests.support.checker import brute_force as referee
from tests.support.checker import transaction_histories as stores
from tests.support.checker.command_line import run_check
from tests.support.checker.transaction_histories import (
    concurrent_register_history,
    parse_register_mops,
    serial_history,
    serial_register_history,
)
from tests.support.sampling import scaled_count, seeds


def _verdict_of(history: History, name: str, init: Any = None, **options: Any) -> str:
    return check(history, make_model(name, init, **options), require_success=False).verdict


@pytest.mark.parametrize("level", ["strict", "stale", "snapshot", "committed"])
def test_txn_search_and_dependency_graph_agree_on_lists(level: str) -> None:
    """The two algorithms share no code: one searches for a linearization, the other for dependency cycles."""
    rng = Random(level)
    verdicts = set()
    for _ in range(scaled_count(20)):
        history = stores.simulate_store(rng, level, transactions=10, clients=3, keys=2, info_rate=0.1)
        verdicts.add(_verdict_of(history, "list-append"))
        assert _verdict_of(history, "txn") == _verdict_of(history, "list-append")
    assert "valid" in verdicts


def test_keys_not_connected_by_transactions_are_checked_separately() -> None:
    """One transaction connects x and y, and another connects y and z, so those three form one object without u."""
    history = serial_register_history("wx1 wy1", "ry1 wz1", "wu1")
    model = make_model("txn").prepared(history)
    groups = [model.partition(op) for op in history.operations]
    assert groups[0] == groups[1] != groups[2]
    verdict = check(
        History([*history.operations, stores.make_transaction(parse_register_mops("ru"), 10, 11)]), make_model("txn")
    )
    assert verdict.verdict == "invalid"
    assert {row["verdict"]: row["operations"] for row in verdict.per_key} == {"valid": 2, "invalid": 2}


def test_initial_values_and_malformed_transactions() -> None:
    assert _verdict_of(serial_register_history("rx7"), "txn", {"x": 7}) == "valid"
    assert _verdict_of(serial_register_history("rx7"), "txn") == "invalid"
    assert _verdict_of(serial_history("rx", "ax1", "rx1"), "txn") == "valid"
    with pytest.raises(ModelError, match="must be a map of keys to values"):
        make_model("txn", 3)
    with pytest.raises(ModelError, match="takes no initial value"):
        make_model("list-append", [])
    for name in ("list-append", "rw-register", "txn", "long-fork"):
        for value in ("x", [["r", "x"]], [["jump", "x", 1]], [7]):
            with pytest.raises(HistoryError, match=r"must be|unknown micro-operation"):
                check(
                    History([Op(process=0, f="txn", value=value, type=OK, result=value, invoked=0, returned=1)]),
                    make_model(name),
                )


@pytest.mark.parametrize("name", ["list-append", "rw-register", "txn", "long-fork"])
@pytest.mark.parametrize("columns", [False, True])
def test_response_that_does_not_match_its_request_is_rejected(name: str, *, columns: bool) -> None:
    """Such a history was recorded incorrectly and proves nothing. The error shows the line, request and response."""
    write = "append" if name == "list-append" else "w"
    request = [[write, "x", 1], ["r", "y", None]]
    for response in (
        [[write, "x", 2], ["r", "y", None]],
        [[write, "x", 1], ["r", "z", None]],
        [["r", "y", None], [write, "x", 1]],
        [[write, "x", 1]],
        [],
    ):
        events = [
            {"process": 0, "type": "invoke", "f": "txn", "value": request},
            {"process": 0, "type": "ok", "f": "txn", "value": response},
        ]
        history = History.from_events(events)
        if not columns:
            history = History(list(history))
        with pytest.raises(HistoryError, match=r"line 1: txn of process 0: requested \[\[.*, but returned \["):
            check(history, make_model(name))
    matching_events = [{**event, "value": request} for event in events]
    assert check(History.from_events(matching_events), make_model(name)).verdict == "valid"


def _bank_history(*steps: tuple[str, Any]) -> History:
    """Builds a serial history from ("read", balances) and ("transfer", (source, target, amount))."""
    operations = []
    for index, (function, value) in enumerate(steps):
        op = Op(process=index, f=function, type=OK, invoked=2 * index, returned=2 * index + 1)
        if function == "read":
            operations.append(replace(op, result=value))
        else:
            operations.append(replace(op, value=dict(zip(("from", "to", "amount"), value, strict=True))))
    return History(operations)


def test_bank_reads_must_sum_to_the_total_and_not_be_negative() -> None:
    history = _bank_history(("read", {0: 10, 1: 0}), ("transfer", (0, 1, 4)), ("read", {0: 6, 1: 4}))
    assert _verdict_of(history, "bank") == "valid"
    assert _verdict_of(history, "bank", 11) == "invalid"
    verdict = check(_bank_history(("read", {0: 10, 1: 0}), ("read", {0: 6, 1: 3})), make_model("bank"))
    assert verdict.explanation == "Read by process 1 at event 3 adds up to 9, but the first read had 10"
    negative = _bank_history(("read", {0: -1, 1: 11}))
    assert _verdict_of(negative, "bank") == "invalid"
    assert _verdict_of(negative, "bank", negative_balances=True) == "valid"


def test_linearizable_bank_with_known_balances_checks_each_transfer() -> None:
    correct = _bank_history(("transfer", (0, 1, 4)), ("read", {0: 6, 1: 4}))
    incorrect = _bank_history(("transfer", (0, 1, 4)), ("read", {0: 7, 1: 3}))
    overdraft = _bank_history(("transfer", (0, 1, 40)))
    for history, expected in ((correct, "valid"), (incorrect, "invalid"), (overdraft, "invalid")):
        assert _verdict_of(history, "bank", {0: 10, 1: 0}, linearizable=True) == expected
    assert _verdict_of(overdraft, "bank", {0: 10, 1: 0}, negative_balances=True, linearizable=True) == "valid"
    with pytest.raises(ModelError, match="must be a map of balances or their total"):
        make_model("bank", "much")
    for event in (("read", {0: "6"}), ("transfer", (0, 1, None))):
        with pytest.raises(HistoryError, match=r"must be a map|must return a map"):
            check(_bank_history(event), make_model("bank"))


@pytest.mark.parametrize(
    "events,expected",
    [
        ([("read", {0: 10, 1: 10}), ("transfer", (0, 1, 5)), ("read", {0: 10, 1: 10})], "invalid"),  # Lost.
        ([("read", {0: 10, 1: 10}), ("transfer", (0, 1, 5)), ("read", {0: 5, 1: 15})], "valid"),
        ([("read", {0: 10, 1: 10}), ("read", {0: 20})], "invalid"),  # An account disappears.
        ([("read", {0: 10, 1: 10}), ("read", {0: 9, 1: 11})], "invalid"),  # There was no transfer.
        ([("transfer", (0, 1, 4)), ("read", {0: 7, 1: 3})], "invalid"),  # Account 1 would have started below zero.
        ([("transfer", (0, 1, 4)), ("read", {0: 7, 1: 4})], "valid"),
        ([("transfer", (0, 1, 4)), ("read", {0: 11})], "invalid"),  # Account 1 must exist.
        # Account 0 would have started with 3, too little for the first transfer.
        ([("transfer", (0, 1, 4)), ("transfer", (1, 0, 4)), ("read", {0: 3, 1: 8})], "invalid"),
    ],
)
def test_linearizable_bank_needs_some_possible_initial_balances(events: list[tuple[str, Any]], expected: str) -> None:
    """Correct totals are not enough: every later read must reflect an acknowledged transfer."""
    assert _verdict_of(_bank_history(*events), "bank", linearizable=True) == expected


def test_bank_checks_only_invariants_of_reads_by_default() -> None:
    """Like Jepsen, it reports wrong totals, negative balances, unknown accounts and missing balances."""
    lost = _bank_history(("read", {0: 10, 1: 10}), ("transfer", (0, 1, 5)), ("read", {0: 10, 1: 10}))
    assert (_verdict_of(lost, "bank"), _verdict_of(lost, "bank", linearizable=True)) == ("valid", "invalid")
    for init, balances, reason in (
        ({0: 10}, {0: 10, 1: 0}, "names the account 1, which the bank does not have"),
        (None, {0: 10, 1: None}, "names no balance of account 1"),
        (10, {0: 11, 1: -1}, "names -1 on account 1, below zero"),
        (11, {0: 10}, "adds up to 10, but the initial balances have 11"),
    ):
        verdict = check(_bank_history(("read", balances)), make_model("bank", init))
        assert (verdict.verdict, verdict.reason.partition(" event 1 ")[2]) == ("invalid", reason)


def test_total_limits_the_transfers_before_the_first_read() -> None:
    history = _bank_history(("transfer", (0, 1, 4)), ("transfer", (2, 1, 3)))
    assert [_verdict_of(history, "bank", total, linearizable=True) for total in (7, 6)] == ["valid", "invalid"]
    assert _verdict_of(history, "bank", 6, negative_balances=True, linearizable=True) == "valid"


def _draw_bank_operations(rng: Random) -> list[Op]:
    """Draws five overlapping reads and transfers on two accounts. Each read has a total of 3."""
    event_indices = rng.sample(range(10), 10)
    operations = []
    for process in range(5):
        source, target = rng.choice([("a", "b"), ("b", "a")])
        transfer = {"from": source, "to": target, "amount": rng.randint(1, 2)}
        balance = rng.randint(0, 3)
        invoked, returned = sorted(event_indices[2 * process : 2 * process + 2])
        op = Op(process=process, f=rng.choice(["read", "transfer"]), type=OK, invoked=invoked, returned=returned)
        if op.f == "read":
            operations.append(replace(op, result={"a": balance, "b": 3 - balance}))
        elif rng.random() < 0.8:
            operations.append(replace(op, value=transfer))
        else:
            operations.append(replace(op, value=transfer, type="info", returned=None))
    return operations


@pytest.mark.parametrize("total", [None, 3])
def test_unknown_initial_balances_agree_with_trying_all_balances(total: int | None) -> None:
    outcomes = set()
    for seed in seeds(150):
        operations = _draw_bank_operations(Random(seed))
        if total is None and all(op.f != "read" for op in operations):
            continue  # Without a read, the total need not be 3.
        possible = any(
            referee.is_linearizable(make_model("bank", {"a": balance, "b": 3 - balance}), operations)
            for balance in range(4)
        )
        expected = "valid" if possible else "invalid"
        assert _verdict_of(History(operations), "bank", total, linearizable=True) == expected, seed
        outcomes.add(possible)
    assert outcomes == {True, False}


def test_reads_that_see_two_writes_in_opposite_orders_are_a_long_fork() -> None:
    verdict = check(concurrent_register_history("wx1", "wy1", "rx1 ry", "rx ry1"), make_model("long-fork"))
    assert verdict.verdict == "invalid"
    assert [op["invoke_index"] for op in verdict.core] == [None, None]
    assert 'saw the write of key "x" and not yet that of key "y"' in verdict.explanation
    assert _verdict_of(concurrent_register_history("rx1 ry", "rx1 ry1", "rx ry"), "long-fork") == "valid"
    twice = check(concurrent_register_history("rx1 ry", "rx2 ry"), make_model("long-fork"))
    assert (twice.verdict, twice.reason.partition(":")[0]) == ("unknown", "malformed workload")


def test_long_fork_blames_the_store_for_a_second_value_that_nobody_wrote() -> None:
    assert check(concurrent_register_history("wx1", "rx1", "rx7"), make_model("long-fork")).rule == "garbage-read"
    assert _verdict_of(concurrent_register_history("wx1", "wx7", "rx1", "rx7"), "long-fork") == "unknown"


def test_own_writes_are_not_part_of_a_snapshot() -> None:
    """Snapshot isolation allows write skew, in which each transaction misses the other (Sovran et al., SOSP 2011)."""
    assert _verdict_of(concurrent_register_history("wx1 rx1 ry", "wy1 ry1 rx"), "long-fork") == "valid"
    read_before_own_write = concurrent_register_history("wx1", "rx1 ry wy1 ry1", "rx ry1")
    assert _verdict_of(read_before_own_write, "long-fork") == "invalid"  # It read y as nil before writing y.
    for reads, expected_text in (
        ("rx rx1", "as 1 after it had read it as nil"),
        ("wx1 rx", "as nil after it had written it as 1"),
    ):
        verdict = check(concurrent_register_history(reads), make_model("long-fork"))
        assert (verdict.verdict, list(verdict.anomalies)) == ("invalid", ["internal"])
        assert expected_text in verdict.explanation


def test_only_lists_can_be_appended_to() -> None:
    """Maps and sets are frozen to tuples just as lists are, but appending to them must still be invalid."""
    for value, expected in ((["a"], "valid"), ({"a": 1}, "invalid"), ({1, 2}, "invalid"), (7, "invalid")):
        mops = [["w", "x", value], ["append", "x", 1]]
        assert _verdict_of(History([stores.make_transaction(mops, 0, 1)]), "txn") == expected
        assert (
            _verdict_of(History([stores.make_transaction([["append", "x", 1]], 0, 1)]), "txn", {"x": value}) == expected
        )


def test_initial_values_match_keyword_and_integer_keys() -> None:
    """Keys in JSON are strings, but keys in a history may be keywords or numbers. An unmatched key gives a warning."""
    for key in (":x", "x", 3):
        history = History([stores.make_transaction([["r", key, 0]], 0, 1)])
        name = str(key).removeprefix(":")
        assert _verdict_of(history, "txn", {name: 0}) == "valid"
        verdict = check(history, make_model("txn", {name: 0, "other": 1}))
        assert verdict.warnings == ['the initial value of key "other" is not used: no transaction names this key']
    both = History([stores.make_transaction([["r", ":x", 0], ["r", "x", None]], 0, 1)])
    assert _verdict_of(both, "txn", {"x": 0}) == "invalid"  # The exact match takes precedence.


def test_readonly_operations_never_change_the_state() -> None:
    rng = Random(2)
    models: list[tuple[Model, History]] = [
        (make_model("txn"), stores.simulate_store(rng, "committed", 40, keys=2)),
        (
            make_model("bank", {0: 5, 1: 5}),
            _bank_history(*[("transfer", (index % 2, 1 - index % 2, 1)) for index in range(9)], ("read", {0: 5, 1: 5})),
        ),
        (make_model("bank"), _bank_history(("transfer", (0, 1, 1)), ("read", {0: 5, 1: 5}), ("read", {0: 4, 1: 6}))),
    ]
    for model, history in models:
        states = {model.init}
        for op in history.operations:
            after = {model.step(state, op) for state in states} - {None}
            if model.readonly(op):
                assert after <= states
            states |= set(list(after)[:20])


@pytest.mark.parametrize("suffix", ["edn", "json"])
def test_command_line_checks_transaction_files(suffix: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The files use Elle's format, in which names are keywords in EDN and strings in JSON."""
    contents = {
        "edn": "{:index 0 :type :invoke :process 0 :f :txn :value [[:append 1 1] [:r 2 nil]]}\n"
        "{:index 1 :type :invoke :process 1 :f :txn :value [[:append 2 1] [:r 1 nil]]}\n"
        "{:index 2 :type :ok :process 0 :f :txn :value [[:append 1 1] [:r 2 [1]]]}\n"
        "{:index 3 :type :ok :process 1 :f :txn :value [[:append 2 1] [:r 1 [1]]]}\n",
        "json": '[{"index":0,"type":"invoke","process":0,"f":"txn","value":[["append",1,1],["r",2,null]]},\n'
        '{"index":1,"type":"invoke","process":1,"f":"txn","value":[["append",2,1],["r",1,null]]},\n'
        '{"index":2,"type":"ok","process":0,"f":"txn","value":[["append",1,1],["r",2,[1]]]},\n'
        '{"index":3,"type":"ok","process":1,"f":"txn","value":[["append",2,1],["r",1,[1]]]}]\n',
    }
    path = tmp_path / f"circle.{suffix}"
    path.write_text(contents[suffix])
    assert run_check([str(path), "--model", "list-append"]) == 1
    assert run_check([str(path), "--model", "list-append", "--consistency", "read-uncommitted"]) == 0
    assert run_check([str(path), "--model", "list-append", "--consistency", "read-uncomitted"]) == 2
    assert "did you mean read-uncommitted" in capsys.readouterr().err
