"""The model of etcd: what each request does, and histories that break a promise."""

from __future__ import annotations

from random import Random
from typing import Any

import atomic
import pytest
import referee
from share import seeds

from splitbrain.checker import Budget, History, HistoryError, Op, check, make_model
from splitbrain.checker.models.etcd import Etcd, EtcdState, comparable_value, to_register_operations

Request = tuple[str, dict[str, Any]]
"""A function and its argument."""


def txn(*steps: dict[str, Any], when: list[dict[str, Any]] | None = None, other: Any = ()) -> Request:
    return "transaction", {"Conditions": when, "OperationsOnSuccess": list(steps), "OperationsOnFailure": list(other)}


def put(key: str, value: str, lease: int = 0) -> dict[str, Any]:
    return {"Type": "put-operation", "Put": {"Key": key, "Value": {"Value": value}, "LeaseID": lease}}


def delete(key: str) -> dict[str, Any]:
    return {"Type": "delete-operation", "Delete": {"Key": key}}


def get(start: str, **more: Any) -> Request:
    return "range", {"Start": start, **more}


def pair(key: str, value: str, changed: int, version: int = 1) -> dict[str, Any]:
    return {"Key": key, "Value": {"Value": value}, "ModRevision": changed, "Version": version}


def found(revision: int, *pairs: dict[str, Any], count: int | None = None) -> dict[str, Any]:
    return {"Revision": revision, "KVs": list(pairs), "Count": len(pairs) if count is None else count}


def done(revision: int, *results: dict[str, Any], failure: bool = False) -> dict[str, Any]:
    return {"Revision": revision, "Failure": failure, "Results": list(results)}


GRANT, REVOKE = ("lease-grant", {"LeaseID": 7}), ("lease-revoke", {"LeaseID": 7})
ABC = [txn(put("a", "1")), txn(put("b", "2")), txn(put("c", "3"))]
LONG = "x" * 30


@pytest.mark.parametrize(
    "before,asked,right,wrong",
    [
        # A range: exact, in the order of the keys, all counted, the limit cuts only what is shown.
        ([], get("a"), found(1), found(2)),
        (ABC, get("a"), found(4, pair("a", "1", 2)), found(4, pair("a", "1", 3))),
        (ABC, get("a"), found(4, pair("a", "1", 2)), found(3, pair("a", "1", 2))),
        (ABC, get("a", End="c"), found(4, pair("a", "1", 2), pair("b", "2", 3)), found(4, pair("a", "1", 2))),
        (ABC, get("a", End="\0", Limit=1), found(4, pair("a", "1", 2), count=3), found(4, pair("a", "1", 2))),
        (
            ABC,
            get("b", End="\0"),
            found(4, pair("b", "2", 3), pair("c", "3", 4)),
            found(4, pair("c", "3", 4), pair("b", "2", 3)),
        ),
        (ABC, get("b", KeysOnly=True), found(4, pair("b", "", 3)), found(4, pair("b", "2", 3))),
        # One of the past: what was there then, with the revision of today.
        (ABC, get("a", End="\0", Revision=2), found(4, pair("a", "1", 2)), found(2, pair("a", "1", 2))),
        (ABC, get("a", End="\0", Revision=1), found(4), found(4, pair("a", "1", 2))),
        (ABC, get("a", Revision=5), None, found(5, pair("a", "1", 2))),
        ([*ABC, ("compact", {"Revision": 3})], get("a", Revision=2), None, found(4, pair("a", "1", 2))),
        ([*ABC, ("compact", {"Revision": 3})], get("a", Revision=3), found(4, pair("a", "1", 2)), found(4)),
        # Transactions: one revision however much they change, none if they change nothing.
        (ABC, txn(put("a", "4"), put("d", "5")), done(5, {}, {}), done(6, {}, {})),
        ([*ABC, txn(put("a", "4"))], get("a"), found(5, pair("a", "4", 5, 2)), found(5, pair("a", "4", 5))),
        (ABC, txn(delete("a")), done(5, {"Deleted": 1}), done(4, {"Deleted": 1})),
        (ABC, txn(delete("z")), done(4, {}), done(5, {})),
        ([*ABC, txn(delete("a")), txn(put("a", "1"))], get("a"), found(6, pair("a", "1", 6)), found(6)),
        (
            ABC,
            txn(put("a", "4"), {"Type": "range-operation", "Range": {"Start": "a"}}),
            done(5, {}, {"KVs": [pair("a", "4", 5, 2)], "Count": 1}),
            done(5, {}, {"KVs": [pair("a", "1", 2)], "Count": 1}),
        ),
        # Conditions: the version where one is named, else the revision of the last change; the other branch runs where one fails.
        (ABC, txn(put("a", "4"), when=[{"Key": "a", "ExpectedRevision": 2}]), done(5, {}), done(4, failure=True)),
        (ABC, txn(put("a", "4"), when=[{"Key": "a", "ExpectedRevision": 3}]), done(4, failure=True), done(5, {})),
        (ABC, txn(put("z", "4"), when=[{"Key": "z"}]), done(5, {}), done(4, failure=True)),
        (ABC, txn(put("a", "4"), when=[{"Key": "a", "ExpectedVersion": 1}]), done(5, {}), done(4, failure=True)),
        (
            ABC,
            txn(put("a", "4"), when=[{"Key": "a"}], other=[delete("a")]),
            done(5, {"Deleted": 1}, failure=True),
            done(5, {}),
        ),
        # Leases: one that is revoked takes its keys with it, in one revision; a put without it detaches the key.
        ([GRANT, txn(put("a", "1", 7))], REVOKE, {"Revision": 3}, {"Revision": 2}),
        ([GRANT, txn(put("a", "1", 7)), txn(put("b", "1", 7)), REVOKE], get("a"), found(4), found(5)),
        (
            [GRANT, txn(put("a", "1", 7)), txn(put("a", "2")), REVOKE],
            get("a"),
            found(3, pair("a", "2", 3, 2)),
            found(4),
        ),
        ([GRANT, txn(put("a", "1", 7)), txn(delete("a"))], REVOKE, {"Revision": 3}, {"Revision": 4}),
        ([GRANT], REVOKE, {"Revision": 1}, {"Revision": 2}),
        ([GRANT, REVOKE], txn(put("a", "1", 7)), done(1, {}), done(2, {})),
        ([txn(put("a", "1"))], GRANT, {"Revision": 2}, {"Revision": 3}),
        ([("lease-grant", {}), txn(put("a", "1"))], ("lease-revoke", {}), {"Revision": 2}, {"Revision": 3}),
        # Compaction: neither twice nor ahead. Defragmentation answers nothing of note.
        (ABC, ("compact", {}), {}, {"ClientError": "mvcc: required revision has been compacted"}),
        (ABC, ("compact", {"Revision": 4}), {}, {"ClientError": "mvcc: required revision is a future revision"}),
        (ABC, ("compact", {"Revision": 5}), {"ClientError": "mvcc: required revision is a future revision"}, {}),
        (
            [*ABC, ("compact", {"Revision": 3})],
            ("compact", {"Revision": 3}),
            {"ClientError": "mvcc: required revision has been compacted"},
            {},
        ),
        (ABC, ("defragment", {}), {}, None),
        # Long values are recorded as their hash.
        ([txn(put("a", LONG))], get("a"), found(2, {**pair("a", "", 2), "Value": {"Hash": 1659550429}}), found(2)),
    ],
)
def test_what_requests_do(before: list[Request], asked: Request, right: Any, wrong: Any) -> None:
    """The rules of etcd's own model, and of its check of reads of the past."""
    model = Etcd()
    state: Any = model.init
    for f, value in before:
        state = model.step(state, Op(process=0, f=f, value=value, invoked=0))
    f, value = asked
    for answer, fits in ((right, True), (wrong, False)):
        if answer is not None:
            after = model.step(state, Op(process=0, f=f, value=value, type="ok", result=answer, invoked=0))
            assert (after is not None) is fits, (state, answer)


def history(*operations: tuple[Request, Any], open_from: int = 99) -> History:
    """Requests one after the other; those from `open_from` on run at the same time. Without an answer: unknown."""
    return History(
        Op(
            process=number,
            f=f,
            value=value,
            type="info" if answer is None else "ok",
            result=answer,
            invoked=2 * min(number, open_from) + (number > open_from) * (number - open_from),
            returned=None if answer is None else 2 * number + 1 + 50 * (number >= open_from),
        )
        for number, ((f, value), answer) in enumerate(operations)
    )


def test_a_revoked_lease_deletes_its_keys() -> None:
    leased = [(GRANT, {"Revision": 1}), (txn(put("a", "1", 7)), done(2, {})), (REVOKE, {"Revision": 3})]
    assert check(history(*leased, (get("a"), found(3))), Etcd()).verdict == "valid"
    assert check(history(*leased, (get("a"), found(3, pair("a", "1", 2)))), Etcd()).verdict == "invalid"


def test_an_unanswered_put_makes_the_revision_that_no_answer_made() -> None:
    first, lost = (txn(put("a", "1")), done(2, {})), (txn(put("a", "2")), None)
    later = (txn(put("b", "1")), done(4, {}))
    assert check(history(first, lost, later), Etcd()).verdict == "valid"
    assert check(history(first, later), Etcd()).verdict == "invalid"
    assert check(history(first, lost, later, (get("a"), found(4, pair("a", "1", 2)))), Etcd()).verdict == "invalid"


def test_a_store_that_was_not_empty_is_no_violation() -> None:
    verdict = check(history((txn(put("a", "1")), done(900, {})), (get("a"), found(900, pair("a", "1", 900)))), Etcd())
    assert verdict.verdict == "unknown"
    assert verdict.warnings == [], "that one key was found has nothing to do with the value that it has"
    assert "the least revision in any answer is 900: the store was not empty at the start" in verdict.reason


def test_models_of_values_take_what_concerns_single_keys() -> None:
    operations = [
        (txn(put("a", "1")), done(2, {})),
        (get("a", End="b"), found(2)),
        (get("a"), found(2, pair("a", "1", 2))),
    ]
    stale = (get("a"), found(2))
    for name in ("register", "key-value"):
        assert check(history(*operations), make_model(name)).verdict == "valid"
        assert check(history(*operations, stale), make_model(name)).verdict == "invalid"
    with pytest.raises(HistoryError, match="leases delete keys, which only the model etcd can judge, not register"):
        check(history((GRANT, {}), (REVOKE, {})), make_model("register"))
    assert to_register_operations(Op(process=0, f="write", invoked=0), "register") is None


def test_what_a_request_did_instead_is_not_taken_for_what_it_asked_for() -> None:
    asked = txn(put("a", "1"), other=[put("a", "2")])
    with pytest.raises(HistoryError, match="only the model etcd can judge"):
        to_register_operations(
            Op(process=0, invoked=0, f=asked[0], value=asked[1], type="ok", result=done(2, failure=True)), "register"
        )
    asked = txn({"Type": "range-operation", "Range": {"Start": "a"}})
    assert (
        to_register_operations(
            Op(process=0, invoked=0, f=asked[0], value=asked[1], type="ok", result=done(2, failure=True)), "register"
        )
        == []
    )


def test_random_histories_are_judged_as_by_brute_force() -> None:
    """With what is told of each revision and without it, by the search and by the definition."""
    machine = atomic.MACHINES["etcd"]
    verdicts = set()
    for seed in seeds(600):
        draw = Random(seed)
        size = atomic.HistorySize(
            operations=draw.randint(2, 8), clients=draw.randint(1, 4), unanswered=draw.choice([0.0, 0.4])
        )
        operations = atomic.corrupt_responses(
            draw, atomic.generate_history(draw, machine, size), draw.choice([0, 1, 3])
        )
        expected = referee.is_linearizable(machine.model, operations)
        assert referee.is_linearizable(machine.model.narrowed(operations), operations) == expected, seed
        verdict = check(History(operations), machine.model, Budget(seconds=None, steps=1 << 18), workers=1).verdict
        assert verdict in {"valid" if expected else "invalid", "unknown"}, seed
        verdicts.add(verdict)
    assert {"valid", "invalid"} <= verdicts


def test_long_values_are_compared_by_their_hash() -> None:
    assert comparable_value({"Value": LONG}) == comparable_value({"Hash": 1659550429})
    assert comparable_value({"Value": "x"}) == "x"
    assert Etcd().describe(EtcdState()) == "revision 1 with {}"
