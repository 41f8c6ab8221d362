"""Starts a program under a seccomp filter with user notification; see `seccomp.py` for the other end.

    python -I -S seccomp_launcher.py SOCKET PROGRAM ARGUMENTS...

SOCKET is the path of a Unix socket, or `-` for standard input. The launcher receives the filter there, and sends back the
listener's file descriptor, or the reason why the kernel refuses the filter. The program starts in both cases.

This runs at every start of a node, in any container that has a Python. So it imports only the standard library, and of
that only what loads fast: `socket`, `signal` and `typing` would double its time.
"""

import _signal as signal  # type: ignore[import-not-found]
import _socket as socket
import ctypes
import errno
import os
import struct
import sys

STANDARD_INPUT = "-"
MAX_MESSAGE_BYTES = 1 << 16
SYSCALL_NUMBER = struct.Struct("=I")  # that of seccomp(2), followed by the filter; 0: the processor is not supported
BPF_INSTRUCTION_BYTES = 8

PR_SET_NO_NEW_PRIVS = 38
SECCOMP_SET_MODE_FILTER = 1
SECCOMP_FILTER_FLAG_NEW_LISTENER = 8
SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV = 32  # Linux 5.19: the signals of Go's scheduler do not restart a waiting call

_libc = ctypes.CDLL(None, use_errno=True)


def install_filter(message: bytes) -> int:
    """Installs the filter in a message of `seccomp.filter_message`, and returns the listener.

    The process must have a single thread. Raises `OSError` if the kernel refuses.
    """
    (syscall_number,) = SYSCALL_NUMBER.unpack_from(message)
    if not syscall_number:
        raise OSError(errno.ENOSYS, f"not written for {os.uname().machine} processors")
    instructions = message[SYSCALL_NUMBER.size :]
    buffer = ctypes.create_string_buffer(instructions, len(instructions))
    sock_fprog = struct.pack("@HP", len(instructions) // BPF_INSTRUCTION_BYTES, ctypes.addressof(buffer))
    _check(_libc.prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))))

    def install(flags: int) -> int:
        return _check(_libc.syscall(*map(ctypes.c_long, (syscall_number, SECCOMP_SET_MODE_FILTER, flags)), sock_fprog))

    try:
        return install(SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        return install(SECCOMP_FILTER_FLAG_NEW_LISTENER)


def _check(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def restore_signals() -> None:
    """Python ignores these signals, and a program that it executes would inherit that."""
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)


def main(path: str, *command: str) -> None:
    if path == STANDARD_INPUT:
        channel = socket.socket(fileno=os.dup(0))
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
    else:
        channel = socket.socket(socket.AF_UNIX)
        channel.connect(path)
    message = channel.recv(MAX_MESSAGE_BYTES)
    if not message:
        sys.exit(f"{command[0]} is not started: Splitbrain has closed the connection")
    try:
        listener = install_filter(message)
    except OSError as error:
        channel.send((error.strerror or str(error)).encode())
    else:
        channel.sendmsg([b"reports"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", listener))])
        os.close(listener)
    channel.close()
    restore_signals()
    try:
        os.execvp(command[0], command)  # noqa: S606 - no shell is wanted
    except OSError as error:
        sys.exit(f"{command[0]} cannot be started: {error.strerror}")


if __name__ == "__main__":
    main(*sys.argv[1:])
