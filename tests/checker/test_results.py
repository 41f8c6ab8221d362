"""Tests that the results of updates are checked or listed as ignored, and that a correct store is never blamed."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, Checker, History, Model, ModelError, Op, Verdict, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.check import find_linearization_witness
from splitbrain.checker.explain.brute_force_search import is_linearizable_by_brute_force
from splitbrain.checker.fast import counters
from splitbrain.checker.models.base import Start
from splitbrain.checker.models.catalog import infer_model_name
from splitbrain.checker.models.results.inference import list_result_interpretations
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.verdict import Invalid, Valid
from tests.support.checker import compiled_path as forced
from tests.support.checker.concurrent_clients import Event, record_history, sequential_events
from tests.support.sampling import seeds

Step = tuple[str, Any, Any]


def events_of(*steps: Step) -> list[Event]:
    return sequential_events(*(({"f": f, "value": value}, {"value": result}) for f, value, result in steps))


def verdict_of(name: str | None, *steps: Step, init: Any = None, **options: Any) -> Verdict:
    history = History.from_events(events_of(*steps))
    return check(history, make_model(name or infer_model_name(history), init, **options))


def ignored_names(verdict: Verdict) -> list[str]:
    return [part.name for part in verdict.ignored]


LOCK = ("lock", None, True)
UNLOCK = ("unlock", None, None)
TRANSFER = {"from": 0, "to": 1, "amount": 1}


@pytest.mark.parametrize(
    "steps",
    [
        [LOCK, ("lock", None, False), UNLOCK, LOCK],
        [("trylock", None, 1), ("trylock", None, 0), UNLOCK],
        [("lock", None, "OK"), ("lock", None, None), UNLOCK],
        [("lock", None, "acquired"), ("lock", None, "busy")],
        [("lock", None, 0), UNLOCK, ("lock", None, 0)],
        [("acquire", None, 7), ("acquire", None, False)],
        [("write", 1, "OK"), ("cas", [2, 3], False), ("cas", [1, 2], True), ("read", None, 2)],
        [("write", 5, None), ("cas", [2, 3], 5), ("cas", [5, 2], 5), ("read", None, 2)],
        [("write", 5, None), ("cas", [2, 3], 5), ("cas", [5, 2], 2), ("read", None, 2)],
        [("write", 5, 5), ("cas", [5, 2], [5, 2]), ("read", None, 2)],
        [("write", 2, 1), ("write", 3, 2), ("write", 1, 3), ("read", None, 1)],
        [("write", 1, 1), ("write", 2, 1), ("write", 3, 1), ("read", None, 3)],
        [("write", 1, True), ("write", 2, False), ("read", None, 1)],
        [("write", 1, True), ("write", 2, False), ("read", None, 2)],
        [("put", "a", None), ("put", "b", "a"), ("delete", None, "b"), ("get", None, None)],
        [("put", "a", ""), ("append", "b", ""), ("append", "c", ""), ("get", None, "abc")],
        [("put", "a", "OK"), ("append", "b", "QUEUED"), ("get", None, "ab")],
        [("append", "ä", 2), ("append", "b", 3), ("get", None, "äb")],
        [("put", 1, None), ("delete", None, 1), ("delete", None, 0)],
        [("incr", None, 1), ("incr", None, 2), ("get", None, 2)],
        [("add", 2, 0), ("add", 3, 2), ("read", None, 5)],
        [("add", 1, 1), ("add", 1, 1), ("read", None, 2)],
        [("add", 7, True), ("add", 7, False), ("read", None, [7])],
        [("append", 7, 0), ("append", 8, 1), ("read", None, [7, 8])],
        [("append", 7, [7]), ("append", 8, [7, 8]), ("read", None, [7, 8])],
        [("offer", 1, True), ("offer", 2, False), ("poll", None, 1), ("poll", None, None), ("enqueue", 3, None)],
    ],
    ids=str,
)
def test_a_correct_store_is_valid_whatever_its_updates_return(steps: list[Step]) -> None:
    assert verdict_of(None, *steps).verdict == "valid"


@pytest.mark.parametrize(
    "steps,explanation",
    [
        ([("increment", 1, 1), ("increment", 1, 2), ("increment", 1, 2)], "the counter only grows"),
        (
            [("add", 1, 0), ("add", 1, 1), ("add", 1, 3)],
            "returned 3 at event 5, but every order of the operations leaves 2",
        ),
        ([("write", 0, None), ("cas", [0, 1], False), ("read", None, 0)], "returned false"),
        ([("write", 0, None), ("cas", [0, 1], False), ("read", None, 1)], "Read by process 2"),
        ([LOCK, UNLOCK, ("lock", None, False)], "leaves the lock free"),
        ([("put", 1, None), ("put", 2, 1), ("put", 3, 1)], "Put 3 by process 2 returned 1"),
        ([("put", 1, None), ("delete", None, True), ("delete", None, False), ("delete", None, True)], "leaves nil"),
        ([("append", 7, 1), ("append", 8, 2), ("append", 9, 2), ("read", None, [7, 8, 9])], "Append of 9"),
        ([("append", "a", "a"), ("append", "b", "ab"), ("append", "c", "ac"), ("get", None, "abc")], 'leaves "ab"'),
        ([("add", 7, True), ("add", 7, False), ("add", 7, True), ("read", None, [7])], "returned true"),
    ],
    ids=str,
)
def test_a_wrong_result_is_a_violation(steps: list[Step], explanation: str) -> None:
    verdict = verdict_of(None, *steps)
    assert verdict.verdict == "invalid"
    assert explanation in verdict.explanation


@pytest.mark.parametrize(
    "name,steps,strict,lenient",
    [
        (
            "key-value",
            [("put", 1, None), ("delete", None, True), ("delete", None, True)],
            "delete=existed",
            "delete=ignored",
        ),
        (
            "key-value",
            [("put", 1, None), ("delete", None, False), ("get", None, 1)],
            "delete=existed",
            "delete=success",
        ),
        ("append", [("append", "a", 17), ("append", "b", 40)], "append=length", "append=ignored"),
        ("append", [("append", "a", None), ("append", "b", 40)], "append=length", "append=ignored"),
        ("counter", [("incr", None, 1), ("incr", None, 1)], "add=new", "add=ignored"),
    ],
)
def test_a_verdict_that_depends_on_the_meaning_requires_a_choice(
    name: str, steps: list[Step], strict: str, lenient: str
) -> None:
    with pytest.raises(ModelError, match=f"choose with --meaning {strict} or --meaning {lenient}"):
        verdict_of(name, *steps)
    assert verdict_of(name, *steps, meaning=strict).verdict == "invalid"
    assert verdict_of(name, *steps, meaning=lenient).verdict == "valid"


def test_two_try_locks_that_both_lose_a_race_require_a_meaning() -> None:
    first, first_refused, second, second_refused = events_of(("lock", None, False), ("lock", None, False))
    history = History.from_events([first, second, first_refused, second_refused])
    with pytest.raises(ModelError, match="--meaning acquire=strict or --meaning acquire=contended"):
        check(history, make_model("mutex"))
    assert check(history, make_model("mutex", meaning="lock=contended"), require_success=False).verdict == "valid"


def test_a_semaphore_of_any_size_refuses_only_while_a_permit_is_held() -> None:
    assert verdict_of("semaphore", LOCK, ("lock", None, False)).verdict == "valid"
    assert verdict_of("semaphore", ("lock", None, False), LOCK).verdict == "invalid"


def test_the_verdict_names_the_meaning_that_it_assumed() -> None:
    steps = [("add", 2, 0), ("add", 3, 2)]
    assert verdict_of("counter", *steps).warnings == [
        "assuming that add returns the previous value (--meaning add=old)"
    ]
    assert verdict_of("counter", *steps, meaning="add=new").verdict == "invalid"
    with pytest.raises(ModelError, match=r"has no --meaning 'add=sum'; it has add=success\|new\|old\|ignored"):
        make_model("counter", meaning="add=sum")
    with pytest.raises(ModelError, match="its results do not fit"):
        verdict_of("counter", *steps, meaning="add=success")


def test_results_reveal_an_unknown_initial_value() -> None:
    steps = [("add", 1, 11), ("add", 1, 12)]
    assert "use --init unknown" in verdict_of("counter", *steps).explanation
    assert verdict_of("counter", *steps, init=Start.UNKNOWN).verdict == "valid"
    assert verdict_of("counter", *steps, ("add", 1, 12), init=Start.UNKNOWN).verdict == "invalid"


@pytest.mark.parametrize(
    "name,step,listed",
    [
        ("counter", ("add", 1, 1), "add that repeat the amount"),
        ("g-counter", ("add", 1, 5), "add"),
        ("queue", ("enqueue", "a", 4), "enqueue"),
        ("bank", ("transfer", TRANSFER, {"balance": 3}), "transfer"),
        ("mutex", ("acquire", None, "lease-9"), "acquire"),
    ],
)
def test_results_that_are_not_checked_are_listed(name: str, step: Step, listed: str) -> None:
    assert ignored_names(verdict_of(name, step)) == [listed]


@pytest.mark.parametrize(
    "name,steps,expected",
    [
        ("mutex", [LOCK, ("lock", None, False), UNLOCK], "valid"),
        ("counter", [("add", 1, 1), ("add", 1, 2), ("add", 1, 2)], "invalid"),
        ("append", [("append", 7, 1), ("append", 8, 2), ("append", 9, 2)], "invalid"),
    ],
)
def test_a_streaming_check_also_checks_results(name: str, steps: list[Step], expected: str) -> None:
    checker = Checker(make_model(name))
    for event in events_of(*steps):
        checker.feed(event)
    assert checker.finish().verdict == expected


def test_a_witness_fits_the_results() -> None:
    first, first_done, second, second_done = events_of(("add", 1, 2), ("add", 1, 1))
    orders = find_linearization_witness(
        History.from_events([first, second, first_done, second_done]), make_model("counter")
    )
    assert orders is not None
    assert [op.result for op in orders[None]] == [1, 2]


def _simulate_counter(rng: Random) -> list[Event]:
    state = {"sum": 0}
    returns_new = rng.random() < 0.5

    def execute(request: Event) -> Event:
        before = state["sum"]
        state["sum"] += request.get("value", 0)
        if returns_new:
            return {"value": state["sum"]}
        return {"value": before}

    return record_history(
        rng, lambda: rng.choice([{"f": "read"}, {"f": "add", "value": rng.choice([1, 2, -1])}]), execute, 8
    )


def _simulate_register(rng: Random) -> list[Event]:
    state: dict[str, Any] = {"value": None}
    cas_result = rng.choice([lambda old, _new, _won: old, lambda _old, new, _won: new, lambda _old, _new, won: won])

    def request() -> Event:
        pair = [rng.randint(2, 4), rng.randint(2, 4)]
        updates = [{"f": "write", "value": pair[0]}, {"f": "cas", "value": pair}, {"f": "delete"}]
        return rng.choice([{"f": "read"}, *updates])

    def execute(request: Event) -> Event:
        old = state["value"]
        if request["f"] == "cas":
            won = old == request["value"][0]
            if won:
                state["value"] = request["value"][1]
            return {"value": cas_result(old, state["value"], won)}
        if request["f"] != "read":
            state["value"] = request.get("value")
        if request["f"] == "delete":
            return {"value": old is not None}
        return {"value": old}

    return record_history(rng, request, execute, 9)


def _simulate_list(rng: Random) -> list[Event]:
    elements: list[int] = []
    numbers = count(100)
    result = rng.choice([len, list, lambda after: len(after) - 1])

    def execute(request: Event) -> Event:
        if request["f"] == "read":
            return {"value": list(elements)}
        elements.append(request["value"])
        return {"value": result(elements)}

    return record_history(rng, lambda: rng.choice([{"f": "read"}, {"f": "append", "value": next(numbers)}]), execute, 7)


def _simulate_lock(rng: Random) -> list[Event]:
    state = {"held": False}

    def execute(request: Event) -> Event:
        wanted = request["f"] == "acquire"
        changed = state["held"] != wanted
        state["held"] = wanted
        return {"value": changed}

    return record_history(rng, lambda: {"f": rng.choice(["acquire", "release"])}, execute, 8)


STORES: dict[str, Callable[[Random], list[Event]]] = {
    "counter": _simulate_counter,
    "register": _simulate_register,
    "append": _simulate_list,
    "mutex": _simulate_lock,
}


@pytest.mark.parametrize("name", STORES)
def test_correct_simulated_stores_are_valid(name: str) -> None:
    for seed in seeds(100):
        history = History.from_events(STORES[name](Random(seed)))
        swaps = [op for op in history if op.f == "cas" and op.type == "ok"]
        if swaps and all(op.result in (None, op.value[1]) for op in swaps):
            continue  # These results look like those of a recorder that logs refusals as failures.
        verdict = check(history, make_model(name), require_success=False)
        assert verdict.verdict == "valid", (seed, verdict.explanation)


@pytest.mark.parametrize("name", STORES)
def test_the_algorithms_agree_with_brute_force_on_swapped_results(name: str) -> None:
    verdicts = set()
    for seed in seeds(40):
        rng = Random(seed)
        events = STORES[name](rng)
        responses = [event for event in events if event["type"] == "ok" and event["f"] != "read"]
        for event in responses[: seed % 3]:
            event["value"] = rng.choice([other for other in responses if other["f"] == event["f"]])["value"]
        history = History.from_events(events)
        interpretation = list_result_interpretations(history, history, make_model(name))[0]
        if interpretation.relaxed is not None:
            operations = list(interpretation.history)
            expected = bool(
                is_linearizable_by_brute_force(
                    interpretation.model, operations, interpretation.model.init, max_nodes=10**6
                )
            )
            assert forced.find_contradictions(interpretation.model, operations, expected=expected) == [], seed
            relaxed = list(interpretation.relaxed.history)
            assert not expected or is_linearizable_by_brute_force(
                interpretation.relaxed.model, relaxed, interpretation.model.init, max_nodes=10**6
            ), seed
            verdicts.add(expected)
    assert verdicts == {True, False}


class Maximum(Model):
    name = "maximum"
    functions = frozenset({"submit", "top"})
    init = 0

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "submit":
            if op.type != "fail":
                return max(state, op.value)
            return state
        if op.type != "ok" or op.result == state:
            return state
        return None


class StrictMaximum(Maximum):
    """Refuses a score that is too low, and has a bonus in an extra field."""

    fields = frozenset({"bonus"})

    def observes(self, op: Op) -> bool:
        return op.error == "too low"

    def step(self, state: Any, op: Op) -> Any:
        if op.type == "fail":
            if op.value <= state:
                return state
            return None
        if op.f == "submit":
            return max(state, op.value + sum((op.fields or {}).values()))
        return super().step(state, op)


def test_results_that_a_user_defined_model_does_not_check_are_listed() -> None:
    refused = ({"f": "submit", "value": 9}, {"type": "fail", "error": "too low"})
    history = History.from_events(
        sequential_events(({"f": "submit", "value": 5}, {"value": 3}), refused, ({"f": "top"}, {"value": 5}))
    )
    verdict = check(history, Maximum())
    assert verdict.verdict == "valid"
    assert ignored_names(verdict) == ["submit", "failed operations, because the model has no observes()"]
    verdict = check(history, StrictMaximum())
    assert verdict.explanation.startswith('Submit 9 by process 1 failed with "too low" at event 3, but every order')
    assert ignored_names(verdict) == ["submit"]


def test_a_user_defined_model_sees_exactly_the_fields_that_it_declares() -> None:
    submits = [({"f": "submit", "value": 5, "bonus": bonus, "attempt": 7}, {}) for bonus in (1, 2)]
    operations = list(History.from_events(sequential_events(*submits, ({"f": "top"}, {"value": 7}))))
    assert forced.find_contradictions(StrictMaximum(), operations, expected=True) == []


def test_a_history_without_a_successful_update_gets_a_warning() -> None:
    read = ({"f": "read"}, {"value": {"0": 1, "1": 0}})
    history = History.from_events(
        sequential_events(read, ({"f": "transfer", "value": TRANSFER}, {"type": "fail"}), read)
    )
    assert check(history, make_model("bank")).warnings == [
        "no transfer succeeded, so the verdict says little about updates"
    ]
    read_mops = [["r", "x", None]]
    write_mops = [["append", "x", 1]]
    calls = (
        ({"f": "txn", "value": read_mops}, {"value": read_mops}),
        ({"f": "txn", "value": write_mops}, {"type": "fail"}),
    )
    (warning,) = check(History.from_events(sequential_events(*calls)), make_model("list-append")).warnings
    assert warning.startswith("no transaction that writes succeeded")


@pytest.mark.parametrize(
    "steps,blamed",
    [
        ([{}, {"0": 6, "1": 4}], 0),
        ([{"0": 6}, {"0": 6, "1": 4}, {"0": 6, "1": 4}], 0),
        ([TRANSFER, {"0": 5, "1": 4}, {"0": 5, "1": 5}, {"0": 5, "1": 5}], 1),
        ([{"0": 6, "1": 4}, TRANSFER, {"0": 5, "1": 4}, {"0": 5, "1": 4}], 2),
    ],
)
def test_a_bank_blames_the_read_with_the_wrong_total(steps: list[dict[str, int]], blamed: int) -> None:
    calls = [("transfer", step, None) if step is TRANSFER else ("read", None, step) for step in steps]
    assert verdict_of("bank", *calls).explanation.startswith(f"Read by process {blamed} ")


def test_the_fast_algorithm_for_increments_agrees_with_brute_force() -> None:
    verdicts = set()
    for seed in range(300):
        rng = Random(seed)
        sums = [0]

        def execute(request: Event, sums: list[int] = sums, rng: Random = rng) -> Event:
            sums.append(sums[-1] + request.get("value", 0))
            if rng.random() < 0.1:
                reported = rng.choice(sums[-3:])
            else:
                reported = sums[-1]
            if request["f"] == "add" and rng.random() < 0.2:
                return {"value": None}
            return {"value": reported}

        requests = [{"f": "read"}, {"f": "add", "value": 2}, {"f": "add", "value": 2}]
        history = History.from_events(record_history(rng, partial(rng.choice, requests), execute, 8, timeouts=0.2))
        model = list_result_interpretations(history, history, make_model("counter", meaning="add=new"))[0].model
        outcome = counters.check_counter_history(Problem(model, list(history)), BudgetMeter(Budget()))
        assert isinstance(outcome, Valid) == is_linearizable_by_brute_force(model, list(history), 0, max_nodes=10**6), (
            seed
        )
        verdicts.add(type(outcome))
    assert verdicts == {Valid, Invalid}


def test_a_client_that_continues_after_a_timeout_starts_a_new_session() -> None:
    append = [["append", "x", 1]]
    read = [["r", "x", None]]
    events = sequential_events(
        ({"f": "txn", "value": append}, {"type": "info"}),
        ({"f": "txn", "value": read}, {"value": [["r", "x", []]]}),
        ({"f": "txn", "value": read}, {"value": [["r", "x", [1]]]}),
    )
    history = History.from_events({**event, "process": 0} for event in events)
    assert check(history, make_model("list-append", consistency="strong-session-serializable")).verdict == "valid"


def test_a_consumer_that_continues_after_a_timeout_may_have_moved_on() -> None:
    sends = [({"f": "send", "value": [["send", "x", n]]}, {"value": [["send", "x", [n, n]]]}) for n in range(3)]
    poll = {"f": "poll", "value": [["poll"]]}
    polls = [(poll, {"value": [["poll", {"x": [[n, n]]}]]}) for n in range(3)]
    consumer_events = sequential_events(polls[0], (poll, {"type": "info"}), polls[2])
    events = [*sequential_events(*sends, *polls[:1]), *({**event, "process": 9} for event in consumer_events)]
    assert "poll-skip" not in check(History.from_events(events), make_model("kafka")).anomalies


@pytest.mark.parametrize(
    "name, steps",
    [
        ("register", [("write", 1, 1), ("cas", [1, 2], [1, 2]), ("cas", [1, 3], False), ("read", None, 2)]),
        ("register", [("write", 5, 5), ("cas", [5, 6], [True, 5]), ("cas", [5, 7], [False, 6])]),
        ("register", [("write", 5, 5), ("cas", [5, 6], {"succeeded": True}), ("cas", [5, 7], {"succeeded": False})]),
        ("register", [("write", 5, 5), ("write", 6, False), ("read", None, 5)]),
        ("mutex", [("trylock", None, "a8f"), ("trylock", None, False)]),
        ("mutex", [("trylock", None, "a8f"), ("trylock", None, None)]),
        ("queue", [("enqueue", 6, False), ("enqueue", 7, 7), ("dequeue", None, 7)]),
        ("counter", [("incr", None, 1), ("incr", None, False), ("incr", None, 2), ("get", None, 2)]),
    ],
)
def test_a_refusal_among_other_results_is_not_a_success(name: str, steps: list[Step]) -> None:
    verdict = verdict_of(name, *steps)
    assert verdict.verdict == "valid"
    assert ("refusals, which count as plain failures" in ignored_names(verdict)) == (steps[1][0] in {"cas", "trylock"})


def test_the_other_results_are_still_checked_if_one_is_a_refusal() -> None:
    steps = [("incr", None, 1), ("incr", None, 2), ("incr", None, False), ("incr", None, 2)]
    assert verdict_of("counter", *steps).verdict == "invalid"


def test_null_is_not_a_refusal_if_the_lock_is_then_released() -> None:
    assert verdict_of("mutex", ("lock", None, None), UNLOCK, ("lock", None, "a8f"), UNLOCK).verdict == "valid"


def test_false_is_a_malformed_token_in_a_run() -> None:
    acquire = Op(process=0, f="acquire", type="ok", result=False, invoked=0, returned=1, workload="fencing-lock")
    assert "token" in make_model("fencing-lock").refuses(acquire)
