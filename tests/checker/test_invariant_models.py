"""Tests the models that check invariants, with examples and against reference checkers on random histories."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, Checker, History, ModelError, Op, check, make_model
from splitbrain.checker.models.catalog import infer_model_name
from tests.support.checker.naive_checkers import REFERENCE_CHECKERS
from tests.support.sampling import seeds


def event_history(*events: tuple[int, str, str, Any]) -> History:
    """Builds a history from (process, type, f, value) events."""
    return History.from_events(
        {"process": process, "type": kind, "f": f, "value": value} for process, kind, f, value in events
    )


def sequential_history(*calls: tuple[str, Any, Any]) -> History:
    """Builds a history of successful (f, value, result) calls, one after the other."""
    events = []
    for process, (f, value, result) in enumerate(calls):
        events += [(process, "invoke", f, value), (process, "ok", f, result)]
    return event_history(*events)


@pytest.mark.parametrize("name", REFERENCE_CHECKERS)
def test_random_histories_agree_with_the_reference_checker(name: str) -> None:
    """The histories have up to nine overlapping operations. Some are indeterminate, and some values repeat."""
    model = make_model(name)
    verdict_counts = Counter[str]()
    for seed in seeds(1500):
        operations = REFERENCE_CHECKERS[name].generate_operations(Random(seed))
        expected = REFERENCE_CHECKERS[name].expected_verdict(operations)
        assert check(History(operations), model, require_success=False).verdict == expected, seed
        verdict_counts[expected] += 1
    assert {"valid", "invalid"} <= verdict_counts.keys(), verdict_counts


def test_set_full_allows_stale_reads_unless_it_has_to_be_linearizable() -> None:
    stale = sequential_history(("add", 7, 7), ("read", None, []), ("read", None, [7]))
    verdict = check(stale, make_model("set-full"))
    assert (verdict.verdict, verdict.anomalies) == ("valid", {"stale": {"count": 1, "forbidden": False}})
    assert check(stale, make_model("set-full", linearizable=True)).verdict == "invalid"
    lost = check(sequential_history(("add", 7, 7), ("read", None, [7]), ("read", None, [])), make_model("set-full"))
    assert lost.verdict == "invalid"
    assert lost.reason.startswith(
        "1 acknowledged element was lost: its add was acknowledged at event 1 (7), and the last read of all"
    )
    assert check(sequential_history(("add", 7, 7)), make_model("set-full")).verdict == "unknown"


def test_an_acknowledged_element_is_lost_even_if_a_second_add_did_not_succeed() -> None:
    for outcome in ("fail", "info"):
        events = [(0, "invoke", "add", 1), (0, "ok", "add", 1), (0, "invoke", "add", 2), (0, "ok", "add", 2)]
        events += [(1, "invoke", "add", 1), (1, outcome, "add", 1), (2, "invoke", "read", None), (2, "ok", "read", [2])]
        assert check(event_history(*events), make_model("set-full")).anomalies["lost"]["count"] == 1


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
def test_acknowledged_losses_are_counted_separately_from_unacknowledged_ones(outcomes, summary):
    history = []
    for element, outcome in enumerate(outcomes):
        history += [(element, "invoke", "add", element), (element, outcome, "add", element)]
    history += [
        (9, "invoke", "read", None),
        (9, "ok", "read", [0, 1]),
        (9, "invoke", "read", None),
        (9, "ok", "read", []),
    ]
    verdict = check(event_history(*history), make_model("set-full"))
    assert verdict.verdict == "invalid"
    assert verdict.reason.startswith(f"{summary}: ")


def test_drained_elements_are_compared_with_enqueued_ones() -> None:
    """In an unordered queue, the first element in may be the last one out."""
    calls = [("enqueue", 1, 1), ("enqueue", 2, 2), ("dequeue", None, 2)]
    right = sequential_history(*calls, ("drain", None, [1]))
    lost = sequential_history(*calls, ("drain", None, []))
    twice = sequential_history(*calls, ("drain", None, [1, 2]))
    assert infer_model_name(right) == "total-queue"
    for name, expected in (
        ("total-queue", ["valid", "invalid", "valid"]),
        ("unordered-queue", ["valid", "invalid", "invalid"]),
        ("queue", ["invalid", "invalid", "invalid"]),
    ):
        assert [check(history, make_model(name)).verdict for history in (right, lost, twice)] == expected
    assert "1 came out" not in check(twice, make_model("total-queue")).reason
    assert check(sequential_history(*calls), make_model("total-queue")).verdict == "unknown"
    assert (
        "nothing shows that the queue was empty" in check(sequential_history(*calls), make_model("total-queue")).reason
    )


def test_a_work_queue_delivers_in_order_and_redelivers_until_acknowledged() -> None:
    model = make_model("work-queue")
    calls = [("enqueue", 1, 1), ("enqueue", 2, 2)]
    unacknowledged = ("receive", None, {"unacknowledged": 1})
    drained = [("receive", None, 2), ("drain", None, None)]
    assert check(sequential_history(*calls, unacknowledged, ("receive", None, 1), *drained), model).verdict == "valid"
    assert check(sequential_history(*calls, unacknowledged, *drained), model).verdict == "valid"
    cases: list[tuple[list[tuple[str, Any, Any]], str]] = [
        (
            [("receive", None, 1), ("receive", None, 2), ("receive", None, 1)],
            "1 came out at event 9 (process 4) again, although process 2 had acknowledged it at event 5",
        ),
        (
            [*drained],
            "1 never came out, and the queue was empty in the end: enqueue 1 (process 0, completed at event 1)",
        ),
        (
            [("receive", None, 2), ("receive", None, 1)],
            (
                "2 came out at event 5 (process 2) before 1, which had been enqueued earlier: "
                "enqueue 1 (process 0, completed at event 1)"
            ),
        ),
        ([("receive", None, 3)], "3 came out at event 5 (process 2), but it had not been enqueued"),
    ]
    for receives, reason in cases:
        assert check(sequential_history(*calls, *receives), model).reason == reason
    assert check(sequential_history(*calls, ("receive", None, 1)), model).reason.startswith(
        "1 acknowledged elements never came out"
    )
    assert check(sequential_history(calls[0], calls[0]), model).reason.startswith("1 was enqueued twice")


def test_the_last_of_two_equal_elements_may_still_be_in_the_queue() -> None:
    """The empty dequeue ran during the first enqueue. The element that was dequeued may be the second enqueue's."""
    puts = [Op(process=n, f="enqueue", value=1, type="ok", invoked=n, returned=end) for n, end in ((0, 9), (1, 7))]
    takes = [
        Op(process=n, f="dequeue", type="ok", result=result, invoked=invoked, returned=returned)
        for n, (result, invoked, returned) in enumerate([(1, 6, 10), (None, 8, 11)], 2)
    ]
    assert check(History([*puts, *takes]), make_model("total-queue")).verdict == "unknown"


def test_a_linearizable_comments_violation_is_explained_like_a_set_violation() -> None:
    """The explanation names the missing element, although its function is `write` and not `add`."""
    calls = [("write", 1, 1), ("read", None, [1]), ("read", None, [])]
    verdict = check(sequential_history(*calls), make_model("comments", linearizable=True))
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
    """In CockroachDB's sequential workload, a read lists the rows from the last to the first."""
    model = make_model("sequential")
    for rows, expected in (
        (["5_2", "5_1", "5_0"], "valid"),
        ([None, "5_1", "5_0"], "valid"),
        ([None, None, None], "valid"),
        (["5_2", None, "5_0"], "invalid"),
        ([None, "5_1", None], "invalid"),
    ):
        history = sequential_history(("write", 5, 5), ("read", 5, [5, rows]))
        assert check(history, model).verdict == expected
        assert infer_model_name(history) == "sequential"
    with pytest.raises(ModelError, match="takes no initial value"):
        make_model("sequential", 1)


def test_model_inference_uses_both_functions_and_results() -> None:
    """For example, a history that writes scalars and reads sets does not come from a register."""
    for calls, expected in (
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
        assert infer_model_name(sequential_history(*calls)) == expected, calls
    ambiguous = sequential_history(("write", 1, 1), ("cas", [1, 2], [1, 2]), ("read", None, [1, 2]))
    with pytest.raises(ModelError, match=r"model cas-register knows the functions .* but the responses do not fit"):
        infer_model_name(ambiguous)
    with pytest.raises(ModelError, match=r"several models know the functions of this history \(add\)"):
        infer_model_name(sequential_history(("add", 1, 1)))


def test_untested_histories_and_type_mismatches_cause_warnings() -> None:
    no_success = event_history((0, "invoke", "write", 1), (0, "info", "write", 1), (1, "invoke", "read", None))
    assert check(no_success, make_model("register"), require_success=False).warnings == [
        "no operation succeeded, so nothing was tested"
    ]
    unread = event_history((0, "invoke", "write", 1), (0, "ok", "write", 1), (1, "invoke", "read", None))
    assert check(unread, make_model("register"), require_success=False).warnings == [
        "no read succeeded, so nothing was tested"
    ]
    keyed = [
        {"process": n, "type": kind, "f": f, "key": key, "value": 1}
        for n, f, key in ((0, "write", 1), (1, "read", "1"))
        for kind in ("invoke", "ok")
    ]
    verdict = check(History.from_events(keyed), make_model("register"))
    assert 'keys 1 and "1" are different keys: types are never converted' in verdict.warnings
    mixed = check(sequential_history(("enqueue", 1, 1), ("drain", None, ["1"])), make_model("total-queue"))
    assert 'the result "1" and the value 1 are different: types are never converted' in mixed.warnings


@pytest.mark.parametrize("written,read,verdict", [(1, 1.0, "valid"), (1, "1", "invalid"), (1, True, "invalid")])
def test_one_equals_one_point_zero_but_not_a_string_or_true(written: Any, read: Any, verdict: str) -> None:
    for name, f, result in (
        ("register", "write", read),
        ("grow-only-set", "add", [read]),
        ("comments", "write", [read]),
    ):
        assert (
            check(sequential_history((f, written, None), ("read", None, result)), make_model(name)).verdict == verdict
        )


def test_a_semaphore_enforces_its_number_of_permits() -> None:
    held = sequential_history(("acquire", "a", None), ("acquire", "b", None))
    assert [check(held, make_model("semaphore", permits)).verdict for permits in (1, 2)] == ["invalid", "valid"]
    unknown = check(held, make_model("semaphore"))
    assert unknown.verdict == "valid"
    assert "the number of permits is not known" in unknown.warnings[0]
    assert check(sequential_history(("release", "a", None)), make_model("semaphore")).verdict == "invalid"
    with pytest.raises(ModelError, match="must be the number of permits, above 0, not 0"):
        make_model("semaphore", 0)


def test_a_streaming_check_does_not_report_an_element_that_may_still_appear() -> None:
    """An element that all reads so far lack may be in the next one, so set-full only decides at the end."""
    reads = [("read", None, [])] * 200
    events = []
    for process, (f, value, result) in enumerate([("add", 1, 1), *reads, ("read", None, [1])]):
        events.append({"process": process, "type": "invoke", "f": f, "value": value})
        events.append({"process": process, "type": "ok", "f": f, "value": result})
    checker = Checker(make_model("set-full"))
    assert [checker.feed(event) for event in events] == [None] * len(events)
    assert checker.finish().verdict == "valid"


def test_an_exhausted_budget_gives_an_unknown_verdict() -> None:
    reads = sequential_history(*[("read", None, {"a": 1})] * 50)
    assert check(reads, make_model("bank"), Budget(steps=3)).verdict == "unknown"


def test_each_key_gets_its_own_verdict() -> None:
    lost = [
        {"process": n, "type": kind, "f": f, "key": key, "value": value}
        for n, (f, key, value) in enumerate([("add", "x", 1), ("add", "y", 1), ("read", "x", [1]), ("read", "y", [])])
        for kind in ("invoke", "ok")
    ]
    verdict = check(History.from_events(lost), make_model("set-full"))
    assert (verdict.verdict, verdict.key) == ("invalid", "y")
    assert [(row["key"], row["verdict"]) for row in verdict.per_key] == [("x", "valid"), ("y", "invalid")]
