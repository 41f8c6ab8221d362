"""A history that is checked while it grows: the same verdict as of the whole, at the first impossible event, in little memory."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any

import families
import pytest
import simulate
from share import seeds, some

from splitbrain.checker import Budget, Checker, History, HistoryError, Model, Op, Verdict, check, make_model, streaming
from splitbrain.checker.models.base import needs_whole_history
from splitbrain.checker.models.catalog import MODELS
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.strings import KeyValueStrings


def _spans(draw: Random, count: int) -> list[tuple[int, int | None]]:
    """Random places for so many operations of clients that overlap."""
    places = list(range(2 * count))
    opened: list[int] = []
    found: dict[int, tuple[int, int | None]] = {}
    for place in places:
        if opened and (len(found) == count or draw.random() < 0.5):
            number = opened.pop(draw.randrange(len(opened)))
            found[number] = (found[number][0], None if draw.random() < 0.15 else place)
        else:
            opened.append(len(found))
            found[len(found)] = (place, None)
    return [found[number] for number in range(count)]


def events_of(ops: Sequence[Op], draw: Random) -> list[dict[str, Any]]:
    """The events of operations; of those that never returned some say so at some time, the others never."""
    found: list[tuple[float, dict[str, Any]]] = []
    for op in ops:
        asked = {"process": op.process, "f": op.f, "key": op.key, "value": op.value}
        found.append((op.invoked, {**asked, "type": "invoke"}))
        if op.returned is not None:
            found.append((op.returned, {**asked, "type": op.type, "value": op.result, "error": op.error}))
        elif draw.random() < 0.5:
            found.append((op.invoked + draw.randint(0, 20) + 0.5, {**asked, "type": "info"}))
    return [event for _, event in sorted(found, key=lambda each: each[0])]


def streamed(model: Model, events: list[dict[str, Any]]) -> tuple[Verdict, Verdict | None]:
    """The verdict in the end, and the one that was proved before."""
    checker = Checker(model, Budget(seconds=None))
    early = None
    for event in events:
        early = checker.feed(event)
    return checker.finish(), early


def known_by(model: Model, events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The events by which a violation was proved, or all: what comes later may be worse."""
    checker = Checker(model, Budget(seconds=None))
    proved = (place for place, event in enumerate(events, 1) if checker.feed(event) is not None)
    return events[: next(proved, None)]


def impossible(verdict: Verdict) -> Any:
    return verdict.first_impossible and (
        verdict.key,
        verdict.first_impossible["process"],
        verdict.first_impossible["f"],
    )


@pytest.mark.parametrize(
    "model",
    [Register(), Mutex(), AppendList(), KeyValueStrings()],
    ids=lambda model: model.name or type(model).__name__,
)
def test_a_stream_ends_with_the_verdict_of_the_whole_at_the_same_first_impossible_event(model: Model) -> None:
    """Task: "same verdict on thousands of seeded random histories, also invalid at the same first impossible event"."""
    seen = {"valid": 0, "invalid": 0, "early": 0}
    for seed in seeds(250):
        draw = Random(seed)
        events = [
            {**event, "i": place} for place, event in enumerate(events_of(simulate.small_history(draw, model), draw))
        ]
        whole = check(History.from_events(known_by(model, events)), model, Budget(seconds=None), workers=1)
        told, early = streamed(model, events)
        assert told.verdict == whole.verdict, seed
        assert impossible(told) == impossible(whole), seed
        assert told.operations == whole.operations or whole.verdict == "invalid"
        if early is not None:
            assert early.first_impossible is not None
            by_then = events[: early.first_impossible["return_index"] + 1]
            assert impossible(early) == impossible(check(History.from_events(by_then), model)), seed
            seen["early"] += 1
        seen[whole.verdict] += 1
    assert min(seen.values()) >= some(20)


@pytest.mark.parametrize("seed", range(8))
def test_long_histories_of_many_clients_and_keys(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Past the places where what is no longer needed is forgotten."""
    monkeypatch.setattr("splitbrain.checker.search.online._FORGET_AFTER", 16)
    monkeypatch.setattr(
        "splitbrain.checker.search.online._PATIENCE", 50
    )  # of operations that never say that they are unanswered
    history = simulate.register_history(
        Random(seed), operations=800, clients=6, unanswered=0.02, values=seed % 3 * 3, keys=2
    )
    stale = simulate.plant_stale_read(Random(seed), history) if seed % 3 == 0 else None
    events = events_of((stale or history).operations, Random(seed))
    told, early = streamed(make_model("cas-register"), events)
    assert told.verdict == ("invalid" if stale else "valid")
    assert (early is not None) == (stale is not None)
    if stale:
        assert impossible(told) == impossible(check(stale, make_model("cas-register")))
        assert told.core
    else:
        assert told.way == "online sweep"


@pytest.mark.parametrize("seed", range(8))
def test_lists_of_many_clients_stream_by_the_chain_of_their_reads(seed: int) -> None:
    """There are k! states of k concurrent appends; the chain has one."""
    history = simulate.list_history(Random(seed), operations=400, clients=20, unanswered=0.05)
    model = make_model("append")
    told, early = streamed(model, events_of(history.operations, Random(seed)))
    assert (told.verdict, told.way, early) == ("valid", "growing prefixes", None)
    reads = [number for number, op in enumerate(history.operations) if op.f == "read" and op.result and op.type == "ok"]
    ops = list(history.operations)
    number = reads[len(reads) // 2]
    ops[number] = Op(
        **{name: getattr(ops[number], name) for name in ops[number].__struct_fields__}
        | {"result": ops[number].result[:-1]}
    )
    events = events_of(ops, Random(seed))
    whole = check(History.from_events(events), model)
    told, early = streamed(model, events)
    assert told.verdict == whole.verdict
    assert impossible(told) == impossible(whole)


@pytest.mark.parametrize("name", [name for name in families.SHAPES if not needs_whole_history(MODELS[name])])
def test_every_model_of_single_objects_is_followed(name: str) -> None:
    model = make_model(name)
    proved = 0
    for seed in range(60):
        draw = Random(seed)
        shapes: list[families.Shape] = []
        for number in range(draw.randint(1, 7)):
            shapes.append(families.random_shape(draw, name, number + 1, shapes))
        spans = _spans(draw, len(shapes))
        events = events_of(simulate.build_operations(shapes, spans), draw)
        whole = check(History.from_events(known_by(model, events)), model, Budget(seconds=None), workers=1)
        told, early = streamed(model, events)
        assert told.verdict == whole.verdict, seed
        assert impossible(told) == impossible(whole), seed
        proved += early is not None
    assert proved >= some(1)


def test_other_names_of_functions_are_understood() -> None:
    events = [
        {"process": 0, "type": kind, "f": f, "value": value}
        for f, asked, answer in (("enqueue", 1, None), ("dequeue", None, 2))
        for kind, value in (("invoke", asked), ("ok", answer))
    ]
    alias = next((other for other, own in make_model("queue").aliases.items() if own == "dequeue"), None)
    assert alias is not None
    renamed = [{**event, "f": "enqueue" if "enq" in str(event["f"]) else alias} for event in events]
    told, early = streamed(make_model("queue"), renamed)
    assert early is not None
    assert told.verdict == "invalid"


def endless(operations: int) -> Iterator[dict[str, Any]]:
    """Three clients that write and read one register, one value after the other."""
    for number in range(operations):
        for process in range(3):
            yield {"process": process, "type": "invoke", "f": "write", "value": 3 * number + process}
        for process in range(3):
            yield {"process": process, "type": "ok", "f": "write"}
        yield {"process": 0, "type": "invoke", "f": "read"}
        yield {"process": 0, "type": "ok", "f": "read", "value": 3 * number + number % 3}


@pytest.mark.thorough("checker")
def test_memory_is_bounded_by_what_is_open(monkeypatch: pytest.MonkeyPatch) -> None:
    """Memory is bounded by the open operations and the window that is not resolved yet."""
    monkeypatch.setattr("splitbrain.checker.budget.resident", lambda: 0)  # It would include tracemalloc's own tables.
    first = Checker(make_model("register"), Budget(seconds=None, bytes=1_000_000))
    assert not any(map(first.feed, endless(400)))  # what is loaded once, such as compiled loops, is no part of this
    checker = Checker(make_model("register"), Budget(seconds=None, bytes=1_000_000))
    peaks = []
    tracemalloc.start()
    try:
        for number, event in enumerate(endless(3_000)):
            assert checker.feed(event) is None
            if number % 8_000 == 7_999:
                peaks.append(tracemalloc.get_traced_memory()[1])
                tracemalloc.reset_peak()
    finally:
        tracemalloc.stop()
    assert max(peaks) < 2_000_000
    assert peaks[-1] < 1.2 * peaks[0]
    assert (checker.finish().verdict, checker.lag) == ("valid", 0)


def test_what_was_not_kept_is_still_judged_and_told_in_fewer_words(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("splitbrain.checker.search.online._FORGET_AFTER", 16)
    checker = Checker(make_model("register"), Budget(seconds=None, bytes=400_000))
    for event in endless(600):
        assert checker.feed(event) is None
    checker.feed({"process": 9, "type": "invoke", "f": "read"})
    early = checker.feed({"process": 9, "type": "ok", "f": "read", "value": -1})
    assert early is not None
    told = checker.finish()
    assert told.verdict == "invalid"
    assert told.explanation == "read by process 9 fits no order of the operations before it; possible was 1799"
    assert told.first_impossible is not None
    assert told.first_impossible["result"] == -1


def test_an_event_costs_the_same_however_many_keys_there_are(monkeypatch: pytest.MonkeyPatch) -> None:
    """Counted are looks at objects, while histories are dropped and somebody watches how far the checker is."""
    looks = 0

    class Counted(streaming._Followed):
        def __getattribute__(self, name: str) -> Any:
            nonlocal looks
            looks += 1
            return super().__getattribute__(name)

    monkeypatch.setattr(streaming, "_Followed", Counted)
    costs = []
    for keys in (200, 800):
        checker, looks = Checker(make_model("register"), Budget(seconds=None, bytes=200_000)), 0
        for key in range(keys):
            for kind in ("invoke", "ok"):
                assert checker.feed({"process": 0, "type": kind, "f": "write", "key": key, "value": 1}) is None
                assert (checker.lag, checker.operations) == (int(kind == "invoke"), key + 1)
        costs.append(looks / keys)
    assert costs[1] < 1.5 * costs[0]


def test_invalid_is_final_and_comes_with_the_event_that_proves_it() -> None:
    """The verdict comes as soon as it is decided; "valid so far" is not a verdict."""
    checker = Checker(make_model("register"))
    proved = []
    for event in [
        {"process": 0, "type": "invoke", "f": "write", "key": "k", "value": 1},
        {"process": 0, "type": "ok", "f": "write", "key": "k"},
        {"process": "nemesis", "type": "info", "f": "cut"},
        {"process": 1, "type": "invoke", "f": "read", "key": "k"},
        {"process": 1, "type": "ok", "f": "read", "key": "k", "value": None},
        {"process": 2, "type": "invoke", "f": "read", "key": "other"},
    ]:
        verdict = checker.feed(event)
        proved.append(verdict.verdict if verdict else None)
    assert proved == [None, None, None, None, "invalid", "invalid"]
    told = checker.finish()
    assert "1" in told.explanation
    assert [op["f"] for op in told.core] == ["write", "read"]


def test_a_list_that_is_appended_to_twice_and_a_frontier_that_outgrows_its_limit_are_checked_in_the_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Task: "the key is unresolved and finish() falls back to the batch check of that key's kept history, else unknown"."""
    monkeypatch.setattr(streaming, "_WIDEST", 1)
    for seed in seeds(200):
        draw = Random(seed)
        model = Register() if seed % 2 else AppendList()
        events = events_of(simulate.small_history(draw, model), draw)
        if not seed % 2:
            again = [
                {"process": 90 + n, "type": kind, "f": "append", "value": 1}
                for n in (0, 1)
                for kind in ("invoke", "ok")
            ]
            events += again
        whole = check(History.from_events(events), model, workers=1)
        told, _ = streamed(model, events)
        assert told.verdict == whole.verdict, seed
    checker = Checker(Register(), Budget(bytes=1000))
    for event in events_of(simulate.register_history(Random(1), operations=60, clients=5).operations, Random(1)):
        checker.feed(event)
    told = checker.finish()
    assert told.verdict == "unknown"
    assert "its history was not kept" in told.reason


class Whole(Model):
    """Judges whole histories: no two writes may write the same."""

    name, functions = "whole", frozenset({"write"})

    def judge(self, history: History, meter: Any) -> Verdict | None:
        values = [op.value for op in history]
        return Verdict(verdict="valid" if len(set(values)) == len(values) else "invalid", operations=len(values))


def test_a_model_that_judges_whole_histories_is_asked_now_and_then() -> None:
    checker = Checker(Whole())
    proved = None
    for number in range(600):
        for kind in ("invoke", "ok"):
            proved = checker.feed({"process": 0, "type": kind, "f": "write", "key": number % 3, "value": number % 250})
    assert proved is not None
    assert (proved.verdict, checker.finish().verdict) == ("invalid", "invalid")


ENDS: dict[str, tuple[list[Any], list[Any]]] = {
    "list-append": ([["append", 1, 1], ["r", 1, [1]]], [["append", 1, 1], ["r", 1, [2, 1]]]),
    "rw-register": ([["w", 1, 1], ["r", 1, 1]], [["w", 1, 1], ["r", 1, 2]]),
    "txn": ([["w", 1, 1], ["r", 1, 1]], [["w", 1, 1], ["r", 1, 2]]),
    "long-fork": ([["w", 1, 1]], []),
    "bank": ([], []),
}


def _whole_histories(name: str) -> Iterator[list[dict[str, Any]]]:
    """A history that is valid, and one that is not."""
    if name == "long-fork":
        writes = [[["w", 0, 1]], [["w", 1, 1]]]
        for reads in (
            [[["r", 0, 1], ["r", 1, 1]]] * 2,
            [[["r", 0, 1], ["r", 1, None]], [["r", 0, None], ["r", 1, 1]]],
        ):
            steps = [*writes, *reads]
            asked = [[[kind, key, value if kind == "w" else None] for kind, key, value in step] for step in steps]
            yield [
                {"process": process, "type": kind, "f": "txn", "value": value}
                for kind, values in (("invoke", asked), ("ok", steps))
                for process, value in enumerate(values)
            ]
    elif name == "bank":
        for balances in ({0: 10, 1: 0}, {0: 10, 1: 5}):
            yield [
                {"process": 0, "type": kind, "f": "read", "value": value}
                for kind, value in (("invoke", None), ("ok", {0: 10, 1: 0}), ("invoke", None), ("ok", balances))
            ]
    else:
        for steps in ENDS[name]:
            asked = [[kind, key, None if kind == "r" else value] for kind, key, value in steps]
            yield [
                {"process": 0, "type": kind, "f": "txn", "value": value}
                for kind, value in (("invoke", asked), ("ok", steps))
            ]


@pytest.mark.parametrize("name", ENDS)
def test_a_model_of_whole_histories_ends_with_the_verdict_of_the_whole(name: str) -> None:
    """The verdict is that of the check of the whole history: nothing else can give it."""
    words = []
    for events in _whole_histories(name):
        told, _ = streamed(make_model(name), events)
        whole = check(History.from_events(events), make_model(name))
        for verdict in (told, whole):
            verdict.seconds = verdict.explanation_seconds = 0.0
        assert told.verdict == whole.verdict
        assert told.operations == whole.operations
        assert told.anomalies == whole.anomalies
        assert told.consistency == whole.consistency
        words.append(told.verdict)
    assert words == ["valid", "invalid"]


def test_a_stream_refuses_what_a_history_refuses() -> None:
    checker = Checker(make_model("register"))
    with pytest.raises(HistoryError, match="line 3: ok of process 0 completes nothing"):
        checker.feed({"process": 0, "type": "ok", "f": "write"}, 3)
    with pytest.raises(HistoryError, match="does not know the function 'fly'"):
        checker.feed({"process": 0, "type": "invoke", "f": "fly"}, 4)
