"""Keeps an external client program running, and makes its responses look like those of a Python adapter.

Each client has its own process, which starts at the client's first operation. The process keeps running after a failed
operation, so that a client library keeps its sessions and routing tables as it would in production. The process is
restarted only if it exits, breaks the protocol, or hangs.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from splitbrain.harness.adapters.api import Node, NotDone, System, Unreachable
from splitbrain.harness.adapters.client_program.client_program_config import ClientProgram
from splitbrain.harness.adapters.client_program.process import ProgramExitedError, ProgramProcess
from splitbrain.harness.adapters.client_program.protocol import (
    PROTOCOL_VERSION,
    Hello,
    NodeDescription,
    ProtocolError,
    Request,
    decode_response,
    encode_line,
    stringify_operation_argument,
    validate_handshake_line,
)
from splitbrain.harness.adapters.declarations.settings import read_declared_settings
from splitbrain.harness.adapters.loader import FALLBACK_METHODS
from splitbrain.harness.cluster import OperationRequest

T = TypeVar("T")

LOG_FOLDER = "clients"
START_TIMEOUT_SECONDS = 20.0
# After `timeout_ms` has passed, the client program gets this much extra time to report the timeout itself. This must be
# shorter than GRACE_SECONDS in `clients/threads.py`, after which the harness abandons the whole client.
RESPONSE_GRACE_SECONDS = 0.1
# If the client program misses a deadline, wait this much longer before killing and restarting it. Otherwise, on a busy
# machine, a slow-starting program such as a JVM would spend most of its time restarting.
HANG_SECONDS = 1.0


class ProgramFailedError(OSError):
    """The client program crashed, could not start, or broke the protocol. This does not indicate a bug in the store."""


class ProgramSession:
    """Manages the external client program of one client. All methods must be called by that client's thread."""

    def __init__(
        self,
        program: ClientProgram,
        system: System,
        home: Node,
        nodes: Sequence[Node],
        on_contract_violation: Callable[[str], None],
    ) -> None:
        self.responder = ""
        """The node that served the last request, according to the client program, or "" if the program named none."""
        self._program = program
        self._system = system
        self._home = home
        self._nodes = nodes
        self._on_contract_violation = on_contract_violation
        self._process: ProgramProcess | None = None
        self._is_ready = False
        self._started_at = 0.0
        # The time at which the client program is killed if it still has not responded to a timed-out request. It is
        # None while no such response is outstanding.
        self._hung_at: float | None = None
        self._log_name = ""
        self._request_id = 0

    def find_operation(self, method: str) -> str | None:
        """Returns the name of the external client program's operation that implements the adapter method `method`.

        Returns None if the program has no such operation. The caller must then use the adapter's Python method.
        """
        if method in self._program.operations:
            return method
        fallback = FALLBACK_METHODS.get(method)
        if fallback in self._program.operations and getattr(type(self._system), method, None) is None:
            return fallback
        return None

    def await_ready(self, client_name: str, deadline: float) -> None:
        """Starts the client program if necessary, and waits until it can take a request or `deadline` passes.

        A program that is still starting at the deadline is left running, so that a later operation can use it.

        Raises:
            Unreachable: the program is still starting, or is busy with an earlier request.
            ProgramFailedError: the program is broken.
        """
        self.responder = ""
        if self._hung_at is not None:
            self._discard_late_response(self._hung_at, deadline)
        if self._process is None:
            self._start(client_name)
        if self._is_ready:
            return
        try:
            self._receive(validate_handshake_line, deadline)
        except TimeoutError:
            problem = f'has not written and flushed {{"protocol": {PROTOCOL_VERSION}}}'
            if time.monotonic() - self._started_at > START_TIMEOUT_SECONDS:
                # The program has taken too long to start, so report it as broken. Do not restart it, because that would
                # reset the timer. Later operations would then go back to reporting "still starting", which would hide
                # the problem.
                raise ProgramFailedError(f"the client program {problem} in {START_TIMEOUT_SECONDS:g} s") from None
            raise Unreachable(f"the client program is still starting: it {problem} yet") from None
        self._is_ready = True

    def _discard_late_response(self, hung_at: float, deadline: float) -> None:
        try:
            self._receive(partial(decode_response, request_id=self._request_id), min(hung_at, deadline))
        except TimeoutError:
            if deadline < hung_at:
                raise Unreachable("the client program is still busy with a request that has timed out") from None
            self.stop()
        self._hung_at = None

    def _start(self, client_name: str) -> None:
        command = self._program.build_command_line(self._system, self._home, self._nodes)
        self._log_name = f"{LOG_FOLDER}/{client_name}.log"
        try:
            # The log's path is relative to this process's working directory, which is the run's folder.
            self._process = ProgramProcess(command, self._program.folder, Path(self._log_name).absolute())
        except OSError as error:
            raise ProgramFailedError(f"the client program cannot be started: {error}") from error
        self._started_at = time.monotonic()
        nodes = [NodeDescription(node.name, node.role, node.host, node.port, node.address) for node in self._nodes]
        settings = {name: self._system.settings.get(name) for name in read_declared_settings(type(self._system))}
        self._process.send(encode_line(Hello(PROTOCOL_VERSION, client_name, self._home.name, nodes, settings)))

    def run_operation(self, f: str, request: OperationRequest, node: Node, deadline: float) -> Any:
        """Runs the operation `f` in the external client program. Call `await_ready` first.

        Returns the result or raises an exception such as `NotDone`, just like a method of a Python adapter.
        """
        value = request.value if request.passes_values else stringify_operation_argument(f, request.value)
        message = Request(
            f=f, key=request.key, value=value, node=node.name, address=node.address, operation=node.operation
        )
        if f == "transact":
            message.lists = request.keys_hold_lists
        result = self._exchange(message, deadline)
        if f == "receive" and result is not None and not request.passes_values:
            acknowledgement = msgspec.structs.replace(message, f="acknowledge", value=result)
            return result, partial(self._exchange, acknowledgement, deadline)
        return result

    def _exchange(self, request: Request, deadline: float) -> Any:
        assert self._process is not None
        self._request_id += 1
        request.id = self._request_id
        request.timeout_ms = max(1, round((deadline - time.monotonic()) * 1000))
        self._process.send(encode_line(request))
        try:
            response = self._receive(partial(decode_response, request_id=request.id), deadline + RESPONSE_GRACE_SECONDS)
        except TimeoutError:
            self._hung_at = deadline + HANG_SECONDS
            raise
        self.responder = response.node or ""
        if response.type == "ok":
            return response.value
        if response.type == "info":
            raise OSError(response.error or "outcome unknown")
        if response.unreachable:
            raise Unreachable("connect-failed")
        raise NotDone(response.error or "refused", leader=response.leader or "", final=bool(response.final))

    def _receive(self, decode: Callable[[bytes], T], deadline: float) -> T:
        """Returns the client program's next message, or raises `TimeoutError`.

        If the program has exited or violated the protocol, stops the program and raises `ProgramFailedError`.
        """
        assert self._process is not None
        try:
            return decode(self._process.receive_line(deadline))
        except ProgramExitedError:
            message = f"the client program (see {self._log_name}) {self._process.describe_exit()}"
        except ProtocolError as error:
            message = f"the client program {error}"
            self._on_contract_violation(message)
        self.stop()
        raise ProgramFailedError(message)

    def stop(self) -> None:
        """Kills the program. The next operation starts it again."""
        if self._process is not None:
            self._process.kill()
        self._process = None
        self._is_ready = False
        self._hung_at = None
