"""A helper process that runs the adapter's code for one node: the node's clients, and calls such as `is_leader`.

The process talks to the harness over three kinds of channel:

| channel | carries |
|---|---|
| standard input (a socket) | control messages: startup, calls such as `is_leader`, replies, node states, heartbeats |
| one pipe for each client | the operations that the client must run |
| standard output | the results of those operations |

Operations have channels of their own to save CPU time. The thread that needs a message reads it directly, so no other
thread has to wake up and pass it on.

Anything that the adapter prints goes to standard error. The process exits when the harness closes the socket. This
module runs in the adapter's environment, so it uses only the standard library and msgspec.
"""

from __future__ import annotations

import faulthandler
import inspect
import os
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from io import FileIO
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import Node, Nodes, System, record_socket_connect_address
from splitbrain.harness.adapters.clients.call_pool import CallThreads, PendingCall
from splitbrain.harness.adapters.clients.framing import (
    READ_BYTES,
    FrameDecoder,
    encode_frame,
    read_frames,
    write_frame,
)
from splitbrain.harness.adapters.clients.heartbeats import Heartbeat, choose_limit_seconds, send_heartbeats
from splitbrain.harness.adapters.clients.results import format_value
from splitbrain.harness.adapters.clients.threads import (
    GRACE_SECONDS,
    ClientGroup,
    copy_node_dataclass,
    time_out_overdue_operations_and_calls,
)
from splitbrain.harness.adapters.declarations.custom_faults import CustomFaultRunner, is_custom_fault_method
from splitbrain.harness.adapters.loader import (
    AdapterChoice,
    AdapterError,
    create_adapter_for_upgrade_test,
    load_adapter,
)
from splitbrain.harness.adapters.source_lines import (
    find_adapter_line_of_thread,
    format_error_with_location,
    locate_method_definition,
)
from splitbrain.harness.cluster import Completion, OperationRequest
from splitbrain.harness.topology import Topology

LEADER_POLL_INTERVAL_SECONDS = 0.2
LEADER_POLL_TIMEOUT_SECONDS = 0.5
START_CALL_ID = 0
# The fault injector polls these adapter methods many times a second, and tolerates failed calls.
POLLED_METHODS = frozenset({"is_leader", "ready"})
# These methods get all nodes if they have the keyword-only parameter `nodes`.
METHODS_WITH_NODE_NAMES = frozenset({"cluster_members", "change_members", "transfer_leadership"})
COMMAND_LINE_METHODS = frozenset({"command", "join"})


class NodeLocation(msgspec.Struct, frozen=True):
    """A node's name, address and data folder, as the harness sends them to a client process."""

    name: str
    host: str
    port: int
    data: str
    role: str = ""
    serves_clients: bool = True


def parse_node_address_into_location(topology: Topology, name: str, address: str, data_folder: str) -> NodeLocation:
    """Returns a node's `NodeLocation`. If `address` has no port, the port that the adapter declares is used."""
    role = topology.role_of(name)
    host, _, port = address.partition(":")
    return NodeLocation(name, host, int(port or topology.port_of(name)), data_folder, role.name, role.serves_clients)


class WorkerPipe(msgspec.Struct, tag="pipe"):
    """A message that passes a pipe to a client process. The client `worker` will read its operations from that pipe."""

    worker: int


class ClientStart(msgspec.Struct, tag="start"):
    """The message that tells a client process to load the adapter and start its clients.

    Before this message, the harness sends one `WorkerPipe` message for each client. This one passes a file for the
    stacks of a frozen process.
    """

    choice: AdapterChoice
    nodes: tuple[NodeLocation, ...]
    home: str
    """The node that this process's clients are assigned to. They stay on that node's side of every partition."""
    other_build: AdapterChoice | None = None
    """The same adapter with a second build, to which an upgrade fault switches nodes."""
    prefix: str = ""
    """A prefix for keys and client names, which separates this run from earlier runs on the same store."""


class AdapterCall(msgspec.Struct, tag="call"):
    """A message that asks a client process to call `adapter.method(node, *arguments)` for its own node."""

    call_id: int
    method: str
    timeout_seconds: float
    arguments: tuple[Any, ...] = ()
    other: bool = False
    """Whether to call the adapter for the store's second build (`--other-build`) instead of the main one."""
    first_start: bool = True
    """Whether the node has never run."""


class StartPolling(msgspec.Struct, tag="poll"):
    """A request to poll `is_leader` from now on, and to report each change as a `NodeState`."""


class AdapterReply(msgspec.Struct, tag="reply"):
    """The reply to an `AdapterCall`: its result or its error.

    A reply with the id START_CALL_ID reports whether the adapter could be loaded.
    """

    call_id: int
    result: Any = None
    error: str | None = None
    is_programming_error: bool = False


class OperationDone(msgspec.Struct, tag="done"):
    completion: Completion


class NodeState(msgspec.Struct, tag="state"):
    """The result of polling a node's `is_leader`. It is sent whenever the result changes."""

    is_serving: bool
    term: int | bool
    """The term in which the node is the leader, True if it leads without claiming one, or 0 if it does not lead."""
    at_ns: int
    """The time at which the node was polled, in nanoseconds on the machine's monotonic clock."""
    error: str = ""
    """The error that occurred when the node was polled, if the node is not serving."""


class ContractViolation(msgspec.Struct, tag="violation"):
    """A report that the adapter broke the rules of the adapter API, so the run's results cannot be trusted."""

    message: str


class OwnFailure(msgspec.Struct, tag="failure"):
    """A report that this process can no longer test the store (`adapter_bugs.py`)."""

    error: str


ControlMessage = WorkerPipe | ClientStart | AdapterCall | StartPolling


class ClientDaemon:
    """Runs the clients of one node. It also calls adapter methods, such as `is_leader`, when the harness asks."""

    def __init__(
        self,
        start: ClientStart,
        system: System,
        control: socket.socket,
        request_pipes: Mapping[int, FileIO],
        output: FileIO,
        dump_fd: int,
    ) -> None:
        self._system = system
        self._other_system = create_adapter_for_upgrade_test(system, start.other_build) if start.other_build else system
        self._adapter_file = Path(start.choice.file)
        self._control = control
        self._control_lock = threading.Lock()
        self._output = output
        self._output_lock = threading.Lock()
        self._group = ClientGroup(
            system,
            _create_nodes(start.nodes),
            start.home,
            on_completion=lambda completion: self._write_output(OperationDone(completion)),
            on_contract_violation=lambda message: self._write_output(ContractViolation(message)),
            prefix=start.prefix,
            on_own_failure=lambda error: self.send_to_harness(OwnFailure(error)),
        )
        self._home_node = self._group.nodes_by_name[start.home]
        self._call_threads = CallThreads()
        self._custom_faults = CustomFaultRunner(system, self._group.await_result)
        clients = {
            worker: self._group.start_client(read_frames(pipe, OperationRequest))
            for worker, pipe in request_pipes.items()
        }
        self._group.start_thread(
            partial(time_out_overdue_operations_and_calls, clients, self._group, self._call_threads)
        )
        limit_seconds = choose_limit_seconds(system.recovery_timeout_seconds)
        self._group.start_thread(partial(send_heartbeats, self.send_to_harness, limit_seconds, dump_fd))

    def send_to_harness(self, message: AdapterReply | NodeState | Heartbeat | OwnFailure) -> None:
        with self._control_lock, suppress(ConnectionError):  # The harness has gone, and this process is about to exit.
            self._control.sendall(encode_frame(message))

    def _write_output(self, message: OperationDone | ContractViolation) -> None:
        # A broken pipe is harmless here: the harness closes the pipe when the run has ended.
        with self._output_lock, suppress(BrokenPipeError):
            write_frame(self._output, message)

    def dispatch_request(self, request: AdapterCall | StartPolling) -> None:
        """Starts to serve a request in another thread, and returns at once."""
        match request:
            case AdapterCall():
                self._start_call(request)
            case StartPolling():
                self._group.start_thread(self._poll_leadership)

    def _start_call(self, call: AdapterCall) -> None:
        overdue_at = time.monotonic() + call.timeout_seconds + GRACE_SECONDS
        pending = PendingCall(partial(self._call_and_reply, call), overdue_at, partial(self._report_hung_call, call))
        if call.method in POLLED_METHODS:
            self._call_threads.run_in_reused_thread(pending)
        else:
            self._call_threads.run_in_new_thread(pending)

    def _call_and_reply(self, call: AdapterCall) -> None:
        try:
            self.send_to_harness(AdapterReply(call.call_id, self._call_adapter_method(call)))
        except AdapterError as error:
            self.send_to_harness(AdapterReply(call.call_id, error=str(error)))
        except Exception as error:  # noqa: BLE001 - Any exception of the adapter is reported to the harness.
            self._group.check_for_shortage(error)
            programming_error = self._group.log_programming_error(error, call.method)
            message = programming_error or format_error_with_location(error, self._adapter_file)
            reply = AdapterReply(call.call_id, error=message, is_programming_error=programming_error is not None)
            self.send_to_harness(reply)
        except BaseException as error:  # noqa: BLE001 - such as SystemExit
            self._group.report_own_failure(error)
            self.send_to_harness(
                AdapterReply(call.call_id, error=format_error_with_location(error, self._adapter_file))
            )

    def _call_adapter_method(self, call: AdapterCall) -> Any:
        if is_custom_fault_method(call.method):
            node = copy_node_dataclass(self._home_node, seconds=call.timeout_seconds)
            return self._custom_faults.call(call.method, node, self._copy_nodes(call), *call.arguments)
        node_arguments: list[Any] = []
        if call.method != "begin":
            node_arguments.append(
                copy_node_dataclass(self._home_node, seconds=call.timeout_seconds, first_start=call.first_start)
            )
        if call.method in {"begin", "probe_server"} or call.method in COMMAND_LINE_METHODS:
            node_arguments.append(self._copy_nodes(call))
        method = getattr(self._other_system if call.other else self._system, call.method)
        if (
            call.method in METHODS_WITH_NODE_NAMES
            and "nodes" in inspect.getfullargspec(inspect.unwrap(method)).kwonlyargs
        ):
            method = partial(method, nodes=self._copy_nodes(call))
        result = self._group.await_result(method(*node_arguments, *call.arguments), call.timeout_seconds)
        if call.method in COMMAND_LINE_METHODS:
            return _validate_command_line(result, call.method, locate_method_definition(method))
        if call.method == "ready":
            return bool(result)
        if call.method == "environment":
            return _validate_environment(result, locate_method_definition(method))
        if call.method == "local_state" and isinstance(result, Mapping):
            return {key: _sort_if_set(value) for key, value in result.items()}
        return result

    def _copy_nodes(self, call: AdapterCall) -> Sequence[Node]:
        nodes = [copy_node_dataclass(node, seconds=call.timeout_seconds) for node in self._group.nodes]
        return Nodes(nodes) if self._home_node.role else nodes

    def _report_hung_call(self, call: AdapterCall, thread_id: int) -> None:
        """Tells the harness that an adapter call has timed out. If the call returns later, its reply is ignored."""
        location = find_adapter_line_of_thread(thread_id, self._adapter_file)
        error = f"{call.method}() did not return in {call.timeout_seconds:g} s ({location})"
        self.send_to_harness(AdapterReply(call.call_id, error=error))

    def _poll_leadership(self) -> None:
        node = copy_node_dataclass(self._home_node, seconds=LEADER_POLL_TIMEOUT_SECONDS)
        reported_state = None
        while True:
            try:
                result = self._system.is_leader(node)
                claim = self._group.await_result(result, LEADER_POLL_TIMEOUT_SECONDS)
                term = claim if claim is True else int(claim or 0)
                is_serving, message = True, ""
            except Exception as error:  # noqa: BLE001 - Any exception means that the node is not serving.
                self._group.check_for_shortage(error)
                is_serving, term = False, 0
                programming_error = self._group.log_programming_error(error, "is_leader")
                message = programming_error or format_error_with_location(error, self._adapter_file)
            if (is_serving, term, message) != reported_state:
                reported_state = (is_serving, term, message)
                self.send_to_harness(NodeState(is_serving, term, time.monotonic_ns(), message))
            time.sleep(LEADER_POLL_INTERVAL_SECONDS)


def _create_nodes(locations: Sequence[NodeLocation]) -> list[Node]:
    """Creates the `Node` objects that are passed to adapter methods. The nodes of each role are numbered from 1."""
    count_by_role: Counter[str] = Counter()
    nodes = []
    for name, host, port, data, role, serves_clients in map(msgspec.structs.astuple, locations):
        count_by_role[role] += 1
        nodes.append(Node(name, count_by_role[role], host, port, Path(data), role=role, serves_clients=serves_clients))
    return nodes


def _validate_command_line(command: Any, method: str, location: str) -> list[str]:
    """Returns a method's result as an argv. Raises `AdapterError` if the result is not a non-empty list."""
    if isinstance(command, str | bytes) or not isinstance(command, Sequence) or not command:
        raise AdapterError(f"{method}() ({location}) returned {format_value(command)}; it must return a list of words")
    return [os.fspath(word) if isinstance(word, os.PathLike) else str(word) for word in command]


def _validate_environment(environment: Any, location: str) -> dict[str, str]:
    """Returns the result of `environment(node)` as a dict of strings. Raises `AdapterError` if it is not a dict."""
    if not isinstance(environment, Mapping):
        raise AdapterError(f"environment() ({location}) returned {format_value(environment)}; it must return a dict")
    return {str(name): str(value) for name, value in environment.items()}


def _sort_if_set(value: Any) -> Any:
    """Sorts a set before it is sent as a list, because equal sets can iterate in different orders in two processes."""
    return sorted(value, key=repr) if isinstance(value, set | frozenset) else value


def _receive_control_messages(control: socket.socket, fds: list[int]) -> Iterator[ControlMessage]:
    """Yields the harness's messages, and appends the file descriptors that come with them to `fds`."""
    decoder = FrameDecoder(ControlMessage)
    with suppress(ConnectionResetError):  # The connection is reset if the harness dies.
        while True:
            data, received_fds, _, _ = socket.recv_fds(control, READ_BYTES, 1)
            if not data:
                return
            for fd in received_fds:
                os.set_inheritable(fd, False)
            fds += received_fds
            yield from decoder.feed(data)


def main() -> int:
    """Handles the harness's requests until the harness closes the control socket."""
    sys.addaudithook(record_socket_connect_address)
    faulthandler.enable()  # If a native library crashes, write the stacks of all threads to adapter.log.
    control = socket.socket(fileno=os.dup(0))
    output = FileIO(os.dup(1), "w")
    # Redirect the standard streams, so that the adapter and its subprocesses cannot interfere with the messages to and
    # from the harness.
    os.dup2(2, 1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    fds: list[int] = []
    request_pipes: dict[int, FileIO] = {}
    daemon: ClientDaemon | None = None
    for message in _receive_control_messages(control, fds):
        if isinstance(message, WorkerPipe):
            request_pipes[message.worker] = FileIO(fds.pop(0))
        elif isinstance(message, ClientStart):
            try:
                daemon = ClientDaemon(message, load_adapter(message.choice), control, request_pipes, output, fds.pop(0))
            except AdapterError as error:
                control.sendall(encode_frame(AdapterReply(START_CALL_ID, error=str(error))))
                return 1
            daemon.send_to_harness(AdapterReply(START_CALL_ID))
        elif daemon is not None:
            daemon.dispatch_request(message)
    os._exit(0)  # A normal exit could block on client threads that hang in the adapter.


if __name__ == "__main__":
    sys.exit(main())
