"""What a client does about one operation: its sessions, its requests, and what the answers mean. No sockets live here.

Each operation is a plan (`attempts.py`) that `client.py` carries out over a blocking or an asynchronous connection. The names and
arguments of the methods are those of both clients.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

import msgspec

from .attempts import Asker, Got, HttpRequest, Plan, Try
from .bodies import (
    Appended,
    BatchBody,
    BatchDone,
    BatchOperation,
    ChangeBody,
    Condition,
    Deleted,
    Found,
    Leads,
    LogPage,
    Members,
    NodeBody,
    Opened,
    Page,
    Readiness,
    Result,
    SnapshotBegun,
    Status,
    Step,
    TransferBody,
    TxnBody,
    TxnDone,
    TxnOperation,
    Written,
)
from .client_addresses import ClientAddresses

ATTEMPT = 2_500_000_000  # ns: a little more than a node takes to say that it does not know
LEAST = 50_000_000  # ns: for an operation
# Answers of the state machine: they hold for all attempts under the same key.
_APPLIED = frozenset({"cas-mismatch", "wrong-type", "key-not-found", "answer-too-large"})
_encode = msgspec.json.Encoder().encode

T = TypeVar("T")


class KvError(Exception):
    """An operation that did not succeed.

    `definite`: it certainly did not and will not happen. Otherwise it may have happened, or happen yet.
    """

    def __init__(self, code: str, message: str, *, definite: bool) -> None:
        super().__init__(f"{code}: {message} ({'it did not happen' if definite else 'it may have happened'})")
        self.code = code
        self.definite = definite


class CasMismatchError(KvError):
    """The value was not the expected one; `actual` is what it was (None also where there was none)."""

    def __init__(self, message: str, actual: Any) -> None:
        super().__init__("cas-mismatch", message, definite=True)
        self.actual = actual


class _SessionLostError(Exception):
    """The cluster does not know our session (any more), and the operation under way was never sent before."""


class Attempt(msgspec.Struct, frozen=True):
    """One request of an operation and what came of it, for those who look on."""

    node: str
    method: str
    path: str
    status: int  # of HTTP; 0: no answer
    code: str  # of the error; "": none
    message: str
    trace: tuple[Step, ...]  # as the node told it


@dataclass(slots=True)
class _Session:
    """A session of ours. One request is open in it at a time: the cluster keeps its last answer only (thesis 6.3)."""

    name: str
    sequence: int = 0


class Operations(Asker):
    """The operations of one client."""

    def __init__(
        self,
        endpoints: Mapping[str, str],
        deadline_seconds: float,
        clock: Callable[[], int],
        on_attempt: Callable[[Attempt], None] | None,
    ) -> None:
        """See `client.Client`. `clock` counts nanoseconds."""
        if not endpoints:
            raise ValueError("a client needs the address of at least one node")
        self.addresses = ClientAddresses(endpoints)
        super().__init__(self.addresses, clock)
        self._time = max(round(deadline_seconds * 1e9), LEAST)
        self._on_attempt = on_attempt
        self._idle: list[_Session] = []  # sessions with no request open; the one used last is at the end

    def get(self, key: str, *, stale: bool = False) -> Plan[Found | None]:
        """The value at a key, None if there is none. Linearizable unless `stale`."""
        try:
            return (yield from self._operate(Found, "GET", _at(key), query=_consistency(stale=stale), safe=True))
        except KvError as error:
            if error.code == "key-not-found":
                return None
            raise

    def put(self, key: str, value: Any) -> Plan[int]:
        """Writes a value; the log index of the write."""
        return (yield from self._write(Written, "PUT", _at(key), {"value": value})).index

    def delete(self, key: str) -> Plan[bool]:
        """Removes a key; whether it was there."""
        return (yield from self._write(Deleted, "DELETE", _at(key))).existed

    def cas(self, key: str, expect: Any, value: Any) -> Plan[int]:
        """Writes `value` if the value is `expect`; the log index. Raises CasMismatchError if it is not."""
        body = {"expect": expect, "value": value}
        return (yield from self._write(Written, "POST", _at(key) + "/cas", body)).index

    def append(self, key: str, element: Any) -> Plan[int]:
        """Appends to the list at a key; its new length. KvError "wrong-type" if there is no list."""
        return (yield from self._write(Appended, "POST", _at(key) + "/append", {"element": element})).length

    def txn(
        self,
        compare: Sequence[Condition] = (),
        then: Sequence[TxnOperation] = (),
        otherwise: Sequence[TxnOperation] = (),
    ) -> Plan[TxnDone]:
        """Does `then` if all conditions hold, else `otherwise`; all of it, or nothing where an operation cannot be done."""
        return self._write(TxnDone, "POST", "/txn", TxnBody(tuple(compare), tuple(then), tuple(otherwise)))

    def batch(self, operations: Sequence[BatchOperation]) -> Plan[tuple[Result, ...]]:
        """Does operations one after the other with nothing between them; what came of each."""
        return (yield from self._write(BatchDone, "POST", "/batch", BatchBody(tuple(operations)))).results

    def scan(self, prefix: str = "", *, after: str = "", limit: int = 100, stale: bool = False) -> Plan[Page]:
        """A page of the keys with this prefix and their values, behind `after`. Linearizable by itself unless `stale`."""
        query = {"prefix": prefix, "after": after, "limit": str(limit), **_consistency(stale=stale)}
        return self._operate(Page, "GET", "/kv", query=query, safe=True)

    def transfer(self, target: str = "") -> Plan[str]:
        """Has the leader hand its leadership over, to `target` or to the node that has most of the log; who leads then."""
        return (yield from self._operate(Leads, "POST", "/leader/transfer", TransferBody(target))).leader

    def change(
        self, voters: Sequence[NodeBody] = (), learners: Sequence[NodeBody] = (), remove: Sequence[str] = ()
    ) -> Plan[None]:
        """Has these nodes vote, learn and go, all in one change; others stay as they are. Returns once it is so."""
        body = ChangeBody(tuple(voters), tuple(learners), tuple(remove))
        try:
            yield from self._operate(Written, "POST", "/members", body)
        except KvError as error:
            if error.code == "nothing-changes":  # it is so, perhaps since an attempt whose answer was lost
                return
            # Such an attempt may have removed them, too. Whether it did is seen by the rest: a change happens as a whole.
            lost = error.code == "unknown-member" and not error.definite
            if not lost or not (yield from self._is_so(body)):
                raise

    def members(self, node: str) -> Plan[Members]:
        """The configuration that one node goes by."""
        return self._ask_one(Members, node, "/members")

    def snapshot(self, node: str) -> Plan[int]:
        """Has one node take a snapshot of what it has applied, up to the index that is returned."""
        return (yield from self._ask_one(SnapshotBegun, node, "/snapshot", "POST")).applied

    def status(self, node: str) -> Plan[Status]:
        """What one node says about itself."""
        return self._ask_one(Status, node, "/status")

    def ready(self, node: str) -> Plan[Readiness]:
        """Whether one node can serve, and if not, why."""
        return self._ask_one(Readiness, node, "/ready")

    def log(self, node: str, *, first: int = 0, limit: int = 100) -> Plan[LogPage]:
        """A part of one node's own log, from index `first` on; 0: its end."""
        query = urlencode({"from": first, "limit": limit} if first else {"limit": limit})
        return self._ask_one(LogPage, node, f"/log?{query}")

    def heard(self, request: HttpRequest, got: Got) -> Plan[None]:
        """Tells who looks on, and finds out where the nodes are now. Whatever comes of that, the answer counts."""
        self.addresses.record_attempt(got)
        if self._on_attempt is not None:
            trace = msgspec.convert(got.body.get("trace", ()), tuple[Step, ...])
            path = request.path.partition("?")[0]
            self._on_attempt(Attempt(got.node, request.method, path, got.status, got.error, _message(got), trace))
        if self.addresses.is_newer_configuration(got.members):
            with suppress(KvError):
                self.addresses.update_members((yield from self.members(got.node)))

    def _ask_one(self, kind: type[T], node: str, path: str, method: str = "GET") -> Plan[T]:
        """Asks a certain node about itself, once."""
        got = yield Try(node, HttpRequest(method, path), ATTEMPT)
        assert got is not None, "a request has an outcome"
        if got.status in {0, 400}:
            raise KvError(got.error if got.status else "unreachable", f"{node}: {_message(got)}", definite=True)
        return _decoded(kind, got)

    def _write(self, kind: type[T], method: str, path: str, body: Any = None) -> Plan[T]:
        for _ in range(2):
            session = self._idle.pop() if self._idle else (yield from self._open())
            session.sequence += 1
            key = f"{session.name}:{session.sequence}"
            try:
                result = yield from self._operate(kind, method, path, body, key=key)
            except _SessionLostError:
                continue  # it expired before this sequence number was ever sent, so nothing was done under it
            except BaseException:
                # Should this request still come, it comes too late: its sequence has passed by then.
                self._idle.append(session)
                raise
            self._idle.append(session)
            return result
        raise KvError("unknown-session", "each new session is unknown to the next node that is asked", definite=True)

    def _open(self) -> Plan[_Session]:
        # A session opened twice is one unused session more, and they expire.
        return _Session((yield from self._operate(Opened, "POST", "/sessions", safe=True)).session)

    def _operate(
        self,
        kind: type[T],
        method: str,
        path: str,
        body: Any = None,
        *,
        query: Mapping[str, str] | None = None,
        key: str = "",
        safe: bool = False,
    ) -> Plan[T]:
        """Sends one operation until it is answered. `safe`: an attempt whose fate is unknown did no harm."""
        traced = {"trace": "true"} if self._on_attempt is not None and path != "/sessions" else {}
        asked = urlencode({**(query or {}), **traced})
        content = None if body is None else _encode(body)
        request = HttpRequest(method, path + ("?" + asked if asked else ""), content, key)
        first = self.nodes.leader or self.nodes.order[0]
        *before, last = yield from self.attempts(request, first, ATTEMPT, self.clock() + self._time)
        # The next operation begins where this one has ended, unless nobody answers there.
        self.nodes.leader = last.node if last.status else self.nodes.after(last.node)
        if last.status == 200:
            return _decoded(kind, last)
        message = f"{last.node}: {_message(last)}"
        if last.error == "cas-mismatch":
            raise CasMismatchError(message, last.body.get("actual"))
        known = safe or all(each.harmless for each in before)
        if last.error == "unknown-session" and known:
            raise _SessionLostError
        definite = last.error in _APPLIED or (known and (safe or last.harmless))
        raise KvError("broken" if last.error == "unreadable" else last.error, message, definite=definite)

    def _is_so(self, body: ChangeBody) -> Plan[bool]:
        """Whether the node that we asked last goes by members as a change wants them; False where it does not say."""
        try:
            present = yield from self.members(self.nodes.leader)
        except KvError:
            return False
        votes = {member.id: member.vote for member in present.members}
        wanted = {node.id: True for node in body.voters} | {node.id: False for node in body.learners}
        return wanted.items() <= votes.items() and votes.keys().isdisjoint(body.remove)


def _consistency(*, stale: bool) -> dict[str, str]:
    return {"consistency": "stale"} if stale else {}


def _at(key: str) -> str:
    # Clients of HTTP take a path's parts "." and ".." away (RFC 3986, 5.2.4), but not where they are written so.
    return f"/kv/{key.replace('.', '%2E') if key in {'.', '..'} else quote(key, safe='')}"


def _message(got: Got) -> str:
    return str(got.body.get("message", ""))


def _decoded(kind: type[T], got: Got) -> T:
    try:
        return msgspec.convert(got.body, kind)
    except msgspec.ValidationError as error:
        raise KvError("not-understood", f"{got.node} answered {got.status}: {error}", definite=False) from error
