"""Translates each client operation into HTTP requests to the built-in store, and the responses into a result.

Every operation needs an entry in `REQUESTS`. This module does no I/O, so the clients of real nodes (`client.py`) and of
simulated nodes (`harness/simenv/clients.py`) share it. `raftnode/attempts.py` decides to which node a request goes,
and when it is retried.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any
from urllib.parse import quote

import msgspec

from splitbrain.harness.adapters.builtin.ordered_requests import ORDERED_REQUESTS
from splitbrain.harness.adapters.clients.results import ACCOUNTS, OPENING_BALANCE
from splitbrain.harness.cluster import STATUS_OK, STATUS_REJECTED, OperationAttempt, OperationRequest
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.attempts import Asker, Got, HttpRequest, KnownNodes, Plan, understood

STATE_MISMATCH_ERRORS = frozenset({"key-not-found", "conditions-failed", "cas-mismatch"})
"""The error codes which mean that the store is working, but that its data is not what the request expected."""
READ_OPERATIONS = frozenset(
    {"read", "peek", "elements", "members", "read-pair", "total", "contains", "balances", "ordered-get", "ordered-scan"}
)
"""These operations change nothing, and therefore need no session."""
# The URL of a stale read contains this placeholder. Before sending, it is replaced with the highest log index that the
# client has seen. The node must not respond with a state older than that index.
HIGHEST_SEEN_INDEX = "{seen}"
# The `pair` workload updates two keys atomically. The pair "x" is stored under the keys "x.a" and "x.b".
PAIR_KEY_SUFFIXES = (".a", ".b")
OPEN_SESSION_REQUEST = HttpRequest("POST", "/sessions")
OPEN_SESSION_ATTEMPT_TIMEOUT_NS = SECOND
# The maximum number of attempts for a read-modify-write operation that keeps conflicting with other clients.
MAX_CAS_RETRIES = 8
# A client normally acquires a lock by writing its own id to the lock's key. For a lock with fencing tokens, every
# client writes this placeholder instead, because the token already identifies the holder.
ANONYMOUS_HOLDER = 1

OperationScript = Generator[HttpRequest, Any, Any]
"""A generator that performs one operation, and returns the operation's result.

It yields each request, and receives the body of the response, or None after one of the `STATE_MISMATCH_ERRORS`. At most
one of its requests may change the store. Yielding the same request object again resends it with the same sequence
number.
"""
ScriptFactory = Callable[[str, Any], OperationScript]
"""A function that takes an operation's key and value, and returns the generator that performs the operation."""

_encode_json = msgspec.json.encode


class OperationRejectedError(Exception):
    """The operation had no effect because the stored data did not allow it, for example because a lock is held.

    The history records this exception's message as the operation's error. Without a message, the error from the store's
    last response is recorded.
    """


# --- Requests ---


def _key_path(key: str) -> str:
    return "/kv/" + quote(key, safe="")


def _put_request(key: str, value: Any) -> HttpRequest:
    return HttpRequest("PUT", _key_path(key), _encode_json({"value": value}))


def _delete_request(key: str, _value: Any = None) -> HttpRequest:
    return HttpRequest("DELETE", _key_path(key))


def _cas_request(key: str, value: Any) -> HttpRequest:
    expected, new = value
    return HttpRequest("POST", _key_path(key) + "/cas", _encode_json({"expect": expected, "value": new}))


def _append_request(key: str, element: Any) -> HttpRequest:
    return HttpRequest("POST", _key_path(key) + "/append", _encode_json({"element": element}))


def _transaction_request(steps: list[dict[str, Any]], *conditions: dict[str, Any]) -> HttpRequest:
    return HttpRequest("POST", "/txn", _encode_json({"compare": conditions, "then": steps}))


def _equals_condition(key: str, value: Any) -> dict[str, Any]:
    """Builds the transaction condition "the key has this value". A missing key counts as having the value None."""
    return {"key": key, "op": "=", "value": value}


def _put_step(key: str, value: Any) -> dict[str, Any]:
    return {"op": "put", "key": key, "value": value}


TRANSACTION_STEPS: dict[str, Callable[[str, Any], dict[str, Any]]] = {
    "r": lambda key, _value: {"op": "get", "key": key},
    "w": _put_step,
    "append": lambda key, element: {"op": "append", "key": key, "element": element},
}
"""Maps each of Elle's micro-operations, such as "append", to a function that builds the store's transaction step."""


def _write_pair_request(pair: str, value: Any) -> HttpRequest:
    return _transaction_request([_put_step(pair + suffix, value) for suffix in PAIR_KEY_SUFFIXES])


def _cas_pair_request(pair: str, value: Any) -> HttpRequest:
    expected, new = value
    keys = [pair + suffix for suffix in PAIR_KEY_SUFFIXES]
    return _transaction_request(
        [_put_step(key, new) for key in keys], *(_equals_condition(key, expected) for key in keys)
    )


# --- Scripts: generators that yield the HTTP requests of one operation ---


def _single_update_script(build_request: Callable[[str, Any], HttpRequest]) -> ScriptFactory:
    """Returns a generator function that performs an update with a single HTTP request.

    The generator yields the request that `build_request` creates. It raises `OperationRejectedError` if the store
    rejects that request.
    """

    def send_update(key: str, value: Any) -> OperationScript:
        if not (yield build_request(key, value)):
            raise OperationRejectedError

    return send_update


def _read_key(key: str, _value: Any = None) -> OperationScript:
    response = yield HttpRequest("GET", _key_path(key))
    return response["value"] if response else None


def _read_key_allowing_stale(key: str, _value: Any) -> OperationScript:
    """Reads a key from one node's local state, which may be stale but never older than this client's earlier reads."""
    response = yield HttpRequest("GET", f"{_key_path(key)}?consistency=stale&since={HIGHEST_SEEN_INDEX}")
    return response["value"] if response else None


def _read_pair(pair: str, _value: Any) -> OperationScript:
    """Reads two keys that every write sets to the same value, and returns that value.

    If the two values differ, atomicity was violated. Both values are then returned, so that the checker rejects the
    read.
    """
    response = yield HttpRequest("GET", f"/kv?prefix={quote(pair, safe='')}.")
    values = [item["value"] for item in response["items"]]
    if len(values) == 2 and values[0] == values[1]:
        return values[0]
    return values or None


def _run_transaction(_key: str, steps: Any) -> OperationScript:
    response = yield _transaction_request([TRANSACTION_STEPS[f](key, value) for f, key, value in steps])
    return [
        [f, key, result.get("value") if f == "r" else value]
        for (f, key, value), result in zip(steps, response["results"], strict=True)
    ]


def _read_counter(key: str, _value: Any) -> OperationScript:
    """Returns the sum of all increments, because a counter is stored as the list of its increments."""
    increments = yield from _read_key(key)
    return sum(increments or ())


def _generate_unique_id(key: str, _value: Any) -> OperationScript:
    """Appends to a list, and uses the new length of that list as the id."""
    response = yield _append_request(key, 0)
    return response["length"]


def _append_twice(key: str, element: Any) -> OperationScript:
    """Sends the same append twice, like a client that retries because it missed the first response."""
    request = _append_request(key, element)
    yield request
    yield request


def _take_element_script(index: int) -> ScriptFactory:
    """Returns a generator function that pops a list's element at `index`: 0 for a queue, or -1 for a stack.

    The generator returns None if the list is empty.
    """

    def take_element(key: str, _value: Any) -> OperationScript:
        for _ in range(MAX_CAS_RETRIES):
            elements = yield from _read_key(key)
            if not elements:
                return None
            remaining = elements[1:] if index == 0 else elements[:-1]
            if (yield _cas_request(key, [elements, remaining])):
                return elements[index]
        raise OperationRejectedError("contended")

    return take_element


def _insert_into_set(key: str, element: Any) -> OperationScript:
    """Adds an element to a set, and returns whether it was new. Each element is stored under a separate key."""
    element_key = f"{key}/{element}"
    response = yield _transaction_request([_put_step(element_key, True)], {"key": element_key, "op": "absent"})
    return bool(response)


def _remove_from_set(key: str, element: Any) -> OperationScript:
    response = yield _delete_request(f"{key}/{element}")
    return response["existed"]


def _check_set_contains(key: str, element: Any) -> OperationScript:
    return (yield from _read_key(f"{key}/{element}")) is not None


def _acquire_lock(key: str, holder: Any) -> OperationScript:
    if not (yield _transaction_request([_put_step(key, holder)], _equals_condition(key, None))):
        raise OperationRejectedError("held")


def _release_lock(key: str, holder: Any) -> OperationScript:
    if not (yield _transaction_request([{"op": "delete", "key": key}], _equals_condition(key, holder))):
        raise OperationRejectedError("not-held")


def _acquire_fenced_lock(key: str, _value: Any) -> OperationScript:
    """Acquires a lock and returns its fencing token, which counts how often the lock has been acquired."""
    steps = [_put_step(key, ANONYMOUS_HOLDER), TRANSACTION_STEPS["append"](f"{key}/tokens", ANONYMOUS_HOLDER)]
    response = yield _transaction_request(steps, _equals_condition(key, None))
    if not response:
        raise OperationRejectedError("held")
    return response["results"][1]["length"]


def _reentrant_lock_script(depth_change: int) -> ScriptFactory:
    """Returns a generator function that acquires or releases a reentrant lock.

    `depth_change` is +1 to acquire, or -1 to release. The lock's key stores [holder, depth].
    """

    def change_lock_depth(key: str, holder: Any) -> OperationScript:
        old_state = yield from _read_key(key)
        current_holder, depth = old_state or (holder, 0)
        if current_holder != holder or depth + depth_change < 0:
            raise OperationRejectedError("held" if depth_change > 0 else "not-held")
        new_depth = depth + depth_change
        new_state = [holder, new_depth] if new_depth else None
        if not (yield _cas_request(key, [old_state, new_state])):
            raise OperationRejectedError("contended")

    return change_lock_depth


def _read_balances(key: str, _value: Any) -> OperationScript:
    response = yield HttpRequest("GET", f"/kv?prefix={quote(key, safe='')}%2F")
    stored = {item["key"].rpartition("/")[2]: item["value"] for item in response["items"]}
    return {account: stored.get(account, OPENING_BALANCE) for account in ACCOUNTS}


def _transfer_money(key: str, order: Any) -> OperationScript:
    """Moves an amount from one account to another, if the first account has enough money."""
    source, target, amount = f"{key}/{order['from']}", f"{key}/{order['to']}", order["amount"]
    for _ in range(MAX_CAS_RETRIES):
        stored = {}
        for account in (source, target):
            stored[account] = yield from _read_key(account)
        balances = {account: OPENING_BALANCE if value is None else value for account, value in stored.items()}
        if balances[source] < amount:
            raise OperationRejectedError("too-little")
        steps = [_put_step(source, balances[source] - amount), _put_step(target, balances[target] + amount)]
        unchanged = [_equals_condition(account, value) for account, value in stored.items()]
        if (yield _transaction_request(steps, *unchanged)):
            return
    raise OperationRejectedError("contended")


REQUESTS: dict[str, ScriptFactory] = {
    "read": _read_key,
    "elements": _read_key,
    "peek": _read_key_allowing_stale,
    "write": _single_update_script(_put_request),
    "delete": _single_update_script(_delete_request),
    "cas": _single_update_script(_cas_request),
    "append": _single_update_script(_append_request),
    "add": _single_update_script(_append_request),
    "members": _read_key,
    "append-twice": _append_twice,
    "read-pair": _read_pair,
    "write-pair": _single_update_script(_write_pair_request),
    "cas-pair": _single_update_script(_cas_pair_request),
    "transact": _run_transaction,
    "increase": _single_update_script(_append_request),
    "total": _read_counter,
    "generate": _generate_unique_id,
    "enqueue": _single_update_script(_append_request),
    "dequeue": _take_element_script(0),
    "push": _single_update_script(_append_request),
    "pop": _take_element_script(-1),
    "insert": _insert_into_set,
    "remove": _remove_from_set,
    "contains": _check_set_contains,
    "acquire": _acquire_lock,
    "release": _release_lock,
    "acquire-fenced": _acquire_fenced_lock,
    "release-fenced": lambda key, _value: _release_lock(key, ANONYMOUS_HOLDER),
    "acquire-again": _reentrant_lock_script(1),
    "release-again": _reentrant_lock_script(-1),
    "balances": _read_balances,
    "transfer": _transfer_money,
    **ORDERED_REQUESTS,
}
"""Maps each operation that the built-in store supports to the function that generates its HTTP requests."""

OPERATIONS = frozenset(REQUESTS)


# --- Sending an operation's requests ---


def parse_response(node: str, status: int, content: bytes) -> Got:
    """Decodes an HTTP response of the built-in store.

    The store responds with 200 even if a transaction did nothing because its conditions were false. That response is
    converted to a definite failure.
    """
    response = understood(node, status, content)
    if response.status == STATUS_OK and response.body.get("succeeded") is False:
        return Got(node, STATUS_REJECTED, "conditions-failed", definite=True, body=response.body)
    return response


def _mark_as_without_effect(attempts: Sequence[Got]) -> list[Got]:
    """Marks HTTP requests that cannot change any data, such as those that open a session.

    If a marked request times out, that does not make the outcome of the whole operation unknown.
    """
    return [msgspec.structs.replace(attempt, sent=False, definite=attempt.status > 0) for attempt in attempts]


def _to_operation_attempts(attempts: Sequence[Got]) -> tuple[OperationAttempt, ...]:
    return tuple(
        OperationAttempt(attempt.node, attempt.status, attempt.error, attempt.sent, attempt.definite, attempt.body)
        for attempt in attempts
    )


def _has_regular_result(attempts: Sequence[Got], *, is_get: bool) -> bool:
    """Returns whether the final response to an HTTP request, after any retries, can be trusted.

    A success can always be trusted. A rejection such as "key not found" can be trusted only if no earlier attempt could
    have changed the store. An operation sends its next request only after a trusted response.
    """
    if not attempts:
        return False
    if attempts[-1].status == STATUS_OK:
        return True
    # Do not trust the rejection of an update if an earlier try may have taken effect. For example, a compare-and-set
    # times out but succeeds, and its retry then reports a mismatch. Reads change nothing, so their errors can be
    # trusted.
    return attempts[-1].error in STATE_MISMATCH_ERRORS and (is_get or all(attempt.harmless for attempt in attempts))


class StoreSession(Asker):
    """The state of one client of the built-in store: the leader, the session id, and the highest log index seen."""

    def __init__(self, nodes: KnownNodes, home: str, clock: Callable[[], int]) -> None:
        """Creates a client that sends reads to the node `home`. Updates go to the leader, if the client knows it."""
        super().__init__(nodes, clock)
        self._home = home
        self._session_id = ""
        self._sequence_number = 0
        self._highest_seen_index = 1

    def plan_operation(self, request: OperationRequest) -> Plan[tuple[OperationAttempt, ...]]:
        """Yields the HTTP requests that perform one operation, for the caller to send.

        The generator's return value lists all attempts. The last attempt carries the operation's result.
        """
        deadline_ns = self.clock() + request.deadline_ns
        is_update = request.f not in READ_OPERATIONS
        attempts: list[Got] = []
        if is_update and not self._session_id:
            first_node = request.preferred_node or self.nodes.leader or self._home
            opening = yield from self.attempts(
                OPEN_SESSION_REQUEST, first_node, OPEN_SESSION_ATTEMPT_TIMEOUT_NS, deadline_ns
            )
            attempts = _mark_as_without_effect(opening)
            if not attempts or attempts[-1].status != STATUS_OK:
                return _to_operation_attempts(attempts)
            self._session_id, self._sequence_number = str(attempts.pop().body.get("session", "")), 0
        script = REQUESTS[request.f](request.key, request.value)
        http_request: HttpRequest | None = None
        response = Got(self._home)
        while True:
            previous_request = http_request
            try:
                http_request = script.send(response.body if response.status == STATUS_OK else None)
            except StopIteration as finished:
                return _to_operation_attempts(
                    [*attempts, Got(response.node, STATUS_OK, body={"value": finished.value})]
                )
            except OperationRejectedError as rejection:
                if str(rejection):
                    response = Got(response.node, STATUS_REJECTED, str(rejection), definite=True, body={})
                return _to_operation_attempts([*attempts, response])
            except (AttributeError, LookupError, TypeError, ValueError):
                # A buggy store may send a response of any shape, which must not crash the client.
                return _to_operation_attempts([*attempts, Got(response.node, error="unreadable")])
            is_resend, is_get = http_request is previous_request, http_request.method == "GET"
            new_attempts = yield from self._send_request(http_request, request, deadline_ns, is_resend=is_resend)
            attempts += _mark_as_without_effect(new_attempts) if is_update and is_get else new_attempts
            if _has_regular_result(new_attempts, is_get=is_get):
                response = attempts.pop()
            elif not is_resend:
                # A failed request ends the operation, unless it is a deliberate duplicate (`is_resend`). The operation
                # `append-twice` repeats a successful append, and stays successful even if the duplicate fails.
                return _to_operation_attempts(attempts)

    def _send_request(
        self, http_request: HttpRequest, operation: OperationRequest, deadline_ns: int, *, is_resend: bool
    ) -> Plan[list[Got]]:
        """Sends one HTTP request of an operation, with retries.

        Each update gets a new sequence number, so that the store can recognize its retries and apply it only once. With
        `is_resend`, the request reuses the previous number, to test that the store ignores such a duplicate.
        """
        idempotency_key, first_node = "", self._home
        if http_request.method != "GET":
            if not is_resend:
                self._sequence_number += 1
            idempotency_key = f"{self._session_id}:{self._sequence_number}"
            first_node = self.nodes.leader or self._home
        path = http_request.path.replace(HIGHEST_SEEN_INDEX, str(self._highest_seen_index))
        attempts = yield from self.attempts(
            HttpRequest(http_request.method, path, http_request.content, idempotency_key),
            operation.preferred_node or first_node,
            operation.attempt_timeout_ns,
            deadline_ns,
        )
        if any(attempt.error == "unknown-session" for attempt in attempts):
            self._session_id = ""  # The store has expired the session, so the next update opens a new one.
        if attempts and attempts[-1].status == STATUS_OK:
            self._highest_seen_index = max(self._highest_seen_index, attempts[-1].body.get("index", 0))
        return attempts
