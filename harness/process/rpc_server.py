"""Processes of ours that serve the harness: numbered calls come over a socket, whose end is the end of the process.

The harness's end is `rpc_client.py`. Only the standard library and msgspec may be imported here, and little of it: the start of local
nodes waits for such a process, and a helper container holds nothing else.
"""

from __future__ import annotations

import array
import base64
import mmap
import os
import signal
import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

import msgspec

from splitbrain.harness.process.event_loop import EventLoop
from splitbrain.harness.util.errors import HostError

CALL_BYTES = 1 << 20  # the longest call: a program with its environment
FILES = 3  # that come with a call, at most
CREDENTIALS = struct.Struct("3i")  # a process, its user and its group: the kernel translates them for the receiver
Message = TypeVar("Message")
LATER = object()
"""Returned for a call that is answered later."""


class RpcCall(msgspec.Struct):
    """A request: a method's name with its arguments as plain data."""

    number: int
    method: str
    arguments: list[Any] = []


class RpcReply(msgspec.Struct):
    """What came of a request: a result, or the words of a refusal. Number 0 says how the start went."""

    number: int
    result: Any = None
    refusal: str = ""
    process: int = 0  # the result is the id of this process, which may be another one where the harness is


def encode_line(message: RpcCall | RpcReply) -> bytes:
    """For a channel that has no messages of its own."""
    return base64.b64encode(msgspec.msgpack.encode(message)) + b"\n"


def decode_line(line: bytes, kind: type[Message]) -> Message:
    return msgspec.msgpack.decode(base64.b64decode(line), type=kind)


def answer(number: int, act: Callable[[], Any], tell: Callable[[RpcReply], object]) -> None:
    """Tells what an act returns, or refuses with."""
    try:
        result = act()
    except (HostError, OSError, ValueError) as error:
        result = RpcReply(number, refusal=format_os_error(error))
    if result is not LATER:
        tell(result if isinstance(result, RpcReply) else RpcReply(number, result))


def answer_apart(number: int, act: Callable[[], Any], tell: Callable[[RpcReply], object]) -> Any:
    """The same in a thread of its own: a probe that waits must not hold up a cut."""
    threading.Thread(target=answer, args=(number, act, tell), daemon=True).start()
    return LATER


def format_os_error(error: BaseException) -> str:
    """The kernel's words, and the file that they are about."""
    if not isinstance(error, OSError) or not error.strerror:
        return str(error)
    return f"{error.strerror} ({os.fsdecode(error.filename)})" if error.filename else error.strerror


class Receiver:
    """Receives messages into one buffer. `recvmsg` would map and unmap CALL_BYTES of memory for each of them."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._buffer = mmap.mmap(-1, CALL_BYTES, mmap.MAP_PRIVATE)

    def receive(self, ancillary_bytes: int, flags: int = 0) -> tuple[bytes, list[tuple[int, int, bytes]]]:
        """Returns a message and its ancillary data. The message is empty if the other end is gone."""
        try:
            length, ancillary, _, _ = self._channel.recvmsg_into([self._buffer], ancillary_bytes, flags)
        except ConnectionResetError:  # the other end has exited without reading everything
            return b"", []
        return self._buffer[:length], ancillary


class RpcServer:
    """The harness, as such a process sees it."""

    def __init__(self, control: socket.socket) -> None:
        self.loop = EventLoop()
        self._control = control
        self._gone = False

    def tell(self, reply: RpcReply) -> None:
        """Sends an answer; number 0: that it works, or trouble that nobody asked for."""
        sender = CREDENTIALS.pack(reply.process or os.getpid(), os.getuid(), os.getgid())
        with suppress(ConnectionError):  # the harness is gone, which `serve` is about to hear
            self._control.sendmsg(
                [msgspec.msgpack.encode(reply)], [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, sender)]
            )

    def serve(self, act: Callable[[RpcCall, list[int]], Any]) -> None:
        """Answers calls until the harness is gone. `act` also gets the files that came with a call, which are closed after it."""
        receiver = Receiver(self._control)

        def read() -> None:
            descriptors = array.array("i")
            content, ancillary = receiver.receive(socket.CMSG_LEN(FILES * descriptors.itemsize), socket.MSG_DONTWAIT)
            for _, kind, data in ancillary:
                if kind == socket.SCM_RIGHTS:
                    descriptors.frombytes(data)
            files = descriptors.tolist()
            self._gone = not content
            if content:
                call = msgspec.msgpack.decode(content, type=RpcCall)
                answer(call.number, lambda: act(call, files), self.tell)
                for file in files:
                    os.close(file)

        self.loop.set_reader(self._control.fileno(), read)
        self.loop.run_until(lambda: self._gone)


class Launcher(RpcServer):
    """One that starts programs, and tells how they end: that is the answer with the number which `start` was given."""

    def __init__(self, control: socket.socket) -> None:
        super().__init__(control)
        self.running: dict[int, int] = {}  # process id -> that number
        woken, waking = socket.socketpair()
        for each in (woken, waking):
            each.setblocking(False)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # else nobody is woken
        signal.set_wakeup_fd(waking.detach())
        self.loop.set_reader(woken.fileno(), lambda: self._reap(woken))

    def _reap(self, woken: socket.socket) -> None:
        """Takes the exit status of all that have ended, also of those whose parents ended before them."""
        woken.recv(mmap.PAGESIZE)
        with suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                if number := self.running.pop(child[0], 0):
                    self.tell(RpcReply(number, os.waitstatus_to_exitcode(child[1])))
