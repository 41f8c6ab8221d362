"""Compares the check of stale reads with a brute-force search over small random histories."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

import pytest

from splitbrain.checker import History, Model, Op, make_model
from splitbrain.checker.sessions.past_states import check_past_states
from tests.support.sampling import seeds


def generate_history(rng: Random, update: str) -> History:
    events = []
    processes = [0, 1, 2]
    open_events: dict[int, dict[str, Any]] = {}
    for _ in range(16):
        client = rng.randrange(len(processes))
        if (event := open_events.pop(client, None)) is None:
            f, value = rng.choice([("read", None), (update, rng.randint(1, 2))])
            open_events[client] = {"process": processes[client], "type": "invoke", "f": f, "value": value}
            events.append(open_events[client])
        elif event["f"] == "read":
            events.append({**event, "type": "ok", "value": rng.choice([0, 0, 1, 2])})
        else:
            events.append({**event, "type": rng.choice(["ok", "ok", "ok", "fail", "info"])})
            processes[client] += len(processes) * (events[-1]["type"] == "info")
    return History.from_events(events)


def has_legal_order(model: Model, state: Any, remaining: Sequence[Op], *, sessions: bool) -> bool:
    def must_precede(first: Op, second: Op) -> bool:
        is_earlier = first.returned is not None and first.returned < second.invoked
        return is_earlier and (second.f != "read" or (sessions and first.process == second.process))

    return all(op.type == "info" for op in remaining) or any(
        has_legal_order(model, after, [other for other in remaining if other is not op], sessions=sessions)
        for op in remaining
        if not any(must_precede(other, op) for other in remaining) and (after := model.step(state, op)) is not None
    )


@pytest.mark.parametrize("sessions", [False, True])
@pytest.mark.parametrize("name, update", [("register", "write"), ("counter", "add")])
def test_verdict_agrees_with_brute_force(name: str, update: str, *, sessions: bool) -> None:
    model = make_model(name, init=0)
    verdicts = set()
    for seed in seeds(400):
        history = generate_history(Random(seed), update)
        operations = [op for op in history if op.type == "ok" or (op.type, op.f) == ("info", update)]
        expected = "valid" if has_legal_order(model, model.init, operations, sessions=sessions) else "invalid"
        assert check_past_states(history, model, lambda op: op.f == "read", sessions=sessions).verdict == expected, seed
        verdicts.add(expected)
    assert verdicts == {"valid", "invalid"}
