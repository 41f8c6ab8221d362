"""Models that ask what answers hold: each against its definition, written down plainly, on random histories."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any

import pytest
from plainly import REFERENCE_CHECKERS
from share import seeds

from splitbrain.checker import Budget, Checker, History, ModelError, Op, check, make_model
from splitbrain.checker.models.catalog import infer_model_name


def events(*told: tuple[int, str, str, Any]) -> History:
    """A history of (process, type, f, value)."""
    return History.from_events(
        {"process": process, "type": kind, "f": f, "value": value} for process, kind, f, value in told
    )


def one_by_one(*told: tuple[str, Any, Any]) -> History:
    """Operations (f, value, answer), each after the one before."""
    return events(
        *(
            event
            for number, (f, value, answer) in enumerate(told)
            for event in ((number, "invoke", f, value), (number, "ok", f, answer))
        )
    )


@pytest.mark.parametrize("name", REFERENCE_CHECKERS)
def test_random_histories_are_judged_by_the_definition(name: str) -> None:
    """Up to nine operations that overlap, some unanswered, some values used twice."""
    model, seen = make_model(name), Counter[str]()
    for seed in seeds(1500):
        operations = REFERENCE_CHECKERS[name].generate_operations(Random(seed))
        expected = REFERENCE_CHECKERS[name].expected_verdict(operations)
        assert check(History(operations), model).verdict == expected, seed
        seen[expected] += 1
    assert {"valid", "invalid"} <= seen.keys(), seen


def test_set_full_allows_stale_reads_unless_it_has_to_be_linearizable() -> None:
    stale = one_by_one(("add", 7, 7), ("read", None, []), ("read", None, [7]))
    verdict = check(stale, make_model("set-full"))
    assert (verdict.verdict, verdict.anomalies) == ("valid", {"stale": {"count": 1, "forbidden": False}})
    assert check(stale, make_model("set-full", linearizable=True)).verdict == "invalid"
    lost = check(one_by_one(("add", 7, 7), ("read", None, [7]), ("read", None, [])), make_model("set-full"))
    assert lost.verdict == "invalid"
    assert lost.reason.startswith(
        "1 acknowledged element was lost: its add was acknowledged at event 1 (7), and the last read of all"
    )
    assert check(one_by_one(("add", 7, 7)), make_model("set-full")).verdict == "unknown"


def test_an_element_that_is_added_again_without_success_may_not_be_lost() -> None:
    for again in ("fail", "info"):
        told = [(0, "invoke", "add", 1), (0, "ok", "add", 1), (0, "invoke", "add", 2), (0, "ok", "add", 2)]
        told += [(1, "invoke", "add", 1), (1, again, "add", 1), (2, "invoke", "read", None), (2, "ok", "read", [2])]
        assert check(events(*told), make_model("set-full")).anomalies["lost"]["count"] == 1


@pytest.mark.parametrize(
    "outcomes, summary",
    [
        (
            ["info", "info"],
            "no acknowledged element was lost, but 2 unacknowledged elements were read and then vanished",
        ),
        (["info", "ok"], "1 unacknowledged element was read and then vanished, and 1 acknowledged element was lost"),
        (["ok", "ok"], "2 acknowledged elements were lost"),
    ],
)
def test_acknowledged_losses_are_counted_apart_from_unacknowledged_ones(outcomes, summary):
    history = []
    for element, outcome in enumerate(outcomes):
        history += [(element, "invoke", "add", element), (element, outcome, "add", element)]
    history += [
        (9, "invoke", "read", None),
        (9, "ok", "read", [0, 1]),
        (9, "invoke", "read", None),
        (9, "ok", "read", []),
    ]
    verdict = check(events(*history), make_model("set-full"))
    assert verdict.verdict == "invalid"
    assert verdict.reason.startswith(f"{summary}: ")


def test_what_was_drained_is_compared_with_what_went_in() -> None:
    """Of a queue without an order: the first that went in may come out last."""
    put = [("enqueue", 1, 1), ("enqueue", 2, 2), ("dequeue", None, 2)]
    right, lost = one_by_one(*put, ("drain", None, [1])), one_by_one(*put, ("drain", None, []))
    twice = one_by_one(*put, ("drain", None, [1, 2]))
    assert infer_model_name(right) == "total-queue"
    for name, expected in (
        ("total-queue", ["valid", "invalid", "valid"]),
        ("unordered-queue", ["valid", "invalid", "invalid"]),
        ("queue", ["invalid", "invalid", "invalid"]),
    ):
        assert [check(history, make_model(name)).verdict for history in (right, lost, twice)] == expected
    assert "1 came out" not in check(twice, make_model("total-queue")).reason
    assert check(one_by_one(*put), make_model("total-queue")).verdict == "unknown"
    assert "nothing shows that the queue was empty" in check(one_by_one(*put), make_model("total-queue")).reason


def test_an_element_of_a_work_queue_comes_until_it_is_acknowledged_and_in_its_turn() -> None:
    model, put = make_model("work-queue"), [("enqueue", 1, 1), ("enqueue", 2, 2)]
    doubtful, drained = ("receive", None, {"unacknowledged": 1}), [("receive", None, 2), ("drain", None, None)]
    assert check(one_by_one(*put, doubtful, ("receive", None, 1), *drained), model).verdict == "valid"
    assert check(one_by_one(*put, doubtful, *drained), model).verdict == "valid"
    told = {
        "1 came out at event 9 (process 4) again, although process 2 had acknowledged it at event 5": [("receive", None, 1), ("receive", None, 2), ("receive", None, 1)],
        "1 never came out, and the queue was empty in the end: enqueue 1 (process 0, completed at event 1)": drained,
        "2 came out at event 5 (process 2) before 1, which had been put in earlier: enqueue 1 (process 0, completed at event 1)": [("receive", None, 2), ("receive", None, 1)],
        "3 came out at event 5 (process 2), and nobody had put it in": [("receive", None, 3)],
    }  # fmt: skip
    for sentence, rest in told.items():
        assert check(one_by_one(*put, *rest), model).reason == sentence
    assert check(one_by_one(*put, ("receive", None, 1)), model).reason.startswith(
        "1 acknowledged elements never came out"
    )
    assert check(one_by_one(put[0], put[0]), model).reason.startswith("1 was put in twice")


def test_of_equal_elements_the_one_that_was_put_in_last_may_still_be_inside() -> None:
    """Nothing was found while the first put was under way: that of the second one came out before."""
    puts = [Op(process=n, f="enqueue", value=1, type="ok", invoked=n, returned=end) for n, end in ((0, 9), (1, 7))]
    takes = [
        Op(process=n, f="dequeue", type="ok", result=result, invoked=invoked, returned=returned)
        for n, (result, invoked, returned) in enumerate([(1, 6, 10), (None, 8, 11)], 2)
    ]
    assert check(History([*puts, *takes]), make_model("total-queue")).verdict == "unknown"


def test_a_table_that_has_to_be_linearizable_is_explained_as_a_set() -> None:
    """An element that an earlier read held is named where a later one lacks it, whatever its write was called."""
    told = [("write", 1, 1), ("read", None, [1]), ("read", None, [])]
    verdict = check(one_by_one(*told), make_model("comments", linearizable=True))
    assert (verdict.verdict, verdict.warnings) == ("invalid", [])
    assert "it lacks 1, although write 1 (process 0" in verdict.explanation
    early = [
        Op(process=n, f=f, value=value, type="ok", result=result, invoked=begin, returned=end)
        for n, (f, value, result, begin, end) in enumerate(
            [("read", None, [2, 1], 0, 4), ("write", 2, None, 1, 2), ("write", 1, None, 3, 6), ("read", None, [], 8, 9)]
        )
    ]
    assert check(History(early), make_model("comments", linearizable=True)).warnings == []


def test_rows_are_visible_in_the_order_of_their_writes() -> None:
    """Cockroach's sequential: rows are read from the last one back."""
    model = make_model("sequential")
    for rows, expected in (
        (["5_2", "5_1", "5_0"], "valid"),
        ([None, "5_1", "5_0"], "valid"),
        ([None, None, None], "valid"),
        (["5_2", None, "5_0"], "invalid"),
        ([None, "5_1", None], "invalid"),
    ):
        history = one_by_one(("write", 5, 5), ("read", 5, [5, rows]))
        assert check(history, model).verdict == expected
        assert infer_model_name(history) == "sequential"
    with pytest.raises(ModelError, match="takes no initial value"):
        make_model("sequential", 1)


def test_without_a_name_a_history_is_never_judged_by_a_model_that_does_not_fit() -> None:
    """The functions choose, and then the answers: reads of whole sets are none of a register into which single values were written."""
    for told, expected in (
        ([("write", 1, 1), ("read", None, 1)], "cas-register"),
        ([("write", [1], [1]), ("read", None, [1])], "cas-register"),
        ([("write", 1, 1), ("read", None, None)], "cas-register"),
        ([("write", 10, 10), ("write", 11, 11), ("read", None, {10, 11})], "comments"),
        ([("write", 10, 10), ("read", None, [10])], "comments"),
        ([("add", 1, 1), ("read", None, 1)], "counter"),
        ([("add", 1, 1), ("read", None, [1])], "grow-only-set"),
        ([("put", "a", "a"), ("get", None, "a")], "kv"),
        ([("put", 1, 1), ("get", None, 1)], "key-value"),
        ([("enqueue", 1, 1), ("dequeue", None, 1)], "queue"),
        ([("range", {}, {})], "etcd"),
    ):
        assert infer_model_name(one_by_one(*told)) == expected, told
    strange = one_by_one(("write", 1, 1), ("cas", [1, 2], [1, 2]), ("read", None, [1, 2]))
    with pytest.raises(ModelError, match=r"model cas-register knows the functions .* but the answers do not look like"):
        infer_model_name(strange)
    with pytest.raises(ModelError, match=r"several models know the functions of this history \(add\)"):
        infer_model_name(one_by_one(("add", 1, 1)))


def test_what_says_nothing_is_named() -> None:
    """A history without a single success, and keys and values that differ by their type alone."""
    silent = events((0, "invoke", "write", 1), (0, "info", "write", 1), (1, "invoke", "read", None))
    assert check(silent, make_model("register")).warnings == ["no operation succeeded, so nothing was tested"]
    unread = events((0, "invoke", "write", 1), (0, "ok", "write", 1), (1, "invoke", "read", None))
    assert check(unread, make_model("register")).warnings == ["no read succeeded, so nothing was tested"]
    keyed = [
        {"process": n, "type": kind, "f": f, "key": key, "value": 1}
        for n, f, key in ((0, "write", 1), (1, "read", "1"))
        for kind in ("invoke", "ok")
    ]
    verdict = check(History.from_events(keyed), make_model("register"))
    assert 'keys 1 and "1" are different keys: types are never converted' in verdict.warnings
    mixed = check(one_by_one(("enqueue", 1, 1), ("drain", None, ["1"])), make_model("total-queue"))
    assert 'the answer "1" and the value 1 are different: types are never converted' in mixed.warnings


@pytest.mark.parametrize("written,read,verdict", [(1, 1.0, "valid"), (1, "1", "invalid"), (1, True, "invalid")])
def test_one_and_one_point_zero_are_one_number_and_nothing_else_is(written: Any, read: Any, verdict: str) -> None:
    for name, f, answer in (
        ("register", "write", read),
        ("grow-only-set", "add", [read]),
        ("comments", "write", [read]),
    ):
        assert check(one_by_one((f, written, None), ("read", None, answer)), make_model(name)).verdict == verdict


def test_a_semaphore_has_so_many_permits() -> None:
    held = one_by_one(("acquire", "a", None), ("acquire", "b", None))
    assert [check(held, make_model("semaphore", permits)).verdict for permits in (1, 2)] == ["invalid", "valid"]
    unknown = check(held, make_model("semaphore"))
    assert unknown.verdict == "valid"
    assert "the number of permits is not known" in unknown.warnings[0]
    assert check(one_by_one(("release", "a", None)), make_model("semaphore")).verdict == "invalid"
    with pytest.raises(ModelError, match="must be the number of permits, above 0, not 0"):
        make_model("semaphore", 0)


def test_what_may_still_come_is_no_violation_while_a_history_grows() -> None:
    """An element that all reads lack so far may be in the next one: such models are asked at the end."""
    reads = [("read", None, [])] * 200
    growing = [
        {"process": n, "type": kind, "f": f, "value": value if kind == "invoke" else answer}
        for n, (f, value, answer) in enumerate([("add", 1, 1), *reads, ("read", None, [1])])
        for kind in ("invoke", "ok")
    ]
    checker = Checker(make_model("set-full"))
    assert [checker.feed(event) for event in growing] == [None] * len(growing)
    assert checker.finish().verdict == "valid"


def test_a_budget_that_is_used_up_is_no_exception() -> None:
    reads = one_by_one(*[("read", None, {"a": 1})] * 50)
    assert check(reads, make_model("bank"), Budget(steps=3)).verdict == "unknown"


def test_each_key_is_ruled_on_by_itself() -> None:
    lost = [
        {"process": n, "type": kind, "f": f, "key": key, "value": value}
        for n, (f, key, value) in enumerate([("add", "x", 1), ("add", "y", 1), ("read", "x", [1]), ("read", "y", [])])
        for kind in ("invoke", "ok")
    ]
    verdict = check(History.from_events(lost), make_model("set-full"))
    assert (verdict.verdict, verdict.key) == ("invalid", "y")
    assert [(row["key"], row["verdict"]) for row in verdict.per_key] == [("x", "valid"), ("y", "invalid")]
