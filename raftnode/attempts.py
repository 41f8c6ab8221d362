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
MAX_REDIRECTS = 3  # After this many redirects in a row, the client pauses, because the nodes disagree about the leader.

T = TypeVar("T")


class HttpRequest(msgspec.Struct, frozen=True):
    """A request that can be sent to any node."""

    method: str
    path: str  # The path includes the query string.
    content: bytes | None = None
    key: str = ""  # the Idempotency-Key; all attempts share it, so that a write happens at most once (thesis 6.3)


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
    members: str = ""  # the X-Raft-Members header: the log index of the node's configuration

    @property
    def harmless(self) -> bool:
        """Checks whether this attempt certainly had no effect."""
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
"""A generator that yields instructions, receives the result of each (None for a pause), and returns a final result."""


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
    """Runs `plan`, a generator that yields HTTP requests to send and pauses to sleep for.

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
        """Returns the node to try after `node` has failed without naming a leader."""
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
        """Does nothing here. It is called after each HTTP attempt, so that a subclass can react to the result.

        For example, the key-value client fetches the member list if a response shows that it has changed.
        """
        yield from ()

    def attempts(self, request: HttpRequest, first_node: str, timeout_ns: int, deadline_ns: int) -> Plan[list[Got]]:
        """Tries one node after another until a result is final or the deadline passes. Returns all results.

        Each attempt waits for at most `timeout_ns`.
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
                    nodes.leader = node  # only the leader accepts writes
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
