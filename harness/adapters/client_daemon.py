"""The process beside a node that runs the adapter's code: the clients of that place, and whatever else is asked of the adapter.

Waking a thread costs more CPU time than most operations, so operations bypass the threads that handle everything else:

| channel | carries |
|---|---|
| standard input, a socket | the start, calls of the adapter and their replies, and changes of the node's role |
| one pipe for each worker | requests, which the worker's own thread reads |
| standard output | completions, which the run loop itself reads |

What the adapter prints goes to standard error. The process ends when the harness closes the socket. Standard library and
msgspec alone, as `loader.py`.
"""

from __future__ import annotations

import faulthandler
import os
import socket
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from io import FileIO
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import Node, System, record_connect_event
from splitbrain.harness.adapters.call_threads import CallThreads, PendingCall
from splitbrain.harness.adapters.client_group import GRACE_SECONDS, ClientGroup, copy_node, enforce_deadlines
from splitbrain.harness.adapters.loader import (
    AdapterChoice,
    AdapterError,
    load_adapter,
    locate_thread,
    of_build,
    place_of,
    where,
)
from splitbrain.harness.adapters.message_framing import READ_BYTES, FrameDecoder, encode_frame, read_frames, write_frame
from splitbrain.harness.adapters.return_values import format_value
from splitbrain.harness.cluster import Completion, OperationRequest

LOOK_SECONDS = 0.2  # between two questions who leads
LOOK_PATIENCE = 0.5
POLLED_METHODS = frozenset({"leads"})  # faults call these many times a second, and again if a call fails
COMMANDS = frozenset({"command", "join"})  # methods that return a command line


class NodeLocation(msgspec.Struct, frozen=True):
    """A node as adapters are told of it."""

    name: str
    host: str
    port: int
    data: str


class WorkerPipe(msgspec.Struct, tag="pipe"):
    """Comes with the file descriptor from which a worker reads its requests."""

    worker: int


class ClientStart(msgspec.Struct, tag="start"):
    """Follows the pipes of all workers of this process."""

    chosen: AdapterChoice
    nodes: tuple[NodeLocation, ...]
    home: str  # the node beside which this process stands
    other: AdapterChoice | None = None  # the same adapter with another build, to which nodes may change
    prefix: str = ""  # for keys and client names, where earlier runs have used the same store


class AdapterCall(msgspec.Struct, tag="call"):
    """A question to the adapter, or to that of the `other` build, about the node beside it: a method with its last arguments."""

    number: int
    method: str
    seconds: float
    arguments: tuple[Any, ...] = ()
    other: bool = False
    first_start: bool = True  # whether the node has never run


class WatchNode(msgspec.Struct, tag="watch"):
    """From now on tell whether the node beside it serves and leads."""


class AdapterReply(msgspec.Struct, tag="said"):
    """What the adapter answered, or how it failed. Number 0: the start."""

    number: int
    result: Any = None
    failure: str = ""
    programming_error: bool = False  # whether the failure is one


class OperationDone(msgspec.Struct, tag="done"):
    completion: Completion


class NodeState(msgspec.Struct, tag="seen"):
    """What the node says of itself, at each change. `term` 0: it does not lead."""

    is_serving: bool
    term: int
    at_ns: int  # ns of the machine's monotonic clock
    error: str = ""  # why it does not serve


class ContractViolation(msgspec.Struct, tag="broken"):
    """The adapter did what no adapter may: what clients hear through it says nothing about the store."""

    says: str


ControlMessage = WorkerPipe | ClientStart | AdapterCall | WatchNode


def _sorted_if_set(value: Any) -> Any:
    """Sets cross the pipe as lists, and each process would order them by its own hashes."""
    return sorted(value, key=repr) if isinstance(value, set | frozenset) else value


class ClientDaemon:
    """One such process."""

    def __init__(
        self,
        start: ClientStart,
        system: System,
        control: socket.socket,
        request_pipes: Mapping[int, FileIO],
        output: FileIO,
    ) -> None:
        self._system, self._file = system, Path(start.chosen.file)
        self._control, self._output = control, output
        self._other = of_build(system, start.other) if start.other else system
        self._control_lock, self._output_lock = threading.Lock(), threading.Lock()
        self._home = ClientGroup(
            system,
            [Node(at.name, number, at.host, at.port, Path(at.data)) for number, at in enumerate(start.nodes, start=1)],
            start.home,
            on_completion=lambda completion: self._report(OperationDone(completion)),
            on_contract_violation=lambda says: self._report(ContractViolation(says)),
            prefix=start.prefix,
        )
        self._beside = self._home.nodes_by_name[start.home]
        self._clients = {
            worker: self._home.start_client(read_frames(pipe, OperationRequest))
            for worker, pipe in request_pipes.items()
        }
        self._calls = CallThreads()
        threading.Thread(target=enforce_deadlines, args=(self._clients, self._home, self._calls), daemon=True).start()

    def tell(self, message: AdapterReply | NodeState) -> None:
        with self._control_lock:
            self._control.sendall(encode_frame(message))

    def _report(self, message: OperationDone | ContractViolation) -> None:
        with self._output_lock, suppress(BrokenPipeError):  # the harness has ended the run
            write_frame(self._output, message)

    def take(self, message: AdapterCall | WatchNode) -> None:
        """Begins what is asked; never blocks."""
        match message:
            case AdapterCall():
                self._start_call(message)
            case WatchNode():
                threading.Thread(target=self._watch, daemon=True).start()

    def _start_call(self, message: AdapterCall) -> None:
        overdue_at = time.monotonic() + message.seconds + GRACE_SECONDS
        call = PendingCall(partial(self._answer, message), overdue_at, partial(self._hangs, message))
        if message.method in POLLED_METHODS:
            self._calls.run_in_reused_thread(call)
        else:
            self._calls.run_in_new_thread(call)

    def _answer(self, call: AdapterCall) -> None:
        beside = copy_node(self._beside, seconds=call.seconds, first_start=call.first_start)
        first: list[Any] = [] if call.method == "begin" else [beside]
        if call.method in {"begin", *COMMANDS}:
            first.append([copy_node(each, seconds=call.seconds) for each in self._home.nodes])
        try:
            method = getattr(self._other if call.other else self._system, call.method)
            result = self._home.wait(method(*first, *call.arguments), call.seconds)
            if call.method in COMMANDS:
                result = _words(result, call.method, place_of(method))
            if call.method == "environment":
                if not isinstance(result, Mapping):
                    raise AdapterError(
                        f"environment() ({place_of(method)}) returned {format_value(result)}; it must return a dict"
                    )
                result = {str(name): str(value) for name, value in result.items()}
            if call.method == "local_state" and isinstance(result, Mapping):
                result = {key: _sorted_if_set(value) for key, value in result.items()}
            self.tell(AdapterReply(call.number, result))
        except AdapterError as error:
            self.tell(AdapterReply(call.number, failure=str(error)))
        except Exception as error:  # noqa: BLE001 - whatever an adapter raises is told
            bug = self._home.log_adapter_error(error, call.method)
            failure = bug or where(error, self._file)
            self.tell(AdapterReply(call.number, failure=failure, programming_error=bug is not None))

    def _hangs(self, call: AdapterCall, thread: int) -> None:
        """The first answer counts: one that comes after this is not heard."""
        at = locate_thread(thread, self._file)
        self.tell(AdapterReply(call.number, failure=f"{call.method}() did not return in {call.seconds:g} s ({at})"))

    def _watch(self) -> None:
        node = copy_node(self._beside, seconds=LOOK_PATIENCE)
        before = None
        while True:
            try:
                told = self._home.wait(self._system.leads(node), LOOK_PATIENCE)  # type: ignore[attr-defined]
                now = (True, int(told or 0), "")
            except Exception as error:  # noqa: BLE001 - as above
                now = (False, 0, self._home.log_adapter_error(error, "leads") or where(error, self._file))
            if now != before:
                before = now
                self.tell(NodeState(now[0], now[1], time.monotonic_ns(), now[2]))
            time.sleep(LOOK_SECONDS)


def _words(command: Any, method: str, place: str) -> list[str]:
    """A command line as it can be started. Raises `AdapterError`."""
    if isinstance(command, str | bytes) or not isinstance(command, Sequence) or not command:
        raise AdapterError(f"{method}() ({place}) returned {format_value(command)}; it must return a list of words")
    return [os.fspath(word) if isinstance(word, os.PathLike) else str(word) for word in command]


def _receive(control: socket.socket, fds: list[int]) -> Iterator[ControlMessage]:
    """Yields the harness's messages, and appends the file descriptors that come with them to `fds`."""
    decoder = FrameDecoder(ControlMessage)
    with suppress(ConnectionResetError):  # the harness has died
        while True:
            data, received_fds, _, _ = socket.recv_fds(control, READ_BYTES, 1)
            if not data:
                return
            for fd in received_fds:
                os.set_inheritable(fd, False)
            fds += received_fds
            yield from decoder.feed(data)


def main() -> int:
    """Serves until the harness closes the socket."""
    sys.addaudithook(record_connect_event)
    faulthandler.enable()  # a library that crashes leaves at least the stacks, in adapter.log
    control, output = socket.socket(fileno=os.dup(0)), FileIO(os.dup(1), "w")
    os.dup2(2, 1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)  # else a program that the adapter starts reads what is meant for us
    fds: list[int] = []
    request_pipes: dict[int, FileIO] = {}
    server: ClientDaemon | None = None
    for message in _receive(control, fds):
        if isinstance(message, WorkerPipe):
            request_pipes[message.worker] = FileIO(fds.pop(0))
        elif isinstance(message, ClientStart):
            try:
                server = ClientDaemon(message, load_adapter(message.chosen), control, request_pipes, output)
            except AdapterError as error:
                control.sendall(encode_frame(AdapterReply(0, failure=str(error))))
                return 1
            server.tell(AdapterReply(0))
        elif server is not None:
            server.take(message)
    os._exit(0)  # whatever its clients are doing


if __name__ == "__main__":
    sys.exit(main())
