"""The client's retry logic: which node to send a request to, when to retry, and how to interpret a response.

This module does no I/O. The logic is a generator (a `Plan`) that yields two kinds of instruction: "send this request"
and "sleep". The caller performs each instruction and passes the result back. Real and simulated clients all run this
code, so they retry in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Any, TypeAlias, TypeVar

import msgspec

# The pause after a failed attempt starts at INITIAL_BACKOFF_NS and doubles up to MAX_BACKOFF_NS.
INITIAL_BACKOFF_NS = 40_000_000
MAX_BACKOFF_NS = 200_000_000
# The number of redirects in a row that the client follows before it pauses. More redirects than that suggest that the
# nodes disagree about who the leader is.
MAX_REDIRECTS = 3

T = TypeVar("T")


class HttpRequest(msgspec.Struct, frozen=True):
    """A request that can be sent to any node."""

    method: str
    path: str  # The path includes the query string.
    content: bytes | None = None
    # The Idempotency-Key header. Every retry sends the same value, so the cluster applies a write at most once (Raft
    # thesis, 6.3).
    key: str = ""


class Try(msgspec.Struct, frozen=True):
    """Instructs the client to send an HTTP request to one node. The retry logic yields this instead of doing I/O."""

    node: str
    request: HttpRequest
    time: int  # the timeout, in nanoseconds


class Pause(msgspec.Struct, frozen=True):
    """Instructs the client to sleep for `time` nanoseconds."""

    time: int


class Got(msgspec.Struct, frozen=True):
    """The result of one HTTP attempt. If there was no usable response, `status` is 0 and `error` gives the reason."""

    node: str
    status: int = 0
    error: str = ""  # the response's error code, or the kind of transport error; empty on success
    sent: bool = True  # False only if the request was certainly not sent
    definite: bool = False  # the node reported that the operation certainly did not happen and never will
    body: Any = None
    location: str = ""  # the Location header of a redirect
    # The X-Raft-Members header, which holds the log index of the latest membership change that the node knows of.
    members: str = ""

    @property
    def harmless(self) -> bool:
        """Returns whether this HTTP attempt is known to have had no effect on the store."""
        if self.status:
            return self.definite
        return not self.sent

    @property
    def leader(self) -> str:
        """Returns the id of the leader that a redirect names, or "" for any other result."""
        if self.status != 307:
            return ""
        return str(self.body.get("leader", ""))

    def is_final(self, method: str) -> bool:
        """Checks whether the client should stop retrying after this result.

        The client stops in these cases:

        - The operation was executed, the request was invalid, or the node reported an internal error.
        - A membership change failed because a new node did not catch up.
        - A write timed out, and the response says that it certainly had no effect. Only a buggy node says this, because
          the write could still be committed. The client stops so that the checker sees the false claim. A successful
          retry would hide it.
        """
        if self.status == 504:
            return self.error == "not-caught-up" or (self.definite and method != "GET")
        return self.status == 200 or (400 <= self.status <= 500 and self.error != "change-under-way")


Plan: TypeAlias = Generator[Try | Pause, Got | None, T]
"""A client operation, written as a generator that does no I/O, so that real and simulated clients can share it.

The generator yields `Try` to have an HTTP request sent, and receives the result as a `Got`. It yields `Pause` to sleep,
and then receives None. Its return value is the result of the operation.
"""


def understood(node: str, status: int, content: bytes, location: str = "", members: str = "") -> Got:
    """Decodes an HTTP response into the result of an attempt."""
    try:
        body = msgspec.json.decode(content)
    except msgspec.DecodeError:
        body = None
    if not isinstance(body, dict):
        return Got(
            node, error="unreadable", body={"message": f"the node responded with {status} without a JSON object"}
        )
    if status == 200:
        return Got(node, 200, body=body, members=members)
    code = str(body.get("code", "no-code"))
    definite = body.get("definite") is True
    return Got(node, status, code, definite=definite, body=body, location=location, members=members)


def carry_out(plan: Plan[T], send: Callable[[Try], Got], sleep: Callable[[float], None]) -> T:
    """Runs the generator `plan` to its end, sending each HTTP request and sleeping for each pause that it yields.

    The result of each request is passed back into the generator. Returns the generator's return value.
    """
    last_result: Got | None = None
    try:
        while True:
            instruction = plan.send(last_result)
            if isinstance(instruction, Try):
                last_result = send(instruction)
            else:
                last_result = None
                sleep(instruction.time / 1e9)
    except StopIteration as stop:
        result: T = stop.value
        return result


class KnownNodes:
    """The nodes that a client knows, in the order in which it tries them."""

    def __init__(self, names: Iterable[str]) -> None:
        self.order = list(names)
        self.leader = ""  # the node to try first; empty if no leader is known

    def after(self, node: str) -> str:
        """Returns the node that follows `node` in round-robin order, for a retry when the leader is unknown."""
        if node not in self.order:
            return self.order[0]
        return self.order[(self.order.index(node) + 1) % len(self.order)]


class Asker:
    """The base class of clients that retry a request across the nodes of a cluster."""

    def __init__(self, nodes: KnownNodes, clock: Callable[[], int]) -> None:
        """Creates a client for `nodes`. `clock` returns the current time in nanoseconds."""
        self.nodes = nodes
        self.clock = clock

    def heard(self, request: HttpRequest, got: Got) -> Plan[None]:
        """A hook that lets a subclass react to the result of each HTTP attempt. By default it does nothing.

        For example, the key-value client fetches the member list if a response shows that the membership has changed.
        """
        yield from ()

    def attempts(self, request: HttpRequest, first_node: str, timeout_ns: int, deadline_ns: int) -> Plan[list[Got]]:
        """Sends `request` to one node after another, until there is no reason to retry or the deadline passes.

        Each attempt waits for at most `timeout_ns`. Returns the results of all attempts.
        """
        nodes = self.nodes
        results: list[Got] = []
        node = first_node
        redirects = 0
        backoff_ns = INITIAL_BACKOFF_NS
        while (remaining_ns := deadline_ns - self.clock()) > 0:
            result = yield Try(node, request, min(timeout_ns, remaining_ns))
            assert result is not None, "a request has an outcome"
            results.append(result)
            yield from self.heard(request, result)
            if result.is_final(request.method):
                if result.status == 200 and request.method != "GET":
                    nodes.leader = node  # The write succeeded, so this node is the leader.
                break
            if result.leader in nodes.order and result.leader != node and redirects < MAX_REDIRECTS:
                node = nodes.leader = result.leader
                redirects += 1
            else:
                nodes.leader = ""
                node = nodes.after(node)
                redirects = 0
                yield Pause(min(backoff_ns, max(deadline_ns - self.clock(), 0)))
                backoff_ns = min(2 * backoff_ns, MAX_BACKOFF_NS)
        return results
