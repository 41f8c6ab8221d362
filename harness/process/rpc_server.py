"""The RPC messages and the server loop of the harness's daemons. The client side is `rpc_client.py`.

A daemon reads calls from a socket, and exits when the harness closes that socket or dies.

This module may import only msgspec and a small part of the standard library, for two reasons:

- Imports slow down a daemon's start, and local nodes cannot start until the daemon is running.
- A daemon may run in a helper container (the sidecar), which has no other packages.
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
from splitbrain.harness.util.msgspec_race_workaround import make_struct_decoding_thread_safe

# The size limit of an RPC message. The largest messages are calls that start a program, because they include all of the
# program's environment variables.
MAX_MESSAGE_BYTES = 1 << 20
MAX_FDS_PER_CALL = 3
MAX_WAITS_IN_A_ROW = 64
UCRED = struct.Struct("3i")  # struct ucred holds the pid, uid and gid of an SCM_CREDENTIALS message.

STATUS_REPLY_ID = 0
"""The call id of the status messages that a daemon sends without a request.

The first such message reports whether the daemon has started. Later ones report errors.
"""

DEFERRED_REPLY = object()
"""A handler returns this value if it will send its reply later."""

Message = TypeVar("Message")


class RpcCall(msgspec.Struct):
    """A request to a daemon: the name of the method to call, and its serializable arguments."""

    call_id: int
    method: str
    arguments: list[Any] = []


@make_struct_decoding_thread_safe
class RpcReply(msgspec.Struct):
    """Holds the result of a call, or an error message."""

    call_id: int
    result: Any = None
    error: str | None = None
    # If a call returns a process id, the id is stored here instead of in `result`. This field is sent as
    # SCM_CREDENTIALS, so that the kernel translates the id into the harness's PID namespace.
    result_pid: int | None = None


def encode_message_as_line(message: RpcCall | RpcReply) -> bytes:
    """Encodes a message as one line of base64, for a stream that does not preserve message boundaries."""
    return base64.b64encode(msgspec.msgpack.encode(message)) + b"\n"


def decode_line(line: bytes, message_type: type[Message]) -> Message:
    return msgspec.msgpack.decode(base64.b64decode(line), type=message_type)


def serve_rpc_call(call_id: int, handler: Callable[[], Any], send_reply: Callable[[RpcReply], object]) -> None:
    """Runs the handler of a call, and sends its result or its error as the reply."""
    try:
        result = handler()
    except (HostError, OSError, ValueError) as error:
        result = RpcReply(call_id, error=format_os_error(error))
    if isinstance(result, RpcReply):
        send_reply(result)
    elif result is not DEFERRED_REPLY:
        send_reply(RpcReply(call_id, result))


def serve_rpc_call_in_thread(call_id: int, handler: Callable[[], Any], send_reply: Callable[[RpcReply], object]) -> Any:
    """Handles a slow RPC in a new thread, so that it does not delay other RPCs, such as one to start a partition."""
    threading.Thread(target=serve_rpc_call, args=(call_id, handler, send_reply), daemon=True).start()
    return DEFERRED_REPLY


def format_os_error(error: BaseException) -> str:
    """Formats an `OSError` as its strerror(3) text and its file name. Other exceptions are formatted with `str`."""
    if not isinstance(error, OSError) or not error.strerror:
        return str(error)
    if error.filename:
        return f"{error.strerror} ({os.fsdecode(error.filename)})"
    return error.strerror


class MessageReceiver:
    """Receives messages from a socket, always into the same buffer.

    This is faster than `socket.recvmsg`, which would allocate and free a 1 MiB buffer for each message.
    """

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._buffer = mmap.mmap(-1, MAX_MESSAGE_BYTES, mmap.MAP_PRIVATE)

    def receive_message(self, ancillary_bytes: int, flags: int = 0) -> tuple[bytes, list[tuple[int, int, bytes]]]:
        """Returns a message and its ancillary data. The message is empty if the peer has closed the socket."""
        try:
            length, ancillary, _, _ = self._channel.recvmsg_into([self._buffer], ancillary_bytes, flags)
        except ConnectionResetError:  # The peer has exited without reading all messages.
            return b"", []
        return self._buffer[:length], ancillary


class RpcServer:
    """Serves the calls that the harness sends to a daemon over its control socket."""

    def __init__(self, control_socket: socket.socket) -> None:
        self.loop = EventLoop()
        self._control_socket = control_socket
        self._is_disconnected = False

    def send_reply(self, reply: RpcReply) -> None:
        credentials = UCRED.pack(reply.result_pid or os.getpid(), os.getuid(), os.getgid())
        # Sending fails if the harness has exited. `serve_calls` will then read EOF from the socket and return.
        with suppress(ConnectionError):
            self._control_socket.sendmsg(
                [msgspec.msgpack.encode(reply)], [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, credentials)]
            )

    def serve_calls(self, handle_call: Callable[[RpcCall, list[int]], Any]) -> None:
        """Passes each call to `handle_call`, until the harness closes the socket.

        `handle_call` also receives the file descriptors that came with the call. They are closed when it returns.
        """
        receiver = MessageReceiver(self._control_socket)

        def serve_next_call() -> None:
            fds = array.array("i")
            ancillary_bytes = socket.CMSG_LEN(MAX_FDS_PER_CALL * fds.itemsize)
            content, ancillary = receiver.receive_message(ancillary_bytes, socket.MSG_DONTWAIT)
            if not content:
                self._is_disconnected = True
                return
            for _, message_type, data in ancillary:
                if message_type == socket.SCM_RIGHTS:
                    fds.frombytes(data)
            call = msgspec.msgpack.decode(content, type=RpcCall)
            serve_rpc_call(call.call_id, lambda: handle_call(call, fds.tolist()), self.send_reply)
            for fd in fds:
                os.close(fd)

        self.loop.set_reader(self._control_socket.fileno(), serve_next_call)
        self.loop.run_until(lambda: self._is_disconnected)


class ReapingRpcServer(RpcServer):
    """An RPC server for daemons that start programs. It reaps their processes and reports each exit.

    A request to start a program gets two replies: one at once, and one with the exit status when the program exits. The
    request includes the id to use for the second reply.
    """

    def __init__(self, control_socket: socket.socket) -> None:
        super().__init__(control_socket)
        self.exit_reply_ids_by_pid: dict[int, int] = {}
        wakeup_reader, wakeup_writer = socket.socketpair()
        wakeup_reader.setblocking(False)
        wakeup_writer.setblocking(False)
        # SIGCHLD must wake up the event loop through the socket below. Python writes to that socket only for signals
        # that have a handler, so a handler that does nothing is installed.
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(wakeup_writer.detach(), warn_on_full_buffer=False)
        self.loop.set_reader(wakeup_reader.fileno(), lambda: self._reap_children(wakeup_reader))

    def _reap_children(self, wakeup_reader: socket.socket) -> None:
        """Reaps all children that have exited, including adopted orphans."""
        wakeup_reader.recv(mmap.PAGESIZE)
        with suppress(ChildProcessError):
            for _ in range(MAX_WAITS_IN_A_ROW):
                pid, wait_status = os.waitpid(-1, os.WNOHANG)
                if not pid:
                    return
                self.handle_wait_status(pid, wait_status)
            signal.raise_signal(signal.SIGCHLD)  # The rest follows after the calls and timers have had their turn.

    def handle_wait_status(self, pid: int, wait_status: int) -> None:
        if (reply_id := self.exit_reply_ids_by_pid.pop(pid, None)) is not None:
            self.send_reply(RpcReply(reply_id, os.waitstatus_to_exitcode(wait_status)))
