"""Runs the clients of one node. Each client sends one operation at a time through the adapter, with safe retries.

A client only records its attempts. `harness/driver/worker.py` decides from them whether the operation is ok, fail or
info. This module runs in the adapter's environment, so it uses only the standard library and msgspec.
"""

from __future__ import annotations

import contextlib
import inspect
import math
import socket
import threading
import time
import traceback
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from http.client import HTTPException
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from splitbrain.harness.adapters.api import (
    CasMismatch,
    Node,
    Nodes,
    NotDone,
    OutcomeUnknown,
    RolledBack,
    System,
    Unreachable,
    addresses_contacted_by_current_operation,
    get_http_error_ignored_by_adapter,
    get_http_error_unread_by_adapter,
    get_last_http_status,
    last_contacted_address,
    start_operation_trace,
)
from splitbrain.harness.adapters.bystanders import STORE_FULL_FIELD, is_full_store_error
from splitbrain.harness.adapters.client_program.client_program_config import find_client_program
from splitbrain.harness.adapters.client_program.session import ProgramFailedError, ProgramSession
from splitbrain.harness.adapters.clients.adapter_bugs import IGNORED_HTTP_ERROR, find_shortage, is_programming_error
from splitbrain.harness.adapters.clients.call_pool import CallThreads
from splitbrain.harness.adapters.clients.lease_calls import (
    build_lease_arguments,
    is_lease_request,
    validate_lease_result,
)
from splitbrain.harness.adapters.clients.operation_values import (
    bind_arguments_to_adapter_method,
    convert_result_to_json,
)
from splitbrain.harness.adapters.clients.ordered_calls import ORDERED_OPERATIONS, OrderedOperation, ReplyError
from splitbrain.harness.adapters.clients.responders import (
    UNKNOWN_NODE,
    has_contacted_several_nodes,
    read_peer_address,
    record_contacted_nodes,
    record_responding_node,
)
from splitbrain.harness.adapters.clients.results import (
    UNACKNOWLEDGED,
    convert_numeric_strings_to_ints,
    convert_result_to_history_format,
    explain_invalid_return_value,
)
from splitbrain.harness.adapters.clients.statements import StatementLog, start_statement_log
from splitbrain.harness.adapters.clients.watch_streams import WatchContractError, WatcherGroup, WatchRequest
from splitbrain.harness.adapters.protocol_clients.base import is_external_cluster
from splitbrain.harness.adapters.protocols.ordered import OrderedGuarantees
from splitbrain.harness.adapters.source_lines import (
    find_adapter_line_of_thread,
    format_error_with_location,
    locate_error,
    locate_method_definition,
)
from splitbrain.harness.adapters.watch_api import WATCH_METHOD
from splitbrain.harness.cluster import (
    CONFLICT_FIELD,
    LEADER_FIELD,
    STATUS_NO_RESPONSE,
    STATUS_OK,
    STATUS_REJECTED,
    Completion,
    OperationAttempt,
    OperationRequest,
)
from splitbrain.harness.util.units import SECOND

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

# The initial and the maximum delay of a client's exponential backoff. A client backs off each time that all nodes have
# refused its operation.
FIRST_BACKOFF_SECONDS = 0.04
MAX_BACKOFF_SECONDS = 0.2
# How long retries skip a node after a client in this process has failed to connect to it. Without this pause, clients
# would retry the node hundreds of times a second during an outage. An operation's first attempt never skips a node.
UNREACHABLE_SECONDS = 0.1
# After a node refuses a request, retries skip that node for this long. An operation starts to skip such nodes only
# after its first pass over all nodes.
#
# Keep the time short. The node may become the leader at any moment, and some bugs show only if clients reach a new
# leader in its first milliseconds.
REFUSAL_SECONDS = 0.03
GRACE_SECONDS = 0.25  # How far an adapter method may overrun its deadline before it counts as hung.
MIN_ATTEMPT_TIMEOUT_SECONDS = 0.05
DISCONNECT_TIMEOUT_SECONDS = 10.0
STACK_DUMP_INTERVAL_SECONDS = 1.0  # Stack dumps are rate-limited, because each one stops all threads for a moment.
MAX_ERROR_LENGTH = 200
ADDRESS_CACHE_SIZE = 256
READ_OPERATIONS = frozenset(
    {"read", "elements", "read_pair", "members", "total", "messages", "contains", "balances", WATCH_METHOD}
    | {"ordered_get", "ordered_scan", "lease_get", "expiry_get"}
    | {"lease_key_exists", "lease_scan", "expiry_key_exists", "expiry_scan"}
)
RECEIVE = "receive"
OPERATIONS_WITH_RESULT = READ_OPERATIONS | {RECEIVE}
NOT_FOUND_STATUSES = frozenset({404, 410})
CALLER_LOCATIONS = ("threads.py:", "process.py:")  # These modules call the adapter's methods.
NON_AWAITABLE_TYPES = frozenset({type(None), bool, int, str, list})
CONNECT_FAILED = "connect-failed"
# UNNAMED_REDIRECT stands in for the leader's name if a node refuses a request without saying who the leader is.
UNNAMED_REDIRECT = "*"


class ClientGroup:
    """The state shared by one node's clients: the adapter, the last known leader, and which nodes recently failed."""

    def __init__(
        self,
        system: System,
        nodes: Sequence[Node],
        home: str,
        on_completion: Callable[[Completion], None],
        on_contract_violation: Callable[[str], None] = lambda _message: None,
        prefix: str = "",
        on_own_failure: Callable[[str], None] = lambda _message: None,
    ) -> None:
        """Creates the state that all client threads of one node share. `home` is that node's name.

        `on_contract_violation` is called if the adapter breaks the rules of the adapter API, which invalidates the run.
        `prefix` is prepended to every key and client name that is sent to the store. `on_own_failure` is called if this
        process can no longer test the store (`adapter_bugs.py`).
        """
        self.system = system
        self.nodes = Nodes(nodes)
        self.nodes_by_name = {node.name: node for node in nodes}
        self._client_nodes = [node.name for node in nodes if node.serves_clients]
        self.home = home
        self.on_completion = on_completion
        self.on_contract_violation = on_contract_violation
        self._on_own_failure = on_own_failure
        self._has_failed = False
        self.prefix = prefix
        self.has_own_connect = getattr(system.connect, "__func__", None) is not System.connect
        self.leader: str | None = None
        self.watchers = WatcherGroup(system, self.nodes, home, prefix, self.await_result, self.start_thread)
        self.resolve_node = lru_cache(ADDRESS_CACHE_SIZE)(self._find_node_by_address)
        self._adapter_file = Path(inspect.getfile(type(system)))
        self._unreachable_until = dict.fromkeys(self.nodes_by_name, 0.0)
        # After a node refuses a request, retries skip it until the time stored here. Reads and updates have separate
        # times, because a node may serve reads while it refuses updates.
        self._refuses_until = {is_read: dict.fromkeys(self.nodes_by_name, 0.0) for is_read in (False, True)}
        self._event_loop: AbstractEventLoop | None = None
        self._event_loop_lock = threading.Lock()
        self._last_stack_dump_at = 0.0
        self._logged_error_locations: set[str] = set()
        self._location_by_traceback: dict[tuple[tuple[int, int], ...], str] = {}

    def start_client(self, requests: Iterator[OperationRequest]) -> AdapterClient:
        """Starts a client thread that runs the operations from `requests`.

        An adapter can supply its own class for this client in the attribute `_client`.
        """
        client_class: type[AdapterClient] = getattr(self.system, "_client", AdapterClient)
        return client_class(self, requests)

    def start_thread(self, target: Callable[[], object], name: str | None = None) -> None:
        """Starts a thread that clients depend on, so that an exception which ends it is a failure of the process."""

        def run() -> None:
            try:
                target()
            except BaseException as error:  # noqa: BLE001 - This includes SystemExit, which `threading` would swallow.
                self.report_own_failure(error)

        threading.Thread(target=run, name=name, daemon=True).start()

    def check_for_shortage(self, error: BaseException) -> None:
        if not self._has_failed and (shortage := find_shortage(error)):
            self.report_own_failure(shortage.with_traceback(error.__traceback__))

    def report_own_failure(self, error: BaseException) -> None:
        """Reports only the first, since the others follow from it."""
        if not self._has_failed:
            self._has_failed = True
            with contextlib.suppress(Exception):  # Printing may need a descriptor.
                traceback.print_exception(error)
            self._on_own_failure(
                format_error_with_location(error, self._adapter_file).encode(errors="replace").decode()
            )

    def await_result(self, result: Any, timeout_seconds: float) -> Any:
        """Returns an adapter method's result. If the result is awaitable, first awaits it on a shared event loop."""
        if type(result) in NON_AWAITABLE_TYPES or not inspect.isawaitable(result):
            return result
        import asyncio  # Few adapters need asyncio, and it is slow to import.

        with self._event_loop_lock:
            if self._event_loop is None:
                self._event_loop = asyncio.new_event_loop()
                self.start_thread(self._event_loop.run_forever, "async")

        async def await_with_timeout() -> Any:
            async with asyncio.timeout(timeout_seconds):
                return await result

        return asyncio.run_coroutine_threadsafe(await_with_timeout(), self._event_loop).result()

    def locate_failure(self, error: BaseException, method: str) -> dict[str, Any]:
        """Returns the method name and the adapter's source line at which `error` was raised, for the history.

        The lookup is cached because errors are frequent: followers may refuse most requests.
        """
        positions = []
        entry = error.__traceback__
        while entry is not None:
            # Build the cache key without `entry.tb_frame`, which is slow to read. Python raises an audit event for each
            # read, and this process has installed a hook for those events (`sys.addaudithook`).
            positions.append((entry.tb_lineno, entry.tb_lasti))
            entry = entry.tb_next
        key = tuple(positions)
        if key not in self._location_by_traceback:
            self._location_by_traceback[key] = locate_error(error, self._adapter_file)
        return {"method": method, "at": self._location_by_traceback[key]}

    def log_programming_error(self, error: BaseException, method: str) -> str | None:
        """Logs `error` if it looks like a bug in the adapter, and returns its message with the file and line.

        Returns None for other errors. The traceback is printed to standard error (adapter.log) once for each source
        line.
        """
        if not is_programming_error(error):
            return None
        location = locate_error(error, self._adapter_file)
        # If the traceback ends in the harness, the adapter's method never started, because its parameters do not match
        # the call. Show the user where that method is defined, rather than a line of the harness.
        if location.startswith(CALLER_LOCATIONS):
            location = f"{locate_method_definition(getattr(self.system, method, None))}, in {method}"
        if location not in self._logged_error_locations:
            self._logged_error_locations.add(location)
            traceback.print_exception(error)
        return f"{_truncate_error(f'{type(error).__name__}: {error}')} ({location})"

    def locate_hung_client(self, thread_id: int) -> str:
        """Returns the line of the adapter at which a client hangs.

        Finding it requires a stack dump, which briefly stops all threads. So this returns "" if a dump was taken
        recently.
        """
        now = time.monotonic()
        if now < self._last_stack_dump_at + STACK_DUMP_INTERVAL_SECONDS:
            return ""
        self._last_stack_dump_at = now
        return find_adapter_line_of_thread(thread_id, self._adapter_file)

    def _find_node_by_address(self, address: str) -> str | None:
        """Returns the node that a name, a URL, HOST:PORT or HOST refers to, or None unless exactly one node matches."""
        authority = (address.partition("//")[2] or address).partition("/")[0]
        host = authority.rpartition(":")[0] or authority
        matches = [node.name for node in self.nodes if authority in {node.name, node.address}]
        if not matches:
            matches = [node.name for node in self.nodes if node.host == host]
        return matches[0] if len(matches) == 1 else None

    def record_attempt(self, node_name: str, attempt: OperationAttempt, *, is_read: bool) -> None:
        """Remembers whether a node was unreachable or refused a request, so that retries can skip it for a moment."""
        now = time.monotonic()
        self._unreachable_until[node_name] = now + UNREACHABLE_SECONDS if attempt.error == CONNECT_FAILED else 0.0
        self._refuses_until[is_read][node_name] = now + REFUSAL_SECONDS if _was_refused(attempt) else 0.0

    def recently_refusing_nodes(self, *, is_read: bool) -> set[str]:
        """Returns the nodes that refused a read (if `is_read`) or an update (otherwise) in the last REFUSAL_SECONDS."""
        now = time.monotonic()
        return {name for name, until in self._refuses_until[is_read].items() if until > now}

    def choose_next_node(self, failed_node: str, redirect: str | None, excluded: Collection[str]) -> str | None:
        """Chooses the node at which to retry a failed request, or returns None if no node is worth trying now.

        The first choice is the node to which the client was redirected, then the last known leader, and then the next
        node in order. Nodes that are in `excluded`, or were just unreachable, are skipped.
        """
        if not self.system.tries_other_nodes:
            return None
        now = time.monotonic()
        names = self._client_nodes
        next_index = names.index(failed_node) + 1 if failed_node in names else 0
        redirect_target = self.resolve_node(redirect) if redirect else None
        for name in (redirect_target, self.leader, *names[next_index:], *names[:next_index]):
            if name and name not in excluded and self._unreachable_until[name] <= now:
                return name
        return None


class AdapterClient:
    """A client thread that runs operations through the adapter, one at a time.

    If a call of the adapter hangs, the thread is abandoned and a new one takes over.
    """

    def __init__(self, group: ClientGroup, requests: Iterator[OperationRequest]) -> None:
        """Starts the client's thread, which waits for operations from `requests` and runs them."""
        self.requests = requests
        self.overdue_at = math.inf  # At this value of time.monotonic(), the current operation is abandoned.
        self._group = group
        self._connections: dict[str, Any] = {}
        # For each node, this dict holds the address that the client is really connected to. That may be another node's
        # address, because some client libraries look up the leader and connect to it instead.
        self._connection_addresses: dict[str, str] = {}
        # Maps the node that a client was told to use to all addresses that the client has contacted. Some client
        # libraries connect to other nodes on their own.
        self._contacted_addresses: dict[str, set[str]] = {}
        self._program: ProgramSession | None = None
        if program := find_client_program(group.system):
            home = group.nodes_by_name[group.home]
            self._program = ProgramSession(program, group.system, home, group.nodes, group.on_contract_violation)
        self._current_request: OperationRequest | None = None
        self._current_node = ""
        self._attempts: list[OperationAttempt] = []
        self._total_backoff_ns = 0
        self._statement_log = StatementLog()
        self._thread_id = 0
        self._lock = threading.Lock()
        group.start_thread(self._run_client_thread, "client")

    def abandon_if_overdue(self, now: float) -> Completion | None:
        """Gives up on the current operation if it hangs past its deadline, and returns an "outcome unknown" result.

        This client must then be replaced. Returns None if no operation is overdue.
        """
        with self._lock:
            request = self._current_request
            if request is None or now < self.overdue_at:
                return None
            self._current_request = None
            self.overdue_at = math.inf
        body = {"method": request.f, "at": self._group.locate_hung_client(self._thread_id)}
        timeout = OperationAttempt(self._current_node, error="timeout: the client did not return in time", body=body)
        timeout = self._statement_log.attach_to(timeout)
        return Completion(request.worker, request.op, (*self._attempts, timeout), self._total_backoff_ns)

    def _run_client_thread(self) -> None:
        self._thread_id = threading.get_ident()
        try:
            self._serve_requests()
        except msgspec.ValidationError as error:
            self._group.on_contract_violation(f"a client got a malformed operation from the workload: {error}")

    def _serve_requests(self) -> None:
        for request in self.requests:
            with self._lock:
                self._current_request = request
                self._current_node = request.preferred_node or self._group.home
                self._attempts = []
                self._total_backoff_ns = 0
                self.overdue_at = time.monotonic() + request.deadline_ns / SECOND + GRACE_SECONDS
            attempts = self._run_attempts_with_prefix(request)
            with self._lock:
                if self._current_request is not request:
                    break  # This thread hung for too long, so a new thread has replaced it and now serves its requests.
                self._current_request = None
                self.overdue_at = math.inf
            self._report_completion(request, attempts)
        for node_name in tuple(self._connections):
            self._discard_connection(node_name)
        if self._program:
            self._program.stop()

    def _report_completion(self, request: OperationRequest, attempts: Sequence[OperationAttempt]) -> None:
        try:
            self._group.on_completion(Completion(request.worker, request.op, tuple(attempts), self._total_backoff_ns))
        except (ValueError, OverflowError):  # MessagePack cannot encode every result, such as an integer of 65 bits.
            unreadable = tuple(OperationAttempt(attempt.node, error="unreadable") for attempt in attempts)
            self._group.on_completion(Completion(request.worker, request.op, unreadable, self._total_backoff_ns))

    def _run_attempts_with_prefix(self, request: OperationRequest) -> list[OperationAttempt]:
        """Runs an operation after adding this run's prefix, if it has one, to the operation's keys.

        The prefix keeps the run apart from data that earlier runs left in the same store. The history omits the prefix.
        """
        prefix = self._group.prefix
        if not prefix:
            return self._run_attempts(request)
        # An operation id contains the client's name, which a store may use to detect retries or to identify a lock's
        # holder. So add a prefix that is unique to this run. Otherwise the store could confuse clients of different
        # runs.
        prefixed = msgspec.structs.replace(request, op=prefix + request.op, key=f"{prefix}{request.key}")
        if request.f != "transact":
            return self._run_attempts(prefixed)
        steps = [[kind, f"{prefix}{key}", value] for kind, key, value in request.value]
        attempts = self._run_attempts(msgspec.structs.replace(prefixed, value=steps))
        return [_restore_transaction_keys(request, attempt) for attempt in attempts]

    def _run_attempts(self, request: OperationRequest) -> list[OperationAttempt]:
        """Runs an operation, retrying it at one node after another, and returns all its attempts.

        Stops when the operation has a result, when a retry would be unsafe, or when the deadline passes. Retries follow
        each other without delay, except for a backoff each time all nodes have been tried.
        """
        group = self._group
        deadline = time.monotonic() + request.deadline_ns / SECOND
        is_read = request.is_declared_read or (_method_name(request) in READ_OPERATIONS and not request.passes_values)
        default_node = group.home if is_read else group.leader or group.home
        node_name = request.preferred_node or default_node
        backoff_seconds = FIRST_BACKOFF_SECONDS
        excluded: set[str] = set()
        was_redirected = False
        while (remaining_seconds := deadline - time.monotonic()) > 0:
            self._current_node = node_name
            timeout_seconds = min(remaining_seconds, request.attempt_timeout_ns / SECOND)
            self._statement_log = start_statement_log(request.op)
            attempt, redirect = self._make_attempt(request, node_name, timeout_seconds)
            attempt = self._mark_full_store(attempt)
            self._attempts.append(self._statement_log.attach_to(attempt))
            group.record_attempt(node_name, attempt, is_read=is_read)
            if not self._may_retry(attempt, is_read=is_read):
                if not is_read and not attempt.status:
                    # The update got no response, so forget the known leader. Another node may have taken over.
                    group.leader = None
                elif not is_read and attempt.status == STATUS_OK and was_redirected:
                    group.leader = node_name
                break
            if request.stop_at_refusal and _was_refused(attempt):
                break
            was_redirected = was_redirected or redirect is not None
            if group.leader == node_name:
                group.leader = None
            excluded.add(node_name)
            next_node = group.choose_next_node(node_name, redirect, excluded)
            while next_node is None and (remaining_seconds := deadline - time.monotonic()) > 0:
                self._back_off(min(backoff_seconds, remaining_seconds))
                backoff_seconds = min(backoff_seconds * 2, MAX_BACKOFF_SECONDS)
                excluded = group.recently_refusing_nodes(is_read=is_read)
                if group.system.tries_other_nodes:
                    next_node = group.choose_next_node(node_name, redirect, excluded)
                else:
                    next_node = node_name
            if next_node is None:
                break
            node_name = next_node
        return self._attempts

    def _mark_full_store(self, attempt: OperationAttempt) -> OperationAttempt:
        """Turns the error of a full external store into a rejection, which is not retried and ends the run."""
        system = self._group.system
        if attempt.error and is_external_cluster(system.settings) and is_full_store_error(attempt.error, system):
            return OperationAttempt(attempt.node, STATUS_REJECTED, attempt.error, body={STORE_FULL_FIELD: True})
        return attempt

    def _may_retry(self, attempt: OperationAttempt, *, is_read: bool) -> bool:
        """Returns whether the operation should be sent again after this attempt.

        An attempt that produced a result, such as a success or a compare-and-set mismatch, is never retried. Other
        attempts are retried only if no update can be applied twice:

        - The operation is a read.
        - The attempt certainly had no effect.
        - The store deduplicates retries.
        """
        if attempt.status:
            return False
        return is_read or _was_refused(attempt) or bool(self._group.system.deduplicates_retries)

    def _record_serving_node(self, attempt: OperationAttempt) -> OperationAttempt:
        """Records which node really served an attempt, if the store's client library switched to another node."""
        if not attempt.status:
            return attempt
        address = self._connection_addresses[attempt.node] = last_contacted_address()
        serving_node = self._group.resolve_node(address)
        if serving_node not in {None, attempt.node}:
            attempt = msgspec.structs.replace(attempt, served_by=serving_node)
        attempt = record_contacted_nodes(attempt, addresses_contacted_by_current_operation(), self._group.resolve_node)
        return record_responding_node(attempt, self._find_responder(attempt.node, address))

    def _find_responder(self, node_name: str, address: str) -> str | None:
        """Returns the node that really responded to the client's latest request, or None if that is unknown.

        The client was told to use the node `node_name`, but its library may have chosen another one. `address` is the
        last HOST:PORT that the client is known to have contacted.
        """
        group = self._group
        connection = self._connections.get(node_name)
        if connection is None or isinstance(connection, Node):
            return group.resolve_node(address) or getattr(connection, "name", node_name)
        addresses = self._contacted_addresses[node_name]
        addresses |= addresses_contacted_by_current_operation()
        if get_last_http_status():
            return group.resolve_node(address)
        if address and not has_contacted_several_nodes(addresses, address, group.nodes, group.resolve_node):
            return group.resolve_node(address)
        if peer_address := read_peer_address(connection):
            return group.resolve_node(peer_address)
        if len(group.nodes) == 1 or not (address or group.system.tries_other_nodes):
            return node_name  # The cluster has only one node, or this client never switches to another node.
        return None

    def _back_off(self, seconds: float) -> None:
        """Sleeps between attempts. The time is recorded, so that it does not count as the store's latency."""
        start_ns = time.monotonic_ns()
        time.sleep(seconds)
        self._total_backoff_ns += time.monotonic_ns() - start_ns

    def _make_attempt(
        self, request: OperationRequest, node_name: str, timeout_seconds: float
    ) -> tuple[OperationAttempt, str | None]:
        """Tries an operation once at one node, by calling the adapter's method.

        Returns a record of what happened. If the node refused the request, also returns the leader that it suggested.
        """
        group = self._group
        client_name, _, operation_number = request.op.rpartition("-")
        node = copy_node_dataclass(
            group.nodes_by_name[node_name],
            seconds=max(timeout_seconds, MIN_ATTEMPT_TIMEOUT_SECONDS),
            client=client_name,
            operation=int(operation_number or 0),
        )
        if _method_name(request) == WATCH_METHOD:
            return self._make_watch_attempt(request, node), None
        if self._program and (f := self._program.find_operation(_method_name(request))):
            return self._make_program_attempt(self._program, f, request, node)
        try:
            connection = self._get_connection(node) if group.has_own_connect else node
        except Exception as error:  # noqa: BLE001 - After any error in `connect`, no request has been sent.
            group.check_for_shortage(error)
            redirect = _redirect_in_error(error) or _probe_standby(error, node)
            attempt = _refused_attempt(node_name, error, redirect, group.locate_failure(error, "connect"))
            return self._mark_programming_error(attempt, error, "connect"), redirect
        start_operation_trace(self._connection_addresses.get(node_name, ""))
        try:
            result = self._call_adapter(request, connection, timeout_seconds)
        except ReplyError as error:
            group.on_contract_violation(f"{_describe_method(group.system, request)} {error}")
            return OperationAttempt(node_name, STATUS_REJECTED, "unreadable", body={}), None
        except Exception as error:  # noqa: BLE001 - Every exception of the adapter becomes a failed attempt.
            group.check_for_shortage(error)
            attempt, redirect = self._attempt_from_error(request, node_name, error)
            return self._record_serving_node(attempt), redirect
        return self._record_serving_node(self._attempt_from_result(request, node_name, result, timeout_seconds)), None

    def _call_adapter(self, request: OperationRequest, connection: Any, timeout_seconds: float) -> Any:
        group = self._group
        if is_lease_request(request):
            arguments = build_lease_arguments(request, group.prefix)
            result = getattr(group.system, _method_name(request))(connection, *arguments)
            return validate_lease_result(request, group.await_result(result, timeout_seconds))
        if request.f not in ORDERED_OPERATIONS:
            return group.await_result(_call_operation_method(group.system, request, connection), timeout_seconds)
        method = getattr(group.system, _method_name(request))
        guarantees = OrderedGuarantees.of_adapter(group.system)
        operation = OrderedOperation(ORDERED_OPERATIONS[request.f], request.key, request.value, guarantees)
        return operation.run(lambda call: group.await_result(method(connection, call), timeout_seconds))

    def _make_watch_attempt(self, request: OperationRequest, node: Node) -> OperationAttempt:
        """Makes one attempt at a `watch` operation, which fetches the events received since the previous one.

        The attempt fails if the watch's stream has broken. A retry then resumes the watch at another node.
        """
        group = self._group
        watch_request = msgspec.convert(request.value, WatchRequest)
        start_operation_trace()
        try:
            serving_node, result = group.watchers.poll(request.key, watch_request, node)
        except WatchContractError as error:
            group.on_contract_violation(f"{_describe_method(group.system, request)} {error}")
            return OperationAttempt(node.name, STATUS_REJECTED, "unreadable", body={})
        except Exception as error:  # noqa: BLE001 - Every exception of the adapter becomes a failed attempt.
            group.check_for_shortage(error)
            # STATUS_NO_RESPONSE allows a retry, and STATUS_REJECTED prevents one. Prevent it if the operation waits for
            # the watch to reach a specific revision. A retry would have only a part of the timeout left, so a watch
            # that is merely slow could look stuck.
            status = STATUS_NO_RESPONSE if watch_request.until is None else STATUS_REJECTED
            body = group.locate_failure(error, WATCH_METHOD)
            attempt = OperationAttempt(node.name, status, describe_error(error), body=body)
            return self._mark_programming_error(attempt, error, WATCH_METHOD)
        return OperationAttempt(serving_node, STATUS_OK, body={"value": result})

    def _make_program_attempt(
        self, program: ProgramSession, f: str, request: OperationRequest, node: Node
    ) -> tuple[OperationAttempt, str | None]:
        """Tries an operation once, like `_make_attempt`, but through the adapter's external client program."""
        deadline = time.monotonic() + node.seconds
        start_operation_trace()
        try:
            program.await_ready(node.client, deadline)
        except Exception as error:  # noqa: BLE001 - No request has been sent. The adapter's `arguments` may raise.
            self._group.check_for_shortage(error)
            attempt = _refused_attempt(node.name, error, None, {})
            return self._mark_programming_error(attempt, error, "client"), None
        redirect = None
        try:
            result = program.run_operation(f, request, node, deadline)
        except NotDone as error:
            if error.final:
                attempt = _rejected_attempt(node.name, describe_error(error), {})
            else:
                redirect = _redirect_in_error(error)
                attempt = _refused_attempt(node.name, error, redirect, {})
        except OSError as error:
            attempt = OperationAttempt(node.name, error=describe_error(error), body={})
            attempt = self._mark_programming_error(attempt, error, f)
        else:
            attempt = self._attempt_from_result(request, node.name, result, node.seconds)
        # The adapter's external client program may have sent the request to any node. So rely on that program to say
        # which node responded.
        responder = self._group.resolve_node(program.responder)
        if len(self._group.nodes) == 1:
            responder = node.name
        return msgspec.structs.replace(attempt, served_by=responder or UNKNOWN_NODE), redirect

    def _attempt_from_error(
        self, request: OperationRequest, node_name: str, error: Exception
    ) -> tuple[OperationAttempt, str | None]:
        """Converts an exception from an adapter's operation into the record of a failed attempt.

        Also returns the leader to which the node redirected the client, or None.
        """
        if isinstance(error, CasMismatch):
            return _rejected_attempt(
                node_name, "cas-mismatch", {"actual": convert_numeric_strings_to_ints(error.found)}
            ), None
        if isinstance(error, NotDone) and error.final:
            conflict = {CONFLICT_FIELD: True} if isinstance(error, RolledBack) else {}
            return _rejected_attempt(
                node_name, describe_error(error), {"answered": get_last_http_status(), **conflict}
            ), None
        if isinstance(error, OutcomeUnknown) and not isinstance(error, NotDone):
            return OperationAttempt(node_name, STATUS_REJECTED, describe_error(error), body={}), None
        # Close the connection after an error, for two reasons. After a refusal, connecting again lets the adapter find
        # the new leader. After a timeout, the response could still arrive on this connection, and be mistaken for the
        # response to the next request.
        self._discard_connection(node_name)
        body = {**self._group.locate_failure(error, request.f), "answered": get_last_http_status()}
        if isinstance(error, NotDone):
            redirect = _redirect_in_error(error)
            return _refused_attempt(node_name, error, redirect, body), redirect
        attempt = OperationAttempt(node_name, error=describe_error(error), body=body)
        return self._mark_programming_error(attempt, error, _method_name(request)), None

    def _attempt_from_result(
        self, request: OperationRequest, node_name: str, result: Any, timeout_seconds: float
    ) -> OperationAttempt:
        """Validates the return value of an adapter method, and converts it to an `OperationAttempt` record."""
        group = self._group
        if problem := _find_ignored_http_error(request, result):
            method = _describe_method(group.system, request)
            return OperationAttempt(node_name, error=f"{IGNORED_HTTP_ERROR}: {method} {problem}")
        if request.passes_values:
            try:
                return OperationAttempt(node_name, STATUS_OK, body={"value": convert_result_to_json(result)})
            except TypeError as error:
                group.on_contract_violation(f"{_describe_method(group.system, request)} {error}")
                return OperationAttempt(node_name, error="unreadable")
        if problem := explain_invalid_return_value(request.f, result, request.value):
            group.on_contract_violation(f"{_describe_method(group.system, request)} {problem}")
            return OperationAttempt(node_name, error="unreadable")
        if request.f in {"cas", "cas-pair"} and result is False:
            return _rejected_attempt(node_name, "cas-refused", {})
        if request.f == RECEIVE and result is not None:
            element, acknowledge = result
            # The client has received a message from a queue, and would normally acknowledge it now. If `request.value`
            # is set, pretend that the client dies first. This tests that the queue redelivers unacknowledged messages.
            if request.value:
                acknowledge = _simulate_lost_client
            result = self._acknowledge_element(node_name, element, acknowledge, timeout_seconds)
        return OperationAttempt(
            node_name, STATUS_OK, body={"value": convert_result_to_history_format(request.f, result, request.value)}
        )

    def _mark_programming_error(self, attempt: OperationAttempt, error: Exception, method: str) -> OperationAttempt:
        """Adds an `adapter_error` field to a failed attempt if its exception looks like a bug in the adapter.

        The adapter is not blamed if the store had just responded with an HTTP error other than "not found". For
        example, a `KeyError` while parsing the body of a 500 response is only a consequence of the store's failure.
        """
        if isinstance(error, ProgramFailedError):
            return msgspec.structs.replace(attempt, body={**attempt.body, "adapter_error": attempt.error})
        status = get_last_http_status()
        if status >= 300 and status not in NOT_FOUND_STATUSES:
            return attempt
        adapter_error = self._group.log_programming_error(error, method)
        if adapter_error is None:
            return attempt
        return msgspec.structs.replace(attempt, body={**attempt.body, "adapter_error": adapter_error})

    def _acknowledge_element(
        self, node_name: str, element: Any, acknowledge: Callable[[], Any], timeout_seconds: float
    ) -> Any:
        """Acknowledges a message that was received from a work queue, and returns the message.

        If the store does not confirm the acknowledgement, returns {"unacknowledged": message} instead.
        """
        unacknowledged = {UNACKNOWLEDGED: convert_numeric_strings_to_ints(element)}
        # Record the received message first, so that the history has it even if the acknowledgement hangs.
        self._attempts.append(OperationAttempt(node_name, STATUS_OK, body={"value": unacknowledged}))
        try:
            result = self._group.await_result(acknowledge(), timeout_seconds)
            is_confirmed = result is not False and not get_http_error_ignored_by_adapter()
        except Exception as error:  # noqa: BLE001 - After any error, the acknowledgement may or may not have arrived.
            is_confirmed = False
            if not isinstance(error, OutcomeUnknown):
                # Acknowledging the queue message has failed, so the store may still be waiting for the acknowledgement.
                # Disconnect, so that the store redelivers the message in that case.
                self._discard_connection(node_name)
                if self._program:
                    self._program.stop()
        self._attempts.pop()
        return element if is_confirmed else unacknowledged

    def _get_connection(self, node: Node) -> Any:
        """Returns this client's connection to a node, and connects first if necessary.

        The connection is whatever the adapter's `connect` returns.
        """
        connection = self._connections.get(node.name)
        if connection is None:
            group = self._group
            start_operation_trace()
            connection = group.await_result(group.system.connect(node, group.nodes), node.seconds)
            self._connections[node.name] = connection
            self._connection_addresses[node.name] = last_contacted_address()
            self._contacted_addresses[node.name] = set(addresses_contacted_by_current_operation())
        # The adapter's default `connect` returns a `Node` object as the connection. That object still carries the
        # timeout and id of an earlier operation, so update both for the current one.
        if isinstance(connection, Node):
            return copy_node_dataclass(connection, seconds=node.seconds, operation=node.operation)
        return connection

    def _discard_connection(self, node_name: str) -> None:
        """Closes a connection in the background, because closing takes seconds in some client libraries."""
        connection = self._connections.pop(node_name, None)
        self._connection_addresses.pop(node_name, None)
        if connection is not None and not isinstance(connection, Node):
            threading.Thread(target=self._close_connection, args=(connection,), daemon=True).start()

    def _close_connection(self, connection: Any) -> None:
        with contextlib.suppress(Exception):  # The connection may be broken already.
            self._group.await_result(self._group.system.disconnect(connection), DISCONNECT_TIMEOUT_SECONDS)


def copy_node_dataclass(node: Node, **changes: Any) -> Node:
    """Does the same as `dataclasses.replace` for a `Node`, but five times as fast.

    The speed matters because a `Node` is copied twice for each request to the store.
    """
    if type(node) is not Node:
        # Use the slow path for a subclass, which may have its own constructor or slots.
        return replace(node, **changes)
    copy = object.__new__(Node)
    copy.__dict__.update(node.__dict__, **changes)
    return copy


def _was_refused(attempt: OperationAttempt) -> bool:
    """Returns whether an attempt certainly had no effect and is worth retrying at another node."""
    return not attempt.status and not attempt.sent


def _refused_attempt(node_name: str, error: Exception, redirect: str | None, body: dict[str, Any]) -> OperationAttempt:
    """Builds the record of an attempt that had no effect and may be retried.

    The record's field `definite` is true if the node refused the request, and false if the node could not be reached.
    """
    if redirect not in {None, UNNAMED_REDIRECT}:
        body = {**body, LEADER_FIELD: redirect}
    return OperationAttempt(
        node_name, error=describe_error(error), sent=False, definite=redirect is not None, body=body
    )


def _rejected_attempt(node_name: str, error: str, body: dict[str, Any]) -> OperationAttempt:
    """Records a request that definitely failed and must not be retried, such as a failed compare-and-set."""
    return OperationAttempt(node_name, STATUS_REJECTED, error, definite=True, body=body)


def _restore_transaction_keys(transaction: OperationRequest, attempt: OperationAttempt) -> OperationAttempt:
    """Removes this run's key prefix from a transaction's result, so that the history shows the original keys."""
    if attempt.status != STATUS_OK:
        return attempt
    pairs = zip(transaction.value, attempt.body["value"], strict=True)
    steps = [[kind, key, result[2]] for (kind, key, _), result in pairs]
    return msgspec.structs.replace(attempt, body={**attempt.body, "value": steps})


def _redirect_in_error(error: BaseException) -> str | None:
    """Returns the leader to which an error redirects the client.

    Returns UNNAMED_REDIRECT if the node refused the request without naming a leader. Returns None for all other errors.
    """
    if isinstance(error, Unreachable) or not isinstance(error, NotDone):
        return None
    return error.leader or UNNAMED_REDIRECT


def _probe_standby(error: BaseException, node: Node) -> str | None:
    """After a "connection refused" error, finds out whether the node is a running follower or is down.

    Some stores use two ports. Only the leader opens the client port, but every running node opens a second port,
    `node.port`. If the second port is open, returns UNNAMED_REDIRECT, which means "not the leader, try another node".
    Otherwise returns None.
    """
    if isinstance(error, ConnectionRefusedError) or "refused" in str(error).lower():
        with contextlib.suppress(OSError), socket.create_connection((node.host, node.port), node.seconds):
            return UNNAMED_REDIRECT
    return None


def _method_name(request: OperationRequest) -> str:
    return request.f.replace("-", "_")


def _call_operation_method(system: System, request: OperationRequest, connection: Any) -> Any:
    """Calls the adapter's method for an operation, such as `write`, and returns its result.

    Arguments are normally converted to strings. Those of user-defined operations may keep their types (see
    `bind_arguments_to_adapter_method`).
    """
    method, value = getattr(system, _method_name(request)), request.value
    if call_with_values := bind_arguments_to_adapter_method(method, connection, request):
        return call_with_values()
    if request.f == "transact":  # A transaction has no key of its own, because each step names one.
        steps = [[None if part is None else str(part) for part in step] for step in value]
        if len(inspect.signature(method).parameters) > 2:
            return method(connection, steps, request.keys_hold_lists)
        return method(connection, steps)
    if value is None or request.f == RECEIVE:
        arguments = []
    elif request.f == "transfer":
        arguments = [value["from"], value["to"], value["amount"]]
    elif request.f.startswith("cas"):
        arguments = value
    else:
        arguments = [value]
    return method(connection, request.key, *map(str, arguments))


def _find_ignored_http_error(request: OperationRequest, result: Any) -> str | None:
    """Returns a message if the adapter has reported success although the store sent an HTTP error, or else None."""
    if status := get_http_error_ignored_by_adapter():
        return f"ignored a response with status {status}"
    if result is None and (request.is_declared_read or _method_name(request) in OPERATIONS_WITH_RESULT):
        status = get_http_error_unread_by_adapter()
        if status and status not in NOT_FOUND_STATUSES:
            return f"mistook a response with status {status} for a value"
    return None


def _simulate_lost_client() -> None:
    """Raises an error instead of acknowledging a queue message, to simulate a client that dies at that moment."""
    raise ConnectionError


def _describe_method(system: System, request: OperationRequest) -> str:
    """Returns the name and location of an operation's method, such as "read() (etcd.py:31)"."""
    method = getattr(system, _method_name(request), None)
    program = find_client_program(system)
    if method is None or (program and _method_name(request) in program.operations):
        return f"{_method_name(request)} of the client program"
    return f"{method.__name__}() ({locate_method_definition(method)})"


def describe_error(error: BaseException) -> str:
    """Returns the short message that the history records for an exception."""
    if isinstance(error, (NotDone, OutcomeUnknown)):
        text = str(error) or type(error).__name__
    elif isinstance(error, TimeoutError):
        text = "timeout"
    elif isinstance(error, ConnectionRefusedError):
        text = CONNECT_FAILED
    elif isinstance(error, ConnectionError | HTTPException):
        text = f"broken: {type(error).__name__}"
    elif isinstance(error, OSError) and type(error) in {OSError, ProgramFailedError} and error.errno is None:
        text = str(error)  # The adapter has raised this error itself, usually with the store's error message.
    else:
        text = f"{type(error).__name__}: {error}"
    return _truncate_error(text)


def _truncate_error(text: str) -> str:
    """Shortens an error message, and replaces lone surrogates, which could not be encoded."""
    return text[:MAX_ERROR_LENGTH].encode(errors="replace").decode()


def replace_timed_out_clients(clients: dict[int, AdapterClient], group: ClientGroup, now: float) -> None:
    for worker, client in clients.items():
        if completion := client.abandon_if_overdue(now):
            clients[worker] = group.start_client(client.requests)
            group.on_completion(completion)


def time_out_overdue_operations_and_calls(
    clients: dict[int, AdapterClient], group: ClientGroup, calls: CallThreads | None = None
) -> None:
    """Abandons operations and reports hung calls as soon as they are overdue. Runs until the process exits."""
    while True:
        now = time.monotonic()
        first_overdue_at = min(map(attrgetter("overdue_at"), clients.values()), default=math.inf)
        if first_overdue_at <= now:
            replace_timed_out_clients(clients, group, now)
        # Sleep until the next operation becomes overdue, but for at most GRACE_SECONDS. An operation that starts during
        # the sleep cannot become overdue sooner than that, so no deadline is missed.
        deadlines = [now + GRACE_SECONDS, first_overdue_at]
        if calls is not None:
            deadlines += calls.report_overdue(now)
        time.sleep(max(0.0, min(deadlines) - time.monotonic()))
