"""The services that Maelstrom offers to programs: three key-value stores and a timestamp oracle.

As in Maelstrom, no fault affects the services: every node reaches them through a Unix socket in its data directory.
Each store behaves as badly as its consistency model allows. `seq-kv` responds from old states, and `lww-kv` from one of
two replicas that seldom agree. See https://github.com/jepsen-io/maelstrom/blob/main/doc/services.md.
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

from splitbrain.harness.adapters.maelstrom.node import MessageLog, encode_message

SEQ_KV_STATE_COUNT = 32
NOT_SUPPORTED = 10
KEY_DOES_NOT_EXIST = 20
PRECONDITION_FAILED = 22

Body = dict[str, Any]
KvState = Mapping[str, str]
"""The contents of a store. Keys and values are encoded as JSON, so that "5" differs from 5, and true from 1."""

Service = Callable[[str, Body], Body]
"""Takes the sender's name and the request, and returns the response."""


def apply_kv_request(state: KvState, request: Body) -> tuple[KvState, Body]:
    """Applies a read, write or compare-and-set to a key-value state. Returns the new state and the response.

    `state` is never modified. After a read or an error, that same object is returned as the new state.
    """
    kind = request.get("type")
    key = _canonical_json(request.get("key"))
    if kind == "write":
        return {**state, key: _canonical_json(request.get("value"))}, {"type": "write_ok"}
    if kind not in {"read", "cas"}:
        return state, _error_body(NOT_SUPPORTED, f"there is no {kind} here")
    if key not in state and not (kind == "cas" and request.get("create_if_not_exists")):
        return state, _error_body(KEY_DOES_NOT_EXIST, "key does not exist")
    if kind == "read":
        return state, {"type": "read_ok", "value": json.loads(state[key])}
    expected = _canonical_json(request.get("from"))
    if state.get(key, expected) != expected:
        return state, _error_body(PRECONDITION_FAILED, f"current value {state[key]} is not {expected}")
    return {**state, key: _canonical_json(request.get("to"))}, {"type": "cas_ok"}


def _canonical_json(value: Any) -> str:
    return json.dumps(value, sort_keys=True)


def _error_body(code: int, text: str) -> Body:
    return {"type": "error", "code": code, "text": text}


class SequentialKv:
    """Implements Maelstrom's sequentially consistent key-value service, `seq-kv`.

    The service returns stale data on purpose. It keeps the last `state_count` versions of its data, and serves each
    read from a random one. A client never gets an older version than it has already seen.

    With a `state_count` of 1, the service is linearizable (`lin-kv`).
    """

    def __init__(self, rng: Random, state_count: int = SEQ_KV_STATE_COUNT) -> None:
        self._rng = rng
        self._states: deque[KvState] = deque([{}], state_count)
        self._newest_version = 0
        self._version_seen_by: dict[str, int] = {}

    def __call__(self, sender: str, request: Body) -> Body:
        oldest_version = max(self._version_seen_by.get(sender, 0), self._newest_version - len(self._states) + 1)
        version = self._rng.randint(oldest_version, self._newest_version)
        old_state = self._states[version - self._newest_version - 1]
        new_state, response = apply_kv_request(old_state, request)
        # To produce stale reads, the request was applied to a random, possibly old version of the data. That response
        # is valid only if the request changed nothing. Examples are a read, and a write of the value that the key
        # already had.
        if new_state != old_state:
            # The request is an update. Run it again on the newest data, because updates must not build on old data.
            new_state, response = apply_kv_request(self._states[-1], request)
            if new_state != self._states[-1]:
                self._states.append(new_state)
                self._newest_version += 1
            version = self._newest_version
        self._version_seen_by[sender] = version
        return response


class LastWriteWinsKv:
    """Implements Maelstrom's last-write-wins key-value service, `lww-kv`, which can lose writes and serve stale reads.

    There are two replicas, and each request goes to a random one. Each replica timestamps writes with its own logical
    clock. Now and then, one replica copies the entries that have a higher timestamp in the other one. The clocks
    advance independently, so an earlier write can have the higher timestamp and replace a later write.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._replicas: list[dict[str, tuple[int, str]]] = [{}, {}]  # Each replica maps a key to (timestamp, value).
        self._clocks = [0, 0]

    def __call__(self, _sender: str, request: Body) -> Body:
        source, target, serving = self._rng.choices((0, 1), k=3)
        for key, entry in self._replicas[source].items():
            self._replicas[target][key] = max(entry, self._replicas[target].get(key, entry), key=itemgetter(0))
        self._clocks[target] = max(self._clocks[source], self._clocks[target])
        state = {key: value for key, (_, value) in self._replicas[serving].items()}
        new_state, response = apply_kv_request(state, request)
        if new_state is not state:
            key = _canonical_json(request.get("key"))
            self._replicas[serving][key] = (self._clocks[serving], new_state[key])
            self._clocks[serving] += 1
        return response


def make_timestamp_oracle() -> Service:
    """Returns the service `lin-tso`, which gives each request a higher number than all earlier requests."""
    timestamps = count()
    return lambda _sender, _request: {"type": "ts_ok", "ts": next(timestamps)}


class Services:
    """Runs Maelstrom's services, such as `lin-kv`, until this process exits.

    Each node reaches the services through its own Unix socket. Requests are handled one at a time.
    """

    def __init__(self, paths: Sequence[Path], seed: int, message_log: MessageLog) -> None:
        rng = Random(f"{seed}/services")  # noqa: S311 - The random numbers protect no secret.
        self._message_log = message_log
        self._lock = threading.Lock()
        self._services: dict[str, Service] = {
            "lin-kv": SequentialKv(rng, state_count=1),
            "seq-kv": SequentialKv(rng),
            "lww-kv": LastWriteWinsKv(rng),
            "lin-tso": make_timestamp_oracle(),
        }
        serve_request = self._serve_request

        class ServiceHandler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                for line in self.rfile:
                    self.wfile.write(serve_request(json.loads(line)))

        self.servers = []
        for path in paths:
            # The path of a Unix socket is limited to 107 bytes. To stay below that, open the socket's folder, and refer
            # to it by the short path /proc/self/fd/N.
            folder_fd = os.open(path.parent, os.O_PATH)
            server = socketserver.ThreadingUnixStreamServer(f"/proc/self/fd/{folder_fd}/{path.name}", ServiceHandler)
            os.close(folder_fd)
            server.daemon_threads = True
            threading.Thread(target=server.serve_forever, name="services", daemon=True).start()
            self.servers.append(server)

    def _serve_request(self, message: Body) -> bytes:
        """Passes a message to its service and returns the encoded reply."""
        with self._lock:
            self._message_log.record_arrival(message)
            response = self._services[message["dest"]](message["src"], message["body"])
            body = {**response, "in_reply_to": message["body"].get("msg_id")}
            reply = {"src": message["dest"], "dest": message["src"], "body": body}
            return encode_message({**reply, "sent": self._message_log.record_sent(reply)})
