"""Kafka's logs: each kind of finding by hand, and random histories against plain definitions and all orders."""

from __future__ import annotations

import io
from itertools import permutations
from random import Random
from typing import Any

import pytest
from share import seeds

from splitbrain.checker import History, HistoryError, Op, check, make_model
from splitbrain.checker.formats.files import FORMATS, loads
from splitbrain.checker.models.catalog import infer_model_name


def send(*messages: tuple[str, int | None, int]) -> tuple[str, list[Any]]:
    return "send", [["send", key, [offset, value]] for key, offset, value in messages]


def poll(**found: list[list[int]]) -> tuple[str, list[Any]]:
    return "poll", [["poll", found]]


def both(*steps: tuple[str, list[Any]]) -> tuple[str, list[Any]]:
    return "txn", [step for _, each in steps for step in each]


def history(*told: tuple[int, tuple[str, list[Any]]] | tuple[int, tuple[str, list[Any]], str]) -> History:
    """Operations of processes, one after the other; the third part is how one ended, if not well."""
    operations = []
    for place, (process, (f, steps), *kind) in enumerate(told):
        ended = kind[0] if kind else "ok"
        operations.append(
            Op(
                process=process,
                f=f,
                value=steps,
                type=ended,
                result=steps,
                invoked=2 * place,
                returned=None if ended == "info" else 2 * place + 1,
            )
        )
    return History(operations)


SENT = (0, send(("x", 0, 10), ("x", 1, 11), ("x", 2, 12)))


@pytest.mark.parametrize(
    "told,kinds",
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
        ([(0, both(send(("x", 0, 10)), poll(x=[[0, 10]])))], {"precommitted-read"}),
        ([(1, poll(x=[[0, 10]])), (0, send(("x", 0, 10)))], {"G1c-realtime"}),
        (
            [(0, both(send(("x", 0, 1)), poll(y=[[0, 2]]))), (1, both(send(("y", 0, 2)), poll(x=[[0, 1]])))],
            {"G1c"},
        ),
        (  # a circle is found although one of its operations depends on another one that is impossible by itself
            [
                (0, both(send(("x", 0, 1)), poll(y=[[0, 9]]))),
                (1, both(send(("w", 0, 2)), poll(x=[[0, 1]]))),
                (2, both(send(("a", 0, 3)), poll(b=[[0, 4]], w=[[0, 2]]))),
                (3, both(send(("b", 0, 4)), poll(a=[[0, 3]]))),
                (4, send(("y", 0, 9))),
            ],
            {"G1c-realtime", "G1c"},
        ),
    ],
)
def test_what_is_wrong_has_jepsens_names(told: list[Any], kinds: set[str]) -> None:
    verdict = check(history(*told), make_model("kafka"))
    assert {kind for kind, each in verdict.anomalies.items() if each["forbidden"]} == kinds, verdict.explanation
    assert verdict.verdict == ("invalid" if kinds else "valid")


PARTLY = (0, send(("x", 0, 10), ("y", 0, 10)), "info")


@pytest.mark.parametrize(
    "told,kinds",
    [
        (
            [PARTLY, (1, send(("x", 0, 11))), (2, poll(x=[[0, 11]]))],
            set(),
        ),  # nothing shows that the first was committed
        (
            [PARTLY, (1, send(("x", 0, 11))), (2, poll(x=[[0, 11]], y=[[0, 10]]))],
            {"inconsistent-offsets", "lost-write"},
        ),
        ([PARTLY, (1, send(("x", 1, 11))), (2, poll(x=[[1, 11]]))], set()),
        ([PARTLY, (1, send(("x", 1, 11))), (2, poll(x=[[1, 11]], y=[[0, 10]]))], {"lost-write"}),
        ([(0, send(("x", 0, 10)), "fail"), (1, send(("x", 0, 11)))], set()),  # an aborted message may make room
        ([SENT, (1, poll(x=[[1, 10]]), "info")], {"inconsistent-offsets", "duplicate"}),
        ([SENT, (1, poll(x=[[1, 10]]), "fail")], {"inconsistent-offsets", "duplicate"}),
        ([SENT, (1, poll(x=[[0, 10], [1, 11]]), "info"), (2, poll(x=[[2, 12]]))], set()),  # somebody polled them
        ([SENT, (1, poll(x=[[3, 99]]), "info")], {"unexpected"}),
        ([(0, send(("x", 0, 10)), "fail"), (1, poll(x=[[0, 10]]), "fail")], {"G1a"}),
        ([(1, poll(x=[[0, 10]]), "fail"), (0, send(("x", 0, 10)))], {"G1c-realtime"}),
        (
            [(0, both(send(("x", 0, 1)), poll(y=[[0, 2]])), "info"), (1, both(send(("y", 0, 2)), poll(x=[[0, 1]])))],
            {"G1c"},
        ),
    ],
)
def test_operations_without_an_answer_tell_what_they_polled_and_sent(told: list[Any], kinds: set[str]) -> None:
    """Polls give committed messages alone, whatever becomes of the operation; what it sent counts once somebody polled a part of it."""
    verdict = check(history(*told), make_model("kafka"))
    assert {kind for kind, each in verdict.anomalies.items() if each["forbidden"]} == kinds, verdict.explanation
    assert "None" not in verdict.explanation


def test_who_subscribes_may_be_given_other_keys_at_any_time() -> None:
    told = [(1, ("subscribe", ["x"])), SENT, (2, poll(x=[[1, 11]])), (1, poll(x=[[0, 10]])), (1, poll(x=[[2, 12]]))]
    verdict = check(history(*told), make_model("kafka"))
    assert (verdict.verdict, verdict.anomalies["poll-skip"]) == ("valid", {"count": 1, "forbidden": False})


def test_messages_that_nobody_got_to_are_named() -> None:
    verdict = check(history(SENT, (1, poll(x=[[0, 10]]))), make_model("kafka"))
    assert verdict.verdict == "valid"
    assert verdict.warnings[0].startswith("2 acknowledged messages lie behind the last one that was polled")


def test_its_operations_choose_the_model_and_must_be_steps() -> None:
    assert infer_model_name(history(SENT, (1, poll(x=[[0, 10]])))) == "kafka"
    for value in (7, [["push", "x", 1]], [["send", "x"]]):
        with pytest.raises(HistoryError, match="must be"):
            check(History([Op(process=0, f="send", value=value, invoked=0)]), make_model("kafka"))
    with pytest.raises(HistoryError, match="the value of assign must be a list, this is 3"):
        check(history(SENT, (1, ("assign", 3))), make_model("kafka"))
    for found in (5, None, [0, 10], [["a", 10]], [[0, 10, 1]]):
        with pytest.raises(HistoryError, match="a step must be"):
            check(history(SENT, (1, ("poll", [["poll", {"x": found}]]))), make_model("kafka"))
    numbered = Op(process=0, f="send", value=[], type="ok", result=[["send", 1, [0, 5]]], invoked=0, returned=1)
    named = Op(process=1, f="poll", value=[], type="ok", result=[["poll", {"1": [[0, 5]]}]], invoked=2, returned=3)
    assert check(History([numbered, named]), make_model("kafka")).verdict == "valid"  # JSON has no other names


def test_there_is_an_order_in_which_messages_are_sent_before_they_are_polled() -> None:
    """Against all orders of up to five transactions that overlap: each polls messages that others sent."""
    seen = set()
    for seed in seeds(1500):
        draw = Random(seed)
        count = draw.randint(2, 5)
        places = draw.sample(range(2 * count), 2 * count)
        operations = []
        for number in range(count):
            others = draw.sample([each for each in range(count) if each != number], draw.randint(0, min(2, count - 1)))
            steps: list[Any] = [["send", f"k{number}", [0, number]]]
            steps += [["poll", {f"k{other}": [[0, other]]}] for other in others]
            begin, end = sorted(places[2 * number : 2 * number + 2])
            operations.append(
                Op(process=number, f="txn", value=[], type="ok", result=steps, invoked=begin, returned=end)
            )
        polls = [{int(next(iter(step[1]))[1:]) for step in op.result[1:]} for op in operations]
        expected = any(
            all(
                all(operations[later].returned > operations[one].invoked for later in order[place + 1 :])
                and polls[one] <= set(order[:place])
                for place, one in enumerate(order)
            )
            for order in permutations(range(count))
        )
        assert check(History(operations), make_model("kafka")).verdict == ("valid" if expected else "invalid"), seed
        seen.add(expected)
    assert seen == {True, False}


@pytest.mark.parametrize("name", ["jsonl", "edn"])
def test_what_an_unanswered_operation_sent_is_read_from_files_and_written(name: str) -> None:
    """Two messages at one offset, of which an `info` alone tells one."""
    told: list[tuple[int, str, str, list[Any]]] = [
        (0, "invoke", "txn", [["send", "a", 1], ["send", "b", 1]]),
        (0, "info", "txn", [["send", "a", [0, 1]], ["send", "b", [0, 1]]]),
        (1, "invoke", "send", [["send", "a", 2]]),
        (1, "ok", "send", [["send", "a", [0, 2]]]),
        (2, "invoke", "poll", [["poll"]]),
        (2, "ok", "poll", [["poll", {"b": [[0, 1]], "a": [[0, 2]]}]]),
    ]
    read = History.from_events({"process": p, "type": kind, "f": f, "value": value} for p, kind, f, value in told)
    file = io.BytesIO()
    writer = FORMATS[name].write
    assert writer is not None
    writer(read, file)
    for each in (read, loads(file.getvalue(), name)):
        assert "inconsistent-offsets" in check(each, make_model("kafka")).anomalies


def keyed(*told: tuple[int, str, Any, Any]) -> History:
    """Operations on the one key "x": process, function, value and answer, one after the other."""
    events = []
    for process, f, value, answer in told:
        event = {"process": process, "f": f, "key": "x"}
        events += [{**event, "type": "invoke", "value": value}, {**event, "type": "ok", "value": answer}]
    return History.from_events(events)


@pytest.mark.parametrize(
    "told,kinds",
    [
        ([(0, "send", 7, [0, 7]), (1, "poll", None, [[0, 7]]), (1, "poll", None, []), (1, "poll", 0, [[0, 7]])], set()),
        ([(0, "send", 7, [0, 7]), (1, "poll", None, [[0, 7]]), (1, "poll", None, [[0, 7]])], {"nonmonotonic-poll"}),
        ([(0, "send", 7, [0, 7]), (1, "send", 8, [0, 8])], {"inconsistent-offsets"}),
        ([(0, "send", 7, [0, 7]), (1, "poll", None, [])], set()),  # it may come later
        ([(0, "send", 7, [0, 7]), (1, "poll", 0, [])], {"lost-write"}),  # that was all
        ([(1, "poll", 0, []), (0, "send", 7, [0, 7])], set()),
        ([(0, "send", 7, [0, 7]), (1, "poll", None, [[0, 7]]), (1, "poll", 0, [])], {"lost-write"}),  # it was there
        ([(0, "send", 7, [0, 7]), (1, "poll", 0, [[0, 7]]), (2, "poll", 0, [])], set()),  # another node lags behind
    ],
)
def test_operations_of_one_key_need_no_steps(told: list[Any], kinds: set[str]) -> None:
    verdict = check(keyed(*told), make_model("kafka"))
    assert {kind for kind, each in verdict.anomalies.items() if each["forbidden"]} == kinds, verdict.explanation
