"""The state machine without Raft: transactions, batches, and pages of scans against the plainest version of each."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as some

from splitbrain.raftnode import machine
from splitbrain.raftnode import sorted_store as data_module
from splitbrain.raftnode.machine import (
    KEY_VALUE,
    PAGE_BYTES,
    State,
    apply,
    execute_command,
    execute_query,
    holds,
    restored,
    saved_sessions,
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

# --- conditions -------------------------------------------------------------------------------------------------------------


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
def test_a_condition_on_a_value(compare: Compare, value: Any, expected: bool) -> None:  # noqa: FBT001
    assert holds(compare, True, value) is expected


@pytest.mark.parametrize(
    "how,expected", [("exists", False), ("absent", True), ("=", True), ("!=", False), ("<", False)]
)
def test_an_absent_key_has_the_value_null(how: str, expected: bool) -> None:  # noqa: FBT001
    """As in cas."""
    assert holds(Compare("k", how), False, None) is expected


# --- transactions and batches ------------------------------------------------------------------------------------------------


def holding(**items: Any) -> SortedStore:
    return SortedStore(items)


def test_a_transaction_does_what_its_conditions_choose() -> None:
    """`POST /txn` has comparisons, then and else: enough for the bank."""
    data = holding(a=100)
    move = Txn((Compare("a", ">=", 70),), (Put("a", 30), Put("b", 70), Get("b")), (Get("a"),))
    assert execute_command(data, move, 5) == Answer("ok", [True, [["ok", None], ["ok", None], ["ok", 70]]], 5)
    assert execute_command(data, move, 6) == Answer("ok", [False, [["ok", 30]]], 6)
    assert data == {"a": 30, "b": 70}


def test_all_conditions_must_hold_and_none_is_no_obstacle() -> None:
    data = holding(a=1)
    assert (
        execute_command(data, Txn((Compare("a", "=", 1), Compare("b", "exists")), (), (Put("c", 1),)), 1).value[0]
        is False
    )
    assert execute_command(data, Txn((), (Put("d", 1),)), 1).value[0] is True
    assert data == {"a": 1, "c": 1, "d": 1}


def test_a_transaction_that_cannot_be_done_leaves_everything_as_it_was() -> None:
    data = holding(a=1, l=["x"])
    steps = (Put("a", 2), Delete("l"), Put("new", 1), Put("a", 3), Append("l", "y"), Append("a", 1))
    assert execute_command(data, Txn((), steps), 5) == Answer("wrong-type", 5, 5)
    assert data == {"a": 1, "l": ["x"]}
    assert execute_query(data, Scan("", "", 9), 5).value == [[["a", 1], ["l", ["x"]]], False]


def test_a_batch_does_what_can_be_done() -> None:
    data = holding(a=1)
    steps = (Append("a", 1), Put("b", 2), Cas("b", 1, 3), Cas("b", 2, 3), Get("b"), Delete("b"), Delete("b"), Get("b"))
    codes = [["wrong-type", None], ["ok", None], ["cas-mismatch", 2], ["ok", None], ["ok", 3], ["ok", True]]
    assert execute_command(data, Batch(steps), 5) == Answer("ok", [*codes, ["ok", False], ["key-not-found", None]], 5)
    assert data == {"a": 1}


def test_a_repeat_of_a_transaction_is_answered_and_not_done_again() -> None:
    """Thesis 6.3."""
    state = State()
    apply(KEY_VALUE, state, Entry(1, Register()), 1, 9)
    entry = Entry(1, Txn((), (Append("l", 1),)), Identity("s1", 1))
    first = apply(KEY_VALUE, state, entry, 2, 9)
    assert apply(KEY_VALUE, state, entry, 3, 9) is first
    assert state.data == {"l": [1]}


@pytest.mark.parametrize("again", [Put("k", 2), Append("k", 1), Batch((Get("k"),)), Txn((), (Put("k", 1),))])
def test_another_request_under_the_same_sequence_is_told_so(again: Any) -> None:
    """It is not done, and does not get an answer that is not of its kind; after a restart from a snapshot neither."""
    state = State()
    apply(KEY_VALUE, state, Entry(1, Register()), 1, 9)
    first = apply(KEY_VALUE, state, Entry(1, Put("k", {"a": 1, "b": 2}), Identity("s1", 1)), 2, 9)
    for present in (state, restored(State(), dict(state.data), saved_sessions(state.sessions))):
        assert apply(KEY_VALUE, present, Entry(1, again, Identity("s1", 1)), 3, 9) == Answer("sequence-reused", None, 3)
        assert apply(KEY_VALUE, present, Entry(1, Put("k", {"b": 2, "a": 1}), Identity("s1", 1)), 4, 9) == first
        assert present.data == {"k": {"a": 1, "b": 2}}


@pytest.mark.parametrize("together", [Batch, partial(Txn, ())])
def test_a_short_entry_does_not_fill_the_memory(together: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every replica applies it, and again at each restart: so the values are looked at one by one, and no further than the limit."""
    monkeypatch.setattr(machine, "MAX_ANSWER_BYTES", 1000)
    data = holding(a="x" * 300, b=1)
    reads = (Get("a"),) * 3
    assert execute_command(data, together((Put("b", 2), *reads)), 5).code == "ok"
    assert execute_command(
        data, together((Put("b", 3), Delete("a"), Put("a", "y" * 300), *reads, Cas("a", 1, 2))), 6
    ) == Answer("answer-too-large", 6, 6)
    assert data == {"a": "x" * 300, "b": 2}


# --- keys in order ----------------------------------------------------------------------------------------------------------


KEYS = some.text(some.sampled_from("ab\x7f\u00e9\uffff\U00010000"), min_size=1, max_size=3)


@settings(deadline=None)
@given(some.data(), some.integers(1, 4))
def test_a_scan_finds_what_a_sorted_copy_has(data: some.DataObject, fresh: int) -> None:
    """Whatever was put and removed before, and however the keys lie in runs."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(data_module, "MAX_UNSORTED_KEYS", fresh)
        patch.setattr(data_module, "MAX_MERGED_RUN_KEYS", 4 * fresh)
        patch.setattr(data_module, "KEYS_PER_PURGE", 4)
        patch.setattr(data_module, "REMOVALS_PER_PURGE", 1)
        plain: dict[str, Any] = dict.fromkeys(data.draw(some.lists(KEYS, max_size=6)), 0)
        ours = SortedStore(plain)
        for number, (key, removed) in enumerate(data.draw(some.lists(some.tuples(KEYS, some.booleans()), max_size=60))):
            if removed:
                assert ours.remove(key) == (plain.pop(key, None) is not None)
            else:
                ours.put(key, number)
                plain[key] = number
        prefix, after = data.draw(some.one_of(some.just(""), KEYS)), data.draw(some.one_of(some.just(""), KEYS))
        expected = [[key, plain[key]] for key in sorted(plain) if key.startswith(prefix) and key > after]
        limit = data.draw(some.integers(1, 5))
        assert ours == plain
        assert execute_query(ours, Scan(prefix, after, limit), 7) == Answer(
            "ok", [expected[:limit], len(expected) > limit], 7
        )


def test_removed_keys_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(data_module, "MAX_UNSORTED_KEYS", 8)
    monkeypatch.setattr(data_module, "KEYS_PER_PURGE", 8)
    monkeypatch.setattr(data_module, "REMOVALS_PER_PURGE", 2)
    data = SortedStore()
    for number in range(10_000):
        data.put(f"k{number}", 1)
        data.remove(f"k{number}")
    kept = sum(map(len, (*data._runs, data._unsorted_keys)))
    assert kept <= 3 * data_module.MAX_UNSORTED_KEYS


def test_no_removal_looks_at_all_keys() -> None:
    """Many removed keys are forgotten a few at a time, and no scan has to pass over many."""
    data = SortedStore({f"k{number:05}": 1 for number in range(20_000)})
    for key in list(data)[:-1]:
        before = len(data._tombstones)
        assert data.remove(key)
        assert before - len(data._tombstones) <= data_module.KEYS_PER_PURGE
        assert len(data._tombstones) <= len(data) // 8 + data_module.MAX_UNSORTED_KEYS
    assert len(data._tombstones) <= data_module.MAX_UNSORTED_KEYS
    assert list(data.keys_from("", behind=False)) == ["k19999"]


def test_pages_follow_one_another_without_gap_or_overlap() -> None:
    data = SortedStore({f"k{number:03}": number for number in range(250)} | {"j": 0, "l": 0})
    seen: list[Any] = []
    after, more = "", True
    while more:
        items, more = execute_query(data, Scan("k", after, 100), 1).value
        seen += items
        after = items[-1][0]
    assert seen == [[f"k{number:03}", number] for number in range(250)]


def test_a_page_ends_before_it_is_too_big_but_has_one_item_at_least() -> None:
    value = "x" * (PAGE_BYTES * 2 // 3)
    data = holding(a=value, b=value, c="y" * 2 * PAGE_BYTES, d=1)
    assert [key for key, _ in execute_query(data, Scan("", "", 10), 1).value[0]] == ["a", "b"]
    items, more = execute_query(data, Scan("", "b", 10), 1).value
    assert ([key for key, _ in items], more) == (["c"], True)


def test_a_read_of_a_key() -> None:
    assert execute_query(holding(a=None), Read("a"), 3) == Answer("ok", None, 3)
    assert execute_query(holding(), Read("a"), 3) == Answer("key-not-found", None, 3)


@pytest.mark.parametrize("operation", [Put("a", 1), Append("l", 1), Delete("a"), Cas("a", 1, 2), Get("a")])
def test_in_a_batch_an_operation_does_what_it_does_alone(operation: Operation) -> None:
    alone, among = holding(a=1, l=[0]), holding(a=1, l=[0])
    answer = execute_command(alone, operation, 4)
    assert execute_command(among, Batch((operation,)), 4).value == [[answer.code, answer.value]]
    assert alone == among


def test_sessions_go_when_their_answers_keep_too_much_the_one_used_longest_ago_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The table of sessions is replicated and expires by a replicated rule; its memory is bounded."""
    monkeypatch.setattr(machine, "KEPT_BYTES", 250)
    state = State()
    for index in (1, 2, 3):
        apply(KEY_VALUE, state, Entry(1, Register()), index, 100)
    apply(KEY_VALUE, state, Entry(1, Put("long", "x" * 98)), 4, 100)
    for index, session in enumerate(("s2", "s1", "s3"), 5):
        refused = apply(KEY_VALUE, state, Entry(1, Cas("long", 0, 1), Identity(session, 1)), index, 100)
        assert refused.code == "cas-mismatch"
    assert list(state.sessions) == ["s1", "s3"]
    assert state.cached_answer_bytes == 200
    again = restored(State(), dict(state.data), saved_sessions(state.sessions))
    assert again == state, "a node that begins with a snapshot goes on in the same way"
    apply(KEY_VALUE, state, Entry(1, Put("k", 1), Identity("s1", 2)), 8, 100)
    assert state.cached_answer_bytes == 100
