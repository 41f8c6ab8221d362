"""A Maelstrom node for tests: `maelstrom_program.py WORKLOAD [MISTAKE]`. Right ones are simple: one node decides, or all gossip for ever."""

from __future__ import annotations

import json
import sys
import threading
import time
from typing import Any

GOSSIP_SECONDS = 0.1
Body = dict[str, Any]


class Program:
    """Speaks the protocol; a workload has a method for each type of message. What one returns is the answer."""

    gossips = False

    def __init__(self, mistake: str) -> None:
        self.mistake = mistake
        self.name, self.others = "", []  # type: ignore[var-annotated]
        self.lock = threading.Lock()

    def send(self, to: str, body: Body) -> None:
        print(json.dumps({"src": self.name, "dest": to, "body": body}), flush=True)

    def run(self) -> None:
        for line in sys.stdin:
            message = json.loads(line)
            body, asker = message["body"], message["src"]
            with self.lock:
                if body["type"] == "init":
                    self.name = body["node_id"]
                    self.others = [name for name in body["node_ids"] if name != self.name]
                    answer: Body | None = {"type": "init_ok"}
                    threading.Thread(target=self.gossip, daemon=True).start()
                elif method := getattr(self, f"on_{body['type']}", None):
                    answer = method(body, asker)
                else:
                    answer = {"type": "error", "code": 10, "text": f"no {body['type']} here"}
                if answer is not None:
                    self.send(asker, {"in_reply_to": body.get("msg_id"), **answer})

    def gossip(self) -> None:
        while self.gossips:
            time.sleep(GOSSIP_SECONDS)
            with self.lock:
                for other in self.others:
                    self.send(other, {"type": "state", "state": self.state()})

    def state(self) -> Any:
        """What others merge into theirs."""

    def on_topology(self, body: Body, asker: str) -> Body:
        return {"type": "topology_ok"}


class Primary(Program):
    """All that changes or reads anything is done by n1. Others pass it on. Mistake `local`: reads are answered from copies.

    `borrowed` is none: then the request is passed on in the client's name, and n1 answers the client itself. Nor is `refusing`: then
    clients have to ask n1.
    """

    def __init__(self, mistake: str) -> None:
        super().__init__(mistake)
        self.values: dict[Any, Any] = {}

    def asked(self, body: Body, asker: str) -> Body | None:
        if self.name != "n1" and self.mistake == "refusing":
            return {"type": "error", "code": 11, "text": "ask n1"}
        if self.name != "n1" and self.mistake == "borrowed":
            print(json.dumps({"src": asker, "dest": "n1", "body": body}), flush=True)
            return None
        if self.name != "n1" and not (self.mistake == "local" and self.reads(body)):
            self.send("n1", {"type": "pass", "body": body, "asker": asker})
            return None
        answer = self.do(body)
        if self.mistake == "local" and not self.reads(body):
            for other in self.others:
                self.send(other, {"type": "copy", "values": list(self.values.items())})
        return answer

    def on_pass(self, body: Body, asker: str) -> None:
        answer = self.asked(body["body"], body["asker"])
        assert answer is not None
        self.send(
            asker, {"type": "answer", "to": body["asker"], "body": {"in_reply_to": body["body"]["msg_id"], **answer}}
        )

    def on_answer(self, body: Body, asker: str) -> None:
        self.send(body["to"], body["body"])

    def on_copy(self, body: Body, asker: str) -> None:
        self.values = dict(body["values"])

    def reads(self, body: Body) -> bool:
        return bool(body["type"] == "read")

    def do(self, body: Body) -> Body:
        raise NotImplementedError


class Registers(Primary):
    def do(self, body: Body) -> Body:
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

    on_read = on_write = on_cas = Primary.asked


class Proxy(Program):
    """Lets Maelstrom's service `lin-kv` do everything; the mistake is the name of another one."""

    def __init__(self, mistake: str) -> None:
        super().__init__(mistake)
        self.asked: dict[int, tuple[str, int]] = {}  # number of a request to the service -> who waits for it

    def on_read(self, body: Body, asker: str) -> None:
        number = len(self.asked) + 1
        self.asked[number] = asker, body["msg_id"]
        self.send(self.mistake or "lin-kv", {**body, "msg_id": number})

    def on_read_ok(self, body: Body, _service: str) -> None:
        asker, number = self.asked[body["in_reply_to"]]
        self.send(asker, {**body, "in_reply_to": number})

    on_write = on_cas = on_read
    on_write_ok = on_cas_ok = on_error = on_read_ok


class Lists(Primary):
    """Transactions; those of `txn-rw-register` write registers instead."""

    def reads(self, body: Body) -> bool:
        return all(f == "r" for f, _, _ in body["txn"])

    def do(self, body: Body) -> Body:
        done = []
        for f, key, value in body["txn"]:
            if f == "append":
                self.values[key] = [*self.values.get(key, []), value]
            elif f == "w":
                self.values[key] = value
            done.append([f, key, self.values.get(key) if f == "r" else value])
        return {"type": "txn_ok", "txn": done}

    on_txn = Primary.asked


class Available(Program):
    """Transactions that are done where they are asked for; of several values the one with the highest clock lasts.

    Mistake `aborted`: every tenth transaction is refused, and takes effect all the same.
    """

    gossips = True

    def __init__(self, mistake: str) -> None:
        super().__init__(mistake)
        self.clock = 0
        self.values: dict[str, list[Any]] = {}

    def state(self) -> Any:
        return self.values

    def on_state(self, body: Body, asker: str) -> None:
        for key, value in body["state"].items():
            self.values[key] = max(self.values.get(key, value), value)
            self.clock = max(self.clock, value[0])

    def on_txn(self, body: Body, asker: str) -> Body:
        done = []
        self.clock += 1
        for f, key, value in body["txn"]:
            if f == "w":
                self.values[str(key)] = [self.clock, self.name, value]
            done.append([f, key, self.values.get(str(key), [None])[-1] if f == "r" else value])
        if self.mistake == "aborted" and self.clock % 10 == 0:
            return {"type": "error", "code": 30, "text": "aborted"}
        return {"type": "txn_ok", "txn": done}


class Logs(Primary):
    """Mistake `short`: logs forget a message when the tenth one after it comes. `late` is none: each comes out a second after it went in."""

    def __init__(self, mistake: str) -> None:
        super().__init__(mistake)
        self.sent: dict[int, float] = {}  # message -> when

    def do(self, body: Body) -> Body:
        if body["type"] == "send":
            log = self.values.setdefault(body["key"], [])
            log.append(body["msg"])
            self.sent[body["msg"]] = time.monotonic()
            if self.mistake == "short" and len(log) > 10:
                log[-11] = None
            return {"type": "send_ok", "offset": len(log) - 1}
        if body["type"] == "poll":
            return {"type": "poll_ok", "msgs": {key: self.behind(key, at) for key, at in body["offsets"].items()}}
        if body["type"] == "list_committed_offsets":
            known = {key: self.values["committed", key] for key in body["keys"] if ("committed", key) in self.values}
            return {"type": "list_committed_offsets_ok", "offsets": known}
        self.values |= {("committed", key): offset for key, offset in body["offsets"].items()}
        return {"type": "commit_offsets_ok"}

    def behind(self, key: str, start: int) -> list[tuple[int, int]]:
        """A few messages from an offset on."""
        old = time.monotonic() - (self.mistake == "late")
        log = [
            (offset, message)
            for offset, message in enumerate(self.values.get(key, ()))
            if self.sent.get(message, 0) <= old
        ]
        return [(offset, message) for offset, message in log[start:] if message is not None][:5]

    on_send = on_poll = on_commit_offsets = on_list_committed_offsets = Primary.asked


class Elements(Program):
    """Mistake `once`: each element is passed on once, and whoever is cut off then never hears of it."""

    def __init__(self, mistake: str) -> None:
        super().__init__(mistake)
        self.gossips = mistake != "once"
        self.elements: set[int] = set()

    def state(self) -> Any:
        return sorted(self.elements)

    def on_state(self, body: Body, asker: str) -> None:
        self.elements |= set(body["state"])

    def on_add(self, body: Body, asker: str) -> Body:
        element = body["message"] if body["type"] == "broadcast" else body["element"]
        self.elements.add(element)
        if self.mistake == "once":
            for other in self.others:
                self.send(other, {"type": "state", "state": [element]})
        return {"type": f"{body['type']}_ok"}

    on_broadcast = on_add

    def on_read(self, body: Body, asker: str) -> Body:
        return {"type": "read_ok", "value": self.state(), "messages": self.state()}


class Counter(Program):
    """Each node sums up what it was asked to add, by signs. Mistake `once`: amounts are passed on once."""

    def __init__(self, mistake: str) -> None:
        super().__init__(mistake)
        self.gossips = mistake != "once"
        self.sums: dict[str, list[int]] = {}

    def state(self) -> Any:
        return self.sums

    def on_state(self, body: Body, asker: str) -> None:
        for name, (plus, minus) in body["state"].items():
            mine = self.sums.get(name, [0, 0])
            self.sums[name] = [max(mine[0], plus), max(mine[1], minus)]

    def on_add(self, body: Body, asker: str) -> Body:
        amount = body["delta"]
        mine = self.sums.setdefault(self.name, [0, 0])
        mine[amount < 0] += abs(amount)
        if self.mistake == "once":
            for other in self.others:
                self.send(other, {"type": "amount", "amount": amount})
        return {"type": "add_ok"}

    def on_amount(self, body: Body, asker: str) -> None:
        self.sums.setdefault(self.name, [0, 0])[body["amount"] < 0] += abs(body["amount"])

    def on_read(self, body: Body, asker: str) -> Body:
        return {"type": "read_ok", "value": sum(plus - minus for plus, minus in self.sums.values())}


class Identifiers(Program):
    """Mistake `short`: identifiers lack the name of the node."""

    last = 0

    def on_generate(self, body: Body, asker: str) -> Body:
        self.last += 1
        return {"type": "generate_ok", "id": self.last if self.mistake == "short" else f"{self.name}-{self.last}"}


class Echo(Program):
    """Mistake `last`: each answer has the text of the request before."""

    text = ""

    def on_echo(self, body: Body, asker: str) -> Body:
        last, self.text = self.text, body["echo"]
        return {"type": "echo_ok", "echo": last if self.mistake == "last" else self.text}


class Refusing(Program):
    """Answers everything with an error, whose number is the `mistake`."""

    def on_write(self, body: Body, asker: str) -> Body:
        return {"type": "error", "code": int(self.mistake), "text": "no"}


class Late(Program):
    """Answers every other read, and then the one before as well: with the number of the key."""

    waiting: Body | None = None

    def on_read(self, body: Body, asker: str) -> Body | None:
        before, self.waiting = self.waiting, None
        if before is None:
            self.waiting = body
            return None
        self.send(asker, {"type": "read_ok", "value": before["key"], "in_reply_to": before["msg_id"]})
        return {"type": "read_ok", "value": body["key"]}


class Answering(Program):
    """Answers with the body that was written last."""

    written: Body | None = None

    def on_write(self, body: Body, asker: str) -> Body:
        self.written = body["value"]
        return {"type": "write_ok"}

    def on_read(self, body: Body, asker: str) -> Body | None:
        return self.written

    on_generate = on_read


class Witness(Program):
    """Answers reads with all that it was asked: by whom, what, and under which number."""

    def __init__(self, mistake: str) -> None:
        super().__init__(mistake)
        self.asked: list[str] = []

    def run(self) -> None:
        for line in sys.stdin:
            message = json.loads(line)
            body, asker = message["body"], message["src"]
            self.asked.append(f"{asker} {body['type']} {body['msg_id']}")
            answer = {"type": f"{body['type']}_ok", "in_reply_to": body["msg_id"], "messages": self.asked}
            print(json.dumps({"src": message["dest"], "dest": asker, "body": answer}), flush=True)


PROGRAMS: dict[str, type[Program]] = {
    "answering": Answering,
    "witness": Witness,
    "refusing": Refusing,
    "late": Late,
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
