"""Implements the client's operations: manages sessions, builds requests, and interprets responses.

This module does no I/O. Each operation is a generator that yields the requests to send (see `attempts.py`). The
blocking client and the asyncio client in `client.py` both run these generators, so they have the same methods.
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

# The timeout of one HTTP attempt. It is slightly longer than the node's own request timeout.
ATTEMPT_TIMEOUT_NS = 2_500_000_000
MIN_DEADLINE_NS = 50_000_000
# These error codes prove that a write changed nothing, even if the client sent the write several times. The cluster
# caches a write's result and returns it for every retry. So if an earlier attempt had succeeded, the client would have
# received that success instead of the error.
_STATE_MACHINE_ERRORS = frozenset({"cas-mismatch", "wrong-type", "key-not-found", "answer-too-large"})
_encode = msgspec.json.Encoder().encode

T = TypeVar("T")


class KvError(Exception):
    """An operation did not succeed.

    If `definite` is true, the operation did not and will not take effect. Otherwise it may have taken effect, or may
    still do so.
    """

    def __init__(self, code: str, message: str, *, definite: bool) -> None:
        if definite:
            super().__init__(f"{code}: {message} (it did not happen)")
        else:
            super().__init__(f"{code}: {message} (it may have happened)")
        self.code = code
        self.definite = definite


class CasMismatchError(KvError):
    """A compare-and-set found an unexpected value. `actual` is that value, or None if the key did not exist."""

    def __init__(self, message: str, actual: Any) -> None:
        super().__init__("cas-mismatch", message, definite=True)
        self.actual = actual


class _SessionLostError(Exception):
    """The cluster does not recognize the client's session. The write was not applied, so it is safe to retry."""


class Attempt(msgspec.Struct, frozen=True):
    """One HTTP request of an operation and its result, as passed to the `on_attempt` callback."""

    node: str
    method: str
    path: str
    status: int  # The HTTP status, or 0 if there was no response.
    code: str  # The error code, or "" on success.
    message: str
    trace: tuple[Step, ...]  # The processing steps that the node reported for this request.


@dataclass(slots=True)
class _ClientSession:
    """A client session, which numbers its writes so that the cluster can detect retries.

    A session sends one write at a time, because the cluster caches only the last result of each session (Raft thesis,
    section 6.3).
    """

    name: str
    sequence: int = 0


class Operations(Asker):
    """Implements each operation of the key-value client as a generator of HTTP requests."""

    def __init__(
        self,
        endpoints: Mapping[str, str],
        deadline_seconds: float,
        clock: Callable[[], int],
        on_attempt: Callable[[Attempt], None] | None,
    ) -> None:
        """Takes the same arguments as `client.Client`, and a `clock` that returns the time in nanoseconds."""
        if not endpoints:
            raise ValueError("a client needs the address of at least one node")
        self.addresses = ClientAddresses(endpoints)
        super().__init__(self.addresses, clock)
        self._deadline_ns = max(round(deadline_seconds * 1e9), MIN_DEADLINE_NS)
        self._on_attempt = on_attempt
        # The sessions that are free for a new request. The most recently used one is at the end.
        self._idle_sessions: list[_ClientSession] = []

    def get(self, key: str, *, stale: bool = False) -> Plan[Found | None]:
        """Reads a key, and returns None if it does not exist. The read is linearizable unless `stale` is set."""
        try:
            return (
                yield from self._request(
                    Found, "GET", _key_path(key), query=_consistency_query(stale=stale), is_harmless=True
                )
            )
        except KvError as error:
            if error.code == "key-not-found":
                return None
            raise

    def put(self, key: str, value: Any) -> Plan[int]:
        """Writes a value, and returns the log index of the write."""
        return (yield from self._write(Written, "PUT", _key_path(key), {"value": value})).index

    def delete(self, key: str) -> Plan[bool]:
        """Deletes a key, and returns whether it existed."""
        return (yield from self._write(Deleted, "DELETE", _key_path(key))).existed

    def cas(self, key: str, expect: Any, value: Any) -> Plan[int]:
        """Writes `value` if the key holds `expect`, and returns the log index. Otherwise raises CasMismatchError."""
        body = {"expect": expect, "value": value}
        return (yield from self._write(Written, "POST", _key_path(key) + "/cas", body)).index

    def append(self, key: str, element: Any) -> Plan[int]:
        """Appends to a list, and returns its new length. Raises KvError "wrong-type" if the value is not a list."""
        return (yield from self._write(Appended, "POST", _key_path(key) + "/append", {"element": element})).length

    def txn(
        self,
        compare: Sequence[Condition] = (),
        then: Sequence[TxnOperation] = (),
        otherwise: Sequence[TxnOperation] = (),
    ) -> Plan[TxnDone]:
        """Runs `then` if all conditions hold, and `otherwise` if not. If an operation fails, none takes effect."""
        return self._write(TxnDone, "POST", "/txn", TxnBody(tuple(compare), tuple(then), tuple(otherwise)))

    def batch(self, operations: Sequence[BatchOperation]) -> Plan[tuple[Result, ...]]:
        """Runs operations in order, with no other operation in between, and returns the result of each."""
        return (yield from self._write(BatchDone, "POST", "/batch", BatchBody(tuple(operations)))).results

    def scan(self, prefix: str = "", *, after: str = "", limit: int = 100, stale: bool = False) -> Plan[Page]:
        """Returns up to `limit` key-value pairs whose keys start with `prefix`, in key order.

        To get the next page, pass the last key as `after`. The read is linearizable unless `stale` is true.
        """
        query = {"prefix": prefix, "after": after, "limit": str(limit), **_consistency_query(stale=stale)}
        return self._request(Page, "GET", "/kv", query=query, is_harmless=True)

    def transfer(self, target: str = "") -> Plan[str]:
        """Transfers leadership to `target` (by default, the most up-to-date follower), and returns the new leader."""
        return (yield from self._request(Leads, "POST", "/leader/transfer", TransferBody(target))).leader

    def change(
        self, voters: Sequence[NodeBody] = (), learners: Sequence[NodeBody] = (), remove: Sequence[str] = ()
    ) -> Plan[None]:
        """Adds voters and learners and removes nodes in one membership change, and waits until it is complete."""
        body = ChangeBody(tuple(voters), tuple(learners), tuple(remove))
        try:
            yield from self._request(Written, "POST", "/members", body)
        except KvError as error:
            # The cluster already has the requested members. Treat that as success, because an earlier attempt may have
            # made the change and then lost its response.
            if error.code == "nothing-changes":
                return
            # Suppose that an earlier attempt removed a member, but its response was lost. The retry then fails with
            # "unknown-member" although the change succeeded. A change is applied completely or not at all, so the
            # current member list shows whether that happened.
            may_have_applied = error.code == "unknown-member" and not error.definite
            if not may_have_applied or not (yield from self._has_change_applied(body)):
                raise

    def members(self, node: str) -> Plan[Members]:
        """Returns the cluster's members as one node currently sees them."""
        return self._request_node(Members, node, "/members")

    def snapshot(self, node: str) -> Plan[int]:
        """Makes one node take a snapshot, and returns the last index that the snapshot includes."""
        return (yield from self._request_node(SnapshotBegun, node, "/snapshot", "POST")).applied

    def status(self, node: str) -> Plan[Status]:
        """Returns the status of one node."""
        return self._request_node(Status, node, "/status")

    def ready(self, node: str) -> Plan[Readiness]:
        """Returns whether one node can serve requests, and the reasons if it cannot."""
        return self._request_node(Readiness, node, "/ready")

    def log(self, node: str, *, first: int = 0, limit: int = 100) -> Plan[LogPage]:
        """Returns up to `limit` entries of a node's log, starting at index `first`.

        If `first` is 0, returns the most recent entries.
        """
        query = {"limit": limit}
        if first:
            query = {"from": first, **query}
        return self._request_node(LogPage, node, f"/log?{urlencode(query)}")

    def heard(self, request: HttpRequest, response: Got) -> Plan[None]:
        """Runs after each HTTP attempt. Calls `on_attempt`, and fetches the member list if it has changed.

        A failure to fetch the member list does not affect the operation.
        """
        self.addresses.record_attempt(response)
        if self._on_attempt is not None:
            trace = msgspec.convert(response.body.get("trace", ()), tuple[Step, ...])
            path = request.path.partition("?")[0]
            message = _error_message(response)
            attempt = Attempt(response.node, request.method, path, response.status, response.error, message, trace)
            self._on_attempt(attempt)
        if self.addresses.is_newer_configuration(response.members):
            with suppress(KvError):
                self.addresses.update_members((yield from self.members(response.node)))

    def _request_node(self, body_type: type[T], node: str, path: str, method: str = "GET") -> Plan[T]:
        """Sends one request to a specific node, without retries."""
        response = yield Try(node, HttpRequest(method, path), ATTEMPT_TIMEOUT_NS)
        assert response is not None, "a request has an outcome"
        if response.status == 0:
            raise KvError("unreachable", f"{node}: {_error_message(response)}", definite=True)
        if response.status == 400:
            raise KvError(response.error, f"{node}: {_error_message(response)}", definite=True)
        return _decode_body(body_type, response)

    def _write(self, body_type: type[T], method: str, path: str, body: Any = None) -> Plan[T]:
        """Sends a write with a session id, so that retries are safe.

        If the session has expired, tries once more with another session.
        """
        for _ in range(2):
            if self._idle_sessions:
                session = self._idle_sessions.pop()
            else:
                session = yield from self._open_session()
            session.sequence += 1
            key = f"{session.name}:{session.sequence}"
            try:
                result = yield from self._request(body_type, method, path, body, key=key)
            except _SessionLostError:
                continue  # The session had expired and the write was not applied, so retry with a new session.
            except BaseException:
                # The write failed or was cancelled, but its request may still reach the cluster later. Reusing the
                # session is safe anyway, because the old write cannot be applied after the session's next write. The
                # next write has a higher sequence number, and after applying it, the cluster rejects lower numbers.
                self._idle_sessions.append(session)
                raise
            self._idle_sessions.append(session)
            return result
        raise KvError(
            "unknown-session", "each new session was unknown to the next node that was contacted", definite=True
        )

    def _open_session(self) -> Plan[_ClientSession]:
        # A retry is harmless: at worst it opens an extra session, which expires eventually.
        return _ClientSession((yield from self._request(Opened, "POST", "/sessions", is_harmless=True)).session)

    def _request(
        self,
        body_type: type[T],
        method: str,
        path: str,
        body: Any = None,
        *,
        query: Mapping[str, str] | None = None,
        key: str = "",
        is_harmless: bool = False,
    ) -> Plan[T]:
        """Sends an operation, and retries until it succeeds, fails for good, or the deadline passes.

        `key` is the idempotency key, by which the cluster recognizes a retry. Set `is_harmless` for operations such as
        reads, where the caller need not know whether a failed attempt took effect.
        """
        parameters = dict(query or {})
        if self._on_attempt is not None and path != "/sessions":
            parameters["trace"] = "true"
        if parameters:
            path += "?" + urlencode(parameters)
        content = None
        if body is not None:
            content = _encode(body)
        request = HttpRequest(method, path, content, key)
        first_node = self.nodes.leader or self.nodes.order[0]
        deadline = self.clock() + self._deadline_ns
        *earlier, last = yield from self.attempts(request, first_node, ATTEMPT_TIMEOUT_NS, deadline)

        # Send the next operation to the same node first, unless that node did not respond.
        if last.status:
            self.nodes.leader = last.node
        else:
            self.nodes.leader = self.nodes.after(last.node)

        if last.status == 200:
            return _decode_body(body_type, last)
        message = f"{last.node}: {_error_message(last)}"
        if last.error == "cas-mismatch":
            raise CasMismatchError(message, last.body.get("actual"))
        earlier_had_no_effect = is_harmless or all(response.harmless for response in earlier)
        if last.error == "unknown-session" and earlier_had_no_effect:
            raise _SessionLostError
        last_had_no_effect = is_harmless or last.harmless
        definite = last.error in _STATE_MACHINE_ERRORS or (earlier_had_no_effect and last_had_no_effect)
        code = last.error
        if code == "unreadable":
            code = "broken"
        raise KvError(code, message, definite=definite)

    def _has_change_applied(self, body: ChangeBody) -> Plan[bool]:
        """Returns whether a node's member list shows the requested change, or False if the node does not respond."""
        try:
            current = yield from self.members(self.nodes.leader)
        except KvError:
            return False
        votes = {member.id: member.vote for member in current.members}
        requested = {node.id: True for node in body.voters} | {node.id: False for node in body.learners}
        return requested.items() <= votes.items() and votes.keys().isdisjoint(body.remove)


def _consistency_query(*, stale: bool) -> dict[str, str]:
    if stale:
        return {"consistency": "stale"}
    return {}


def _key_path(key: str) -> str:
    if key in {".", ".."}:
        # HTTP clients would strip "." and ".." from the URL path (RFC 3986, 5.2.4), so percent-encode the dots.
        return "/kv/" + key.replace(".", "%2E")
    return "/kv/" + quote(key, safe="")


def _error_message(response: Got) -> str:
    return str(response.body.get("message", ""))


def _decode_body(body_type: type[T], response: Got) -> T:
    try:
        return msgspec.convert(response.body, body_type)
    except msgspec.ValidationError as error:
        raise KvError(
            "not-understood", f"{response.node} answered {response.status}: {error}", definite=False
        ) from error
