"""Helpers for testing an adapter: they send operations through the adapter to a real cluster, and drop packets."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from functools import cached_property
from threading import Event
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import LINEARIZABLE
from splitbrain.harness.adapters.builtin.ordered_requests import UNSUPPORTED_KINDS
from splitbrain.harness.adapters.declarations.consistency_levels import list_unpromised_requests
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.cluster import ClusterError, Completion, NodeEvent, OperationAttempt, OperationRequest
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.net.network_fault_interface import AddressPair, LossyNetwork
from splitbrain.harness.nodes.output import summarize_node_output
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.adapter_checks import REPLICATION_TIMEOUT_SECONDS

# Some checks run all kinds of operation at once, so there must be at least one client for each kind.
CLIENTS_PER_NODE = 30
OPERATION_TIMEOUT_SECONDS = 5.0
PROBE_TIMEOUT_SECONDS = 1.0
POLL_INTERVAL_SECONDS = 0.05
# A packet limit so high that it is never reached. To count packets without dropping any, the checks install the network
# rule "drop everything after N packets" with this limit, and read the rule's counter.
ALLOW_ALL_PACKETS = 10_000
# The first of the unique values that the checks generate. It is large enough that a generated value cannot be confused
# with the fixed values that they also write, such as 1 and 2.
FIRST_UNIQUE_VALUE = 100

KeyedOperation = tuple[str, str, Any]
"""An operation as (name, key, argument), such as ("write", "x", 1)."""


def expected_read_result(read_method: str, *written_values: int) -> Any:
    """Returns what a read must return after `written_values` were written to one key.

    A register must return the last value. A list must return all values in order.
    """
    return written_values[-1] if read_method == "read" else list(written_values)


class ReportedOutcome(Enum):
    """The outcome of an operation according to the adapter."""

    OK = auto()
    NOT_DONE = auto()
    UNKNOWN = auto()


class ClientResult(msgspec.Struct, frozen=True):
    """The combined result of all attempts of one operation."""

    outcome: ReportedOutcome
    value: Any = None
    error: str | None = None
    attempt_count: int = 0
    redirected_to: str | None = None
    """The node that responded, if the client had tried another node first."""
    first_http_status: int = 0
    """The HTTP status of the response to the first attempt, or 0 if there was none."""

    @property
    def is_ok(self) -> bool:
        return self.outcome == ReportedOutcome.OK

    @property
    def is_not_done(self) -> bool:
        return self.outcome == ReportedOutcome.NOT_DONE

    @property
    def is_unknown(self) -> bool:
        return self.outcome == ReportedOutcome.UNKNOWN


class NoResponseError(Exception):
    """A check cannot go on, because an operation that it needs, such as an initial write, failed or timed out."""

    def __init__(self, method: str, error: str | None, value: Any = None) -> None:
        super().__init__(error)
        self.method = method
        self.value = value


class NodeCrashedError(ClusterError):
    """A node exited although the check did not kill it."""


class CheckFixture:
    """Runs operations on a cluster. All methods that wait raise `ClusterError` if a node or the adapter fails."""

    def __init__(self, cluster: RealCluster, cancelled: Event) -> None:
        """Wraps a running cluster. Another thread can abort the adapter check by setting the event `cancelled`."""
        self.cluster = cluster
        self.capabilities = cluster.adapter.capabilities
        self.topology = cluster.topology
        self.nodes = cluster.topology.client_nodes  # Nodes that serve no clients are left out.
        # Each client is assigned to one node. The checks use the clients of two nodes for different purposes:
        #
        # - The clients of the node `home` are being tested. They send most operations, and the checks drop the
        #   responses.
        # - The clients of the node `witness` read what really happened in the store. Their packets are not dropped.
        #
        # A cluster of one node has no separate witness, so both names refer to that node.
        self.home = self.nodes[0]
        self.has_witness = len(self.nodes) > 1
        self.witness = self.nodes[1] if self.has_witness else self.home
        self._cancelled = cancelled
        self._counter = itertools.count(1)
        # The keys that transactions have used as lists. They must be remembered, because a transaction's read step does
        # not say whether it reads a list or a register.
        self._list_keys: set[str] = set()
        worker_count = CLIENTS_PER_NODE * len(self.nodes)
        self._idle_workers = {
            node: set(range(index, worker_count, len(self.nodes))) for index, node in enumerate(self.nodes)
        }
        # If a read of a key was redirected to another node, this dict maps the key to that node.
        self._serving_node_by_key: dict[str, str] = {}
        self._home_and_worker_by_op: dict[str, tuple[str, int]] = {}
        self._results: dict[str, ClientResult] = {}
        self._called_operations: set[str] = set()
        self._nodes_that_may_exit: set[str] = set()

    @property
    def called_methods(self) -> set[str]:
        return self._called_operations | self.cluster.client_processes.called_methods

    def allow_exits(self, node: str) -> None:
        """The node is then restarted whenever it exits, as in a run."""
        self._nodes_that_may_exit.add(node)
        self.cluster.enable_automatic_restarts()

    @property
    def skipped_requests(self) -> list[str]:
        unsupported = UNSUPPORTED_KINDS if self.cluster.adapter.name == BUILTIN else ()
        unpromised = list_unpromised_requests(self.capabilities.consistency_model)
        return [*self.capabilities.skip_requests, *unpromised, *unsupported]

    @property
    def expects_fresh_reads(self) -> bool:
        return self.capabilities.consistency_model == LINEARIZABLE

    def has_methods(self, *methods: str) -> bool:
        names = {method.replace("-", "_") for method in methods}
        unused = set(list_unpromised_requests(self.capabilities.consistency_model))
        return names.issubset(self.capabilities.methods) and names.isdisjoint(unused)

    def scale_timeout(self, seconds: float) -> float:
        """Lengthens a timeout for a slow store, by the factor that its adapter declares as `time_scale`."""
        return seconds * max(1.0, self.capabilities.time_scale)

    def scale_recovery_timeout(self, seconds: float) -> float:
        return max(self.scale_timeout(seconds), self.capabilities.recovery_timeout_seconds or 0.0)

    @property
    def read_update_pairs(self) -> list[tuple[str, str]]:
        """The (read method, update method) pairs that the adapter implements.

        The candidates are ("read", "write") for registers and ("elements", "append") for lists.
        """
        return [pair for pair in (("read", "write"), ("elements", "append")) if self.has_methods(*pair)]

    @cached_property
    def supported_transaction_updates(self) -> frozenset[str]:
        """Returns the kinds of update that the adapter supports in transactions: "append", "w" (write) or both.

        To find out, this runs one transaction of each kind, and raises `NoResponseError` if both fail. The result is
        empty if the adapter has no `transact` method.
        """
        if not self.has_methods("transact"):
            return frozenset()
        results = {
            kind: self.run_operation("transact", self.new_key(), [[kind, "", 1]], seconds=PROBE_TIMEOUT_SECONDS)
            for kind in ("append", "w")
        }
        if not any(result.is_ok for result in results.values()):
            raise NoResponseError("transact", results["w"].error)
        return frozenset(kind for kind, result in results.items() if result.is_ok)

    def new_value(self) -> int:
        """Returns a number that no check has written yet."""
        return next(self._counter) + FIRST_UNIQUE_VALUE

    def new_key(self) -> str:
        return f"t{next(self._counter)}"

    def start_operation(
        self,
        f: str,
        key: str,
        value: Any = None,
        *,
        home: str | None = None,
        seconds: float = OPERATION_TIMEOUT_SECONDS,
        use_fresh_client: bool = False,
        preferred_node: str | None = None,
        stop_at_refusal: bool = False,
    ) -> str:
        """Starts an operation, and returns its id.

        Every client is assigned to one node. The operation runs on an idle client of the node `home`.

        By default this is the idle client with the lowest number, so that consecutive operations reuse the same
        connections. With `use_fresh_client`, it is the idle client with the highest number.
        """
        if f == "transact":  # A transaction is a list of steps [kind, key, value]. Put the given key into every step.
            value = [[kind, key, step_value] for kind, _, step_value in value or [("r", key, None)]]
            if any(kind == "append" for kind, _, _ in value):
                self._list_keys.add(key)
        home = home or self.home
        idle_workers = self._idle_workers[home]
        worker = max(idle_workers) if use_fresh_client else min(idle_workers)
        idle_workers.remove(worker)
        op_id = f"c{worker}-{next(self._counter)}"
        self._home_and_worker_by_op[op_id] = home, worker
        timeout_ns = round(seconds * SECOND)
        request = OperationRequest(
            worker,
            op_id,
            f,
            key,
            value,
            preferred_node=preferred_node or "",
            deadline_ns=timeout_ns,
            attempt_timeout_ns=timeout_ns,
            keys_hold_lists=key in self._list_keys,
            stop_at_refusal=stop_at_refusal,
        )
        self._called_operations.add(f.replace("-", "_"))
        self.cluster.submit(request)
        return op_id

    def start_without_redirects(self, f: str, key: str, value: Any, *, home: str, seconds: float) -> str:
        """Starts an update that is tried at only one node, even if that node refuses it.

        The checks use this to catch an adapter that wrongly reports "had no effect" (`NotDone`). With retries, they
        could not tell whether the refused attempt or a later attempt had changed the store.
        """
        # In a sharded store, a node may refuse keys that it does not own. So if an earlier read of this key was
        # redirected to another node, send the update straight to that node.
        serving_node = self._serving_node_by_key.get(key)
        return self.start_operation(
            f, key, value, home=home, seconds=seconds, preferred_node=serving_node, stop_at_refusal=True
        )

    def have_completed(self, op_ids: Sequence[str]) -> bool:
        """Returns whether `poll_cluster` has received the results of all these operations."""
        return set(op_ids) <= self._results.keys()

    def await_result(self, op_id: str) -> ClientResult:
        while op_id not in self._results:
            self.poll_cluster(POLL_INTERVAL_SECONDS, until=lambda: op_id in self._results)
        return self._results.pop(op_id)

    def run_operation(
        self,
        f: str,
        key: str,
        value: Any = None,
        *,
        home: str | None = None,
        seconds: float = OPERATION_TIMEOUT_SECONDS,
    ) -> ClientResult:
        return self.await_result(self.start_operation(f, key, value, home=home, seconds=seconds))

    def run_or_raise(
        self, f: str, key: str, value: Any = None, *, home: str | None = None, preferred_node: str | None = None
    ) -> Any:
        """Runs an operation and returns its value. Raises `NoResponseError` if it does not succeed."""
        result = self.await_result(self.start_operation(f, key, value, home=home, preferred_node=preferred_node))
        if not result.is_ok:
            raise NoResponseError(f, result.error, value)
        return result.value

    def run_concurrently(
        self, operations: Sequence[KeyedOperation], *, home: str, seconds: float = OPERATION_TIMEOUT_SECONDS
    ) -> list[ClientResult]:
        """Runs each operation on a separate client, all at the same time."""
        op_ids = [self.start_operation(f, key, value, home=home, seconds=seconds) for f, key, value in operations]
        return [self.await_result(op_id) for op_id in op_ids]

    def read_as_witness(self, reads: Sequence[KeyedOperation]) -> list[Any]:
        """Returns the values that the store really holds, by reading through clients whose packets are never dropped.

        The reads run concurrently. A busy store may reject some of them, so each failed read is then repeated on its
        own. Raises `NoResponseError` if it fails again.
        """
        values = []
        for (f, key, value), result in zip(reads, self.run_concurrently(reads, home=self.witness), strict=True):
            if result.redirected_to:
                self._serving_node_by_key[key] = result.redirected_to
            values.append(result.value if result.is_ok else self.run_or_raise(f, key, value, home=self.witness))
        return values

    def run_updates_in_order(self, updates: Sequence[KeyedOperation], *, home: str) -> None:
        """Runs updates one at a time, to avoid overloading the store. Raises `NoResponseError` if an update fails."""
        for f, key, value in updates:
            self.run_or_raise(f, key, value, home=home)

    def read_until_equal(
        self, f: str, key: str, expected: Any, *, home: str, seconds: float = REPLICATION_TIMEOUT_SECONDS
    ) -> Any:
        """Reads until the value is `expected` or time runs out. Returns the last value.

        Raises `NoResponseError` if a read fails or times out.
        """
        deadline = self.now_seconds() + seconds
        while (value := self.run_or_raise(f, key, home=home)) != expected and self.now_seconds() < deadline:
            self.poll_cluster(POLL_INTERVAL_SECONDS)
        return value

    def now_seconds(self) -> float:
        return self.cluster.now() / SECOND

    def poll_cluster(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        """Waits for `seconds` or until the condition holds, and collects the results of operations meanwhile."""
        deadline_ns = self.cluster.now() + round(seconds * SECOND)
        while not until() and self.cluster.now() < deadline_ns:
            if self._cancelled.is_set():
                raise ClusterError("the adapter check was cancelled")
            for report in self.cluster.poll(min(deadline_ns, self.cluster.now() + SECOND)):
                if isinstance(report, Completion):
                    home, worker = self._home_and_worker_by_op.pop(report.op)
                    self._idle_workers[home].add(worker)
                    self._results[report.op] = _combine_attempts(report.attempts)
                elif isinstance(report, NodeEvent) and report.kind == EventKind.PROCESS_EXITED:
                    if report.node in self._nodes_that_may_exit:
                        continue
                    output = summarize_node_output(report.fields) or "it wrote nothing"
                    raise NodeCrashedError(
                        f"{report.node} exited unexpectedly (exit {report.fields['code']}); {output}"
                    )

    def call_adapter(self, node: str, method: str, seconds: float = PROBE_TIMEOUT_SECONDS) -> Any:
        """Returns the result of an adapter method that takes a node. Raises `AdapterError` if the method fails."""
        return self.cluster.client_processes.call_adapter(node, method, seconds=seconds)

    def fetch_start_command(self) -> list[str]:
        """Asks the adapter for the command line that starts a node. Returns [] if the adapter raises an error."""
        try:
            return list(self.call_adapter(self.home, "command", OPERATION_TIMEOUT_SECONDS))
        except AdapterError:
            return []

    @property
    def network(self) -> LossyNetwork | None:
        """The cluster's network, or None if this kind of cluster cannot drop single packets."""
        network = self.cluster.backend.network
        return network if isinstance(network, LossyNetwork) and not self.cluster.backend.no_routes_reason else None

    def response_links(self, home: str) -> list[AddressPair]:
        """Returns the (source, destination) address pairs from every node to the clients assigned to node `home`."""
        return [(node.address, self.cluster.client_addresses[home]) for node in self.cluster.nodes.values()]

    def request_links(self, home: str) -> list[AddressPair]:
        """Returns the (source, destination) address pairs for requests from one node's clients to all nodes."""
        return [(client, node) for node, client in self.response_links(home)]

    @contextmanager
    def dropping_responses(self, *homes: str, allowed_responses: int = 0) -> Iterator[LossyNetwork]:
        """Drops the store's responses to the clients of the given nodes during a `with` block.

        The first `allowed_responses` responses still get through. Requests are not affected.
        """
        assert self.network is not None
        links = [link for home in dict.fromkeys(homes) for link in self.response_links(home)]
        self.network.drop_responses(links, allowed_responses)
        try:
            yield self.network
        finally:
            self.network.stop_dropping_responses()

    @contextmanager
    def isolating_clients(self, home: str) -> Iterator[None]:
        """Blocks all traffic between one node's clients and the whole cluster during a `with` block."""
        assert self.network is not None
        links = [*self.response_links(home), *self.request_links(home)]
        self.network.install_partition(links)
        try:
            yield
        finally:
            self.network.heal_partition(links)

    def count_responses(
        self, f: str, key: str, value: Any = None, *, home: str, use_fresh_client: bool = False
    ) -> dict[str, int]:
        """Runs an operation, and returns how many response packets each node sent to the client.

        Raises `NoResponseError` if the operation does not succeed.
        """
        assert self.network is not None
        links = self.response_links(home)
        serving_node = self._serving_node_by_key.get(key)
        self.network.drop_responses(links, ALLOW_ALL_PACKETS)
        try:
            op_id = self.start_operation(
                f, key, value, home=home, use_fresh_client=use_fresh_client, preferred_node=serving_node
            )
            result = self.await_result(op_id)
        finally:
            packet_counts = self.network.stop_dropping_responses()
        if not result.is_ok:
            raise NoResponseError(f, result.error)
        links_by_node = zip(self.cluster.nodes, links, strict=True)
        return {node: count for node, link in links_by_node if (count := packet_counts.get(link))}

    def sends_no_request(self, f: str, value: Any = None, *, key: str | None = None, home: str | None = None) -> bool:
        """Runs an operation, and returns True if the adapter handled it without sending a packet to any node.

        That exposes an adapter that responds from a cache, for example, instead of asking the store.
        """
        if self.network is None:
            return False
        home = home or self.home
        self.network.drop_responses(self.request_links(home), ALLOW_ALL_PACKETS)
        try:
            self.run_operation(f, key or self.new_key(), value, home=home, seconds=PROBE_TIMEOUT_SECONDS)
        finally:
            packet_counts = self.network.stop_dropping_responses()
        return bool(packet_counts) and not any(packet_counts.values())


def _combine_attempts(attempts: Sequence[OperationAttempt]) -> ClientResult:
    """Derives an operation's outcome from its attempts, as `harness/driver/worker.py` does.

    The outcome is "ok" if any attempt succeeded, "not done" if all certainly had no effect, and otherwise "unknown".
    """
    if not attempts:
        return ClientResult(ReportedOutcome.NOT_DONE, error="no attempt could be made")
    first, last = attempts[0], attempts[-1]
    for attempt in attempts:
        if attempt.succeeded:
            redirected_to = attempt.node if attempt.node != first.node else None
            value = attempt.body["value"]
            return ClientResult(ReportedOutcome.OK, value, attempt_count=len(attempts), redirected_to=redirected_to)
    outcome = ReportedOutcome.UNKNOWN
    if all(attempt.definite if attempt.status else not attempt.sent for attempt in attempts):
        outcome = ReportedOutcome.NOT_DONE
    error = last.error
    if location := (last.body or {}).get("at"):
        error += f" ({location})"
    first_http_status = (first.body or {}).get("answered", 0)
    return ClientResult(outcome, error=error, attempt_count=len(attempts), first_http_status=first_http_status)
