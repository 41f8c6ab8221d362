"""Starts the harness's daemons and calls their methods. The server side is `rpc_server.py`.

Each call has an id, so a daemon may reply to calls in any order.
"""

from __future__ import annotations

import itertools
import os
import signal
import socket
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import IO, Any

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process.fork_server_client import FORK_SERVER
from splitbrain.harness.process.rpc_server import (
    MAX_MESSAGE_BYTES,
    STATUS_REPLY_ID,
    UCRED,
    MessageReceiver,
    RpcCall,
    RpcReply,
)
from splitbrain.harness.util.errors import HostError

REPLY_TIMEOUT_SECONDS = 10.0
EXIT_TIMEOUT_SECONDS = 5.0

DaemonForker = Callable[[str, int, IO[bytes]], tuple[int, Callable[[], int | None]]]
"""Starts a daemon as `SharedForkServer.fork_daemon` does."""


class RpcClient:
    """Matches the calls to one daemon with their replies. Methods may be called from any thread."""

    def __init__(self, daemon_name: str, send_call: Callable[..., object]) -> None:
        """Creates a client that names the daemon `daemon_name` in error messages.

        `send_call` receives an `RpcCall`, followed by a list of file descriptors if the call has any. It must raise
        `OSError` if the daemon has exited.
        """
        self._daemon_name = daemon_name
        self._send_call = send_call
        self._call_ids = itertools.count(STATUS_REPLY_ID)
        self._pending_replies: dict[int, Future[Any]] = {}
        self._lock = threading.Lock()
        self._exit_message: str | None = None
        _, self.startup_reply = self.expect_reply()

    def expect_reply(self) -> tuple[int, Future[Any]]:
        """Allocates a call id, and returns it with the future that will hold the reply.

        Raises `HostError` if the daemon has exited.
        """
        future: Future[Any] = Future()
        with self._lock:
            if self._exit_message is not None:
                raise HostError(self._exit_message)
            call_id = next(self._call_ids)
            self._pending_replies[call_id] = future
        return call_id, future

    def call_method(self, method: str, *arguments: Any, extra_seconds: float = 0.0, fds: Sequence[int] = ()) -> Any:
        """Calls a method of the daemon and returns its result.

        `extra_seconds` is the time that the method itself may take. It is added to the timeout.

        Raises `HostError` if the method fails or the daemon is unreachable.
        """
        call_id, future = self.expect_reply()
        call = RpcCall(call_id, method, list(arguments))
        try:
            if fds:
                self._send_call(call, fds)
            else:
                self._send_call(call)
        except OSError as error:
            raise HostError(f"{self._daemon_name} cannot be reached: {error.strerror}") from error
        return self.await_reply(future, extra_seconds)

    def await_reply(self, future: Future[Any], extra_seconds: float = 0.0) -> Any:
        """Waits for a reply and returns its result. Raises `HostError` for an error reply or a timeout."""
        timeout_seconds = REPLY_TIMEOUT_SECONDS + extra_seconds
        try:
            return future.result(timeout_seconds)
        except TimeoutError as error:
            raise HostError(f"{self._daemon_name} did not respond in {timeout_seconds:g} s") from error

    def deliver_reply(self, reply: RpcReply) -> None:
        """Passes a reply to the thread that waits for it, if there is one."""
        with self._lock:
            future = self._pending_replies.pop(reply.call_id, None)
        if future is None:
            return
        if reply.error is None:
            future.set_result(reply.result)
        else:
            future.set_exception(HostError(reply.error))

    def fail_all_calls(self, message: str) -> None:
        """Makes all pending and future calls raise `HostError`, because the daemon has exited."""
        with self._lock:
            self._exit_message = message
            futures = list(self._pending_replies.values())
            self._pending_replies.clear()
        for future in futures:
            future.set_exception(HostError(message))


class DaemonProcess:
    """Runs a daemon whose standard input is a socket to the harness. Methods may be called from any thread.

    The daemon exits when the socket closes, so it never outlives the harness.
    """

    def __init__(
        self,
        name: str,
        module: str,
        error_log: IO[bytes],
        on_error: Callable[[BaseException], None],
        fork_daemon: DaemonForker = FORK_SERVER.fork_daemon,
    ) -> None:
        """Starts a daemon that runs the `main` function of `module`. `name` identifies it in error messages.

        `on_error` is called if the daemon exits unexpectedly, or if it reports an error that belongs to no call.
        """
        self._name = name
        self._log_path = error_log.name
        self._on_error = on_error
        self._is_closed = False
        self._socket, daemon_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        # The daemon's receive buffer holds `MAX_MESSAGE_BYTES`, so a larger message would arrive truncated. Give the
        # send buffer the same size, so that sending such a message fails. The value is halved because the kernel
        # doubles SO_SNDBUF.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, MAX_MESSAGE_BYTES // 2)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self._receiver = MessageReceiver(self._socket)
        self.rpc = RpcClient(name, self.send_call)
        with daemon_socket:
            self.pid, self._await_exit = fork_daemon(module, daemon_socket.fileno(), error_log)
        self._reader = threading.Thread(target=self._dispatch_replies, name=module.rpartition(".")[2], daemon=True)
        self._reader.start()

    def send_call(self, call: RpcCall, fds: Sequence[int] = ()) -> None:
        """Sends a call together with file descriptors. Raises `OSError` if the daemon has exited."""
        socket.send_fds(self._socket, [msgspec.msgpack.encode(call)], fds)

    def _dispatch_replies(self) -> None:
        """Delivers replies until the daemon exits, and then fails all remaining calls."""
        has_started = False
        while reply := self._receive_reply():
            if reply.call_id == STATUS_REPLY_ID and has_started:
                self._on_error(ClusterError(reply.error))
            if reply.error is None:
                has_started = True
            self.rpc.deliver_reply(reply)
        message = f"{self._name} has ended (exit status {self._await_exit()}); see {self._log_path}"
        if has_started and not self._is_closed:
            self._on_error(ClusterError(message))
        self.rpc.fail_all_calls(message)

    def _receive_reply(self) -> RpcReply | None:
        """Returns the next reply, or None if the daemon has closed its socket.

        The daemon may be in another PID namespace. Process ids therefore travel as SCM_CREDENTIALS, which the kernel
        translates to the namespace of the harness.
        """
        content, ancillary = self._receiver.receive_message(socket.CMSG_SPACE(UCRED.size))
        if not content:
            return None
        reply = msgspec.msgpack.decode(content, type=RpcReply)
        _, _, credentials = ancillary[0]
        translated_pid, _, _ = UCRED.unpack(credentials)
        if reply.call_id == STATUS_REPLY_ID:
            # The daemon's pid may have changed, because the daemon may have forked since it was started. The
            # credentials that the kernel attached to this message hold the current pid.
            self.pid = translated_pid
        if reply.result_pid is not None:
            reply.result = translated_pid
        return reply

    def close(self) -> None:
        """Stops the daemon and all processes that it has started. May be called twice."""
        if self._is_closed:
            return
        self._is_closed = True
        self._socket.shutdown(socket.SHUT_WR)
        self._reader.join(EXIT_TIMEOUT_SECONDS)
        if self._reader.is_alive():
            os.kill(self.pid, signal.SIGKILL)
            self._reader.join()
        self._socket.close()
