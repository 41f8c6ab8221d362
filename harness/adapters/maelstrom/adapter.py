"""The adapter for any program that speaks Maelstrom's protocol on its standard streams: `--system maelstrom:./node`.

Each node runs `node.py`, which starts the program and relays its messages over the cluster's network, so that all
faults affect them. The protocol is described at https://github.com/jepsen-io/maelstrom/blob/main/doc/protocol.md.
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
from splitbrain.harness.adapters.maelstrom.node import HARNESS_CLIENT, TOPOLOGY_MSG_ID, MessageLog, encode_message
from splitbrain.harness.adapters.maelstrom.services import Services
from splitbrain.harness.adapters.protocols.operations import (
    SupportsBroadcast,
    SupportsCounter,
    SupportsEcho,
    SupportsLog,
    SupportsSet,
    SupportsUniqueIds,
)

SERVICES = ".services"
"""The name of the Unix socket in a node's data directory at which Maelstrom's services listen."""
RELAY = Path(__file__).with_name("node.py")
DEFINITE = frozenset({1, 10, 11, 12, 14, 20, 21, 22, 30})
"""The error codes which mean that the operation did not take effect. After any other code, the outcome is unknown."""
NOT_SUPPORTED, UNAVAILABLE, NO_KEY, REFUSED = 10, 11, 20, 22
WORKLOADS = {
    "lin-kv": "read",
    "register": "read",
    "read-write": "read",
    "txn-list-append": "transact",
    "txn-rw-register": "transact",
    "g-counter": "total",
    "pn-counter": "total",
    "echo": "echo",
    "unique-ids": "generate",
    "broadcast": "messages",
    "g-set": "members",
    "kafka": "poll",
}
"""Maps each workload to a harmless operation that tests whether a program supports the workload."""
LISTS = (list, type(None))
"""The accepted types of a list in a response. Some languages encode an empty list as null."""


class Refused(NotDone):
    """The program responded with a definite error: the operation did not take effect."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(f"error {code}: {text}", final=code != UNAVAILABLE)
        self.code = code


@cache
def open_client_message_log(folder: Path) -> MessageLog:
    """Opens `clients.jsonl` in a node's folder. That file logs the messages between the node and its clients."""
    return MessageLog(os.open(folder / "clients.jsonl", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644))


class Maelstrom(System, SupportsSet, SupportsBroadcast, SupportsCounter, SupportsEcho, SupportsLog, SupportsUniqueIds):
    """The adapter for Maelstrom programs, which read messages from standard input and write to standard output."""

    port = 7000
    durable = False
    workloads: Sequence[Any] = ("lin-kv",)
    settings: Mapping[str, Any] = {"latency": 0}  # Messages between nodes are delayed by this many milliseconds.

    def __init__(self) -> None:
        self._msg_ids: dict[str, itertools.count[int]] = defaultdict(lambda: itertools.count(TOPOLOGY_MSG_ID + 1))
        self._thread_state = threading.local()
        # Maelstrom's services, such as `lin-kv`, must exist only once in the cluster. They run in the first node's
        # client process, so this stays None in all other processes.
        self.services: Services | None = None

    def prepare(self) -> Mapping[str, Any]:
        """Makes the paths in the command absolute, because each node runs in its own folder."""
        argv = [str(Path(word).resolve()) if Path(word).is_file() else word for word in self.settings["arguments"]]
        program = argv[0] if argv else ""
        if not program or shutil.which(program) is None:
            problem = "is not executable" if Path(program).is_file() else "does not exist"
            raise AdapterError(f"the program {program or repr('')} {problem}")
        if self.settings["latency"] < 0:
            raise AdapterError(f"latency must be 0 or more milliseconds, not {self.settings['latency']}")
        files = [Path(word) for word in argv if Path(word).is_file()]
        digest = hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:12]
        return {"words": argv, "facts": {"digest": digest}}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        names = [member.name for member in nodes]
        relay_settings = {
            "name": node.name,
            "nodes": {member.name: member.host for member in nodes},
            "port": node.port,
            "command": self.settings["words"],
            "topology": build_grid_topology(names) if "broadcast" in self.settings["workloads"] else {},
            "services": SERVICES,
            "latency": self.settings["latency"] / 1000,
        }
        if node.number == 1:
            socket_paths = [member.data / SERVICES for member in nodes]
            self.services = Services(socket_paths, self.settings["seed"], open_client_message_log(node.data.parent))
        return [sys.executable, "-I", "-S", RELAY, json.dumps(relay_settings)]

    def begin(self, nodes: Sequence[Node]) -> None:
        """Checks that the Maelstrom program supports the selected workload, by sending it one harmless request.

        Raises `AdapterError` if the program responds with the error "not supported".
        """
        workload, *other_workloads = self.settings["workloads"]
        if other_workloads or workload not in WORKLOADS:
            choices = ", ".join(WORKLOADS)
            raise AdapterError(f"a Maelstrom program runs one workload at a time: name one with --workload ({choices})")
        probe = getattr(self, WORKLOADS[workload])
        try:
            probe(nodes[0], [["r", "t0", None]] if WORKLOADS[workload] == "transact" else "r0")
        except Refused as error:
            if error.code == NOT_SUPPORTED:
                raise AdapterError(f"the program does not know the workload {workload}: {error}") from error
        except Exception:  # noqa: BLE001 - The program may depend on other nodes that are not ready yet.
            return

    def read(self, node: Node, key: str) -> Any:
        try:
            value = self.call(node, "read", "value", key=convert_key_to_integer(key))
        except Refused as error:
            if error.code == NO_KEY:
                return None
            raise
        return None if value is None else encode_json_as_int_or_string(value)

    def write(self, node: Node, key: str, value: str) -> None:
        self.call(node, "write", key=convert_key_to_integer(key), value=int(value))

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        try:
            self.call(node, "cas", key=convert_key_to_integer(key), **{"from": int(expected), "to": int(value)})
        except Refused as error:
            if error.code in {NO_KEY, REFUSED}:
                return False
            raise
        return True

    def add(self, node: Node, key: str, element: str) -> None:
        self.call(node, "add", element=int(element))

    def members(self, node: Node, key: str) -> Any:
        return encode_elements_as_ints_or_strings(self.call(node, "read", "value", *LISTS))

    def broadcast(self, node: Node, key: str, message: str) -> None:
        self.call(node, "broadcast", message=int(message))

    def messages(self, node: Node, key: str) -> Any:
        return encode_elements_as_ints_or_strings(self.call(node, "read", "messages", *LISTS))

    def increase(self, node: Node, key: str, amount: str) -> None:
        self.call(node, "add", delta=int(amount))

    def total(self, node: Node, key: str) -> Any:
        return self.call(node, "read", "value", int)

    def echo(self, node: Node, key: str, text: str = "") -> Any:
        return encode_json_as_int_or_string(self.call(node, "echo", "echo", echo=text))

    def send(self, node: Node, key: str, message: str) -> Any:
        offset = self.call(node, "send", "offset", int, key=str(convert_key_to_integer(key)), msg=int(message))
        return [offset, int(message)]

    def poll(self, node: Node, key: str, start: str = "") -> Any:
        """Returns new messages from a Kafka-style log, continuing where this client's last poll ended.

        A client's first poll starts at the committed offset. If `start` is given, returns all messages from that offset
        on.
        """
        log = str(convert_key_to_integer(key))
        next_offsets = self._thread_state.__dict__.setdefault("next_offsets", {})
        if not start and log not in next_offsets:
            committed = self.call(node, "list_committed_offsets", "offsets", dict, keys=[log])
            next_offsets[log] = committed.get(log) or 0
        messages: list[Any] = []
        next_offset = int(start or next_offsets[log])
        polls_again = True
        while polls_again:
            batch = self.call(node, "poll", "msgs", dict, offsets={log: next_offset}).get(log) or []
            messages += [[offset, encode_json_as_int_or_string(message)] for offset, message in batch]
            polls_again = bool(start and batch and batch[-1][0] >= next_offset)
            if batch:
                next_offset = batch[-1][0] + 1
        if messages:
            self.call(node, "commit_offsets", offsets={log: next_offset - 1})
        next_offsets[log] = next_offset
        return messages

    def generate(self, node: Node, key: str) -> Any:
        return encode_json_as_int_or_string(self.call(node, "generate", "id"))

    def transact(self, node: Node, steps: Sequence[Sequence[str | None]]) -> Any:
        request = [
            [f, convert_key_to_integer(key or ""), None if value is None else int(value)] for f, key, value in steps
        ]
        response = self.call(node, "txn", "txn", list, txn=request)
        if json.dumps([step[:2] for step in response]) != json.dumps([step[:2] for step in request]):
            raise ValueError(
                f"{node.name} responded to the transaction {json.dumps(request)} with {json.dumps(response)[:200]}"
            )
        return [
            [f, key, encode_elements_as_ints_or_strings(result[2])]
            for (f, key, _), result in zip(steps, response, strict=True)
        ]

    @property
    def connections(self) -> dict[str, socket.socket]:
        """The open connections of the current client thread, by node name."""
        connections: dict[str, socket.socket] = self._thread_state.__dict__.setdefault("connections", {})
        return connections

    def _exchange_message(self, node: Node, body: Mapping[str, Any]) -> dict[str, Any]:
        """Sends a request and returns the body of its response.

        Responses to earlier requests are skipped. After a timeout the connection is closed, so that a late response is
        discarded.
        """
        try:
            connection = self.connections.pop(node.name, None)
            connection = connection or socket.create_connection((node.host, node.port), node.seconds)
        except OSError as error:
            raise Unreachable("connect-failed") from error
        deadline = time.monotonic() + node.seconds
        message_log = open_client_message_log(node.data.parent)
        # Maelstrom numbers its clients from 1, whereas Splitbrain numbers them from 0.
        client = f"c{int(node.client.removeprefix('c')) + 1}" if node.client else HARNESS_CLIENT
        message = {"src": client, "dest": node.name, "body": body}
        with ExitStack() as on_failure, connection.makefile("rb") as lines:
            on_failure.callback(connection.close)
            sent_at_ns = message_log.record_sent(message, op=f"{node.client}-{node.operation}")
            connection.sendall(encode_message({**message, "sent": sent_at_ns}))
            while (remaining_seconds := deadline - time.monotonic()) > 0:
                connection.settimeout(remaining_seconds)
                response = json.loads(lines.readline() or "null")
                if response is None:
                    raise ConnectionResetError("the node closed the connection")
                message_log.record_arrival(response)
                if response["body"].get("in_reply_to") == body["msg_id"]:
                    on_failure.pop_all()
                    self.connections[node.name] = connection
                    return dict(response["body"])
        raise TimeoutError

    def call(self, node: Node, kind: str, result_field: str = "", /, *types: type, **fields: Any) -> Any:
        """Sends a Maelstrom request of type `kind`, and returns the field `result_field` of the response.

        `types` lists the allowed Python types of that field. Raises `Refused` or `Unreachable` if the request did not
        take effect. Any other exception means that the outcome is unknown.
        """
        response = self._exchange_message(node, {"type": kind, "msg_id": next(self._msg_ids[node.client]), **fields})
        if response.get("type") == "error":
            code, text = response.get("code"), str(response.get("text", ""))
            if isinstance(code, int) and code in DEFINITE:
                raise Refused(code, text)
            raise OSError(f"error {code}: {text}")
        result = response.get(result_field)
        if (
            response.get("type") != f"{kind}_ok"
            or (result_field and result_field not in response)
            or (types and type(result) not in types)
        ):
            expected = f"{kind}_ok"
            if result_field:
                expected += f" with {result_field}"
            if types:
                expected += f" ({types[0].__name__})"
            raise ValueError(f"{node.name} responded with {json.dumps(response)[:200]} instead of {expected}")
        return result


def encode_json_as_int_or_string(value: Any) -> int | str:
    """Converts any JSON value to an integer or a string. Different values always give different results.

    Integers and most strings are unchanged. Other values become their JSON text, so the list [1] becomes "[1]". To
    avoid collisions, a string is wrapped in single quotes if it is valid JSON or starts with a single quote. So the
    string "[1]" becomes "'[1]'".
    """
    if isinstance(value, str):
        try:
            json.loads(value)
        except ValueError:
            return repr(value) if value.startswith("'") else value
        return repr(value)
    return value if type(value) is int else json.dumps(value, sort_keys=True)


def encode_elements_as_ints_or_strings(value: Any) -> Any:
    """Applies `encode_json_as_int_or_string` to each element of a list, or to a single value. None is unchanged."""
    if isinstance(value, list):
        return [encode_json_as_int_or_string(element) for element in value]
    return None if value is None else encode_json_as_int_or_string(value)


def convert_key_to_integer(key: str) -> int:
    """Converts a key to the integer that Maelstrom programs expect, such as "r12" to 12.

    The prefix "r" only identifies the workload. A Maelstrom run has a single workload, so the numbers stay unique.
    """
    return int(key.lstrip(ascii_lowercase))


def build_grid_topology(names: Sequence[str]) -> dict[str, list[str]]:
    """Returns each node's neighbours when the nodes are laid out in a square grid."""
    width = math.ceil(math.sqrt(len(names)))
    coordinates = {name: divmod(index, width) for index, name in enumerate(names)}
    return {
        name: [other for other, (y, x) in coordinates.items() if abs(y - row) + abs(x - column) == 1]
        for name, (row, column) in coordinates.items()
    }
