"""Tests the kafka model with an example of each anomaly, and compares its cycle check with brute force."""

from __future__ import annotations

import io
from itertools import permutations
from random import Random
from typing import Any

import msgspec
import pytest

from splitbrain.checker import History, HistoryError, Op, Verdict, check, make_model
from splitbrain.checker.formats.history_loader import FORMATS, load_from_bytes
from splitbrain.checker.models.catalog import infer_model_name
from tests.support.sampling import seeds


def send(*messages: tuple[str, int | None, int]) -> tuple[str, list[Any]]:
    return "send", [["send", key, [offset, value]] for key, offset, value in messages]


def poll(**messages: list[list[int]]) -> tuple[str, list[Any]]:
    return "poll", [["poll", messages]]


def txn(*parts: tuple[str, list[Any]]) -> tuple[str, list[Any]]:
    return "txn", [mop for _, mops in parts for mop in mops]


def history(*calls: tuple[int, tuple[str, list[Any]]] | tuple[int, tuple[str, list[Any]], str]) -> History:
    """Builds a sequential history from (process, (f, micro-operations)), with an optional type other than ok."""
    operations = []
    for index, (process, (f, mops), *op_type) in enumerate(calls):
        op = Op(process=process, f=f, value=mops, type="ok", result=mops, invoked=2 * index, returned=2 * index + 1)
        if op_type:
            op = msgspec.structs.replace(op, type=op_type[0])
        if op.type == "info":
            op = msgspec.structs.replace(op, returned=None)
        operations.append(op)
    return History(operations)


def forbidden_anomalies(verdict: Verdict) -> set[str]:
    return {kind for kind, summary in verdict.anomalies.items() if summary["forbidden"]}


SENT = (0, send(("x", 0, 10), ("x", 1, 11), ("x", 2, 12)))


@pytest.mark.parametrize(
    "calls,kinds",
    [
        ([SENT, (1, poll(x=[[0, 10], [1, 11], [2, 12]]))], set()),
        ([SENT, (1, poll(x=[[0, 10]])), (1, poll(x=[[1, 11], [2, 12]]))], set()),
        ([SENT, (1, poll(x=[[0, 10], [1, 99]]))], {"inconsistent-offsets", "unexpected", "lost-write"}),
        ([SENT, (1, poll(x=[[0, 10], [1, 11], [2, 12], [3, 10]]))], {"duplicate"}),
        ([(0, send(("x", 0, 10)), "fail"), (1, poll(x=[[0, 10]]))], {"G1a"}),
        ([(0, send(("x", 0, 10)), "info"), (1, poll(x=[[0, 10]]))], set()),
        ([SENT, (1, poll(x=[[0, 10]])), (2, poll(x=[[2, 12]]))], {"lost-write"}),
        ([SENT, (2, poll(x=[[1, 11]])), (1, poll(x=[[0, 10], [2, 12]]))], {"int-poll-skip"}),
        ([SENT, (2, poll(x=[[2, 12]])), (1, poll(x=[[1, 11], [0, 10]]))], {"int-nonmonotonic-poll"}),
        ([SENT, (2, poll(x=[[1, 11]])), (1, poll(x=[[0, 10]])), (1, poll(x=[[2, 12]]))], {"poll-skip"}),
        ([SENT, (1, poll(x=[[0, 10], [1, 11]])), (1, poll(x=[[1, 11], [2, 12]]))], {"nonmonotonic-poll"}),
        (
            [SENT, (1, poll(x=[[0, 10], [1, 11]])), (1, ("assign", ["y"])), (1, poll(x=[[1, 11], [2, 12]]))],
            set(),
        ),
        ([(0, send(("x", 1, 10), ("x", 0, 11))), (1, poll(x=[[0, 11], [1, 10]]))], {"int-nonmonotonic-send"}),
        (
            [(0, send(("x", 1, 10))), (0, send(("x", 0, 11))), (1, poll(x=[[0, 11], [1, 10]]))],
            {"nonmonotonic-send"},
        ),
        ([(0, txn(send(("x", 0, 10)), poll(x=[[0, 10]])))], {"precommitted-read"}),
        ([(1, poll(x=[[0, 10]])), (0, send(("x", 0, 10)))], {"G1c-realtime"}),
        (
            [(0, txn(send(("x", 0, 1)), poll(y=[[0, 2]]))), (1, txn(send(("y", 0, 2)), poll(x=[[0, 1]])))],
            {"G1c"},
        ),
        (  # The cycle is found although one of its operations depends on another, impossible operation.
            [
                (0, txn(send(("x", 0, 1)), poll(y=[[0, 9]]))),
                (1, txn(send(("w", 0, 2)), poll(x=[[0, 1]]))),
                (2, txn(send(("a", 0, 3)), poll(b=[[0, 4]], w=[[0, 2]]))),
                (3, txn(send(("b", 0, 4)), poll(a=[[0, 3]]))),
                (4, send(("y", 0, 9))),
            ],
            {"G1c-realtime", "G1c"},
        ),
    ],
)
def test_each_anomaly_is_reported_under_jepsens_name(calls: list[Any], kinds: set[str]) -> None:
    verdict = check(history(*calls), make_model("kafka"))
    assert forbidden_anomalies(verdict) == kinds, verdict.explanation
    assert verdict.verdict == ("invalid" if kinds else "valid")


INDETERMINATE_SEND = (0, send(("x", 0, 10), ("y", 0, 10)), "info")


@pytest.mark.parametrize(
    "calls,kinds",
    [
        (
            [INDETERMINATE_SEND, (1, send(("x", 0, 11))), (2, poll(x=[[0, 11]]))],
            set(),
        ),  # Nothing shows that the first send committed.
        (
            [INDETERMINATE_SEND, (1, send(("x", 0, 11))), (2, poll(x=[[0, 11]], y=[[0, 10]]))],
            {"inconsistent-offsets", "lost-write"},
        ),
        ([INDETERMINATE_SEND, (1, send(("x", 1, 11))), (2, poll(x=[[1, 11]]))], set()),
        ([INDETERMINATE_SEND, (1, send(("x", 1, 11))), (2, poll(x=[[1, 11]], y=[[0, 10]]))], {"lost-write"}),
        ([(0, send(("x", 0, 10)), "fail"), (1, send(("x", 0, 11)))], set()),  # An aborted offset may be reused.
        ([SENT, (1, poll(x=[[1, 10]]), "info")], {"inconsistent-offsets", "duplicate"}),
        ([SENT, (1, poll(x=[[1, 10]]), "fail")], {"inconsistent-offsets", "duplicate"}),
        ([SENT, (1, poll(x=[[0, 10], [1, 11]]), "info"), (2, poll(x=[[2, 12]]))], set()),  # None was lost.
        ([SENT, (1, poll(x=[[3, 99]]), "info")], {"unexpected"}),
        ([(0, send(("x", 0, 10)), "fail"), (1, poll(x=[[0, 10]]), "fail")], {"G1a"}),
        ([(1, poll(x=[[0, 10]]), "fail"), (0, send(("x", 0, 10)))], {"G1c-realtime"}),
        (
            [(0, txn(send(("x", 0, 1)), poll(y=[[0, 2]])), "info"), (1, txn(send(("y", 0, 2)), poll(x=[[0, 1]])))],
            {"G1c"},
        ),
    ],
)
def test_failed_and_indeterminate_operations_count_as_evidence(calls: list[Any], kinds: set[str]) -> None:
    """Polls only return committed messages, whatever their outcome. Sends count once one of them is polled."""
    verdict = check(history(*calls), make_model("kafka"))
    assert forbidden_anomalies(verdict) == kinds, verdict.explanation
    assert "None" not in verdict.explanation


def test_polls_may_skip_messages_after_a_subscribe() -> None:
    calls = [(1, ("subscribe", ["x"])), SENT, (2, poll(x=[[1, 11]])), (1, poll(x=[[0, 10]])), (1, poll(x=[[2, 12]]))]
    verdict = check(history(*calls), make_model("kafka"))
    assert (verdict.verdict, verdict.anomalies["poll-skip"]) == ("valid", {"count": 1, "forbidden": False})


def test_messages_after_the_last_poll_cause_a_warning() -> None:
    verdict = check(history(SENT, (1, poll(x=[[0, 10]]))), make_model("kafka"))
    assert verdict.verdict == "valid"
    assert verdict.warnings[0].startswith("2 acknowledged messages come after the last polled one")


def test_the_model_is_inferred_and_rejects_malformed_operations() -> None:
    assert infer_model_name(history(SENT, (1, poll(x=[[0, 10]])))) == "kafka"
    for value in (7, [["push", "x", 1]], [["send", "x"]]):
        with pytest.raises(HistoryError, match="must be"):
            check(History([Op(process=0, f="send", value=value, invoked=0)]), make_model("kafka"))
    with pytest.raises(HistoryError, match="the value of assign must be a list, this is 3"):
        check(history(SENT, (1, ("assign", 3))), make_model("kafka"))
    for pairs in (5, None, [0, 10], [["a", 10]], [[0, 10, 1]]):
        with pytest.raises(HistoryError, match="a step must be"):
            check(history(SENT, (1, ("poll", [["poll", {"x": pairs}]]))), make_model("kafka"))
    int_key_send = Op(process=0, f="send", value=[], type="ok", result=[["send", 1, [0, 5]]], invoked=0, returned=1)
    string_key_poll = Op(
        process=1, f="poll", value=[], type="ok", result=[["poll", {"1": [[0, 5]]}]], invoked=2, returned=3
    )
    assert (
        check(History([int_key_send, string_key_poll]), make_model("kafka")).verdict == "valid"
    )  # JSON keys are strings.


def is_valid_order(order: tuple[int, ...], operations: list[Any], polls: list[set[int]]) -> bool:
    """Returns whether the order respects real time, and puts each operation after those whose messages it polled."""
    for position, index in enumerate(order):
        if not all(operations[later].returned > operations[index].invoked for later in order[position + 1 :]):
            return False
        if not polls[index] <= set(order[:position]):
            return False
    return True


def test_the_cycle_check_agrees_with_brute_force() -> None:
    """Tries all orders of up to five overlapping transactions, each of which polls messages that others sent."""
    verdicts = set()
    for seed in seeds(1500):
        rng = Random(seed)
        count = rng.randint(2, 5)
        positions = rng.sample(range(2 * count), 2 * count)
        operations = []
        for number in range(count):
            others = rng.sample([n for n in range(count) if n != number], rng.randint(0, min(2, count - 1)))
            steps: list[Any] = [["send", f"k{number}", [0, number]]]
            steps += [["poll", {f"k{other}": [[0, other]]}] for other in others]
            begin, end = sorted(positions[2 * number : 2 * number + 2])
            operations.append(
                Op(process=number, f="txn", value=[], type="ok", result=steps, invoked=begin, returned=end)
            )
        polls = [{int(next(iter(step[1]))[1:]) for step in op.result[1:]} for op in operations]
        expected = any(is_valid_order(order, operations, polls) for order in permutations(range(count)))
        assert check(History(operations), make_model("kafka"), require_success=False).verdict == (
            "valid" if expected else "invalid"
        ), seed
        verdicts.add(expected)
    assert verdicts == {True, False}


@pytest.mark.parametrize("name", ["jsonl", "edn"])
def test_the_offsets_of_an_indeterminate_send_survive_writing_and_reading_a_file(name: str) -> None:
    """Two messages share an offset, and only an `info` event reports one of them."""
    calls: list[tuple[int, str, str, list[Any]]] = [
        (0, "invoke", "txn", [["send", "a", 1], ["send", "b", 1]]),
        (0, "info", "txn", [["send", "a", [0, 1]], ["send", "b", [0, 1]]]),
        (1, "invoke", "send", [["send", "a", 2]]),
        (1, "ok", "send", [["send", "a", [0, 2]]]),
        (2, "invoke", "poll", [["poll"]]),
        (2, "ok", "poll", [["poll", {"b": [[0, 1]], "a": [[0, 2]]}]]),
    ]
    original = History.from_events({"process": p, "type": kind, "f": f, "value": value} for p, kind, f, value in calls)
    file = io.BytesIO()
    writer = FORMATS[name].write
    assert writer is not None
    writer(original, file)
    for variant in (original, load_from_bytes(file.getvalue(), name)):
        assert "inconsistent-offsets" in check(variant, make_model("kafka")).anomalies


def single_key_history(*calls: tuple[int, str, Any, Any]) -> History:
    """Builds a sequential history on the key "x" from (process, f, value, result)."""
    events = []
    for process, f, value, result in calls:
        event = {"process": process, "f": f, "key": "x"}
        events += [{**event, "type": "invoke", "value": value}, {**event, "type": "ok", "value": result}]
    return History.from_events(events)


@pytest.mark.parametrize(
    "calls,kinds",
    [
        ([(0, "send", 7, [0, 7]), (1, "poll", None, [[0, 7]]), (1, "poll", None, []), (1, "poll", 0, [[0, 7]])], set()),
        ([(0, "send", 7, [0, 7]), (1, "poll", None, [[0, 7]]), (1, "poll", None, [[0, 7]])], {"nonmonotonic-poll"}),
        ([(0, "send", 7, [0, 7]), (1, "send", 8, [0, 8])], {"inconsistent-offsets"}),
        ([(0, "send", 7, [0, 7]), (1, "poll", None, [])], set()),  # It may be polled later.
        ([(0, "send", 7, [0, 7]), (1, "poll", 0, [])], {"lost-write"}),  # The poll read the whole log.
        ([(1, "poll", 0, []), (0, "send", 7, [0, 7])], set()),
        ([(0, "send", 7, [0, 7]), (1, "poll", None, [[0, 7]]), (1, "poll", 0, [])], {"lost-write"}),
        ([(0, "send", 7, [0, 7]), (1, "poll", 0, [[0, 7]]), (2, "poll", 0, [])], set()),  # A node may lag.
    ],
)
def test_keyed_operations_need_no_micro_operations(calls: list[Any], kinds: set[str]) -> None:
    verdict = check(single_key_history(*calls), make_model("kafka"))
    assert forbidden_anomalies(verdict) == kinds, verdict.explanation
