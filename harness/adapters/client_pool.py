"""The harness's end of the client processes: one beside each node, in which the adapter's code runs.

Where such a process stands, and how it is started there, is for the cluster. The other end is `client_daemon.py`.
"""

from __future__ import annotations

import itertools
import os
import queue
import signal
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from io import FileIO
from typing import Any, Protocol

from splitbrain.harness.adapters.client_daemon import (
    AdapterCall,
    AdapterReply,
    ClientStart,
    ContractViolation,
    ControlMessage,
    NodeLocation,
    NodeState,
    OperationDone,
    WatchNode,
    WorkerPipe,
)
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, AdapterProgrammingError
from splitbrain.harness.adapters.message_framing import READ_BYTES, FrameDecoder, encode_frame, write_frame
from splitbrain.harness.cluster import ClusterError, Completion, OperationRequest

START_SECONDS = 20.0
END_SECONDS = 1.0
LATE_SECONDS = 1.0  # beyond what the adapter was given, for its answer to arrive
MODULE = "splitbrain.harness.adapters.client_daemon"


class SpawnedProcess(Protocol):
    """As a cluster starts it."""

    def wait(self, seconds: float) -> int | None: ...


Begin = Callable[[str, Sequence[str], tuple[int, int]], SpawnedProcess]
"""Starts a program beside a node: (node, words behind `python`, its standard input and output)."""


class ClientProcess:
    """One process. Methods may be called from any thread."""

    def __init__(
        self,
        start: ClientStart,
        begin: Begin,
        workers: Sequence[int],
        seen: Callable[[NodeState], None],
        broken: Callable[[BaseException], None],
    ) -> None:
        """`broken` hears if it ends before it was closed: what its clients were doing is never completed then."""
        self.home = start.home
        self.ended = threading.Event()
        self._seen, self._broken = seen, broken
        self._closed = False
        self._numbers = itertools.count(1)
        self._waiting: dict[int, queue.SimpleQueue[AdapterReply]] = {0: queue.SimpleQueue()}
        self._writing = threading.Lock()
        self._request_pipes: dict[int, FileIO] = {}  # by worker
        self._output_decoder = FrameDecoder(OperationDone | ContractViolation)
        self._control, their_control = socket.socketpair()
        self.output, their_output = _open_pipe()
        try:
            with their_control, their_output:
                self.process = begin(start.home, ("-P", "-m", MODULE), (their_control.fileno(), their_output.fileno()))
            for worker in workers:
                their_end, self._request_pipes[worker] = _open_pipe()
                with their_end:
                    self.send(WorkerPipe(worker), [their_end.fileno()])
        except BaseException:
            self.close()
            self._control.close()
            raise
        self.send(start)
        threading.Thread(target=self._read_control, name=f"clients-{start.home}", daemon=True).start()

    def send(self, message: ControlMessage, fds: Sequence[int] = ()) -> None:
        """Sends a control message. If the process has ended, the thread that reads from it reports that."""
        data = encode_frame(message)
        with self._writing, suppress(ConnectionError):
            if self._control.fileno() < 0:
                return
            sent = socket.send_fds(self._control, [data], fds) if fds else 0
            self._control.sendall(data[sent:])

    def submit(self, request: OperationRequest) -> None:
        """Starts an operation. Raises `ClusterError` if the process is known to be gone."""
        if self.ended.is_set():
            raise self.why_ended()
        try:
            write_frame(self._request_pipes[request.worker], request)
        except (BrokenPipeError, ValueError):  # ValueError: the pipe was closed here
            self.ended.set()

    def read_output(self, deliver: Callable[[Completion], None]) -> bool:
        """Delivers the completions that have arrived, or waits for some. Returns False at the end of the output."""
        data = self.output.read(READ_BYTES)
        for message in self._output_decoder.feed(data):
            if isinstance(message, OperationDone):
                deliver(message.completion)
            else:
                self._broken(ClusterError(f"the adapter is wrong: {message.says}"))
        return bool(data)

    def _read_control(self) -> None:
        decoder = FrameDecoder(AdapterReply | NodeState)
        with suppress(ConnectionResetError):  # the process has ended with unread messages
            while data := self._control.recv(READ_BYTES):
                for message in decoder.feed(data):
                    if isinstance(message, NodeState):
                        self._seen(message)
                    elif waiting := self._waiting.get(message.number):
                        waiting.put(message)
        with self._writing:
            self._control.close()
        self.ended.set()
        if not self._closed:
            self._broken(self.why_ended())
        for waiting in list(self._waiting.values()):
            waiting.put(AdapterReply(0, failure=str(self.why_ended())))

    def why_ended(self) -> ClusterError:
        """What is known of its end."""
        died = f"the process that runs the clients of {self.home} died ({describe_exit_status(self.process.wait(END_SECONDS))})"
        return ClusterError(f"{died}; adapter.log in the run's folder has its last words")

    def started(self) -> None:
        """Waits until the adapter is loaded. Raises `AdapterError`."""
        self._await(0, START_SECONDS, "loading the adapter")

    def ask(self, method: str, arguments: tuple[Any, ...], seconds: float, **more: bool) -> Any:
        """What the adapter's method returned. Raises `AdapterError`, with its words and where in the file they come from."""
        number = next(self._numbers)
        self._waiting[number] = queue.SimpleQueue()
        self.send(AdapterCall(number, method, seconds, arguments, **more))
        return self._await(number, seconds + LATE_SECONDS, f"{method}()")

    def _await(self, number: int, seconds: float, what: str) -> Any:
        try:
            said = self._waiting[number].get(timeout=seconds)
        except queue.Empty:
            raise AdapterError(f"{what} did not return in {seconds:g} s") from None
        finally:
            self._waiting.pop(number, None)
        if said.programming_error:
            raise AdapterProgrammingError(said.failure)
        if said.failure:
            raise AdapterError(said.failure)
        return said.result

    def close(self) -> None:
        """Ends it; what its clients are doing is not completed."""
        self._closed = True
        with self._writing, suppress(OSError):  # the socket is closed already if the process has ended
            self._control.shutdown(socket.SHUT_WR)
        for pipe in self._request_pipes.values():
            pipe.close()
        self.output.close()


def _open_pipe() -> tuple[FileIO, FileIO]:
    """Returns the reading and the writing end of a new pipe."""
    read_fd, write_fd = os.pipe()
    return FileIO(read_fd, "r"), FileIO(write_fd, "w")


def describe_exit_status(status: int | None) -> str:
    """An exit status in words: "SIGSEGV", "exit 1". A process that has waited for another one hands its signal 11 on as exit 245."""
    number = -(status or 0) % 256
    return signal.Signals(number).name if signal.SIGHUP < number <= signal.SIGSYS else f"exit {status}"


class ClientProcesses:
    """Those of one run, by the node beside which they stand."""

    def __init__(
        self,
        choice: AdapterChoice,
        nodes: Sequence[NodeLocation],
        worker_count: int,
        spawn: Begin,
        *,
        other_build: AdapterChoice | None = None,
        prefix: str = "",
        on_completion: Callable[[Completion], None],
        on_node_state: Callable[[str, NodeState], None],
        on_error: Callable[[BaseException], None],
        watch_fd: Callable[[int, Callable[[], bool]], Callable[[], object]],
    ) -> None:
        """Starts them; `broken` hears of one that ends before `close`, and of an adapter that does what none may.

        `watch` is `Reports.watch`: completions are delivered in the thread that polls.
        """
        self._processes = {}
        self._unwatchers = []
        for number, place in enumerate(nodes):
            start = ClientStart(choice, tuple(nodes), place.name, other_build, prefix)
            its_workers = range(number, worker_count, len(nodes))
            process = self._processes[place.name] = ClientProcess(
                start, spawn, its_workers, partial(on_node_state, place.name), on_error
            )
            self._unwatchers.append(watch_fd(process.output.fileno(), partial(process.read_output, on_completion)))
        self._in_order = list(self._processes.values())

    def await_started(self) -> None:
        """Waits until the adapter is loaded everywhere. Raises `AdapterError`."""
        for each in self._processes.values():
            each.started()

    def submit(self, request: OperationRequest) -> None:
        """Starts an operation; its completion is delivered later. Raises `ClusterError` if the process is gone."""
        self._in_order[request.worker % len(self._in_order)].submit(request)

    def call_adapter(self, node: str, method: str, *arguments: Any, seconds: float, **more: bool) -> Any:
        """Calls a method of the adapter beside a node, about that node; `more`: see `AdapterCall`. Raises `AdapterError`."""
        return self._processes[node].ask(method, arguments, seconds, **more)

    def start_polling_nodes(self) -> None:
        """From now on `seen` hears whether nodes serve and lead."""
        for each in self._processes.values():
            each.send(WatchNode())

    def close(self) -> None:
        """Ends them all."""
        for unwatch in self._unwatchers:
            unwatch()
        for each in self._processes.values():
            each.close()
        for each in self._processes.values():
            each.process.wait(END_SECONDS)
