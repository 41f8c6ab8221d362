"""Starts processes that serve the harness by forking them from one shared process (`fork_server.py`)."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import IO

import msgspec

from splitbrain.harness.process.rpc_server import RpcCall, RpcReply
from splitbrain.harness.util.errors import HostError

MODULE = "splitbrain.harness.process.fork_server"
REPLY_SECONDS = 30.0  # includes the server's start on a busy machine
REPLY_BYTES = 4096


class ForkServer:
    """The harness's end of a fork server. Methods may be called from any thread.

    It must not have a thread: the checker forks its workers only while this process has a single one.
    """

    def __init__(self, errors: IO[bytes]) -> None:
        self._log = errors.name
        self._lock = threading.Lock()
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.settimeout(REPLY_SECONDS)
        with theirs:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", MODULE],
                stdin=theirs.fileno(),
                stdout=errors,
                stderr=errors,
                start_new_session=True,  # Ctrl-C at a terminal is for the harness alone
            )

    def ask(self, method: str, argument: str | int, files: Sequence[int] = ()) -> int:
        """Calls a method of the server, passing it these file descriptors. Raises `HostError`."""
        with self._lock:
            try:
                socket.send_fds(self._socket, [msgspec.msgpack.encode(RpcCall(1, method, [argument]))], files)
                reply = msgspec.msgpack.decode(self._socket.recv(REPLY_BYTES), type=RpcReply)
            except BaseException as error:
                self.close()  # a late reply would be taken for that of the next call
                if isinstance(error, OSError | msgspec.DecodeError):
                    raise HostError(f"the fork server does not respond; see {self._log}") from error
                raise
        if reply.refusal:
            raise HostError(reply.refusal)
        return int(reply.result)

    def close(self) -> None:
        """Ends the server, but not its children. May be called twice."""
        self.process.kill()
        self.process.wait()
        self._socket.close()


class SharedForkServer:
    """A fork server that starts when it is first needed, and ends when nothing keeps it alive any more."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holders = 0
        self._server: ForkServer | None = None

    @contextmanager
    def keep_alive(self) -> Iterator[None]:
        """Lets all clusters that are opened in this block use the same fork server."""
        with self._lock:
            self._holders += 1
        try:
            yield
        finally:
            with self._lock:
                self._holders -= 1
                if not self._holders:
                    self._close()

    def fork(self, module: str, control_fd: int, errors: IO[bytes]) -> tuple[int, Callable[[], int | None]]:
        """Runs a module's `main` in a new process with a socket as its standard input. Raises `HostError`.

        Returns the process's id, and a function for its exit status, to be called once the socket has ended.
        """
        with ExitStack() as stack:
            stack.enter_context(self.keep_alive())
            server = self._running_server(errors)
            pid = server.ask("fork", module, [control_fd, errors.fileno()])
            hold = stack.pop_all()

        def await_exit() -> int | None:
            with hold, suppress(HostError):  # the fork server is gone, too
                return server.ask("wait", pid)
            return None

        return pid, await_exit

    def _running_server(self, errors: IO[bytes]) -> ForkServer:
        """Starts the server unless it runs. Its children do not depend on it, so its death breaks no run."""
        with self._lock:
            if self._server is None or self._server.process.poll() is not None:
                self._close()
                self._server = ForkServer(errors)
            return self._server

    def _close(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            server.close()


FORK_SERVER = SharedForkServer()
