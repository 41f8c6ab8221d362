"""Any program that speaks Maelstrom's protocol on its standard streams: `--system maelstrom:./node`.

Beside each node runs `node.py`, which starts the program and carries its messages over the cluster's network, so all faults act on
them. The protocol: https://github.com/jepsen-io/maelstrom/blob/main/doc/protocol.md.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import math
import os
import shutil
import socket
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from string import ascii_lowercase
from typing import Any

from splitbrain.harness.adapters.api import Node, NotDone, System, Unreachable
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.adapters.maelstrom.node import HARNESS, TOPOLOGY, Diary, line_of
from splitbrain.harness.adapters.maelstrom.services import Services

SERVICES = ".services"  # in the folder in which a node runs
RELAY = Path(__file__).with_name("node.py")
DEFINITE = frozenset({1, 10, 11, 12, 14, 20, 21, 22, 30})
"""Errors that mean that nothing happened. All others leave it open."""
NOT_SUPPORTED, UNAVAILABLE, NO_KEY, REFUSED = 10, 11, 20, 22
WORKLOADS = {
    **dict.fromkeys(("lin-kv", "register", "read-write"), "read"),
    **dict.fromkeys(("txn-list-append", "txn-rw-register"), "transact"),
    **dict.fromkeys(("g-counter", "pn-counter"), "total"),
} | {"echo": "echo", "unique-ids": "generate", "broadcast": "messages", "g-set": "members", "kafka": "poll"}
"""What is asked of a program to learn whether it knows a workload: nothing that changes it."""
LISTS = (list, type(None))  # some languages write an empty list as null


class Refused(NotDone):
    """The program answered with an error that means that nothing happened."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(f"error {code}: {text}", final=code != UNAVAILABLE)
        self.code = code


@cache
def diary_at(folder: Path) -> Diary:
    """Where the clients of a node write down what they say to it."""
    return Diary(os.open(folder / "clients.jsonl", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644))


class Maelstrom(System):
    """A node is a program that gets messages on standard input and sends them on standard output."""

    port = 7000
    durable = False
    workloads = ("lin-kv",)
    settings: Mapping[str, Any] = {"latency": 0}  # of messages between nodes, in milliseconds

    def __init__(self) -> None:
        self._numbers: dict[str, itertools.count[int]] = defaultdict(lambda: itertools.count(TOPOLOGY + 1))
        self._mine = threading.local()  # of each client: its connections
        self.services: Services | None = None  # beside the first node

    def prepare(self) -> Mapping[str, Any]:
        """Files that the command names are looked for here: nodes run in folders of their own."""
        words = [str(Path(word).resolve()) if Path(word).is_file() else word for word in self.settings["arguments"]]
        if not words or shutil.which(words[0]) is None:
            why = "is not executable" if words and Path(words[0]).is_file() else "does not exist"
            raise AdapterError(f"the program {' '.join(words[:1]) or repr('')} {why}")
        if self.settings["latency"] < 0:
            raise AdapterError(f"latency is in milliseconds, from 0 on, not {self.settings['latency']}")
        named = [Path(word) for word in words if Path(word).is_file()]
        digest = hashlib.sha256(b"".join(file.read_bytes() for file in named)).hexdigest()[:12]
        return {"words": words, "facts": {"digest": digest}}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        settings = {
            "name": node.name,
            "nodes": {each.name: each.host for each in nodes},
            "port": node.port,
            "command": self.settings["words"],
            "topology": grid([each.name for each in nodes]) if "broadcast" in self.settings["workloads"] else {},
            "services": SERVICES,
            "latency": self.settings["latency"] / 1000,
        }
        if node.number == 1:
            sockets = [each.data / SERVICES for each in nodes]
            self.services = Services(sockets, self.settings["seed"], diary_at(node.data.parent))
        return [sys.executable, "-I", "-S", RELAY, json.dumps(settings)]

    def begin(self, nodes: Sequence[Node]) -> None:
        """Asks the program whether it knows the workload."""
        workload, *others = self.settings["workloads"]
        if others or workload not in WORKLOADS:
            known = ", ".join(WORKLOADS)
            raise AdapterError(f"a Maelstrom program runs one workload at a time: name one with --workload ({known})")
        method = getattr(self, WORKLOADS[workload])
        try:
            method(nodes[0], [["r", "t0", None]] if WORKLOADS[workload] == "transact" else "r0")
        except Refused as error:
            if error.code == NOT_SUPPORTED:
                raise AdapterError(f"the program does not know the workload {workload}: {error}") from error
        except Exception:  # noqa: BLE001 - it may need others for an answer, who are not ready yet
            return

    def read(self, node: Node, key: str) -> Any:
        try:
            found = self.call(node, "read", "value", key=number(key))
        except Refused as error:
            if error.code == NO_KEY:
                return None
            raise
        return None if found is None else plain(found)

    def write(self, node: Node, key: str, value: str) -> None:
        self.call(node, "write", key=number(key), value=int(value))

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        try:
            self.call(node, "cas", key=number(key), **{"from": int(expected), "to": int(value)})
        except Refused as error:
            if error.code in {NO_KEY, REFUSED}:
                return False
            raise
        return True

    def add(self, node: Node, key: str, element: str) -> None:
        self.call(node, "add", element=int(element))

    def members(self, node: Node, key: str) -> Any:
        return elements(self.call(node, "read", "value", *LISTS))

    def broadcast(self, node: Node, key: str, message: str) -> None:
        self.call(node, "broadcast", message=int(message))

    def messages(self, node: Node, key: str) -> Any:
        return elements(self.call(node, "read", "messages", *LISTS))

    def increase(self, node: Node, key: str, amount: str) -> None:
        self.call(node, "add", delta=int(amount))

    def total(self, node: Node, key: str) -> Any:
        return self.call(node, "read", "value", int)

    def echo(self, node: Node, key: str, text: str = "") -> Any:
        return plain(self.call(node, "echo", "echo", echo=text))

    def send(self, node: Node, key: str, message: str) -> Any:
        return [self.call(node, "send", "offset", int, key=str(number(key)), msg=int(message)), int(message)]

    def poll(self, node: Node, key: str, start: str = "") -> Any:
        """Goes on behind what this client polled last, and at first where others are; with a `start` from there to the end."""
        log, places = str(number(key)), self._mine.__dict__.setdefault("places", {})
        if not start and log not in places:
            committed = self.call(node, "list_committed_offsets", "offsets", dict, keys=[log])
            places[log] = committed.get(log) or 0
        found, at, new = list[Any](), int(start or places[log]), True
        while new:
            told = self.call(node, "poll", "msgs", dict, offsets={log: at}).get(log) or []
            found += [[offset, plain(message)] for offset, message in told]
            new = bool(start and told and told[-1][0] >= at)
            at = told[-1][0] + 1 if told else at
        if found:
            self.call(node, "commit_offsets", offsets={log: at - 1})
        places[log] = at
        return found

    def generate(self, node: Node, key: str) -> Any:
        return plain(self.call(node, "generate", "id"))

    def transact(self, node: Node, steps: Sequence[Sequence[str | None]]) -> Any:
        asked = [[f, number(key or ""), None if value is None else int(value)] for f, key, value in steps]
        done = self.call(node, "txn", "txn", list, txn=asked)
        if json.dumps([step[:2] for step in done]) != json.dumps([step[:2] for step in asked]):
            raise ValueError(f"{node.name} answered the transaction {json.dumps(asked)} with {json.dumps(done)[:200]}")
        return [[f, key, elements(told[2])] for (f, key, _), told in zip(steps, done, strict=True)]

    @property
    def connections(self) -> dict[str, socket.socket]:
        """Those of this client, by the names of nodes."""
        found: dict[str, socket.socket] = self._mine.__dict__.setdefault("connections", {})
        return found

    def _answered(self, node: Node, body: Mapping[str, Any]) -> dict[str, Any]:
        """The body of the answer. Answers to what was asked before are passed over; one that is late is lost with its connection."""
        try:
            connection = self.connections.pop(node.name, None) or socket.create_connection(
                (node.host, node.port), node.seconds
            )
        except OSError as error:
            raise Unreachable("connect-failed") from error
        end, diary = time.monotonic() + node.seconds, diary_at(node.data.parent)
        # Maelstrom counts its clients from 1 on.
        client = f"c{int(node.client.removeprefix('c')) + 1}" if node.client else HARNESS
        message = {"src": client, "dest": node.name, "body": body}
        with ExitStack() as failed, connection.makefile("rb") as lines:
            failed.callback(connection.close)
            sent = diary.sent(message, op=f"{node.client}-{node.operation}")
            connection.sendall(line_of({**message, "sent": sent}))
            while (left := end - time.monotonic()) > 0:
                connection.settimeout(left)
                answer = json.loads(lines.readline() or "null")
                if answer is None:
                    raise ConnectionResetError("the node ended the connection")
                diary.arrived(answer)
                if answer["body"].get("in_reply_to") == body["msg_id"]:
                    failed.pop_all()
                    self.connections[node.name] = connection
                    return dict(answer["body"])
        raise TimeoutError

    def call(self, node: Node, kind: str, wanted: str = "", /, *types: type, **fields: Any) -> Any:
        """Asks the program, and returns the field of its answer that is wanted, which has one of these types.

        Raises `Refused` or `Unreachable` where nothing happened, and anything else where nobody knows.
        """
        answer = self._answered(node, {"type": kind, "msg_id": next(self._numbers[node.client]), **fields})
        if answer.get("type") == "error":
            code, text = answer.get("code"), str(answer.get("text", ""))
            if isinstance(code, int) and code in DEFINITE:
                raise Refused(code, text)
            raise OSError(f"error {code}: {text}")
        found = answer.get(wanted)
        if (
            answer.get("type") != f"{kind}_ok"
            or (wanted and wanted not in answer)
            or (types and type(found) not in types)
        ):
            needed = f"{kind}_ok{f' with {wanted}' if wanted else ''}{f' ({types[0].__name__})' if types else ''}"
            raise ValueError(f"{node.name} answered {json.dumps(answer)[:200]} instead of {needed}")
        return found


def plain(value: Any) -> int | str:
    """A JSON value as the harness compares it. Whole numbers and most texts stay; all others are written so that no two are alike."""
    if isinstance(value, str):
        try:
            json.loads(value)
        except ValueError:
            return repr(value) if value.startswith("'") else value
        return repr(value)
    return value if type(value) is int else json.dumps(value, sort_keys=True)


def elements(value: Any) -> Any:
    """The same of what a list is expected to be."""
    return [plain(each) for each in value] if isinstance(value, list) else value if value is None else plain(value)


def number(key: str) -> int:
    """A key as Maelstrom's clients have them: r12 is 12, since a run has one workload."""
    return int(key.lstrip(ascii_lowercase))


def grid(names: Sequence[str]) -> dict[str, list[str]]:
    """Each node's neighbours, the nodes being laid out in rows."""
    width = math.ceil(math.sqrt(len(names)))
    places = {name: divmod(place, width) for place, name in enumerate(names)}
    return {
        name: [other for other, (y, x) in places.items() if abs(y - row) + abs(x - column) == 1]
        for name, (row, column) in places.items()
    }
