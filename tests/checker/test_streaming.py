"""Tests that `Checker` agrees with `check`, reports a violation as early as possible, and bounds its memory."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any

import msgspec
import pytest

from splitbrain.checker import Budget, Checker, History, HistoryError, Model, Op, Verdict, check, make_model, streaming
from splitbrain.checker.models.base import needs_whole_history
from splitbrain.checker.models.catalog import MODELS
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.string_key_value import KeyValueStrings
from tests.support.checker import model_operations as families
from tests.support.checker import random_histories as simulate
from tests.support.sampling import scaled_count, seeds, tiered_params

Event = dict[str, Any]


def random_spans(rng: Random, count: int) -> list[tuple[int, int | None]]:
    """Returns the invocation and return positions of `count` overlapping operations. Some never return."""
    open_indices: list[int] = []
    spans: list[tuple[int, int | None]] = []
    for position in range(2 * count):
        if open_indices and (len(spans) == count or rng.random() < 0.5):
            index = open_indices.pop(rng.randrange(len(open_indices)))
            if rng.random() >= 0.15:
                spans[index] = (spans[index][0], position)
        else:
            open_indices.append(len(spans))
            spans.append((position, None))
    return spans


def to_events(ops: Sequence[Op], rng: Random) -> list[Event]:
    """Returns the events of operations. About half of the indeterminate operations get an `info` completion."""
    positioned: list[tuple[float, Event]] = []
    for op in ops:
        request = {"process": op.process, "f": op.f, "key": op.key, "value": op.value}
        positioned.append((op.invoked, {**request, "type": "invoke"}))
        if op.returned is not None:
            positioned.append((op.returned, {**request, "type": op.type, "value": op.result, "error": op.error}))
        elif rng.random() < 0.5:
            positioned.append((op.invoked + rng.randint(0, 20) + 0.5, {**request, "type": "info"}))
    return [event for _, event in sorted(positioned, key=lambda pair: pair[0])]


def call_events(process: int, f: str, argument: Any, result: Any) -> list[Event]:
    return [
        {"process": process, "type": "invoke", "f": f, "value": argument},
        {"process": process, "type": "ok", "f": f, "value": result},
    ]


def check_as_stream(model: Model, events: list[Event]) -> tuple[Verdict, Verdict | None]:
    """Returns the verdict of `finish`, and the violation that `feed` had reported before, if any."""
    checker = Checker(model, Budget(seconds=None))
    early = None
    for event in events:
        early = checker.feed(event)
    return checker.finish(), early


def events_until_violation(model: Model, events: list[Event]) -> list[Event]:
    """Returns the events that `Checker` consumes. Given more, `check` might report a later, more severe violation."""
    checker = Checker(model, Budget(seconds=None))
    for count, event in enumerate(events, 1):
        if checker.feed(event) is not None:
            return events[:count]
    return events


def impossible_op(verdict: Verdict) -> tuple[Any, ...] | None:
    """Returns the key, process and function of the verdict's first impossible operation."""
    if not verdict.first_impossible:
        return None
    return verdict.key, verdict.first_impossible["process"], verdict.first_impossible["f"]


@pytest.mark.parametrize(
    "model",
    [Register(), Mutex(), AppendList(), KeyValueStrings()],
    ids=lambda model: model.name or type(model).__name__,
)
def test_stream_agrees_with_check_on_the_verdict_and_the_first_impossible_operation(model: Model) -> None:
    counts = {"valid": 0, "invalid": 0, "unknown": 0, "early": 0}
    for seed in seeds(250):
        final, early = compare_stream_with_check(model, seed)
        counts[final.verdict] += 1
        counts["early"] += early is not None
    assert min(counts["valid"], counts["invalid"], counts["early"]) >= scaled_count(20)


def compare_stream_with_check(model: Model, seed: int) -> tuple[Verdict, Verdict | None]:
    """Asserts that both checkers agree on a random history, and returns the result of `check_as_stream`."""
    rng = Random(seed)
    events = to_events(simulate.small_history(rng, model), rng)
    events = [{**event, "i": index} for index, event in enumerate(events)]
    consumed = events_until_violation(model, events)
    expected = check(History.from_events(consumed), model, Budget(seconds=None), workers=1)
    final, early = check_as_stream(model, events)
    assert final.verdict == expected.verdict, seed
    assert impossible_op(final) == impossible_op(expected), seed
    assert final.operations == expected.operations or expected.verdict == "invalid"
    if early is not None:
        assert early.first_impossible is not None
        prefix = prefix_without_later_failures(consumed, early.first_impossible["return_index"])
        assert impossible_op(early) == impossible_op(check(History.from_events(prefix), model)), seed
    return final, early


def prefix_without_later_failures(events: list[Event], last_index: int) -> list[Event]:
    """Returns the events up to `last_index`, without the operations that fail later, and so have had no effect.

    Each process must have only one operation.
    """
    failing_processes = {event["process"] for event in events[last_index + 1 :] if event["type"] == "fail"}
    return [event for event in events[: last_index + 1] if event["process"] not in failing_processes]


def test_stream_agrees_with_check_when_a_cas_fails_after_its_value_was_read() -> None:
    final, _ = compare_stream_with_check(Register(), 188)
    assert "which was reported as failed" in final.explanation


@pytest.mark.parametrize("outcome, verdict", [("fail", "invalid"), ("ok", "valid"), ("info", "valid")])
def test_read_of_the_value_of_an_open_cas_is_a_violation_only_once_the_cas_fails(outcome: str, verdict: str) -> None:
    cas = {"process": 0, "f": "cas", "value": [None, 2]}
    events = [{**cas, "type": "invoke"}, *call_events(1, "read", None, 2), {**cas, "type": outcome}]
    final, early = check_as_stream(Register(), events[:-1])
    assert (final.verdict, early) == ("valid", None)
    final, _ = check_as_stream(Register(), events)
    assert final.verdict == check(History.from_events(events), Register()).verdict == verdict


@pytest.mark.parametrize("seed", tiered_params(range(8), gate=range(3)))
def test_long_history_with_many_clients_is_checked_online(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The limits are lowered so that the online sweep repeatedly forgets the operations that it no longer needs."""
    monkeypatch.setattr("splitbrain.checker.search.incremental_linearizability_search._RENUMBER_AFTER_OPS", 16)
    # This limits how long the sweep waits for an operation that never gets a completion.
    monkeypatch.setattr("splitbrain.checker.search.incremental_linearizability_search._MAX_WAITING_EVENTS", 50)
    history = simulate.register_history(
        Random(seed), operations=800, clients=6, unanswered=0.02, values=seed % 3 * 3, keys=2
    )
    stale_history = None
    if seed % 3 == 0:
        stale_history = simulate.plant_stale_read(Random(seed), history)
    events = to_events((stale_history or history).operations, Random(seed))
    final, early = check_as_stream(make_model("cas-register"), events)
    assert (early is not None) == (stale_history is not None)
    if stale_history:
        assert final.verdict == "invalid"
        assert impossible_op(final) == impossible_op(check(stale_history, make_model("cas-register")))
        assert final.core
    else:
        assert final.verdict == "valid"
        assert final.way == "online sweep"


@pytest.mark.parametrize("seed", seeds(8))
def test_list_with_many_clients_is_checked_by_the_chain_of_its_reads(seed: int) -> None:
    """A sweep would need k! states for k concurrent appends, whereas the chain of reads is a single state."""
    history = simulate.list_history(Random(seed), operations=400, clients=20, unanswered=0.05)
    model = make_model("append")
    final, early = check_as_stream(model, to_events(history.operations, Random(seed)))
    assert (final.verdict, final.way, early) == ("valid", "growing prefixes", None)
    ops = list(history.operations)
    read_indices = [index for index, op in enumerate(ops) if op.f == "read" and op.result and op.type == "ok"]
    middle = read_indices[len(read_indices) // 2]
    ops[middle] = msgspec.structs.replace(ops[middle], result=ops[middle].result[:-1])
    events = to_events(ops, Random(seed))
    expected = check(History.from_events(events), model)
    final, early = check_as_stream(model, events)
    assert final.verdict == expected.verdict
    assert impossible_op(final) == impossible_op(expected)


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("name", [name for name in families.SHAPES if not needs_whole_history(MODELS[name])])
def test_every_per_object_model_can_be_streamed(name: str) -> None:
    model = make_model(name)
    early_count = 0
    is_early_verdict_rare = name in {"queue", "unordered-queue", "stack"}
    for seed in range(60) if is_early_verdict_rare else seeds(60):
        rng = Random(seed)
        shapes: list[families.Shape] = []
        for number in range(rng.randint(1, 7)):
            shapes.append(families.random_shape(rng, name, number + 1, shapes))
        spans = random_spans(rng, len(shapes))
        events = to_events(simulate.build_operations(shapes, spans), rng)
        expected = check(
            History.from_events(events_until_violation(model, events)), model, Budget(seconds=None), workers=1
        )
        final, early = check_as_stream(model, events)
        assert final.verdict == expected.verdict, seed
        assert impossible_op(final) == impossible_op(expected), seed
        early_count += early is not None
    assert early_count >= scaled_count(1)


def test_function_aliases_are_resolved() -> None:
    alias = next((name for name, f in make_model("queue").aliases.items() if f == "dequeue"), None)
    assert alias is not None
    events = call_events(0, "enqueue", 1, None) + call_events(0, alias, None, 2)
    final, early = check_as_stream(make_model("queue"), events)
    assert early is not None
    assert final.verdict == "invalid"


def register_rounds(rounds: int) -> Iterator[Event]:
    """Yields a valid register history. Each round has three concurrent writes of new values, and then a read."""
    for number in range(rounds):
        for process in range(3):
            yield {"process": process, "type": "invoke", "f": "write", "value": 3 * number + process}
        for process in range(3):
            yield {"process": process, "type": "ok", "f": "write"}
        yield {"process": 0, "type": "invoke", "f": "read"}
        yield {"process": 0, "type": "ok", "f": "read", "value": 3 * number + number % 3}


@pytest.fixture(autouse=True)
def ignore_resident_size(monkeypatch: pytest.MonkeyPatch) -> None:
    """One new arena of Python's allocator, or tracemalloc's tables, would exceed the small budgets of these tests."""
    monkeypatch.setattr("splitbrain.checker.budget.read_resident_set_bytes", lambda: 0)


@pytest.mark.thorough
def test_memory_is_bounded_by_what_is_open() -> None:
    """Memory depends on the open operations and the unresolved window, not on the length of the history."""
    warm_up = Checker(make_model("register"), Budget(seconds=None, bytes=1_000_000))
    assert not any(map(warm_up.feed, register_rounds(400)))  # This loads compiled code, which must not count.
    checker = Checker(make_model("register"), Budget(seconds=None, bytes=1_000_000))
    peaks = []
    # Python keeps up to 2,000 freed tuples of each size for reuse, and tracemalloc counts those that it saw allocated.
    # A full collection frees them, so every interval starts with one.
    gc.collect()
    tracemalloc.start()
    try:
        for number, event in enumerate(register_rounds(3_000)):
            assert checker.feed(event) is None
            if number % 8_000 == 7_999:
                peaks.append(tracemalloc.get_traced_memory()[1])
                gc.collect()
                tracemalloc.reset_peak()
    finally:
        tracemalloc.stop()
    assert max(peaks) < 2_000_000
    assert peaks[2] < 1.1 * peaks[1]  # The first interval is lower, since the buffers are still filling up.
    assert (checker.finish().verdict, checker.lag) == ("valid", 0)


def test_violation_after_eviction_is_found_and_briefly_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("splitbrain.checker.search.incremental_linearizability_search._RENUMBER_AFTER_OPS", 16)
    checker = Checker(make_model("register"), Budget(seconds=None, bytes=400_000))
    for event in register_rounds(600):
        assert checker.feed(event) is None
    checker.feed({"process": 9, "type": "invoke", "f": "read"})
    early = checker.feed({"process": 9, "type": "ok", "f": "read", "value": -1})
    assert early is not None
    final = checker.finish()
    assert final.verdict == "invalid"
    assert final.explanation == "read by process 9 fits no order of the operations before it; possible states: 1799"
    assert final.first_impossible is not None
    assert final.first_impossible["result"] == -1


def test_cost_per_event_does_not_grow_with_the_number_of_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cost is the number of attribute accesses on objects, including those for eviction and for `lag`."""
    access_count = 0

    class CountingObject(streaming._StreamedObject):
        def __getattribute__(self, name: str) -> Any:
            nonlocal access_count
            access_count += 1
            return super().__getattribute__(name)

    monkeypatch.setattr(streaming, "_StreamedObject", CountingObject)
    costs = []
    for keys in (200, 800):
        checker = Checker(make_model("register"), Budget(seconds=None, bytes=200_000))
        access_count = 0
        for key in range(keys):
            for event_type in ("invoke", "ok"):
                assert checker.feed({"process": 0, "type": event_type, "f": "write", "key": key, "value": 1}) is None
                assert (checker.lag, checker.operations) == (int(event_type == "invoke"), key + 1)
        costs.append(access_count / keys)
    assert costs[1] < 1.5 * costs[0]


def test_violation_is_reported_at_the_event_that_proves_it_and_is_final() -> None:
    """`feed` returns None until then, because "valid so far" is not a verdict."""
    checker = Checker(make_model("register"))
    feed_results = []
    for event in [
        {"process": 0, "type": "invoke", "f": "write", "key": "k", "value": 1},
        {"process": 0, "type": "ok", "f": "write", "key": "k"},
        {"process": "nemesis", "type": "info", "f": "cut"},
        {"process": 1, "type": "invoke", "f": "read", "key": "k"},
        {"process": 1, "type": "ok", "f": "read", "key": "k", "value": None},
        {"process": 2, "type": "invoke", "f": "read", "key": "other"},
    ]:
        early = checker.feed(event)
        feed_results.append(early and early.verdict)
    assert feed_results == [None, None, None, None, "invalid", "invalid"]
    final = checker.finish()
    assert "1" in final.explanation
    assert [op["f"] for op in final.core] == ["write", "read"]


def test_object_that_cannot_be_checked_online_is_checked_by_finish(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A duplicate append or an oversized frontier stops the online check. Without stored operations, it is unknown."""
    monkeypatch.setattr(streaming, "_MAX_FRONTIER_SIZE", 1)
    for seed in seeds(200):
        rng = Random(seed)
        model = (AppendList(), Register())[seed % 2]
        events = to_events(simulate.small_history(rng, model), rng)
        if isinstance(model, AppendList):
            events += call_events(90, "append", 1, 1) + call_events(91, "append", 1, 1)
        expected = check(History.from_events(events), model, workers=1)
        final, _ = check_as_stream(model, events)
        assert final.verdict == expected.verdict, seed
    checker = Checker(Register(), Budget(bytes=1000))
    for event in to_events(simulate.register_history(Random(1), operations=60, clients=5).operations, Random(1)):
        checker.feed(event)
    final = checker.finish()
    assert final.verdict == "unknown"
    assert "its history was not kept" in final.reason


class UniqueWrites(Model):
    """A model that checks whole histories: no value may be written twice."""

    name, functions = "whole", frozenset({"write"})

    def judge(self, history: History, meter: Any) -> Verdict | None:
        values = [op.value for op in history]
        if len(set(values)) < len(values):
            return Verdict(verdict="invalid", operations=len(values))
        return Verdict(verdict="valid", operations=len(values))


def test_whole_history_model_is_checked_periodically() -> None:
    checker = Checker(UniqueWrites())
    early = None
    for number in range(600):
        for event_type in ("invoke", "ok"):
            early = checker.feed(
                {"process": 0, "type": event_type, "f": "write", "key": number % 3, "value": number % 250}
            )
    assert early is not None
    assert (early.verdict, checker.finish().verdict) == ("invalid", "invalid")


def transaction_request(micro_ops: list[Any]) -> list[Any]:
    """Returns a transaction as it is invoked, which is without the results of its reads."""
    return [[f, key, None if f == "r" else value] for f, key, value in micro_ops]


def concurrent_transactions(*transactions: list[Any]) -> list[Event]:
    invocations, completions = [], []
    for process, micro_ops in enumerate(transactions):
        invocation, completion = call_events(process, "txn", transaction_request(micro_ops), micro_ops)
        invocations.append(invocation)
        completions.append(completion)
    return invocations + completions


def bank_reads(final_balances: dict[int, int]) -> list[Event]:
    return call_events(0, "read", None, {0: 10, 1: 0}) + call_events(0, "read", None, final_balances)


REGISTER_TRANSACTIONS = (
    concurrent_transactions([["w", 1, 1], ["r", 1, 1]]),
    concurrent_transactions([["w", 1, 1], ["r", 1, 2]]),
)
LONG_FORK_WRITES = ([["w", 0, 1]], [["w", 1, 1]])
VALID_AND_INVALID_HISTORIES = {
    "list-append": (
        concurrent_transactions([["append", 1, 1], ["r", 1, [1]]]),
        concurrent_transactions([["append", 1, 1], ["r", 1, [2, 1]]]),
    ),
    "rw-register": REGISTER_TRANSACTIONS,
    "txn": REGISTER_TRANSACTIONS,
    "long-fork": (
        concurrent_transactions(*LONG_FORK_WRITES, [["r", 0, 1], ["r", 1, 1]], [["r", 0, 1], ["r", 1, 1]]),
        concurrent_transactions(*LONG_FORK_WRITES, [["r", 0, 1], ["r", 1, None]], [["r", 0, None], ["r", 1, 1]]),
    ),
    "bank": (bank_reads({0: 10, 1: 0}), bank_reads({0: 10, 1: 5})),
}


@pytest.mark.parametrize("name", VALID_AND_INVALID_HISTORIES)
def test_whole_history_model_gives_the_same_verdict_as_check(name: str) -> None:
    verdicts = []
    for events in VALID_AND_INVALID_HISTORIES[name]:
        final, _ = check_as_stream(make_model(name), events)
        expected = check(History.from_events(events), make_model(name))
        for verdict in (final, expected):
            verdict.seconds = verdict.explanation_seconds = 0.0
        assert final.verdict == expected.verdict
        assert final.operations == expected.operations
        assert final.anomalies == expected.anomalies
        assert final.consistency == expected.consistency
        verdicts.append(final.verdict)
    assert verdicts == ["valid", "invalid"]


def test_feed_rejects_malformed_events_and_unknown_functions() -> None:
    checker = Checker(make_model("register"))
    with pytest.raises(HistoryError, match="line 3: ok of process 0 completes nothing"):
        checker.feed({"process": 0, "type": "ok", "f": "write"}, 3)
    with pytest.raises(HistoryError, match="does not know the function 'fly'"):
        checker.feed({"process": 0, "type": "invoke", "f": "fly"}, 4)
