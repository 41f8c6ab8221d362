"""Tests the state machine without Raft: conditions, transactions, batches, scans and sessions."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.raftnode import machine, sorted_store
from splitbrain.raftnode.machine import (
    KEY_VALUE,
    PAGE_BYTES,
    State,
    apply,
    execute_command,
    execute_query,
    key_satisfies_txn_condition,
    restore_state,
    save_sessions,
)
from splitbrain.raftnode.messages import (
    Answer,
    Append,
    Batch,
    Cas,
    Compare,
    Delete,
    Entry,
    Get,
    Identity,
    Operation,
    Put,
    Read,
    Register,
    Scan,
    Txn,
)
from splitbrain.raftnode.sorted_store import SortedStore

# --- conditions -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "compare,value,expected",
    [
        (Compare("k", "=", [1, {"a": None}]), [1, {"a": None}], True),
        (Compare("k", "=", 1), True, False),
        (Compare("k", "=", 1), 1.0, False),
        (Compare("k", "!=", 1), 1.0, True),
        (Compare("k", "<", 2), 1.5, True),
        (Compare("k", "<", 2), 2, False),
        (Compare("k", "<=", 2), 2, True),
        (Compare("k", ">", 2**63), 2**63 + 1, True),
        (Compare("k", ">=", "a"), "b", True),
        (Compare("k", "<", 2), "1", False),
        (Compare("k", ">=", 2), "1", False),
        (Compare("k", "<", True), 0, False),
        (Compare("k", ">=", None), None, False),
        (Compare("k", "exists"), None, True),
        (Compare("k", "absent"), None, False),
    ],
)
def test_condition_on_an_existing_key(compare: Compare, value: Any, expected: bool) -> None:  # noqa: FBT001
    assert key_satisfies_txn_condition(compare, True, value) is expected


@pytest.mark.parametrize(
    "operator,expected", [("exists", False), ("absent", True), ("=", True), ("!=", False), ("<", False)]
)
def test_an_absent_key_has_the_value_null(operator: str, expected: bool) -> None:  # noqa: FBT001
    """Compare-and-set treats a missing key in the same way."""
    assert key_satisfies_txn_condition(Compare("k", operator), False, None) is expected


# --- transactions and batches -----------------------------------------------------------------------------------------


def make_store(**items: Any) -> SortedStore:
    return SortedStore(items)


def test_transaction_runs_the_branch_that_its_conditions_select() -> None:
    """Conditions and two branches are enough for a bank transfer."""
    data = make_store(a=100)
    move = Txn((Compare("a", ">=", 70),), (Put("a", 30), Put("b", 70), Get("b")), (Get("a"),))
    assert execute_command(data, move, 5) == Answer("ok", [True, [["ok", None], ["ok", None], ["ok", 70]]], 5)
    assert execute_command(data, move, 6) == Answer("ok", [False, [["ok", 30]]], 6)
    assert data == {"a": 30, "b": 70}


def test_transaction_needs_all_conditions_and_succeeds_without_any() -> None:
    data = make_store(a=1)
    assert (
        execute_command(data, Txn((Compare("a", "=", 1), Compare("b", "exists")), (), (Put("c", 1),)), 1).value[0]
        is False
    )
    assert execute_command(data, Txn((), (Put("d", 1),)), 1).value[0] is True
    assert data == {"a": 1, "c": 1, "d": 1}


def test_failed_transaction_is_rolled_back() -> None:
    data = make_store(a=1, l=["x"])
    steps = (Put("a", 2), Delete("l"), Put("new", 1), Put("a", 3), Append("l", "y"), Append("a", 1))
    assert execute_command(data, Txn((), steps), 5) == Answer("wrong-type", 5, 5)
    assert data == {"a": 1, "l": ["x"]}
    assert execute_query(data, Scan("", "", 9), 5).value == [[["a", 1], ["l", ["x"]]], False]


def test_batch_continues_after_a_failed_operation() -> None:
    data = make_store(a=1)
    steps = (Append("a", 1), Put("b", 2), Cas("b", 1, 3), Cas("b", 2, 3), Get("b"), Delete("b"), Delete("b"), Get("b"))
    codes = [["wrong-type", None], ["ok", None], ["cas-mismatch", 2], ["ok", None], ["ok", 3], ["ok", True]]
    assert execute_command(data, Batch(steps), 5) == Answer("ok", [*codes, ["ok", False], ["key-not-found", None]], 5)
    assert data == {"a": 1}


def test_retried_transaction_gets_the_cached_answer() -> None:
    """Thesis 6.3."""
    state = State()
    apply(KEY_VALUE, state, Entry(1, Register()), 1, 9)
    entry = Entry(1, Txn((), (Append("l", 1),)), Identity("s1", 1))
    first = apply(KEY_VALUE, state, entry, 2, 9)
    assert apply(KEY_VALUE, state, entry, 3, 9) is first
    assert state.data == {"l": [1]}


@pytest.mark.parametrize("other_command", [Put("k", 2), Append("k", 1), Batch((Get("k"),)), Txn((), (Put("k", 1),))])
def test_other_command_with_the_same_sequence_is_rejected(other_command: Any) -> None:
    """The command is not applied and does not get the cached answer, even after a restart from a snapshot."""
    state = State()
    apply(KEY_VALUE, state, Entry(1, Register()), 1, 9)
    first = apply(KEY_VALUE, state, Entry(1, Put("k", {"a": 1, "b": 2}), Identity("s1", 1)), 2, 9)
    for replica in (state, restore_state(State(), dict(state.data), save_sessions(state.sessions))):
        assert apply(KEY_VALUE, replica, Entry(1, other_command, Identity("s1", 1)), 3, 9) == Answer(
            "sequence-reused", None, 3
        )
        assert apply(KEY_VALUE, replica, Entry(1, Put("k", {"b": 2, "a": 1}), Identity("s1", 1)), 4, 9) == first
        assert replica.data == {"k": {"a": 1, "b": 2}}


@pytest.mark.parametrize("make_command", [Batch, partial(Txn, ())])
def test_entry_with_too_large_results_is_rolled_back(make_command: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every replica applies the entry, also at each restart, so results are measured one by one up to the limit."""
    monkeypatch.setattr(machine, "MAX_ANSWER_BYTES", 1000)
    data = make_store(a="x" * 300, b=1)
    reads = (Get("a"),) * 3
    assert execute_command(data, make_command((Put("b", 2), *reads)), 5).code == "ok"
    assert execute_command(
        data, make_command((Put("b", 3), Delete("a"), Put("a", "y" * 300), *reads, Cas("a", 1, 2))), 6
    ) == Answer("answer-too-large", 6, 6)
    assert data == {"a": "x" * 300, "b": 2}


# --- keys in order ----------------------------------------------------------------------------------------------------


KEYS = st.text(st.sampled_from("ab\x7f\u00e9\uffff\U00010000"), min_size=1, max_size=3)


@settings(deadline=None)
@given(st.data(), st.integers(1, 4))
def test_scan_matches_a_sorted_dict(data: st.DataObject, max_unsorted: int) -> None:
    """The result must not depend on earlier puts and removals, or on how the store has split the keys into runs."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_store, "MAX_UNSORTED_KEYS", max_unsorted)
        patch.setattr(sorted_store, "MAX_MERGED_RUN_KEYS", 4 * max_unsorted)
        patch.setattr(sorted_store, "KEYS_PER_PURGE", 4)
        patch.setattr(sorted_store, "REMOVALS_PER_PURGE", 1)
        plain: dict[str, Any] = dict.fromkeys(data.draw(st.lists(KEYS, max_size=6)), 0)
        store = SortedStore(plain)
        for number, (key, removed) in enumerate(data.draw(st.lists(st.tuples(KEYS, st.booleans()), max_size=60))):
            if removed:
                assert store.remove(key) == (plain.pop(key, None) is not None)
            else:
                store.put(key, number)
                plain[key] = number
        prefix, after = data.draw(st.one_of(st.just(""), KEYS)), data.draw(st.one_of(st.just(""), KEYS))
        expected = [[key, plain[key]] for key in sorted(plain) if key.startswith(prefix) and key > after]
        limit = data.draw(st.integers(1, 5))
        assert store == plain
        assert execute_query(store, Scan(prefix, after, limit), 7) == Answer(
            "ok", [expected[:limit], len(expected) > limit], 7
        )


def test_removed_keys_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_store, "MAX_UNSORTED_KEYS", 8)
    monkeypatch.setattr(sorted_store, "KEYS_PER_PURGE", 8)
    monkeypatch.setattr(sorted_store, "REMOVALS_PER_PURGE", 2)
    data = SortedStore()
    for number in range(10_000):
        data.put(f"k{number}", 1)
        data.remove(f"k{number}")
    stored_keys = sum(map(len, (*data._runs, data._unsorted_keys)))
    assert stored_keys <= 3 * sorted_store.MAX_UNSORTED_KEYS


def test_removal_purges_a_bounded_number_of_tombstones() -> None:
    """Tombstones are purged a few at a time, and no scan has to skip many of them."""
    data = SortedStore({f"k{number:05}": 1 for number in range(20_000)})
    for key in list(data)[:-1]:
        before = len(data._tombstones)
        assert data.remove(key)
        assert before - len(data._tombstones) <= sorted_store.KEYS_PER_PURGE
        assert len(data._tombstones) <= len(data) // 8 + sorted_store.MAX_UNSORTED_KEYS
    assert len(data._tombstones) <= sorted_store.MAX_UNSORTED_KEYS
    assert list(data.keys_from("", behind=False)) == ["k19999"]


def test_pages_follow_one_another_without_gap_or_overlap() -> None:
    data = SortedStore({f"k{number:03}": number for number in range(250)} | {"j": 0, "l": 0})
    all_items: list[Any] = []
    after, more = "", True
    while more:
        items, more = execute_query(data, Scan("k", after, 100), 1).value
        all_items += items
        after = items[-1][0]
    assert all_items == [[f"k{number:03}", number] for number in range(250)]


def test_page_is_limited_in_size_but_has_at_least_one_item() -> None:
    value = "x" * (PAGE_BYTES * 2 // 3)
    data = make_store(a=value, b=value, c="y" * 2 * PAGE_BYTES, d=1)
    assert [key for key, _ in execute_query(data, Scan("", "", 10), 1).value[0]] == ["a", "b"]
    items, more = execute_query(data, Scan("", "b", 10), 1).value
    assert ([key for key, _ in items], more) == (["c"], True)


def test_read_distinguishes_null_from_a_missing_key() -> None:
    assert execute_query(make_store(a=None), Read("a"), 3) == Answer("ok", None, 3)
    assert execute_query(make_store(), Read("a"), 3) == Answer("key-not-found", None, 3)


@pytest.mark.parametrize("operation", [Put("a", 1), Append("l", 1), Delete("a"), Cas("a", 1, 2), Get("a")])
def test_operation_behaves_the_same_in_a_batch_and_alone(operation: Operation) -> None:
    alone, in_batch = make_store(a=1, l=[0]), make_store(a=1, l=[0])
    answer = execute_command(alone, operation, 4)
    assert execute_command(in_batch, Batch((operation,)), 4).value == [[answer.code, answer.value]]
    assert alone == in_batch


def test_least_recently_used_sessions_expire_when_cached_answers_are_too_large(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The session table has bounded memory, and all replicas expire sessions by the same rule."""
    monkeypatch.setattr(machine, "MAX_CACHED_BYTES", 250)
    state = State()
    for index in (1, 2, 3):
        apply(KEY_VALUE, state, Entry(1, Register()), index, 100)
    apply(KEY_VALUE, state, Entry(1, Put("long", "x" * 98)), 4, 100)
    for index, session in enumerate(("s2", "s1", "s3"), 5):
        answer = apply(KEY_VALUE, state, Entry(1, Cas("long", 0, 1), Identity(session, 1)), index, 100)
        assert answer.code == "cas-mismatch"
    assert list(state.sessions) == ["s1", "s3"]
    assert state.cached_answer_bytes == 200
    restored = restore_state(State(), dict(state.data), save_sessions(state.sessions))
    assert restored == state, "a node that starts from a snapshot has the same state"
    apply(KEY_VALUE, state, Entry(1, Put("k", 1), Identity("s1", 2)), 8, 100)
    assert state.cached_answer_bytes == 100
