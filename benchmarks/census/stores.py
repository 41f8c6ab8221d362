"""Correct stores in memory for each family of models, and histories of theirs with one wrong response."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from random import Random
from typing import Any, NamedTuple

from benchmarks.ordered_histories import Simulation
from benchmarks.revision_histories import Event, Registers, VersionedKeys, WatchedKeys, iter_events


class FewValues(Registers):
    """Jepsen's classic test: five values, and a new key every 300 operations."""

    def draw_request(self, draw: Random, number: int) -> Event:
        f = draw.choice(["read", "read", "write", "cas"])
        value = {"read": None, "write": draw.randrange(5), "cas": [draw.randrange(5), draw.randrange(5)]}[f]
        return {"f": f, "key": number // 300, "value": value}


class Strings:
    """The gets, puts and appends of Porcupine's tests."""

    def __init__(self) -> None:
        self._values: dict[str, str] = {}

    def draw_request(self, draw: Random, number: int) -> Event:
        f = draw.choices(["get", "append", "put"], [5, 4, 1])[0]
        return {"f": f, "key": str(draw.randrange(12)), "value": None if f == "get" else f"x {number} y"}

    def execute(self, request: Event) -> Event:
        key, f = request["key"], request["f"]
        if f == "get":
            return {"value": self._values.get(key, "")}
        self._values[key] = (self._values.get(key, "") if f == "append" else "") + request["value"]
        return {"value": request["value"]}


class Transactions:
    """Up to four steps on about ten keys, which change as time passes. `update` is "append" or "w"."""

    def __init__(self, update: str) -> None:
        self._update = update
        self._values: dict[int, list[int]] = {}

    def draw_request(self, draw: Random, number: int) -> Event:
        keys = [number // 20 + draw.randrange(10) for _ in range(draw.randint(1, 4))]
        steps = [
            ["r", key, None] if draw.random() < 0.5 else [self._update, key, 4 * number + offset]
            for offset, key in enumerate(keys)
        ]
        return {"f": "txn", "key": None, "value": steps}

    def execute(self, request: Event) -> Event:
        steps = []
        for f, key, value in request["value"]:
            values = self._values.setdefault(key, [])
            if f == "r":
                value = list(values) if self._update == "append" else next(reversed(values), None)
            else:
                values.append(value)
            steps.append([f, key, value])
        return {"value": steps}


class GrowingSet:
    def __init__(self, operations: int) -> None:
        self._read_interval = operations // 10
        self._elements: list[int] = []

    def draw_request(self, draw: Random, number: int) -> Event:
        return (
            {"f": "add", "key": None, "value": number} if number % self._read_interval else {"f": "read", "key": None}
        )

    def execute(self, request: Event) -> Event:
        if request["f"] == "read":
            return {"value": list(self._elements)}
        self._elements.append(request["value"])
        return {"value": request["value"]}


class Queue:
    def __init__(self) -> None:
        self._elements: deque[int] = deque()

    def draw_request(self, draw: Random, number: int) -> Event:
        return {"f": "enqueue", "key": None, "value": number} if draw.random() < 0.5 else {"f": "dequeue", "key": None}

    def execute(self, request: Event) -> Event:
        if request["f"] == "enqueue":
            self._elements.append(request["value"])
            return {"value": request["value"]}
        return {"value": self._elements.popleft()} if self._elements else {"type": "fail", "error": "empty"}


class Bank:
    def __init__(self) -> None:
        self._balances = dict.fromkeys(range(8), 10)

    def draw_request(self, draw: Random, number: int) -> Event:
        if draw.random() < 0.5:
            return {"f": "read", "key": None}
        source, target = draw.sample(range(8), 2)
        return {"f": "transfer", "key": None, "value": {"from": source, "to": target, "amount": draw.randint(1, 5)}}

    def execute(self, request: Event) -> Event:
        if request["f"] == "read":
            return {"value": dict(self._balances)}
        source, target, amount = request["value"].values()
        if self._balances[source] < amount:
            return {"type": "fail", "value": request["value"]}
        self._balances[source] -= amount
        self._balances[target] += amount
        return {"value": request["value"]}


def _spoil_read(event: Event, earlier: Event) -> Event | None:
    """Repeats the first response to the same request."""
    is_read = event["f"] in {"read", "get", "dequeue"}
    return earlier if is_read and earlier["value"] and earlier["value"] != event["value"] else None


def _spoil_transaction(event: Event, _earlier: Event) -> Event | None:
    (f, key, value), *others = event["value"]
    is_late = f == "r" and value and not others and (isinstance(value, int) or len(value) > 10)
    return {"value": [["r", key, value[:1] if isinstance(value, list) else None]]} if is_late else None


def _spoil_set(event: Event, _earlier: Event) -> Event | None:
    return {"value": [*event["value"], event["value"][0]]} if event["f"] == "read" else None


def _spoil_watch(event: Event, _earlier: Event) -> Event | None:
    changes = event["value"]["events"] if event["f"] == "watch" else []
    return {"value": event["value"] | {"events": changes[::-1]}} if len(changes) > 1 else None


class Family(NamedTuple):
    model: str
    generate: Callable[[int, int], Iterator[Event]]  # from the number of operations and a seed
    spoil: Callable[[Event, Event], Event | None] | None = _spoil_read


def _drive(make_store: Callable[[int], Any]) -> Callable[[int, int], Iterator[Event]]:
    return lambda count, seed: iter_events(make_store(count), count, seed=seed)


FAMILIES = {
    "registers": Family("cas-register", _drive(lambda _: Registers())),
    "five-values": Family(
        "cas-register", _drive(lambda _: FewValues()), lambda event, _: {"value": 7} if event["f"] == "read" else None
    ),
    "kv": Family("kv", _drive(lambda _: Strings())),
    "list-append": Family("list-append", _drive(lambda _: Transactions("append")), _spoil_transaction),
    "rw-register": Family("rw-register", _drive(lambda _: Transactions("w")), _spoil_transaction),
    "set": Family("set-full", _drive(GrowingSet), _spoil_set),
    "queue": Family("queue", _drive(lambda _: Queue())),
    "bank": Family(
        "bank",
        _drive(lambda _: Bank()),
        lambda event, _: {"value": event["value"] | {0: 999}} if event["f"] == "read" else None,
    ),
    "versioned": Family("versioned", _drive(lambda _: VersionedKeys("etag", keys=20, delete_share=0.03))),
    "watch": Family("watch", _drive(lambda _: WatchedKeys()), _spoil_watch),
    "ordered": Family("ordered", lambda count, seed: Simulation(seed).iter_events(count, 10), None),
}


def iter_history(family: Family, operations: int, seed: int, *, is_valid: bool) -> Iterator[Event]:
    """An invalid history has one wrong response, soon after its middle."""
    spoil = None if is_valid else family.spoil
    first_responses: dict[tuple[str, Any], Event] = {}
    for index, event in enumerate(family.generate(operations, seed)):
        if spoil and event["type"] == "ok" and event.get("value"):
            response: Event = {name: event[name] for name in ("value", "etag") if name in event}
            earlier = first_responses.setdefault((event["f"], event["key"]), response)
            if index > operations and (wrong := spoil(event, earlier)):
                event, spoil = event | wrong, None
        yield {name: value for name, value in event.items() if name != "key" or value is not None}
