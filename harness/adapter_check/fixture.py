"""The fixture of the adapter check: sends operations through an adapter, and controls the network of its cluster."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from threading import Event
from typing import Any

import msgspec

from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.cluster import (
    NANOSECONDS,
    ClusterError,
    Completion,
    NodeEvent,
    OperationAttempt,
    OperationRequest,
)
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.net.interface import AddressPair, LossyNetwork
from splitbrain.harness.nodes.node_output import quote_output

CLIENTS = 30  # beside each node: one for each operation that an adapter can have
PATIENCE = 5.0  # seconds for an operation that nothing hinders
FRESH_SECONDS = 5.0  # for an update to reach every node: longer than any store takes that is whole
LOOK_SECONDS = 0.05
EVERYTHING = 10_000  # answers
FIRST_NUMBER = 100
OK, NOT_DONE, UNKNOWN = "ok", "not done", "unknown"
REPLIED = 200


def holding(read: str, *values: int) -> Any:
    """What is read at a key to which these were written, one after the other: the last value, or a list of all."""
    return values[-1] if read == "read" else list(values)


class ClientAnswer(msgspec.Struct, frozen=True):
    """What a client says became of an operation."""

    became: str  # OK, NOT_DONE or UNKNOWN
    value: Any = None
    error: str = ""
    attempts: int = 0
    redirected_to: str = ""  # the node that responded, if the client had tried another one first
    answered: int = 0  # the HTTP status that the first attempt was answered, if the adapter asks by HTTP

    @property
    def ok(self) -> bool:
        return self.became == OK


class NoResponseError(Exception):
    """An operation was not answered, so that nothing can be said of what was to be tried."""

    def __init__(self, method: str, error: str, value: Any = None) -> None:
        super().__init__(error)
        self.method, self.value = method, value


class NodeEnded(ClusterError):
    """A node has ended though nobody asked for it."""


class CheckFixture:
    """Asks one operation at a time, or several that go on at once. Waiting raises `ClusterError` if a node or the adapter fails."""

    def __init__(self, cluster: RealCluster, abandoned: Event) -> None:
        """`abandoned`: nobody waits for the result any more."""
        self.cluster, self._abandoned = cluster, abandoned
        self.offer = cluster.adapter.capabilities
        self.nodes = cluster.node_ids
        # The clients of `home` send most operations, and lose their responses. The clients of `witness` observe what
        # really happened. A cluster of one node has only one client process, which then plays both parts.
        self.home = self.nodes[0]
        self.has_witness = len(self.nodes) > 1
        self.witness = self.nodes[1] if self.has_witness else self.home
        self._numbers = itertools.count(1)
        self._lists = set[str]()  # keys to which transactions have appended
        count = len(self.nodes)
        self._free = {node: set(range(index, CLIENTS * count, count)) for index, node in enumerate(self.nodes)}
        self._owners: dict[str, str] = {}  # key -> the node to which a read of that key was redirected
        self._asked: dict[str, tuple[str, int]] = {}  # operation -> where its client stands, and which one it is
        self._done: dict[str, ClientAnswer] = {}

    def can(self, *methods: str) -> bool:
        """Whether the adapter has these methods."""
        return {method.replace("-", "_") for method in methods} <= set(self.offer.methods)

    @property
    def pairs(self) -> list[tuple[str, str]]:
        """What reads and what writes one value, or a list, as far as the adapter has both."""
        return [pair for pair in (("read", "write"), ("elements", "append")) if self.can(*pair)]

    @cached_property
    def steps(self) -> frozenset[str]:
        """What transactions can do beside reading: some stores have only lists, or only registers. Raises `Unclear`."""
        if not self.can("transact"):
            return frozenset()
        told = {what: self.do("transact", self.key(), [[what, "", 1]], seconds=1.0) for what in ("append", "w")}
        if not any(each.ok for each in told.values()):
            raise NoResponseError("transact", told["w"].error)
        return frozenset(what for what, each in told.items() if each.ok)

    def number(self) -> int:
        """One that was never used, neither here nor as a value in any check."""
        return next(self._numbers) + FIRST_NUMBER

    def key(self) -> str:
        """One that was never used."""
        return f"t{next(self._numbers)}"

    def begin(
        self,
        f: str,
        key: str,
        value: Any = None,
        *,
        home: str = "",
        seconds: float = PATIENCE,
        new: bool = False,
        prefer: str = "",
        stop_at_refusal: bool = False,
    ) -> str:
        """A client beside a node asks an operation, at first of the node that it is to `prefer`.

        The same client asks next, unless it is still busy, or a `new` one is asked for.
        """
        if f == "transact":  # its keys stand in its steps
            value = [[what, key, each] for what, _, each in value or [("r", key, None)]]
            self._lists |= {key for what, *_ in value if what == "append"}
        home = home or self.home
        worker = (max if new else min)(self._free[home])
        self._free[home].remove(worker)
        op = f"t{worker}-{next(self._numbers)}"
        self._asked[op] = home, worker
        longest = round(seconds * NANOSECONDS)
        request = OperationRequest(
            worker, op, f, key, value, prefer, longest, longest, key in self._lists, stop_at_refusal
        )
        self.cluster.submit(request)
        return op

    def begin_without_redirects(self, f: str, key: str, value: Any, *, home: str, seconds: float) -> str:
        """Starts an update that ends at the first `NotDone`.

        If the update then takes effect, that `NotDone` was wrong. After a redirect, the effect could as well be that
        of the next attempt. In a sharded store, the update goes directly to the node that serves its key.
        """
        owner = self._owners.get(key, "")
        return self.begin(f, key, value, home=home, seconds=seconds, prefer=owner, stop_at_refusal=True)

    def ended(self, operations: Sequence[str]) -> bool:
        """Whether all of them have ended, as far as was taken in."""
        return set(operations) <= self._done.keys()

    def end(self, op: str) -> ClientAnswer:
        """What became of an operation, once it has ended."""
        while op not in self._done:
            self.wait(LOOK_SECONDS, until=lambda: op in self._done)
        return self._done.pop(op)

    def do(self, f: str, key: str, value: Any = None, *, home: str = "", seconds: float = PATIENCE) -> ClientAnswer:
        """Asks one operation and waits for its end."""
        return self.end(self.begin(f, key, value, home=home, seconds=seconds))

    def need(self, f: str, key: str, value: Any = None, *, home: str = "", prefer: str = "") -> Any:
        """What an operation is answered. Raises `Unclear` if it is not."""
        told = self.end(self.begin(f, key, value, home=home, prefer=prefer))
        if not told.ok:
            raise NoResponseError(f, told.error, value)
        return told.value

    def read_all(self, reads: Sequence[tuple[str, str, Any]]) -> list[Any]:
        """Returns what the witness reads. Raises `Unclear` if a read fails.

        The reads are concurrent. A busy store may reject some of them, so those are repeated one at a time.
        """
        values = []
        for (f, key, value), answer in zip(reads, self.together(reads, home=self.witness), strict=True):
            if answer.redirected_to:
                self._owners[key] = answer.redirected_to
            values.append(answer.value if answer.ok else self.need(f, key, value, home=self.witness))
        return values

    def update_all(self, updates: Sequence[tuple[str, str, Any]], *, home: str) -> None:
        """Makes the updates one at a time, so that the store has no reason to be busy. Raises `Unclear` if one fails."""
        for f, key, value in updates:
            self.need(f, key, value, home=home)

    def together(
        self, operations: Sequence[tuple[str, str, Any]], *, home: str, seconds: float = PATIENCE
    ) -> list[ClientAnswer]:
        """Asks them all at once, each by another client."""
        asked = [self.begin(f, key, value, home=home, seconds=seconds) for f, key, value in operations]
        return [self.end(op) for op in asked]

    def until(self, f: str, key: str, expected: Any, *, home: str, seconds: float) -> Any:
        """Reads until the value is as expected, or the time is over; the last value. Raises `Unclear`."""
        end = self.now() + seconds
        while (found := self.need(f, key, home=home)) != expected and self.now() < end:
            self.wait(LOOK_SECONDS)
        return found

    def now(self) -> float:
        """Seconds by the cluster's clock."""
        return self.cluster.now() / NANOSECONDS

    def wait(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        """Takes in what happens meanwhile."""
        end = self.cluster.now() + round(seconds * NANOSECONDS)
        while not until() and self.cluster.now() < end:
            if self._abandoned.is_set():
                raise ClusterError("the trial was ended")
            for report in self.cluster.poll(min(end, self.cluster.now() + NANOSECONDS)):
                if isinstance(report, Completion):
                    home, worker = self._asked.pop(report.op)
                    self._free[home].add(worker)
                    self._done[report.op] = _became(report.attempts)
                elif isinstance(report, NodeEvent) and report.kind == "process-exited":
                    last = quote_output(report.fields) or "it wrote nothing"
                    raise NodeEnded(f"{report.node} ended by itself (exit {report.fields['code']}); {last}")

    def ask(self, node: str, method: str, seconds: float = 1.0) -> Any:
        """What the adapter says about a node. Raises `AdapterError`."""
        return self.cluster.client_processes.call_adapter(node, method, seconds=seconds)

    def command(self) -> list[str]:
        """The command line that starts a node; [] if the adapter does not give it twice."""
        try:
            return list(self.cluster.client_processes.call_adapter(self.home, "command", seconds=PATIENCE))
        except AdapterError:
            return []

    @property
    def network(self) -> LossyNetwork | None:
        """None where nobody may touch it."""
        network = self.cluster.backend.network
        return network if isinstance(network, LossyNetwork) else None

    def answers_to(self, home: str) -> list[AddressPair]:
        """From each node to the clients beside one, also to those beside itself, which no fault ever cuts off."""
        return [(node.address, self.cluster.client_addresses[home]) for node in self.cluster.nodes.values()]

    @contextmanager
    def deaf(self, *homes: str, but_for: int = 0) -> Iterator[LossyNetwork]:
        """For a while the clients beside these nodes are heard by all nodes, and hear no answers, but for the first ones."""
        assert self.network is not None
        self.network.drop_responses([pair for home in dict.fromkeys(homes) for pair in self.answers_to(home)], but_for)
        try:
            yield self.network
        finally:
            self.network.stop_dropping_responses()

    def answering(self, f: str, key: str, value: Any = None, *, home: str, new: bool = False) -> dict[str, int]:
        """How many answers of which nodes an operation takes. Raises `Unclear` if it fails."""
        assert self.network is not None
        pairs = self.answers_to(home)
        self.network.drop_responses(pairs, EVERYTHING)
        try:
            told = self.end(self.begin(f, key, value, home=home, new=new, prefer=self._owners.get(key, "")))
        finally:
            counted = self.network.stop_dropping_responses()
        if not told.ok:
            raise NoResponseError(f, told.error)
        return {node: count for node, pair in zip(self.nodes, pairs, strict=True) if (count := counted.get(pair, 0))}

    def asks_nobody(self, f: str, value: Any = None, *, key: str = "", home: str = "") -> bool:
        """Whether an operation says nothing to any node, so that no store has a part in what comes of it."""
        if self.network is None:
            return False
        home = home or self.home
        self.network.drop_responses([(client, node) for node, client in self.answers_to(home)], EVERYTHING)
        try:
            self.end(self.begin(f, key or self.key(), value, home=home, seconds=1.0))
        finally:
            said = self.network.stop_dropping_responses()
        return bool(said) and not any(said.values())

    @contextmanager
    def alone(self, home: str) -> Iterator[None]:
        """For a while nothing passes between the clients beside a node and any node."""
        assert self.network is not None
        answers = self.answers_to(home)
        pairs = [*answers, *((client, node) for node, client in answers)]
        self.network.install_partition(pairs)
        try:
            yield
        finally:
            self.network.heal_partition(pairs)


def _became(attempts: Sequence[OperationAttempt]) -> ClientAnswer:
    """Combines attempts as `harness/driver/worker.py` does: a response decides, and "not done" needs every attempt to agree."""
    if not attempts:
        return ClientAnswer(NOT_DONE, error="no attempt could be made")
    first, last = attempts[0], attempts[-1]
    for attempt in attempts:
        if attempt.status == REPLIED:
            redirected_to = attempt.node if attempt.node != first.node else ""
            return ClientAnswer(OK, attempt.body["value"], attempts=len(attempts), redirected_to=redirected_to)
    at = last.body.get("at") if last.body else ""
    became = NOT_DONE if all(each.definite if each.status else not each.sent for each in attempts) else UNKNOWN
    error = f"{last.error} ({at})" if at else last.error
    answered = first.body.get("answered", 0) if first.body else 0
    return ClientAnswer(became, error=error, attempts=len(attempts), answered=answered)
