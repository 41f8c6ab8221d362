"""Generates valid histories of registers, versioned keys and watches, with the same clients and timing for each."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any, Protocol

Event = dict[str, Any]


class Service(Protocol):
    """A correct store in memory, together with what its clients ask."""

    def draw_request(self, draw: Random, number: int) -> Event: ...

    def execute(self, request: Event) -> Event:
        """Returns the fields of the completion."""


class Registers:
    """Half of the requests are reads. Most of the others expect the value that was read last."""

    def __init__(self, keys: int = 100) -> None:
        self._keys = keys
        self._values: dict[str, int] = {}
        self._seen: dict[str, int | None] = {}

    def draw_request(self, draw: Random, number: int) -> Event:
        key, kind = f"k{draw.randrange(self._keys)}", draw.random()
        if kind < 0.5:
            return {"f": "read", "key": key}
        if kind < 0.8:
            return {"f": "cas", "key": key, "value": [self._seen.get(key), number]}
        return {"f": "write", "key": key, "value": number}

    def execute(self, request: Event) -> Event:
        key = request["key"]
        if request["f"] == "read":
            self._seen[key] = self._values.get(key)
            return {"value": self._seen[key]}
        value = request["value"]
        if request["f"] == "cas":
            expected, value = value
            if expected != self._values.get(key):
                return {"type": "fail", "value": request["value"]}
        self._values[key] = value
        return {"value": request["value"]}


class VersionedKeys:
    """Like `Registers`, with conditions on versions. `field` is "version" (per key), "mod_revision" or "etag"."""

    def __init__(self, field: str = "version", keys: int = 100, delete_share: float = 0.0) -> None:
        self._field = field
        self._keys = keys
        self._delete_share = delete_share
        self._revision = 0
        self._entries: dict[str, Event] = {}
        self._seen: Event = {}

    def draw_request(self, draw: Random, number: int) -> Event:
        key, kind = f"k{draw.randrange(self._keys)}", draw.random()
        if kind < 0.5:
            return {"f": "get", "key": key}
        if kind > 1 - self._delete_share:
            return {"f": "delete", "key": key}
        request = {"f": "put", "key": key, "value": number}
        if kind < 0.8:
            request |= {"if_match": self._seen[key]} if self._seen.get(key) else {"if_none_match": "*"}
        return request

    def execute(self, request: Event) -> Event:
        key = request["key"]
        entry = self._entries.get(key, {})
        version = entry.get(self._field)
        if request["f"] == "get":
            self._seen[key] = version
            return entry
        if request["f"] == "delete":
            self._entries.pop(key, None)
            return {}
        if request.get("if_match", version) != version or (entry and "if_none_match" in request):
            return {"type": "fail", "error": 412}
        self._revision += 1
        if self._field == "version":
            version = (version or 0) + 1
        else:
            version = f"e{self._revision:x}" if self._field == "etag" else self._revision
        self._entries[key] = {"value": request["value"], self._field: version}
        return self._entries[key]


class WatchedKeys:
    """Has the mix of the workload `watch`. Each of three watchers receives every change, and one often resumes."""

    def __init__(self) -> None:
        self._keys: set[str] = set()
        self._changes: list[list[Any]] = []
        self._starts = [0, 0, 0]
        self._positions = [0, 0, 0]

    def draw_request(self, draw: Random, number: int) -> Event:
        key, kind = f"watched.{number // 6 + draw.randrange(12)}", draw.random()
        if kind < 0.02:
            return {"f": "watch", "key": "watched.", "value": {"watcher": 1, "resume": True}}
        if kind < 0.35:
            return {"f": "watch", "key": "watched.", "value": {"watcher": draw.randrange(3)}}
        if kind < 0.55:
            return {"f": "delete", "key": key}
        return {"f": "write", "key": key, "value": number}

    def execute(self, request: Event) -> Event:
        key = request["key"]
        if request["f"] == "watch":
            return {"value": self._poll(**request["value"])}
        if request["f"] == "write":
            self._keys.add(key)
        elif key in self._keys:
            self._keys.remove(key)
        else:
            return {}
        self._changes.append([len(self._changes) + 1, key, request.get("value")])
        return {"value": len(self._changes)}

    def _poll(self, watcher: int, *, resume: bool = False) -> Event:
        position = self._positions[watcher]
        if resume:
            self._starts[watcher] = position
        start = self._starts[watcher]
        self._positions[watcher] = len(self._changes)
        return {
            "stream": f"{watcher}-{start}",
            "start": start + 1,
            "offset": position - start,
            "events": self._changes[position:],
            "next": len(self._changes) + 1,
        }


def iter_events(
    service: Service, operations: int, clients: int = 10, info_share: float = 0.01, seed: int = 1
) -> Iterator[Event]:
    """Interleaves the clients at random. Half of the indeterminate operations take effect."""
    draw = Random(seed)
    numbers = iter(range(1, operations + 1))

    def run_client(process: int) -> Iterator[Event | None]:
        for number in numbers:
            request = service.draw_request(draw, number)
            yield {"process": process, "type": "invoke", **request}
            luck = draw.random()
            response = service.execute(request) if luck >= info_share / 2 else {}
            yield None
            if luck < info_share:
                response = {"type": "info"}
            yield {"process": process, "type": "ok", "f": request["f"], "key": request["key"], **response}

    running = [run_client(process) for process in range(clients)]
    index = 0
    while running:
        client = draw.choice(running)
        try:
            event = next(client)
        except StopIteration:
            running.remove(client)
            continue
        if event is not None:
            yield {"i": index, "t": index * 1_000_000, **event}
            index += 1
