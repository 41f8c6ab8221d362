"""Starts a program under a seccomp filter, so that the harness can intercept the program's system calls.

    python -I -S seccomp_launcher.py SOCKET PROGRAM ARGUMENTS...

SOCKET is the path of a Unix socket, or `-` for standard input. The steps are:

1. The harness builds a filter (`seccomp.py`) and sends it over the socket.
2. This launcher installs the filter, and gets a file descriptor on which the kernel reports the intercepted calls.
3. The launcher sends that descriptor to the harness, or an error message if the kernel has rejected the filter.
4. The launcher executes the program, even after such an error.
"""

# This file runs whenever a node starts, even in a container. So it imports only standard library modules that load
# quickly. Importing `socket`, `signal` and `typing` would make the launcher take twice as long.
import _signal as signal  # type: ignore[import-not-found]
import _socket as socket
import ctypes
import errno
import os
import struct
import sys

STANDARD_INPUT = "-"
MAX_MESSAGE_BYTES = 1 << 16
# The harness sends this header ahead of the BPF filter. It holds the system call number of seccomp(2), which the
# launcher needs to install the filter, or 0 if the number is unknown for this architecture.
SYSCALL_NUMBER_HEADER = struct.Struct("=I")
BPF_INSTRUCTION_BYTES = 8

PR_SET_NO_NEW_PRIVS = 38
SECCOMP_SET_MODE_FILTER = 1
SECCOMP_FILTER_FLAG_NEW_LISTENER = 8
# This flag (Linux 5.19) keeps non-fatal signals from interrupting an intercepted call. Go sends many such signals.
SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV = 32

OTHER_LISTENER = (
    "Splitbrain runs below another seccomp listener, and Linux allows only one: on WSL 2, set networkingMode=nat in"
    " .wslconfig and run `wsl --shutdown`; elsewhere, leave the sandbox"
)

_libc = ctypes.CDLL(None, use_errno=True)


def install_filter(message: bytes) -> int:
    """Installs a seccomp filter from `serialize_seccomp_filter`, and returns the file descriptor of its listener.

    The process must have a single thread. Raises `OSError` if the kernel rejects the filter.
    """
    (syscall_number,) = SYSCALL_NUMBER_HEADER.unpack_from(message)
    if not syscall_number:
        raise OSError(errno.ENOSYS, f"{os.uname().machine} processors are not supported")
    instructions = message[SYSCALL_NUMBER_HEADER.size :]
    buffer = ctypes.create_string_buffer(instructions, len(instructions))
    sock_fprog = struct.pack("@HP", len(instructions) // BPF_INSTRUCTION_BYTES, ctypes.addressof(buffer))
    _check_libc_result(_libc.prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))))

    def call_seccomp(flags: int) -> int:
        arguments = map(ctypes.c_long, (syscall_number, SECCOMP_SET_MODE_FILTER, flags))
        return _check_libc_result(_libc.syscall(*arguments, sock_fprog))

    try:
        return call_seccomp(SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        return call_seccomp(SECCOMP_FILTER_FLAG_NEW_LISTENER)


def _check_libc_result(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, OTHER_LISTENER if number == errno.EBUSY else os.strerror(number))
    return result


def restore_default_signal_handlers() -> None:
    """Restores the default action of the signals that Python ignores, so that they do not stay ignored after exec."""
    for ignored_signal in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_signal, signal.SIG_DFL)


def install_filter_from_socket(socket_path: str, program: str) -> None:
    """Reads a seccomp filter from the socket and installs it.

    Sends back the file descriptor for receiving the intercepted calls, or an error if the kernel rejects the filter.
    """
    if socket_path == STANDARD_INPUT:
        channel = socket.socket(fileno=os.dup(0))
        with open(os.devnull, "rb") as devnull:
            os.dup2(devnull.fileno(), 0)
    else:
        channel = socket.socket(socket.AF_UNIX)
        channel.connect(socket_path)
    message = channel.recv(MAX_MESSAGE_BYTES)
    if not message:
        sys.exit(f"{program} is not started: Splitbrain has closed the connection")
    try:
        listener_fd = install_filter(message)
    except OSError as error:
        channel.send((error.strerror or str(error)).encode())
    else:
        channel.sendmsg([b"listener"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", listener_fd))])
        os.close(listener_fd)
    channel.close()


def main(socket_path: str, *command: str) -> None:
    install_filter_from_socket(socket_path, command[0])
    restore_default_signal_handlers()
    try:
        os.execvp(command[0], command)  # noqa: S606 - The command must not go through a shell.
    except OSError as error:
        sys.exit(f"{command[0]} cannot be started: {error.strerror}")


if __name__ == "__main__":
    main(*sys.argv[1:])
