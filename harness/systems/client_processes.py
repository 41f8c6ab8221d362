"""The harness's end of the client processes: one beside each node, in which the adapter's code runs.

Where such a process stands, and how it is started there, is for the cluster. The other end is `client_server.py`.
"""

from __future__ import annotations

import itertools
import os
import queue
import signal
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, BinaryIO, Protocol

import msgspec

from splitbrain.harness.cluster import ClusterError, Completion, Request
from splitbrain.harness.systems.client_server import (
    LENGTH,
    AdapterCall,
    AdapterFault,
    AdapterReply,
    ClientStart,
    DoOperation,
    NodeState,
    OperationDone,
    Place,
    Told,
    WatchNode,
    frame,
)
from splitbrain.harness.systems.loading import AdapterChoice, AdapterError, AdapterProgrammingError

START_SECONDS = 20.0
END_SECONDS = 1.0
LATE_SECONDS = 1.0  # beyond what the adapter was given, for its answer to arrive
MODULE = "splitbrain.harness.systems.client_server"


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
        told: Callable[[str, OperationDone | NodeState | AdapterFault], None],
        broken: Callable[[BaseException], None],
    ) -> None:
        """`broken` hears if it ends before it was closed: what its clients were doing is never completed then."""
        self.home = start.home
        self.ended = threading.Event()
        self._told, self._broken = told, broken
        self._closed = False
        self._numbers = itertools.count(1)
        self._waiting: dict[int, queue.SimpleQueue[AdapterReply]] = {0: queue.SimpleQueue()}
        self._writing = threading.Lock()
        theirs_in, ours_out = os.pipe()
        ours_in, theirs_out = os.pipe()
        try:
            self.process = begin(start.home, ("-P", "-m", MODULE), (theirs_in, theirs_out))
        finally:
            os.close(theirs_in)
            os.close(theirs_out)
            self._output: BinaryIO = os.fdopen(ours_out, "wb")
            self._input: BinaryIO = os.fdopen(ours_in, "rb")
        self.send(start)
        threading.Thread(target=self._read, name=f"clients-{start.home}", daemon=True).start()

    def send(self, message: ClientStart | DoOperation | AdapterCall | WatchNode) -> None:
        """Writes one frame. What a process does not hear that has ended, its reader tells."""
        try:
            with self._writing:
                self._output.write(frame(message))
                self._output.flush()
        except (BrokenPipeError, ValueError):
            self.ended.set()

    def _read(self) -> None:
        decoder = msgspec.msgpack.Decoder(Told)
        with self._input as stream:
            while len(head := stream.read(LENGTH.size)) == LENGTH.size:
                message = decoder.decode(stream.read(LENGTH.unpack(head)[0]))
                if isinstance(message, AdapterReply):
                    if waiting := self._waiting.get(message.number):
                        waiting.put(message)
                else:
                    self._told(self.home, message)
        self.ended.set()
        if not self._closed:
            self._broken(self.why_ended())
        for waiting in list(self._waiting.values()):
            waiting.put(AdapterReply(0, failure=str(self.why_ended())))

    def why_ended(self) -> ClusterError:
        """What is known of its end."""
        died = f"the process that runs the clients of {self.home} died ({how_it_ended(self.process.wait(END_SECONDS))})"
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
        with self._writing, suppress(BrokenPipeError):
            self._output.close()


def how_it_ended(status: int | None) -> str:
    """An exit status in words: "SIGSEGV", "exit 1". A process that has waited for another one hands its signal 11 on as exit 245."""
    number = -(status or 0) % 256
    return signal.Signals(number).name if signal.SIGHUP < number <= signal.SIGSYS else f"exit {status}"


class ClientProcesses:
    """Those of one run, by the node beside which they stand."""

    def __init__(
        self,
        chosen: AdapterChoice,
        places: Sequence[Place],
        workers: int,
        begin: Begin,
        *,
        other: AdapterChoice | None = None,
        prefix: str = "",
        deliver: Callable[[Completion], None],
        seen: Callable[[str, NodeState], None],
        broken: Callable[[BaseException], None],
    ) -> None:
        """Starts them; `broken` hears of one that ends before `close`, and of an adapter that does what none may."""
        self._deliver, self._seen, self._broken = deliver, seen, broken
        self._all = {}
        for number, place in enumerate(places):
            theirs = tuple(range(number, workers, len(places)))
            start = ClientStart(chosen, tuple(places), place.name, theirs, other, prefix)
            self._all[place.name] = ClientProcess(start, begin, self._told, broken)
        self._in_order = list(self._all.values())

    def _told(self, home: str, message: OperationDone | NodeState | AdapterFault) -> None:
        match message:
            case OperationDone():
                self._deliver(message.completion)
            case NodeState():
                self._seen(home, message)
            case AdapterFault():
                self._broken(ClusterError(f"the adapter is wrong: {message.says}"))

    def started(self) -> None:
        """Waits until the adapter is loaded everywhere. Raises `AdapterError`."""
        for each in self._all.values():
            each.started()

    def submit(self, request: Request) -> None:
        """Starts an operation; its completion is delivered later. Raises `ClusterError` if the process is gone."""
        process = self._in_order[request.worker % len(self._in_order)]
        if process.ended.is_set():
            raise process.why_ended()
        process.send(DoOperation(request))

    def ask(self, node: str, method: str, *arguments: Any, seconds: float, **more: bool) -> Any:
        """Calls a method of the adapter beside a node, about that node; `more`: see `AdapterCall`. Raises `AdapterError`."""
        return self._all[node].ask(method, arguments, seconds, **more)

    def watch(self) -> None:
        """From now on `seen` hears whether nodes serve and lead."""
        for each in self._all.values():
            each.send(WatchNode())

    def close(self) -> None:
        """Ends them all."""
        for each in self._all.values():
            each.close()
        for each in self._all.values():
            each.process.wait(END_SECONDS)
