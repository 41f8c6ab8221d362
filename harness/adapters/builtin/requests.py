"""How clients ask our own node: the requests of each operation, the session under which they come, and what they come to.

An operation needs an entry in `REQUESTS`. Pure: the clients of real nodes (`client.py`) and simulated ones
(`harness/sim/env/clients.py`) carry out the same plans. Which node is asked, and when again, is decided in `raftnode/attempts.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any
from urllib.parse import quote

import msgspec

from splitbrain.harness.adapters.return_values import ACCOUNTS, OPENING_BALANCE
from splitbrain.harness.cluster import NANOSECONDS, OperationAttempt, OperationRequest
from splitbrain.raftnode.attempts import Asker, Got, HttpRequest, KnownNodes, Plan, understood

OTHERWISE = frozenset({"key-not-found", "conditions-failed", "cas-mismatch"})
"""Answers that say only that the state is another one."""
SEEN = "{seen}"  # in a path: the highest index that this client was ever told, at least 1
READS = frozenset({"read", "peek", "elements", "members", "read-pair", "total", "contains", "balances"})
"""Operations that need no session."""
HALVES = (".a", ".b")  # of a pair: what stands behind its name in their keys
SESSION = HttpRequest("POST", "/sessions")
SESSION_TIME = NANOSECONDS  # for one attempt to open one

MOST_TRIES = 8  # of an operation that others keep from taking effect by changing what it is about
HELD = 1  # of a lock that belongs to a client, whoever that is

Program = Generator[HttpRequest, Any, Any]
"""An operation: it yields each request and is sent the body of its answer (None: nothing is there, or the conditions did not hold). What it
returns is the answer to the client. Only one of its requests changes anything; the same request again is a repetition, under the number
that it had."""

_encode = msgspec.json.encode


def _cas(key: str, value: Any) -> HttpRequest:
    expect, new = value
    return HttpRequest("POST", _path(key) + "/cas", _encode({"expect": expect, "value": new}))


def _append(key: str, element: Any) -> HttpRequest:
    return HttpRequest("POST", _path(key) + "/append", _encode({"element": element}))


def _transaction(then: list[dict[str, Any]], *conditions: dict[str, Any]) -> HttpRequest:
    return HttpRequest("POST", "/txn", _encode({"compare": conditions, "then": then}))


def _is(key: str, value: Any) -> dict[str, Any]:
    """A condition. An absent key has the value null."""
    return {"key": key, "op": "=", "value": value}


def _put(key: str, value: Any) -> dict[str, Any]:
    return {"op": "put", "key": key, "value": value}


TRANSACTION_STEPS: dict[str, Callable[[str, Any], dict[str, Any]]] = {
    "r": lambda key, _value: {"op": "get", "key": key},
    "w": _put,
    "append": lambda key, element: {"op": "append", "key": key, "element": element},
}
"""What a transaction can do, by Elle's names."""


class Vain(Exception):
    """An operation that certainly did nothing, and why: the store is not in a state for it. Without a reason: it has just said so."""


def _update(request: Callable[[str, Any], HttpRequest]) -> Callable[[str, Any], Program]:
    """An operation of one request, whose answer says no more than that it is done."""

    def update(key: str, value: Any) -> Program:
        if not (yield request(key, value)):
            raise Vain

    return update


def _read(key: str, _value: Any = None) -> Program:
    found = yield HttpRequest("GET", _path(key))
    return found["value"] if found else None


def _peek(key: str, _value: Any) -> Program:
    """What any node has, but nothing older than this client has seen."""
    found = yield HttpRequest("GET", f"{_path(key)}?consistency=stale&since={SEEN}")
    return found["value"] if found else None


def _read_pair(pair: str, _value: Any) -> Program:
    """The value that both halves have; halves that differ as they are."""
    found = yield HttpRequest("GET", f"/kv?prefix={quote(pair, safe='')}.")
    values = [item["value"] for item in found["items"]]
    return values[0] if len(values) == 2 and values[0] == values[1] else values or None


def _write_pair(pair: str, value: Any) -> HttpRequest:
    return _transaction([_put(pair + half, value) for half in HALVES])


def _cas_pair(pair: str, value: Any) -> HttpRequest:
    expect, new = value
    return _transaction([_put(pair + half, new) for half in HALVES], *(_is(pair + half, expect) for half in HALVES))


def _transact(_key: str, steps: Any) -> Program:
    done = yield _transaction([TRANSACTION_STEPS[what](key, value) for what, key, value in steps])
    return [
        [what, key, result.get("value") if what == "r" else value]
        for (what, key, value), result in zip(steps, done["results"], strict=True)
    ]


def _total(key: str, _value: Any) -> Program:
    """A counter is the list of all amounts."""
    return sum((yield from _read(key)) or ())


def _generate(key: str, _value: Any) -> Program:
    """Each identifier is the length of a list that has just grown."""
    done = yield _append(key, 0)
    return done["length"]


def _append_twice(key: str, element: Any) -> Program:
    """The very same request once more, as of a client that heard no answer."""
    request = _append(key, element)
    yield request
    yield request


def _take(place: int) -> Callable[[str, Any], Program]:
    """Takes the first element of a list, or the last; nothing is the answer if there is none."""

    def take(key: str, _value: Any) -> Program:
        for _ in range(MOST_TRIES):
            elements = yield from _read(key)
            if not elements:
                return None
            left = elements[1:] if place == 0 else elements[:-1]
            if (yield _cas(key, [elements, left])):
                return elements[place]
        raise Vain("contended")

    return take


def _insert(key: str, element: Any) -> Program:
    """Puts an element into a set; whether it was not there before."""
    place = f"{key}/{element}"
    return bool((yield _transaction([_put(place, True)], {"key": place, "op": "absent"})))


def _remove(key: str, element: Any) -> Program:
    done = yield HttpRequest("DELETE", _path(f"{key}/{element}"))
    return done["existed"]


def _contains(key: str, element: Any) -> Program:
    return (yield from _read(f"{key}/{element}")) is not None


def _acquire(key: str, holder: Any) -> Program:
    if not (yield _transaction([_put(key, holder)], _is(key, None))):
        raise Vain("held")


def _release(key: str, holder: Any) -> Program:
    if not (yield _transaction([{"op": "delete", "key": key}], _is(key, holder))):
        raise Vain("not-held")


def _acquire_fenced(key: str, _value: Any) -> Program:
    """The token is the number of times that the lock was acquired."""
    then = [_put(key, HELD), TRANSACTION_STEPS["append"](f"{key}/tokens", HELD)]
    done = yield _transaction(then, _is(key, None))
    if not done:
        raise Vain("held")
    return done["results"][1]["length"]


def _deeper(by: int) -> Callable[[str, Any], Program]:
    """A lock that its holder can acquire again: the holder, and how often."""

    def change(key: str, holder: Any) -> Program:
        now = yield from _read(key)
        held, depth = now or (holder, 0)
        if held != holder or depth + by < 0:
            raise Vain("held" if by > 0 else "not-held")
        new = [holder, depth + by] if depth + by else None
        if not (yield _cas(key, [now, new])):
            raise Vain("contended")

    return change


def _balances(key: str, _value: Any) -> Program:
    found = yield HttpRequest("GET", f"/kv?prefix={quote(key, safe='')}%2F")
    kept = {item["key"].rpartition("/")[2]: item["value"] for item in found["items"]}
    return {account: kept.get(account, OPENING_BALANCE) for account in ACCOUNTS}


def _transfer(key: str, order: Any) -> Program:
    """Moves money from one account to another, if it is there."""
    source, target, amount = f"{key}/{order['from']}", f"{key}/{order['to']}", order["amount"]
    for _ in range(MOST_TRIES):
        present = {}
        for account in (source, target):
            present[account] = yield from _read(account)
        left = {account: OPENING_BALANCE if balance is None else balance for account, balance in present.items()}
        if left[source] < amount:
            raise Vain("too-little")
        then = [_put(source, left[source] - amount), _put(target, left[target] + amount)]
        if (yield _transaction(then, *(_is(account, balance) for account, balance in present.items()))):
            return
    raise Vain("contended")


REQUESTS: dict[str, Callable[[str, Any], Program]] = {
    "read": _read,
    "elements": _read,
    "peek": _peek,
    "write": _update(lambda key, value: HttpRequest("PUT", _path(key), _encode({"value": value}))),
    "delete": _update(lambda key, _value: HttpRequest("DELETE", _path(key))),
    "cas": _update(_cas),
    "append": _update(_append),
    "add": _update(_append),
    "members": _read,
    "append-twice": _append_twice,
    "read-pair": _read_pair,
    "write-pair": _update(_write_pair),
    "cas-pair": _update(_cas_pair),
    "transact": _transact,
    "increase": _update(_append),
    "total": _total,
    "generate": _generate,
    "enqueue": _update(_append),
    "dequeue": _take(0),
    "push": _update(_append),
    "pop": _take(-1),
    "insert": _insert,
    "remove": _remove,
    "contains": _contains,
    "acquire": _acquire,
    "release": _release,
    "acquire-fenced": _acquire_fenced,
    "release-fenced": lambda key, _value: _release(key, HELD),
    "acquire-again": _deeper(1),
    "release-again": _deeper(-1),
    "balances": _balances,
    "transfer": _transfer,
}
"""All operations that clients can ask of our node: (key, value) -> program."""

OPERATIONS = frozenset(REQUESTS)


def _path(key: str) -> str:
    return "/kv/" + quote(key, safe="")


def parse_response(node: str, status: int, content: bytes) -> Got:
    """An HTTP answer; a transaction whose conditions did not hold did nothing."""
    got = understood(node, status, content)
    if got.status == 200 and got.body.get("succeeded") is False:
        return Got(node, 409, "conditions-failed", definite=True, body=got.body)
    return got


def _without_effect(made: Sequence[Got]) -> list[Got]:
    """Attempts that cannot change what an operation is to change."""
    return [msgspec.structs.replace(each, sent=False, definite=each.status > 0) for each in made]


def _recorded(made: Sequence[Got]) -> tuple[OperationAttempt, ...]:
    return tuple(
        OperationAttempt(each.node, each.status, each.error, each.sent, each.definite, each.body) for each in made
    )


class StoreSession(Asker):
    """What one client of our node knows: who leads, its session, and the highest index that it was told."""

    def __init__(self, nodes: KnownNodes, home: str, clock: Callable[[], int]) -> None:
        """`home`: the node beside which the client stands."""
        super().__init__(nodes, clock)
        self._home = home
        self._name, self._sequence, self._seen = "", 0, 1

    def plan_operation(self, request: OperationRequest) -> Plan[tuple[OperationAttempt, ...]]:
        """Does an operation, and returns all attempts; the last one says what came of it."""
        end, tried = self.clock() + request.deadline_ns, list[Got]()
        if request.f not in READS and not self._name:
            first = request.preferred_node or self.nodes.leader or self._home
            opened = yield from self.attempts(SESSION, first, SESSION_TIME, end)
            tried = _without_effect(opened)
            if not tried or tried[-1].status != 200:
                return _recorded(tried)
            self._name, self._sequence = str(tried.pop().body.get("session", "")), 0
        program = REQUESTS[request.f](request.key, request.value)
        asked: HttpRequest | None = None
        last = Got(self._home)
        while True:
            before = asked
            try:
                asked = program.send(last.body if last.status == 200 else None)
            except StopIteration as done:
                return _recorded([*tried, Got(last.node, 200, body={"value": done.value})])
            except Vain as why:
                refusal = Got(last.node, 409, str(why), definite=True, body={}) if str(why) else last
                return _recorded([*tried, refusal])
            except (AttributeError, LookupError, TypeError, ValueError):  # a store under test may answer anything
                return _recorded([*tried, Got(last.node, error="unreadable")])
            made = yield from self._send(asked, request, end, again=asked is before)
            reads = asked.method == "GET"
            tried += _without_effect(made) if reads and request.f not in READS else made
            otherwise = made and made[-1].error in OTHERWISE and (reads or all(each.harmless for each in made))
            if otherwise or (made and made[-1].status == 200):
                last = tried.pop()
            elif asked is not before:  # else it was done before, whatever became of the repetition
                return _recorded(tried)

    def _send(self, asked: HttpRequest, request: OperationRequest, end: int, *, again: bool) -> Plan[list[Got]]:
        """One request of an operation: an update under the session and its next number, or `again` under the same one."""
        key, first = "", self._home
        if asked.method != "GET":
            self._sequence += not again
            key, first = f"{self._name}:{self._sequence}", self.nodes.leader or self._home
        http = HttpRequest(asked.method, asked.path.replace(SEEN, str(self._seen)), asked.content, key)
        made = yield from self.attempts(http, request.preferred_node or first, request.attempt_timeout_ns, end)
        if any(each.error == "unknown-session" for each in made):
            self._name = ""  # the next update opens a new one
        if made and made[-1].status == 200:
            self._seen = max(self._seen, made[-1].body.get("index", 0))
        return made
