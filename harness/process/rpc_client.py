"""The harness's end of processes of ours that serve it (`rpc_server.py`).

Calls are numbered, and answered in any order.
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
from splitbrain.harness.process.fork_client import FORK_SERVER
from splitbrain.harness.process.rpc_server import CALL_BYTES, CREDENTIALS, Receiver, RpcCall, RpcReply
from splitbrain.harness.util.errors import HostError

ANSWER_SECONDS = 10.0  # on top of what the call itself waits
END_SECONDS = 5.0


class RpcClient:
    """The calls to one process. Methods may be called from any thread; those that ask raise `HostError`."""

    def __init__(self, name: str, send: Callable[..., object]) -> None:
        """`name` says in messages what is called; `send` gets a call, with file descriptors if there are any, and raises `OSError` if it is gone."""
        self._name = name
        self._send = send
        self._numbers = itertools.count()
        self._waiting: dict[int, Future[Any]] = {}
        self._lock = threading.Lock()
        self._ended = ""
        _, self.startup_reply = self.expect_reply()  # number 0 says how the start went

    def expect_reply(self) -> tuple[int, Future[Any]]:
        """The number of an answer to come, and what will hold it."""
        future: Future[Any] = Future()
        with self._lock:
            if self._ended:
                raise HostError(self._ended)
            number = next(self._numbers)
            self._waiting[number] = future
        return number, future

    def call_method(self, method: str, *arguments: Any, seconds: float = 0.0, files: Sequence[int] = ()) -> Any:
        """Calls a method, which may itself take so many seconds, and awaits its result."""
        number, future = self.expect_reply()
        try:
            self._send(RpcCall(number, method, list(arguments)), *([files] if files else []))
        except OSError as error:
            raise HostError(f"{self._name} cannot be reached: {error.strerror}") from error
        return self.await_reply(future, seconds)

    def await_reply(self, future: Future[Any], seconds: float = 0.0) -> Any:
        """Awaits an answer."""
        try:
            return future.result(ANSWER_SECONDS + seconds)
        except TimeoutError as error:
            raise HostError(f"{self._name} did not answer in {ANSWER_SECONDS + seconds:g} s") from error

    def deliver_reply(self, reply: RpcReply) -> None:
        """Hands an answer to the one that waits for it."""
        with self._lock:
            future = self._waiting.pop(reply.number, None)
        if future and reply.refusal:
            future.set_exception(HostError(reply.refusal))
        elif future:
            future.set_result(reply.result)

    def fail_all_calls(self, words: str) -> None:
        """The process is gone: says so to all that wait or will ask."""
        with self._lock:
            self._ended = words
            waiting = list(self._waiting.values())
            self._waiting.clear()
        for future in waiting:
            future.set_exception(HostError(words))


class DaemonProcess:
    """A process that lives as long as the harness, with one end of a socket as its standard input. Methods may be called from any thread."""

    def __init__(self, name: str, module: str, errors: IO[bytes], on_error: Callable[[BaseException], None]) -> None:
        """`name` says in messages what it is; what it has to complain about goes to `errors`.

        `broken` hears if it ends before it was closed, or reports trouble that nobody asked for.
        """
        self._name, self._log, self._broken = name, errors.name, on_error
        self._closed = False
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        # The kernel doubles this: what is longer than is read at once is refused here.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, CALL_BYTES // 2)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self._receiver = Receiver(self._socket)
        self.rpc = RpcClient(name, self.send)
        with theirs:
            self.pid, self._await_exit = FORK_SERVER.fork(module, theirs.fileno(), errors)  # as this machine counts
        self._reader = threading.Thread(target=self._read, name=module.rpartition(".")[2], daemon=True)
        self._reader.start()

    def send(self, call: RpcCall, files: Sequence[int] = ()) -> None:
        """Sends a call, with file descriptors. Raises `OSError` if the process is gone."""
        socket.send_fds(self._socket, [msgspec.msgpack.encode(call)], files)

    def _read(self) -> None:
        """Hands on answers until the process ends; then everything that depends on it has ended, too."""
        begun = False
        while reply := self._next():
            if reply.number == 0 and begun:
                self._broken(ClusterError(reply.refusal))
            begun = begun or not reply.refusal
            self.rpc.deliver_reply(reply)
        words = f"{self._name} has ended (exit status {self._await_exit()}); see {self._log}"
        if begun and not self._closed:
            self._broken(ClusterError(words))
        self.rpc.fail_all_calls(words)

    def _next(self) -> RpcReply | None:
        """The next answer; None once there will be none. The kernel translates the ids of processes, which may be others in there."""
        content, extra = self._receiver.receive(socket.CMSG_SPACE(CREDENTIALS.size))
        if not content:
            return None
        reply = msgspec.msgpack.decode(content, type=RpcReply)
        sender, _, _ = CREDENTIALS.unpack(extra[0][2])
        if reply.number == 0:
            self.pid = sender  # the process that was started waits for it
        if reply.process:
            reply.result = sender
        return reply

    def close(self) -> None:
        """Ends it, and all that it has started. May be called twice."""
        if self._closed:
            return
        self._closed = True
        self._socket.shutdown(socket.SHUT_WR)
        self._reader.join(END_SECONDS)
        if self._reader.is_alive():
            os.kill(self.pid, signal.SIGKILL)
            self._reader.join()
        self._socket.close()


def forwarded(method: str) -> Any:
    """A method of whatever has `calls`, which are answered by the same method of the other end."""
    return lambda its, *arguments: its.calls.ask(method, *arguments)
