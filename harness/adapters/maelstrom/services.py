"""The services that Maelstrom gives its programs: key-value stores with three promises, and a source of timestamps.

No fault cuts them off, as in Maelstrom: every node reaches them by a socket in its folder. They are as bad as their names allow:
`seq-kv` answers from old states, `lww-kv` from one of two copies that seldom agree. See
https://github.com/jepsen-io/maelstrom/blob/main/doc/services.md.
"""

from __future__ import annotations

import json
import os
import socketserver
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from operator import itemgetter
from pathlib import Path
from random import Random
from typing import Any

from splitbrain.harness.adapters.maelstrom.node import Diary, line_of

OLDEST = 32  # states that seq-kv remembers
Body = dict[str, Any]
Values = Mapping[str, str]
"""Keys and values as JSON, in which "5" is not 5, and true is not 1."""

Service = Callable[[str, Body], Body]
"""(who asks, request) -> answer."""


def answered(values: Values, body: Body) -> tuple[Values, Body]:
    """What a request does to the values of a store, and its answer. What only reads, or is refused, returns the same object."""
    key, old, new, kind = *(_text(body.get(name)) for name in ("key", "from", "to")), body.get("type")
    if kind == "write":
        return {**values, key: _text(body.get("value"))}, {"type": "write_ok"}
    if kind not in {"read", "cas"}:
        return values, _error(10, f"there is no {kind} here")
    if key not in values and not (kind == "cas" and body.get("create_if_not_exists")):
        return values, _error(20, "key does not exist")
    if kind == "read":
        return values, {"type": "read_ok", "value": json.loads(values[key])}
    if values.get(key, old) != old:
        return values, _error(22, f"current value {values[key]} is not {old}")
    return {**values, key: new}, {"type": "cas_ok"}


def _text(value: Any) -> str:
    return json.dumps(value, sort_keys=True)


def _error(code: int, text: str) -> Body:
    return {"type": "error", "code": code, "text": text}


class Sequential:
    """`seq-kv`: what changes nothing may meet an old state, though none that is older than what its client has seen.

    That includes a write of the value that is there already. `lin-kv` remembers only the newest state.
    """

    def __init__(self, draw: Random, remembered: int = OLDEST) -> None:
        self._draw = draw
        self._states: deque[Values] = deque([{}], remembered)
        self._last = 0  # the number of the newest state
        self._seen: dict[str, int] = {}  # who asked -> the number of the state that answered last

    def __call__(self, asker: str, body: Body) -> Body:
        oldest = max(self._seen.get(asker, 0), self._last - len(self._states) + 1)
        chosen = self._draw.randint(oldest, self._last)
        before = self._states[chosen - self._last - 1]
        after, answer = answered(before, body)
        if after != before:  # updates take effect on the newest state
            after, answer = answered(self._states[-1], body)
            if after != self._states[-1]:
                self._states.append(after)
                self._last += 1
            chosen = self._last
        self._seen[asker] = chosen
        return answer


class LastWriteWins:
    """`lww-kv`: two copies, each with a clock that counts its own updates. Each request goes to one of them.

    Before that, one may take over what is newer in the other, by these clocks: of two writes the earlier one may win.
    """

    def __init__(self, draw: Random) -> None:
        self._draw = draw
        self._copies: list[dict[str, tuple[int, str]]] = [{}, {}]  # key -> (when it was written, value)
        self._clocks = [0, 0]

    def __call__(self, _asker: str, body: Body) -> Body:
        source, target, place = self._draw.choices((0, 1), k=3)
        for key, found in self._copies[source].items():
            self._copies[target][key] = max(found, self._copies[target].get(key, found), key=itemgetter(0))
        self._clocks[target] = max(self._clocks[source], self._clocks[target])
        values = {key: value for key, (_, value) in self._copies[place].items()}
        after, answer = answered(values, body)
        if after is not values:
            key = _text(body.get("key"))
            self._copies[place][key] = (self._clocks[place], after[key])
            self._clocks[place] += 1
        return answer


def timestamps() -> Service:
    """`lin-tso`: each request gets a higher number than all before."""
    numbers = count()
    return lambda _asker, _body: {"type": "ts_ok", "ts": next(numbers)}


class Services:
    """All of them behind a socket for each node. They answer one request after the other, for as long as this process lives."""

    def __init__(self, paths: Sequence[Path], seed: int, diary: Diary) -> None:
        draw = Random(f"{seed}/services")  # noqa: S311 - no secret
        self._diary = diary
        self._lock = threading.Lock()
        self._known: dict[str, Service] = {
            "lin-kv": Sequential(draw, 1),
            "seq-kv": Sequential(draw),
            "lww-kv": LastWriteWins(draw),
            "lin-tso": timestamps(),
        }
        services = self

        class ServiceHandler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                for line in self.rfile:
                    self.wfile.write(services.answer(json.loads(line)))

        self.servers = []
        for path in paths:
            # Names of sockets are short, and the way to a folder may be long.
            folder = os.open(path.parent, os.O_PATH)
            server = socketserver.ThreadingUnixStreamServer(f"/proc/self/fd/{folder}/{path.name}", ServiceHandler)
            os.close(folder)
            server.daemon_threads = True
            threading.Thread(target=server.serve_forever, name="services", daemon=True).start()
            self.servers.append(server)

    def answer(self, message: Body) -> bytes:
        """The line that goes back."""
        with self._lock:
            self._diary.arrived(message)
            told = self._known[message["dest"]](message["src"], message["body"])
            body = {**told, "in_reply_to": message["body"].get("msg_id")}
            answer = {"src": message["dest"], "dest": message["src"], "body": body}
            return line_of({**answer, "sent": self._diary.sent(answer)})
