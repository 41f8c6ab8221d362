"""Starts one client process for each node, and exchanges messages with those processes from the harness.

The adapter's code runs only in the client processes (`process.py`). The cluster decides where and how they
start.
"""

from __future__ import annotations

import itertools
import math
import os
import queue
import re
import select
import signal
import socket
import tempfile
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from io import FileIO
from pathlib import Path
from typing import Any, Protocol

from msgspec.structs import replace

from splitbrain.harness.adapters.clients.framing import READ_BYTES, FrameDecoder, encode_frame, write_frame
from splitbrain.harness.adapters.clients.heartbeats import INTERVAL_SECONDS, Heartbeat, describe_freeze
from splitbrain.harness.adapters.clients.process import (
    START_CALL_ID,
    AdapterCall,
    AdapterReply,
    ClientStart,
    ContractViolation,
    ControlMessage,
    NodeLocation,
    NodeState,
    OperationDone,
    OwnFailure,
    StartPolling,
    WorkerPipe,
)
from splitbrain.harness.adapters.clients.statements import find_sent_statements
from splitbrain.harness.adapters.declarations.custom_faults import is_custom_fault_method
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, AdapterProgrammingError
from splitbrain.harness.cluster import ClusterError, Completion, OperationRequest
from splitbrain.harness.util.secrets.masking import mask_secrets, mask_secrets_in_data
from splitbrain.harness.util.secrets.references import list_known_secrets

START_TIMEOUT_SECONDS = 20.0
EXIT_TIMEOUT_SECONDS = 1.0
# Extra time that the harness waits after an adapter call's timeout, so that the reply can still arrive.
REPLY_MARGIN_SECONDS = 1.0
ERROR_CODE = re.compile(r"[a-z-]*")  # such as "cas-mismatch" or "timeout"
DAEMON_MODULE = "splitbrain.harness.adapters.clients.process"


class SpawnedProcess(Protocol):
    """The interface that the harness uses to wait for a client process to exit."""

    pid: int

    def wait(self, seconds: float, /) -> int | None: ...


SpawnClientProcess = Callable[[str, Sequence[str], tuple[int, int]], SpawnedProcess]
"""Starts a node's client process. Takes the node, the arguments of `python`, and the fds for stdin and stdout."""


class ClientProcess:
    """The harness's connection to one client process. Methods may be called from any thread."""

    def __init__(
        self,
        start: ClientStart,
        spawn: SpawnClientProcess,
        workers: Sequence[int],
        on_node_state: Callable[[NodeState], None],
        on_error: Callable[[BaseException], None],
    ) -> None:
        """Starts the process.

        If the process dies, freezes or fails before `close`, `on_error` is called.
        """
        self.home = start.home
        self._on_node_state = on_node_state
        self._on_error = on_error
        self._has_exited = threading.Event()
        self._is_closed = False
        self._adapter_file = Path(start.choice.file)
        self._silence_limit_seconds = math.inf  # Loading the adapter has its own timeout.
        self._has_secrets = bool(list_known_secrets())
        self._call_ids = itertools.count(START_CALL_ID + 1)
        self._reply_queues: dict[int, queue.Queue[AdapterReply]] = {START_CALL_ID: queue.Queue()}
        self._send_lock = threading.Lock()
        self._request_pipe_by_worker: dict[int, FileIO] = {}
        self._output_decoder = FrameDecoder(OperationDone | ContractViolation)
        self._control, child_control = socket.socketpair()
        self.output, child_output = _open_pipe()
        self._stack_dumps = tempfile.TemporaryFile()  # noqa: SIM115 - closed with the control socket
        try:
            with child_control, child_output:
                child_fds = (child_control.fileno(), child_output.fileno())
                self.process = spawn(start.home, ("-P", "-m", DAEMON_MODULE), child_fds)
            for worker in workers:
                child_pipe, self._request_pipe_by_worker[worker] = _open_pipe()
                with child_pipe:
                    self.send_control_message(WorkerPipe(worker), [child_pipe.fileno()])
        except BaseException:
            self.close()
            self._control.close()
            self._stack_dumps.close()
            raise
        self.send_control_message(start, [self._stack_dumps.fileno()])
        threading.Thread(target=self._read_control_socket, name=f"clients-{start.home}", daemon=True).start()

    def send_control_message(self, message: ControlMessage, fds: Sequence[int] = ()) -> None:
        """Sends a message to the client process.

        Send errors are ignored. If the process has died, the thread that reads from it reports that.
        """
        data = encode_frame(message)
        with self._send_lock, suppress(ConnectionError):
            if self._control.fileno() < 0:
                return
            sent_bytes = socket.send_fds(self._control, [data], fds) if fds else 0
            self._control.sendall(data[sent_bytes:])

    def submit(self, request: OperationRequest) -> None:
        """Starts an operation. Raises `ClusterError` if the process is known to have exited."""
        if self._has_exited.is_set():
            raise self._make_exit_error()
        try:
            write_frame(self._request_pipe_by_worker[request.worker], request)
        except (BrokenPipeError, ValueError):  # A ValueError means that `close` has closed the pipe.
            self._has_exited.set()

    def read_completions(self, on_completion: Callable[[Completion], None]) -> bool:
        """Reads the results of finished operations from the client process, and passes each to `on_completion`.

        Blocks until some output is available. Returns False at end of file.
        """
        data = self.output.read(READ_BYTES)
        for message in self._output_decoder.feed(data):
            if isinstance(message, OperationDone):
                on_completion(_mask_completion(message.completion) if self._has_secrets else message.completion)
            else:
                self._on_error(ClusterError(f"the adapter is wrong: {mask_secrets(message.message)}"))
        return bool(data)

    def _read_control_socket(self) -> None:
        decoder = FrameDecoder(AdapterReply | NodeState | Heartbeat | OwnFailure)
        with self._stack_dumps, suppress(ConnectionResetError):  # The process may exit with unread messages.
            while data := self._await_control_data():
                for message in decoder.feed(data):
                    if isinstance(message, Heartbeat):
                        self._silence_limit_seconds = message.limit_seconds
                    elif isinstance(message, OwnFailure):
                        self._report_failure(f"has failed: {message.error}")
                    elif isinstance(message, NodeState):
                        self._on_node_state(replace(message, error=mask_secrets(message.error)))
                    elif replies := self._reply_queues.get(message.call_id):
                        replies.put(message)
        with self._send_lock:
            self._control.close()
        self._has_exited.set()
        if not self._is_closed:
            self._on_error(self._make_exit_error())
        for call_id, replies in list(self._reply_queues.items()):
            replies.put(AdapterReply(call_id, error=str(self._make_exit_error())))

    def _await_control_data(self) -> bytes:
        """Counts timeouts instead of reading a clock, so that a pause of the whole machine is no freeze."""
        poller = select.poll()
        poller.register(self._control, select.POLLIN)
        silent_seconds = 0.0
        while not poller.poll(1000 * INTERVAL_SECONDS):
            silent_seconds += INTERVAL_SECONDS
            if silent_seconds >= self._silence_limit_seconds:
                self._report_failure(describe_freeze(silent_seconds, self._stack_dumps.fileno(), self._adapter_file))
                break
        return self._control.recv(READ_BYTES)

    def _report_failure(self, predicate: str) -> None:
        if not self._is_closed:
            self._on_error(ClusterError(f"the process that runs the adapter for {self.home} {mask_secrets(predicate)}"))

    def _make_exit_error(self) -> ClusterError:
        status = describe_exit_status(self.process.wait(EXIT_TIMEOUT_SECONDS))
        return ClusterError(
            f"the process that runs the clients of {self.home} died ({status}); adapter.log in the run's folder has its"
            " last output"
        )

    def await_started(self) -> None:
        """Waits until the adapter is loaded. Raises `AdapterError` if the adapter cannot be loaded."""
        self._await_reply(START_CALL_ID, START_TIMEOUT_SECONDS, "loading the adapter")

    def call_adapter(self, method: str, arguments: tuple[Any, ...], timeout_seconds: float, **flags: bool) -> Any:
        """Returns the result of an adapter method. Raises `AdapterError` with the method's error and its location."""
        call_id = next(self._call_ids)
        self._reply_queues[call_id] = queue.Queue()
        self.send_control_message(AdapterCall(call_id, method, timeout_seconds, arguments, **flags))
        result = self._await_reply(call_id, timeout_seconds + REPLY_MARGIN_SECONDS, f"{method}()")
        is_evidence = method == "probe_server" or is_custom_fault_method(method)
        return mask_secrets_in_data(result) if is_evidence else result

    def _await_reply(self, call_id: int, timeout_seconds: float, description: str) -> Any:
        try:
            reply = self._reply_queues[call_id].get(timeout=timeout_seconds)
        except queue.Empty:
            raise AdapterError(f"{description} did not return in {timeout_seconds:g} s") from None
        finally:
            self._reply_queues.pop(call_id, None)
        if reply.error:
            error_type = AdapterProgrammingError if reply.is_programming_error else AdapterError
            raise error_type(mask_secrets(reply.error))
        return reply.result

    def close(self) -> None:
        """Makes the client process exit. Operations that are still in flight never get a result."""
        self._is_closed = True
        with self._send_lock, suppress(OSError):  # The socket is closed already if the process has exited.
            self._control.shutdown(socket.SHUT_WR)
        for pipe in self._request_pipe_by_worker.values():
            pipe.close()
        self.output.close()


def _mask_completion(completion: Completion) -> Completion:
    """Masks the secrets in errors and statements. Values and error codes stay, since verdicts depend on them."""
    attempts = []
    for attempt in completion.attempts:
        body = attempt.body
        if attempt.adapter_error:
            body = {**body, "adapter_error": mask_secrets(attempt.adapter_error)}
        if sent := find_sent_statements([attempt]):
            body = {**body, "sent": {**sent, "statements": mask_secrets_in_data(sent["statements"])}}
        error = attempt.error if ERROR_CODE.fullmatch(attempt.error) else mask_secrets(attempt.error)
        attempts.append(replace(attempt, error=error, body=body))
    return replace(completion, attempts=tuple(attempts))


def _open_pipe() -> tuple[FileIO, FileIO]:
    """Returns the reading and the writing end of a new pipe."""
    read_fd, write_fd = os.pipe()
    return FileIO(read_fd, "r"), FileIO(write_fd, "w")


def describe_exit_status(status: int | None) -> str:
    """Formats an exit status as text, such as "SIGSEGV" or "exit 1".

    Death by signal 11 normally has the status -11. If a wrapper process passes that status on as its own exit code, it
    becomes 245 (-11 modulo 256). Both forms are recognized.
    """
    signal_number = -(status or 0) % 256
    if signal.SIGHUP < signal_number <= signal.SIGSYS:
        return signal.Signals(signal_number).name
    return f"exit {status}"


class ClientProcesses:
    """The processes that run the adapter's code, one for each node.

    The run's clients are spread evenly over the processes of the nodes that serve clients.
    """

    def __init__(
        self,
        choice: AdapterChoice,
        nodes: Sequence[NodeLocation],
        worker_count: int,
        spawn: SpawnClientProcess,
        *,
        other_build: AdapterChoice | None = None,
        prefix: str = "",
        on_completion: Callable[[Completion], None],
        on_node_state: Callable[[str, NodeState], None],
        on_error: Callable[[BaseException], None],
        watch_fd: Callable[[int, Callable[[], bool]], Callable[[], object]],
    ) -> None:
        """Starts one client process for each node.

        `on_error` is called if a process dies, freezes or fails before `close`, or if the adapter breaks its API.

        The harness's polling thread reads the results of operations from the processes, and calls `on_completion` for
        each. `watch_fd` is the function that registers a process's output pipe with that thread.
        """
        self.called_methods: set[str] = set()  # by `call_adapter`
        self._processes: dict[str, ClientProcess] = {}
        self._unwatch_callbacks = []
        client_nodes = [node for node in nodes if node.serves_clients]
        for node in nodes:
            start = ClientStart(choice, tuple(nodes), node.name, other_build, prefix)
            workers = range(client_nodes.index(node), worker_count, len(client_nodes)) if node.serves_clients else ()
            process = ClientProcess(start, spawn, workers, partial(on_node_state, node.name), on_error)
            self._processes[node.name] = process
            unwatch = watch_fd(process.output.fileno(), partial(process.read_completions, on_completion))
            self._unwatch_callbacks.append(unwatch)
        self._processes_in_order = [self._processes[node.name] for node in client_nodes]

    def list_pids(self) -> list[int]:
        return [each.process.pid for each in self._processes_in_order]

    def await_started(self) -> None:
        """Waits until every process has loaded the adapter. Raises `AdapterError` if a process cannot load it."""
        for process in self._processes.values():
            process.await_started()

    def submit(self, request: OperationRequest) -> None:
        """Sends an operation to its client process without waiting. Raises `ClusterError` if the process died."""
        self._processes_in_order[request.worker % len(self._processes_in_order)].submit(request)

    def call_adapter(self, node: str, method: str, *arguments: Any, seconds: float, **flags: bool) -> Any:
        """Calls an adapter method in the client process of `node`, and returns the result.

        `flags` can hold two options. In an upgrade test, `other=True` calls the adapter for the other version of the
        store. `first_start` tells the adapter whether the node is starting for the first time.

        Raises `AdapterError` if the method fails.
        """
        self.called_methods.add(method)
        return self._processes[node].call_adapter(method, arguments, seconds, **flags)

    def start_polling_nodes(self, nodes: Sequence[str]) -> None:
        """Starts polling `is_leader` for each node in `nodes`. Changes are reported to `on_node_state`."""
        for node in nodes:
            self._processes[node].send_control_message(StartPolling())

    def close(self) -> None:
        """Makes all processes exit, and waits briefly for them."""
        for unwatch in self._unwatch_callbacks:
            unwatch()
        for process in self._processes.values():
            process.close()
        for process in self._processes.values():
            process.process.wait(EXIT_TIMEOUT_SECONDS)
