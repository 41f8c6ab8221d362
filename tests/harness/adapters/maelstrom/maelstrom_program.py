"""Maelstrom programs for tests: `maelstrom_program.py WORKLOAD [VARIANT]`.

The correct programs are simple: one node decides everything, or all nodes gossip forever. Most variants are bugs.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from typing import Any

GOSSIP_SECONDS = 0.1
Body = dict[str, Any]


class Program:
    """Speaks the protocol. A subclass has a method `on_TYPE` for each message type, which returns the response."""

    gossips = False

    def __init__(self, variant: str) -> None:
        self.variant = variant
        self.name, self.others = "", []  # type: ignore[var-annotated]
        self.lock = threading.Lock()

    def send(self, to: str, body: Body) -> None:
        print(json.dumps({"src": self.name, "dest": to, "body": body}), flush=True)

    def run(self) -> None:
        for line in sys.stdin:
            message = json.loads(line)
            body, sender = message["body"], message["src"]
            with self.lock:
                if body["type"] == "init":
                    self.name = body["node_id"]
                    self.others = [name for name in body["node_ids"] if name != self.name]
                    response: Body | None = {"type": "init_ok"}
                    threading.Thread(target=self.gossip, daemon=True).start()
                elif method := getattr(self, f"on_{body['type']}", None):
                    response = method(body, sender)
                else:
                    response = {"type": "error", "code": 10, "text": f"no {body['type']} here"}
                if response is not None:
                    self.send(sender, {"in_reply_to": body.get("msg_id"), **response})

    def gossip(self) -> None:
        while self.gossips:
            time.sleep(GOSSIP_SECONDS)
            with self.lock:
                for other in self.others:
                    self.send(other, {"type": "state", "state": self.state()})

    def state(self) -> Any:
        """Returns the state that this node gossips to the others."""

    def on_topology(self, body: Body, sender: str) -> Body:
        return {"type": "topology_ok"}


class Primary(Program):
    """The node n1 serves all requests, and the other nodes forward them to it.

    In the buggy variant `local`, each node serves reads from its own copy. Two variants are correct: with `borrowed`,
    nodes forward a request in the client's name, and n1 replies to the client directly. With `refusing`, clients have
    to contact n1 themselves.
    """

    def __init__(self, variant: str) -> None:
        super().__init__(variant)
        self.values: dict[Any, Any] = {}

    def serve_or_forward(self, body: Body, sender: str) -> Body | None:
        if self.name != "n1" and self.variant == "refusing":
            return {"type": "error", "code": 11, "text": "ask n1"}
        if self.name != "n1" and self.variant == "borrowed":
            print(json.dumps({"src": sender, "dest": "n1", "body": body}), flush=True)
            return None
        if self.name != "n1" and not (self.variant == "local" and self.is_read(body)):
            self.send("n1", {"type": "pass", "body": body, "asker": sender})
            return None
        response = self.apply_request(body)
        if self.variant == "local" and not self.is_read(body):
            for other in self.others:
                self.send(other, {"type": "copy", "values": list(self.values.items())})
        return response

    def on_pass(self, body: Body, sender: str) -> None:
        response = self.serve_or_forward(body["body"], body["asker"])
        assert response is not None
        self.send(
            sender, {"type": "answer", "to": body["asker"], "body": {"in_reply_to": body["body"]["msg_id"], **response}}
        )

    def on_answer(self, body: Body, sender: str) -> None:
        self.send(body["to"], body["body"])

    def on_copy(self, body: Body, sender: str) -> None:
        self.values = dict(body["values"])

    def is_read(self, body: Body) -> bool:
        return bool(body["type"] == "read")

    def apply_request(self, body: Body) -> Body:
        raise NotImplementedError


class Registers(Primary):
    def apply_request(self, body: Body) -> Body:
        key = body["key"]
        if body["type"] == "write":
            self.values[key] = body["value"]
            return {"type": "write_ok"}
        if key not in self.values:
            return {"type": "error", "code": 20, "text": "no such key"}
        if body["type"] == "read":
            return {"type": "read_ok", "value": self.values[key]}
        if self.values[key] != body["from"]:
            return {"type": "error", "code": 22, "text": f"it holds {self.values[key]}"}
        self.values[key] = body["to"]
        return {"type": "cas_ok"}

    on_read = on_write = on_cas = Primary.serve_or_forward


class Proxy(Program):
    """Forwards all requests to the service `lin-kv`, or to the service that the variant names."""

    def __init__(self, variant: str) -> None:
        super().__init__(variant)
        self.requests: dict[int, tuple[str, int]] = {}  # This maps a forwarded msg_id to the client and its msg_id.

    def on_read(self, body: Body, sender: str) -> None:
        number = len(self.requests) + 1
        self.requests[number] = sender, body["msg_id"]
        self.send(self.variant or "lin-kv", {**body, "msg_id": number})

    def on_read_ok(self, body: Body, _service: str) -> None:
        sender, number = self.requests[body["in_reply_to"]]
        self.send(sender, {**body, "in_reply_to": number})

    on_write = on_cas = on_read
    on_write_ok = on_cas_ok = on_error = on_read_ok


class Lists(Primary):
    """Serves transactions on lists and on registers."""

    def is_read(self, body: Body) -> bool:
        return all(f == "r" for f, _, _ in body["txn"])

    def apply_request(self, body: Body) -> Body:
        completed_steps = []
        for f, key, value in body["txn"]:
            if f == "append":
                self.values[key] = [*self.values.get(key, []), value]
            elif f == "w":
                self.values[key] = value
            completed_steps.append([f, key, self.values.get(key) if f == "r" else value])
        return {"type": "txn_ok", "txn": completed_steps}

    on_txn = Primary.serve_or_forward


class Available(Program):
    """Each node runs transactions locally, and the write with the highest clock wins.

    In the buggy variant `aborted`, every tenth transaction is reported as aborted, but still takes effect.
    """

    gossips = True

    def __init__(self, variant: str) -> None:
        super().__init__(variant)
        self.clock = 0
        self.values: dict[str, list[Any]] = {}

    def state(self) -> Any:
        """Returns the state that this node gossips to the others."""
        return self.values

    def on_state(self, body: Body, sender: str) -> None:
        for key, value in body["state"].items():
            self.values[key] = max(self.values.get(key, value), value)
            self.clock = max(self.clock, value[0])

    def on_txn(self, body: Body, sender: str) -> Body:
        completed_steps = []
        self.clock += 1
        for f, key, value in body["txn"]:
            if f == "w":
                self.values[str(key)] = [self.clock, self.name, value]
            completed_steps.append([f, key, self.values.get(str(key), [None])[-1] if f == "r" else value])
        if self.variant == "aborted" and self.clock % 10 == 0:
            return {"type": "error", "code": 30, "text": "aborted"}
        return {"type": "txn_ok", "txn": completed_steps}


class Logs(Primary):
    """Serves Kafka-like logs.

    In the buggy variant `short`, a log keeps only its last ten messages. In the correct variant `late`, a message
    becomes visible a second after it was sent.
    """

    def __init__(self, variant: str) -> None:
        super().__init__(variant)
        self.sent: dict[int, float] = {}  # This maps each message to the time at which it was sent.

    def apply_request(self, body: Body) -> Body:
        if body["type"] == "send":
            log = self.values.setdefault(body["key"], [])
            log.append(body["msg"])
            self.sent[body["msg"]] = time.monotonic()
            if self.variant == "short" and len(log) > 10:
                log[-11] = None
            return {"type": "send_ok", "offset": len(log) - 1}
        if body["type"] == "poll":
            return {
                "type": "poll_ok",
                "msgs": {key: self.messages_from(key, at) for key, at in body["offsets"].items()},
            }
        if body["type"] == "list_committed_offsets":
            known = {key: self.values["committed", key] for key in body["keys"] if ("committed", key) in self.values}
            return {"type": "list_committed_offsets_ok", "offsets": known}
        self.values |= {("committed", key): offset for key, offset in body["offsets"].items()}
        return {"type": "commit_offsets_ok"}

    def messages_from(self, key: str, start: int) -> list[tuple[int, int]]:
        """Returns up to five messages from an offset on."""
        old = time.monotonic() - (self.variant == "late")
        log = [
            (offset, message)
            for offset, message in enumerate(self.values.get(key, ()))
            if self.sent.get(message, 0) <= old
        ]
        return [(offset, message) for offset, message in log[start:] if message is not None][:5]

    on_send = on_poll = on_commit_offsets = on_list_committed_offsets = Primary.serve_or_forward


class Elements(Program):
    """Serves a set. In the buggy variant `once`, a node sends each element once, so a partitioned node misses it."""

    def __init__(self, variant: str) -> None:
        super().__init__(variant)
        self.gossips = variant != "once"
        self.elements: set[int] = set()

    def state(self) -> Any:
        """Returns the state that this node gossips to the others."""
        return sorted(self.elements)

    def on_state(self, body: Body, sender: str) -> None:
        self.elements |= set(body["state"])

    def on_add(self, body: Body, sender: str) -> Body:
        element = body["message"] if body["type"] == "broadcast" else body["element"]
        self.elements.add(element)
        if self.variant == "once":
            for other in self.others:
                self.send(other, {"type": "state", "state": [element]})
        return {"type": f"{body['type']}_ok"}

    on_broadcast = on_add

    def on_read(self, body: Body, sender: str) -> Body:
        return {"type": "read_ok", "value": self.state(), "messages": self.state()}


class Counter(Program):
    """Each node sums its increments and its decrements. In the buggy variant `once`, it sends each amount once."""

    def __init__(self, variant: str) -> None:
        super().__init__(variant)
        self.gossips = variant != "once"
        self.sums: dict[str, list[int]] = {}

    def state(self) -> Any:
        """Returns the state that this node gossips to the others."""
        return self.sums

    def on_state(self, body: Body, sender: str) -> None:
        for name, (plus, minus) in body["state"].items():
            own_sums = self.sums.get(name, [0, 0])
            self.sums[name] = [max(own_sums[0], plus), max(own_sums[1], minus)]

    def on_add(self, body: Body, sender: str) -> Body:
        amount = body["delta"]
        own_sums = self.sums.setdefault(self.name, [0, 0])
        own_sums[amount < 0] += abs(amount)
        if self.variant == "once":
            for other in self.others:
                self.send(other, {"type": "amount", "amount": amount})
        return {"type": "add_ok"}

    def on_amount(self, body: Body, sender: str) -> None:
        self.sums.setdefault(self.name, [0, 0])[body["amount"] < 0] += abs(body["amount"])

    def on_read(self, body: Body, sender: str) -> Body:
        return {"type": "read_ok", "value": sum(plus - minus for plus, minus in self.sums.values())}


class Identifiers(Program):
    """Generates ids. In the buggy variant `short`, an id lacks the node's name."""

    last = 0

    def on_generate(self, body: Body, sender: str) -> Body:
        self.last += 1
        return {"type": "generate_ok", "id": self.last if self.variant == "short" else f"{self.name}-{self.last}"}


class Echo(Program):
    """Echoes texts. In the buggy variant `last`, each response has the text of the previous request."""

    text = ""

    def on_echo(self, body: Body, sender: str) -> Body:
        last, self.text = self.text, body["echo"]
        return {"type": "echo_ok", "echo": last if self.variant == "last" else self.text}


class AlwaysFails(Program):
    """Responds to each write with the error code that the variant names."""

    def on_write(self, body: Body, sender: str) -> Body:
        return {"type": "error", "code": int(self.variant), "text": "no"}


class RespondsLate(Program):
    """Responds to a read only when the next one arrives, and then to both. The value is the number of the key."""

    waiting: Body | None = None

    def on_read(self, body: Body, sender: str) -> Body | None:
        before, self.waiting = self.waiting, None
        if before is None:
            self.waiting = body
            return None
        self.send(sender, {"type": "read_ok", "value": before["key"], "in_reply_to": before["msg_id"]})
        return {"type": "read_ok", "value": body["key"]}


class RespondsAsWritten(Program):
    """Responds with the body that the last write had as its value."""

    written: Body | None = None

    def on_write(self, body: Body, sender: str) -> Body:
        self.written = body["value"]
        return {"type": "write_ok"}

    def on_read(self, body: Body, sender: str) -> Body | None:
        return self.written

    on_generate = on_read


class RecordsRequests(Program):
    """Responds with the sender, type and msg_id of every request so far."""

    def __init__(self, variant: str) -> None:
        super().__init__(variant)
        self.requests: list[str] = []

    def run(self) -> None:
        for line in sys.stdin:
            message = json.loads(line)
            body, sender = message["body"], message["src"]
            self.requests.append(f"{sender} {body['type']} {body['msg_id']}")
            response = {"type": f"{body['type']}_ok", "in_reply_to": body["msg_id"], "messages": self.requests}
            print(json.dumps({"src": message["dest"], "dest": sender, "body": response}), flush=True)


PROGRAMS: dict[str, type[Program]] = {
    "answering": RespondsAsWritten,
    "witness": RecordsRequests,
    "refusing": AlwaysFails,
    "late": RespondsLate,
    "echo": Echo,
    "kafka": Logs,
    "lin-kv": Registers,
    "proxy": Proxy,
    "txn-list-append": Lists,
    "txn-rw-register": Lists,
    "available": Available,
    "broadcast": Elements,
    "g-set": Elements,
    "counter": Counter,
    "unique-ids": Identifiers,
}

if __name__ == "__main__":
    PROGRAMS[sys.argv[1]]("".join(sys.argv[2:])).run()
