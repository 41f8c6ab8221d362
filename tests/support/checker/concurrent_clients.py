"""Runs concurrent clients against a store that is a Python function, and records their history."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

Event = dict[str, Any]


def record_history(
    rng: Random,
    request: Callable[[], Event],
    execute: Callable[[Event], Event],
    operations: int,
    clients: int = 3,
    timeouts: float = 0.1,
) -> list[Event]:
    """Returns the events of a linearizable history: each request is executed atomically while it is open."""
    events: list[Event] = []
    processes = list(range(clients))
    requests: dict[int, Event] = {}
    responses: dict[int, Event] = {}
    while operations or requests:
        client = rng.randrange(clients)
        if client not in requests:
            if operations:
                operations -= 1
                requests[client] = request()
                events.append({"process": processes[client], "type": "invoke", **requests[client]})
        elif rng.random() < timeouts / 2:
            responses.pop(client, None)
            events.append({"process": processes[client], "type": "info", "f": requests.pop(client)["f"]})
            processes[client] += clients
        elif client not in responses:
            responses[client] = execute(requests[client])
        else:
            f = requests.pop(client)["f"]
            events.append({"process": processes[client], "type": "ok", "f": f, **responses.pop(client)})
    return events


def sequential_events(*calls: tuple[Event, Event]) -> list[Event]:
    """Returns the events of (request, response) pairs that run one after another, each in a separate process."""
    events = []
    for process, (request, response) in enumerate(calls):
        events.append({"process": process, "type": "invoke", **request})
        events.append({"process": process, "type": "ok", "f": request["f"], **response})
    return events
