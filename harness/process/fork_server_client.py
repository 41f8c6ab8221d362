"""Starts the harness's daemons by forking them from one shared process, the fork server (`fork_server.py`)."""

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

FORK_SERVER_MODULE = "splitbrain.harness.process.fork_server"
# How long to wait for a reply from the fork server. The timeout is long because the first call must also wait for the
# server to start, which is slow on a busy machine.
REPLY_TIMEOUT_SECONDS = 30.0
MAX_REPLY_BYTES = 4096


class ForkServer:
    """Starts a fork server, the process from which daemons are forked, and sends calls to it.

    Methods may be called from any thread, but this class must not start a thread itself. A background thread would keep
    the linearizability checker from forking its workers, because forking is safe only in a single-threaded process.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._socket, server_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.settimeout(REPLY_TIMEOUT_SECONDS)
        with server_socket:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", FORK_SERVER_MODULE],
                stdin=server_socket.fileno(),
                stdout=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C at a terminal must reach only the harness.
            )

    def call_method(self, method: str, argument: str | int, fds: Sequence[int] = ()) -> int:
        """Calls a method of the fork server, and passes it file descriptors.

        Raises `HostError` if the method fails or the server does not respond.
        """
        with self._lock:
            try:
                socket.send_fds(self._socket, [msgspec.msgpack.encode(RpcCall(1, method, [argument]))], fds)
                reply = msgspec.msgpack.decode(self._socket.recv(MAX_REPLY_BYTES), type=RpcReply)
            except BaseException as error:
                # The call ended before its reply arrived, so kill the server. Otherwise, the reply might arrive late
                # and be mistaken for the reply to the next call.
                self.close()
                if isinstance(error, OSError | msgspec.DecodeError):
                    raise HostError("the fork server does not respond") from error
                raise
        if reply.error is not None:
            raise HostError(reply.error)
        return int(reply.result)

    def close(self) -> None:
        """Kills the fork server, but not its children. May be called twice."""
        self.process.kill()
        self.process.wait()
        self._socket.close()


class SharedForkServer:
    """Shares one fork server, the process from which daemons are forked, among all clusters of this process.

    The server starts when it is first needed, and stops when its last user is done.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._user_count = 0
        self._server: ForkServer | None = None

    @contextmanager
    def keep_alive(self) -> Iterator[None]:
        """Keeps the fork server running during the `with` block, so that successive clusters can reuse it."""
        with self._lock:
            self._user_count += 1
        try:
            yield
        finally:
            with self._lock:
                self._user_count -= 1
                if not self._user_count:
                    self._stop_server()

    def fork_daemon(self, module: str, control_fd: int, error_log: IO[bytes]) -> tuple[int, Callable[[], int | None]]:
        """Calls `fork_module` with the socket `control_fd` as the standard input."""
        return self.fork_module(module, (control_fd, error_log.fileno(), error_log.fileno()))

    def fork_module(self, module: str, stdio_fds: Sequence[int]) -> tuple[int, Callable[[], int | None]]:
        """Runs a module's `main` in a new process, with these three standard streams.

        Returns `(pid, await_exit)`, or raises `HostError`. `await_exit()` waits for the process and returns its exit
        status, or None if the fork server has died.

        The caller must call `await_exit` after the process has closed its streams. The fork server is kept running
        until then.
        """
        with ExitStack() as stack:
            stack.enter_context(self.keep_alive())
            server = self._ensure_server_running()
            pid = server.call_method("fork", module, stdio_fds)
            server_reference = stack.pop_all()

        def await_exit() -> int | None:
            with server_reference, suppress(HostError):
                return server.call_method("wait", pid)
            return None

        return pid, await_exit

    def _ensure_server_running(self) -> ForkServer:
        """Returns the fork server, and starts one if none is running.

        Replacing a dead server is harmless, because the daemons that it forked keep running without it.
        """
        with self._lock:
            if self._server is None or self._server.process.poll() is not None:
                self._stop_server()
                self._server = ForkServer()
            return self._server

    def _stop_server(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            server.close()


FORK_SERVER = SharedForkServer()
