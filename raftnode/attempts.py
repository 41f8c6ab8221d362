"""What a client does until a request is answered: which node it asks, when it asks again, and what an answer means.

No I/O and no clock here: a plan is a generator that yields requests and pauses, and is sent what came of them. The clients in
`client.py`, those of test runs and simulated ones carry such plans out, so that all of them share every decision.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Any, TypeAlias, TypeVar

import msgspec

INITIAL_BACKOFF_NS, MAX_BACKOFF_NS = 40_000_000, 200_000_000  # ns between attempts that found nobody to answer
MAX_REDIRECTS = 3  # redirects followed at once; after that nodes disagree on who leads, and pauses come in between

T = TypeVar("T")


class HttpRequest(msgspec.Struct, frozen=True):
    """A request, whichever node it goes to."""

    method: str
    path: str  # and query
    content: bytes | None = None
    key: str = ""  # the Idempotency-Key: the same for all attempts, so that a write happens at most once (thesis 6.3)


class Try(msgspec.Struct, frozen=True):
    """A request to send to one node."""

    node: str
    request: HttpRequest
    time: int  # ns to wait for the answer


class Pause(msgspec.Struct, frozen=True):
    """Time to let pass (ns)."""

    time: int


class Got(msgspec.Struct, frozen=True):
    """What came of a request to one node: its answer, or with status 0 the error that took its place."""

    node: str
    status: int = 0
    error: str = ""  # the code of a refusal, or what happened on the way; "": it is done
    sent: bool = True  # False only if the request certainly never left
    definite: bool = False  # the node says that the operation certainly did not and will not happen
    body: Any = None
    location: str = ""  # of a redirect: the leader's address
    members: str = ""  # the log index of the configuration that the node goes by

    @property
    def harmless(self) -> bool:
        """Whether this attempt certainly did nothing."""
        return self.definite if self.status else not self.sent

    @property
    def leader(self) -> str:
        """Who leads, by the word of a node that does not."""
        return str(self.body.get("leader", "")) if self.status == 307 else ""

    def is_final(self, method: str) -> bool:
        """Whether another attempt could say nothing else: an answer of the store, its own mistake, or a request that is wrong in itself.

        So it is with a node that took an update in, waited for it in vain, and says that it certainly did not happen. The right node
        never says so. But another attempt could only end without an answer, and hide a claim that can be wrong.
        """
        if self.status == 504:
            return self.error == "not-caught-up" or (self.definite and method != "GET")
        return self.status == 200 or (400 <= self.status <= 500 and self.error != "change-under-way")


Plan: TypeAlias = Generator[Try | Pause, Got | None, T]
"""Yields what to do, is sent what came of it (None after a pause), and returns its result."""


def understood(node: str, status: int, content: bytes, location: str = "", members: str = "") -> Got:
    """An HTTP answer."""
    try:
        body = msgspec.json.decode(content)
    except msgspec.DecodeError:
        body = None
    if not isinstance(body, dict):
        return Got(node, error="unreadable", body={"message": f"it answered {status} without a JSON object"})
    if status == 200:
        return Got(node, 200, body=body, members=members)
    code, definite = str(body.get("code", "no-code")), body.get("definite") is True
    return Got(node, status, code, definite=definite, body=body, location=location, members=members)


def carry_out(plan: Plan[T], send: Callable[[Try], Got], sleep: Callable[[float], None]) -> T:
    """Does what a plan wants, one after the other, and returns its result."""
    got: Got | None = None
    try:
        while True:
            wanted = plan.send(got)
            if isinstance(wanted, Try):
                got = send(wanted)
            else:
                got = None
                sleep(wanted.time / 1e9)
    except StopIteration as end:
        result: T = end.value
        return result


class KnownNodes:
    """The nodes that a client knows, in the order in which it asks them."""

    def __init__(self, names: Iterable[str]) -> None:
        self.order = list(names)
        self.leader = ""  # who is asked first; "": nobody is known to lead

    def after(self, node: str) -> str:
        """Who is asked after a node that could not answer and named nobody who can."""
        place = self.order.index(node) + 1 if node in self.order else 0
        return self.order[place % len(self.order)]


class Asker:
    """Whoever asks the nodes of a cluster."""

    def __init__(self, nodes: KnownNodes, clock: Callable[[], int]) -> None:
        """`clock` counts nanoseconds."""
        self.nodes, self.clock = nodes, clock

    def heard(self, request: HttpRequest, got: Got) -> Plan[None]:
        """Called after each attempt; it may ask for more."""
        yield from ()

    def attempts(self, request: HttpRequest, first: str, patience: int, end: int) -> Plan[list[Got]]:
        """Asks one node after the other, each for as long as `patience`, until one has answered or `end` has come; returns all attempts."""
        nodes, made = self.nodes, list[Got]()
        node, hops, pause = first, 0, INITIAL_BACKOFF_NS
        while (left := end - self.clock()) > 0:
            got = yield Try(node, request, min(patience, left))
            assert got is not None, "a request has an outcome"
            made.append(got)
            yield from self.heard(request, got)
            if got.is_final(request.method):
                if got.status == 200 and request.method != "GET":
                    nodes.leader = node
                break
            if got.leader in nodes.order and got.leader != node and hops < MAX_REDIRECTS:
                node = nodes.leader = got.leader
                hops += 1
            else:
                nodes.leader, node, hops = "", nodes.after(node), 0
                yield Pause(min(pause, max(end - self.clock(), 0)))
                pause = min(2 * pause, MAX_BACKOFF_NS)
        return made
