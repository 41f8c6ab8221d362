"""Tests the etcd model: the response to each kind of request, and whole histories."""

from __future__ import annotations

from random import Random
from typing import Any

import msgspec
import pytest

from splitbrain.checker import Budget, History, HistoryError, Op, check, make_model
from splitbrain.checker.models.revisions.etcd import EtcdModel, EtcdState, hash_value_if_long, to_register_operations
from tests.support.checker import atomic_histories as atomic
from tests.support.checker import brute_force as referee
from tests.support.sampling import seeds

Request = tuple[str, dict[str, Any]]
"""A function and its argument."""


def txn(*steps: dict[str, Any], when: list[dict[str, Any]] | None = None, otherwise: Any = ()) -> Request:
    return "transaction", {
        "Conditions": when,
        "OperationsOnSuccess": list(steps),
        "OperationsOnFailure": list(otherwise),
    }


def put(key: str, value: str, lease: int = 0) -> dict[str, Any]:
    return {"Type": "put-operation", "Put": {"Key": key, "Value": {"Value": value}, "LeaseID": lease}}


def delete(key: str) -> dict[str, Any]:
    return {"Type": "delete-operation", "Delete": {"Key": key}}


def get(start: str, **options: Any) -> Request:
    return "range", {"Start": start, **options}


def kv(key: str, value: str, mod_revision: int, version: int = 1) -> dict[str, Any]:
    return {"Key": key, "Value": {"Value": value}, "ModRevision": mod_revision, "Version": version}


def range_response(revision: int, *pairs: dict[str, Any], count: int | None = None) -> dict[str, Any]:
    if count is None:
        count = len(pairs)
    return {"Revision": revision, "KVs": list(pairs), "Count": count}


def txn_response(revision: int, *results: dict[str, Any], failure: bool = False) -> dict[str, Any]:
    return {"Revision": revision, "Failure": failure, "Results": list(results)}


GRANT = ("lease-grant", {"LeaseID": 7})
REVOKE = ("lease-revoke", {"LeaseID": 7})
PUT_ABC = [txn(put("a", "1")), txn(put("b", "2")), txn(put("c", "3"))]
LONG_VALUE = "x" * 30


@pytest.mark.parametrize(
    "before,last_request,right,wrong",
    [
        # A range is exact and sorted by key. The limit truncates the pairs, but not the count.
        ([], get("a"), range_response(1), range_response(2)),
        (PUT_ABC, get("a"), range_response(4, kv("a", "1", 2)), range_response(4, kv("a", "1", 3))),
        (PUT_ABC, get("a"), range_response(4, kv("a", "1", 2)), range_response(3, kv("a", "1", 2))),
        (
            PUT_ABC,
            get("a", End="c"),
            range_response(4, kv("a", "1", 2), kv("b", "2", 3)),
            range_response(4, kv("a", "1", 2)),
        ),
        (
            PUT_ABC,
            get("a", End="\0", Limit=1),
            range_response(4, kv("a", "1", 2), count=3),
            range_response(4, kv("a", "1", 2)),
        ),
        (
            PUT_ABC,
            get("b", End="\0"),
            range_response(4, kv("b", "2", 3), kv("c", "3", 4)),
            range_response(4, kv("c", "3", 4), kv("b", "2", 3)),
        ),
        (PUT_ABC, get("b", KeysOnly=True), range_response(4, kv("b", "", 3)), range_response(4, kv("b", "2", 3))),
        # A range at an old revision returns the old contents, with the current revision in its header.
        (
            PUT_ABC,
            get("a", End="\0", Revision=2),
            range_response(4, kv("a", "1", 2)),
            range_response(2, kv("a", "1", 2)),
        ),
        (PUT_ABC, get("a", End="\0", Revision=1), range_response(4), range_response(4, kv("a", "1", 2))),
        (PUT_ABC, get("a", Revision=5), None, range_response(5, kv("a", "1", 2))),
        ([*PUT_ABC, ("compact", {"Revision": 3})], get("a", Revision=2), None, range_response(4, kv("a", "1", 2))),
        (
            [*PUT_ABC, ("compact", {"Revision": 3})],
            get("a", Revision=3),
            range_response(4, kv("a", "1", 2)),
            range_response(4),
        ),
        # A transaction creates one revision however much it changes, and none if it changes nothing.
        (PUT_ABC, txn(put("a", "4"), put("d", "5")), txn_response(5, {}, {}), txn_response(6, {}, {})),
        (
            [*PUT_ABC, txn(put("a", "4"))],
            get("a"),
            range_response(5, kv("a", "4", 5, 2)),
            range_response(5, kv("a", "4", 5)),
        ),
        (PUT_ABC, txn(delete("a")), txn_response(5, {"Deleted": 1}), txn_response(4, {"Deleted": 1})),
        (PUT_ABC, txn(delete("z")), txn_response(4, {}), txn_response(5, {})),
        (
            [*PUT_ABC, txn(delete("a")), txn(put("a", "1"))],
            get("a"),
            range_response(6, kv("a", "1", 6)),
            range_response(6),
        ),
        (
            PUT_ABC,
            txn(put("a", "4"), {"Type": "range-operation", "Range": {"Start": "a"}}),
            txn_response(5, {}, {"KVs": [kv("a", "4", 5, 2)], "Count": 1}),
            txn_response(5, {}, {"KVs": [kv("a", "1", 2)], "Count": 1}),
        ),
        # A condition compares the version if it has one, else the mod revision. If it fails, the other branch runs.
        (
            PUT_ABC,
            txn(put("a", "4"), when=[{"Key": "a", "ExpectedRevision": 2}]),
            txn_response(5, {}),
            txn_response(4, failure=True),
        ),
        (
            PUT_ABC,
            txn(put("a", "4"), when=[{"Key": "a", "ExpectedRevision": 3}]),
            txn_response(4, failure=True),
            txn_response(5, {}),
        ),
        (PUT_ABC, txn(put("z", "4"), when=[{"Key": "z"}]), txn_response(5, {}), txn_response(4, failure=True)),
        (
            PUT_ABC,
            txn(put("a", "4"), when=[{"Key": "a", "ExpectedVersion": 1}]),
            txn_response(5, {}),
            txn_response(4, failure=True),
        ),
        (
            PUT_ABC,
            txn(put("a", "4"), when=[{"Key": "a"}], otherwise=[delete("a")]),
            txn_response(5, {"Deleted": 1}, failure=True),
            txn_response(5, {}),
        ),
        # Revoking a lease deletes its keys in one revision. A put without the lease detaches the key.
        ([GRANT, txn(put("a", "1", 7))], REVOKE, {"Revision": 3}, {"Revision": 2}),
        ([GRANT, txn(put("a", "1", 7)), txn(put("b", "1", 7)), REVOKE], get("a"), range_response(4), range_response(5)),
        (
            [GRANT, txn(put("a", "1", 7)), txn(put("a", "2")), REVOKE],
            get("a"),
            range_response(3, kv("a", "2", 3, 2)),
            range_response(4),
        ),
        ([GRANT, txn(put("a", "1", 7)), txn(delete("a"))], REVOKE, {"Revision": 3}, {"Revision": 4}),
        ([GRANT], REVOKE, {"Revision": 1}, {"Revision": 2}),
        ([GRANT, REVOKE], txn(put("a", "1", 7)), txn_response(1, {}), txn_response(2, {})),
        ([txn(put("a", "1"))], GRANT, {"Revision": 2}, {"Revision": 3}),
        ([("lease-grant", {}), txn(put("a", "1"))], ("lease-revoke", {}), {"Revision": 2}, {"Revision": 3}),
        # A revision cannot be compacted twice or in advance. The response to a defragmentation is not checked.
        (PUT_ABC, ("compact", {}), {}, {"ClientError": "mvcc: required revision has been compacted"}),
        (PUT_ABC, ("compact", {"Revision": 4}), {}, {"ClientError": "mvcc: required revision is a future revision"}),
        (PUT_ABC, ("compact", {"Revision": 5}), {"ClientError": "mvcc: required revision is a future revision"}, {}),
        (
            [*PUT_ABC, ("compact", {"Revision": 3})],
            ("compact", {"Revision": 3}),
            {"ClientError": "mvcc: required revision has been compacted"},
            {},
        ),
        (PUT_ABC, ("defragment", {}), {}, None),
        # Long values are recorded as their hash.
        (
            [txn(put("a", LONG_VALUE))],
            get("a"),
            range_response(2, {**kv("a", "", 2), "Value": {"Hash": 1659550429}}),
            range_response(2),
        ),
    ],
)
def test_step_accepts_the_right_response_and_rejects_the_wrong_one(
    before: list[Request], last_request: Request, right: Any, wrong: Any
) -> None:
    """The cases follow etcd's own model, and its separate check of reads at old revisions."""
    model = EtcdModel()
    state: Any = model.init
    for f, value in before:
        state = model.step(state, Op(process=0, f=f, value=value, invoked=0))
    f, value = last_request
    for response, is_legal in ((right, True), (wrong, False)):
        if response is not None:
            after = model.step(state, Op(process=0, f=f, value=value, type="ok", result=response, invoked=0))
            assert (after is not None) is is_legal, (state, response)


def history(*calls: tuple[Request, Any]) -> History:
    """Builds a sequential history of (request, response) pairs. The response None makes a request indeterminate."""
    operations = []
    for index, ((f, value), response) in enumerate(calls):
        op = Op(process=index, f=f, value=value, type="info", invoked=2 * index)
        if response is not None:
            op = msgspec.structs.replace(op, type="ok", result=response, returned=2 * index + 1)
        operations.append(op)
    return History(operations)


def test_a_revoked_lease_deletes_its_keys() -> None:
    leased = [(GRANT, {"Revision": 1}), (txn(put("a", "1", 7)), txn_response(2, {})), (REVOKE, {"Revision": 3})]
    assert check(history(*leased, (get("a"), range_response(3))), EtcdModel()).verdict == "valid"
    assert check(history(*leased, (get("a"), range_response(3, kv("a", "1", 2)))), EtcdModel()).verdict == "invalid"


def test_an_indeterminate_put_explains_a_skipped_revision() -> None:
    first, lost = (txn(put("a", "1")), txn_response(2, {})), (txn(put("a", "2")), None)
    later = (txn(put("b", "1")), txn_response(4, {}))
    assert check(history(first, lost, later), EtcdModel()).verdict == "valid"
    assert check(history(first, later), EtcdModel()).verdict == "invalid"
    assert (
        check(history(first, lost, later, (get("a"), range_response(4, kv("a", "1", 2)))), EtcdModel()).verdict
        == "invalid"
    )


def test_a_store_that_did_not_start_empty_is_unknown() -> None:
    verdict = check(
        history((txn(put("a", "1")), txn_response(900, {})), (get("a"), range_response(900, kv("a", "1", 900)))),
        EtcdModel(),
    )
    assert verdict.verdict == "unknown"
    assert verdict.warnings == [], "that one key was found has nothing to do with the value that it has"
    assert "the lowest revision in any response is 900: the store was not empty at the start" in verdict.reason


def test_register_models_check_the_single_key_requests() -> None:
    operations = [
        (txn(put("a", "1")), txn_response(2, {})),
        (get("a", End="b"), range_response(2)),
        (get("a"), range_response(2, kv("a", "1", 2))),
    ]
    stale = (get("a"), range_response(2))
    for name in ("register", "key-value"):
        assert check(history(*operations), make_model(name)).verdict == "valid"
        assert check(history(*operations, stale), make_model(name)).verdict == "invalid"
    with pytest.raises(HistoryError, match="leases delete keys, which only the model etcd can check, not register"):
        check(history((GRANT, {}), (REVOKE, {})), make_model("register"))
    assert to_register_operations(Op(process=0, f="write", invoked=0), "register") is None


@pytest.mark.parametrize(
    "steps, reason",
    [
        ([put("a", "1"), put("b", "2")], "it has several operations"),
        ([put("a", "1", lease=5)], "leases delete keys"),
        ([], "it has no operation"),
    ],
)
def test_register_model_names_the_reason_for_rejecting_a_transaction(steps, reason) -> None:
    with pytest.raises(HistoryError, match=reason):
        check(history((txn(*steps), txn_response(2, *({} for _ in steps)))), make_model("register"))


def test_a_failed_transaction_is_not_translated_as_its_success_branch() -> None:
    def failed_transaction(request: Request) -> Op:
        f, value = request
        return Op(process=0, invoked=0, f=f, value=value, type="ok", result=txn_response(2, failure=True))

    write = failed_transaction(txn(put("a", "1"), otherwise=[put("a", "2")]))
    with pytest.raises(HistoryError, match="only the model etcd can check"):
        to_register_operations(write, "register")
    read = failed_transaction(txn({"Type": "range-operation", "Range": {"Start": "a"}}))
    assert to_register_operations(read, "register") == []


def test_random_histories_agree_with_brute_force() -> None:
    """Compares the narrowed model and the search with a brute-force check of the plain model."""
    machine = atomic.MACHINES["etcd"]
    verdicts = set()
    for seed in seeds(600):
        rng = Random(seed)
        size = atomic.HistorySize(
            operations=rng.randint(2, 8), clients=rng.randint(1, 4), unanswered=rng.choice([0.0, 0.4])
        )
        operations = atomic.corrupt_responses(rng, atomic.generate_history(rng, machine, size), rng.choice([0, 1, 3]))
        expected = referee.is_linearizable(machine.model, operations)
        assert referee.is_linearizable(machine.model.narrowed(operations), operations) == expected, seed
        verdict = check(
            History(operations), machine.model, Budget(seconds=None, steps=1 << 18), workers=1, require_success=False
        ).verdict
        assert verdict in {"valid" if expected else "invalid", "unknown"}, seed
        verdicts.add(verdict)
    assert {"valid", "invalid"} <= verdicts


def test_long_values_are_compared_by_their_hash() -> None:
    assert hash_value_if_long({"Value": LONG_VALUE}) == hash_value_if_long({"Hash": 1659550429})
    assert hash_value_if_long({"Value": "x"}) == "x"
    assert EtcdModel().describe(EtcdState()) == "revision 1 with {}"
