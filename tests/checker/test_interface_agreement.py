"""Tests that the batch check, `--follow` and the Python interface reach the same verdict for the same options."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from splitbrain.checker import Checker, History, HistoryError, ModelError, Verdict, check, make_model
from splitbrain.checker.file_check import check_file, parse_initial_value
from tests.support.checker.command_line import run_check
from tests.support.checker.concurrent_clients import Event
from tests.support.sampling import REPETITION, tiered_params

STATUSES = {"valid": 0, "invalid": 1, "unknown": 3}
QUESTION = 2
FUNCTIONS = {
    "register": ("write", "read"),
    "counter": ("add", "read"),
    "queue": ("enqueue", "dequeue"),
    "versioned": ("put", "get"),
}


class Case(NamedTuple):
    events: list[Event]
    model: str
    init: str
    meaning: str
    fields: dict[str, str]


def apply_call(f: str, value: Any, state: Any) -> tuple[Any, Any]:
    """Returns the new state and the result."""
    if f == "add":
        return (state or 0) + value, (state or 0) + value
    if f == "enqueue":
        return (*(state or ()), value), None
    if f == "dequeue":
        return (state[1:], state[0]) if state else ((), None)
    return (state if value is None else value), state


def simulate_store(rng: Random, model: str, init: int | None) -> list[Event]:
    """Records concurrent clients of a store that may lose updates, or be down."""
    update, read = FUNCTIONS[model]
    loss, downtime = rng.choice([0, 0.5]), rng.choice([0, 0, 0.2, 0.2, 1])
    has_results = model != "versioned" and rng.random() < 0.5
    states = dict.fromkeys("ab", init)
    running: dict[int, Event] = {}
    events = []
    for step in range(rng.randint(6, 30)):
        process = rng.randrange(2)
        if process not in running:
            f = rng.choice([update, read])
            value = {read: None, "add": 1}.get(f, step + 10)
            running[process] = {"process": process, "type": "invoke", "f": f, "key": rng.choice("ab"), "value": value}
            events.append(running[process])
            continue
        request = running.pop(process)
        if rng.random() < downtime:
            events.append({**request, "type": rng.choice(["fail", "info"])})
            continue
        state, result = apply_call(request["f"], request["value"], states[request["key"]])
        if rng.random() >= loss:
            states[request["key"]] = state
        if request["f"] == update and not has_results:
            result = request["value"]
        events.append({**request, "type": "ok", "value": result})
    return events


def disguise_event(event: Event, fields: dict[str, str]) -> Event:
    """Records the event in a way that only `fields` explains."""
    event = dict(event)
    if "value.body" in fields:
        event["value"] = {"body": event["value"], "served_by": "n1"}
    if "lost" in fields:
        event["lost"] = event["type"] == "info"
        event["type"] = event["type"].replace("info", "ok")
    for name, standard_name in (("slot", "key"), ("who", "process"), ("verb", "f")):
        if name in fields:
            event[name] = event.pop(standard_name)
    return event


def make_case(rng: Random) -> Case:
    model = rng.choice(list(FUNCTIONS))
    init = "nil" if model == "queue" else rng.choice(["nil", "5", "unknown"])
    events = simulate_store(rng, model, None if init == "nil" else 5)
    meanings = {"counter": ["add=new", "add=old", "add=ignored"], "register": ["write=old"]}
    meaning = rng.choice(["", *meanings.get(model, [])])
    if model == "register" and rng.random() < 0.3:
        for event in events:
            event["value"] = [event.pop("key"), event["value"]]
        return Case(events, model, init, meaning, {})
    roles = {"slot": rng.choice(["key", "ignored"]), "who": "process", "verb": "function"}
    roles |= {"lost": "info-if-set", "value.body": "value"}
    fields = {name: role for name, role in roles.items() if rng.random() < 0.3}
    return Case([disguise_event(event, fields) for event in events], model, init, meaning, fields)


def get_status(decide: Callable[[], Verdict]) -> int:
    try:
        return STATUSES[decide().verdict]
    except (HistoryError, ModelError):
        return QUESTION


def check_in_every_way(case: Case, rng: Random, path: Path) -> dict[str, int]:
    name = rng.choice([case.model, case.model, None])
    order = rng.choice([None, None, None, "time"])
    events = [{**event, "time": time} for time, event in enumerate(case.events)]
    if order:
        events.sort(key=lambda event: event.get("process", event.get("who")))
    path.write_text("".join(f"{json.dumps(event)}\n" for event in events))
    options = {"model": name, "init": case.init, "meaning": case.meaning, "order": order, "workers": 1}
    arguments = [str(path), *(f"--{option}={value}" for option, value in options.items() if value)]
    arguments += [f"--field={field}={role}" for field, role in case.fields.items()]
    follow = [*arguments, "--follow", "--idle", "1e-9"]
    init = parse_initial_value(case.init)
    model_options = {"meaning": case.meaning} if case.meaning else {}
    model = make_model(case.model, init, **model_options)

    def stream() -> Verdict:
        checker = Checker(model, fields=case.fields)
        for event in case.events:
            checker.feed(event)
        return checker.finish()

    statuses = {
        "batch": run_check(arguments),
        "follow": run_check(follow),
        "file": get_status(
            lambda: check_file(path, name, init, options=model_options, order=order, fields=case.fields)
        ),
    }
    has_open_operation = 2 * sum("invoke" in event.values() for event in events) > len(events)
    if has_open_operation and statuses["batch"] == STATUSES["valid"]:
        assert statuses.pop("follow") == 3
    if name:
        statuses["check"] = get_status(lambda: check(History.from_events(case.events, fields=case.fields), model))
        statuses["Checker"] = get_status(stream)
    return statuses


@pytest.mark.parametrize("seed_count", [*tiered_params([20, 100], gate=[20]), pytest.param(300, marks=REPETITION)])
def test_all_interfaces_agree(tmp_path: Path, seed_count: int) -> None:
    counts: Counter[int] = Counter()
    for seed in range(seed_count):
        rng = Random(seed)
        statuses = check_in_every_way(make_case(rng), rng, tmp_path / "history.jsonl")
        assert len(set(statuses.values())) == 1, (seed, statuses)
        counts[statuses["batch"]] += 1
    assert all(counts[status] >= counts.total() / 10 for status in STATUSES.values())


def test_checker_applies_a_meaning_to_results_that_equal_the_argument() -> None:
    checker = Checker(make_model("counter", meaning="add=new"))
    for event_type in ("invoke", "ok") * 2:
        checker.feed({"process": 1, "type": event_type, "f": "add", "value": 1})
    assert checker.finish().verdict == "invalid"
