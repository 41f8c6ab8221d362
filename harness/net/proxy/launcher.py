"""Starts programs whose connect() calls are intercepted, and makes sure that none of them outlives the proxy daemon.

The proxy has no PID namespace that would kill all programs when it ends. Instead, each program is killed when its
parent dies (PR_SET_PDEATHSIG). A program's own children do not inherit that setting. So the proxy adopts them when they
are orphaned (PR_SET_CHILD_SUBREAPER), and kills them before it exits.
"""

from __future__ import annotations

import os
import resource
import socket
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence

from splitbrain.harness.net.proxy.connect_intercept import CONNECT_SYSCALLS
from splitbrain.harness.process.node_init_process import EXIT_NOT_STARTED, kill_remaining_children
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.process.rpc_server import format_os_error
from splitbrain.harness.process.seccomp import InterceptedSyscalls, intercept_syscalls
from splitbrain.harness.process.seccomp_launcher import restore_default_signal_handlers

MAX_STATUS_BYTES = 4096


def fork_with_intercepted_connects(
    child_main: Callable[[], None], syscalls: InterceptedSyscalls = CONNECT_SYSCALLS
) -> tuple[int, socket.socket]:
    """Runs `child_main` in a child process whose connect() calls are intercepted. Returns its pid and a socket.

    The parent receives the following on that socket:

    - The seccomp file descriptor, from which it can read the intercepted calls.
    - An error message, if the child fails.
    - EOF, once `child_main` calls exec or returns.

    The child gets a new session. The calling process must have a single thread.
    """
    parent_socket, child_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    parent_pid = os.getpid()
    child_pid = os.fork()
    if child_pid:
        child_socket.close()
        return child_pid, parent_socket
    exit_status = EXIT_NOT_STARTED
    try:
        die_with_parent(parent_pid)
        os.setsid()
        listener_fd = intercept_syscalls(syscalls)
        socket.send_fds(child_socket, [b"listener"], [listener_fd])
        os.close(listener_fd)
        child_main()
        exit_status = 0
    except (OSError, ValueError) as error:
        child_socket.send(format_os_error(error).encode())
    except BaseException:  # noqa: BLE001 - The child must never return to the parent's code.
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        os._exit(exit_status)


def exec_program(
    command: list[bytes],
    environment: Mapping[bytes, bytes],
    folder: bytes,
    stdio_fds: Sequence[int],
    open_file_limits: tuple[int, int],
) -> None:
    """Replaces this process with a program. Raises `OSError` if the program cannot be executed."""
    for target_fd, source_fd in enumerate(stdio_fds):
        os.dup2(source_fd, target_fd)
    os.chdir(folder)
    resource.setrlimit(resource.RLIMIT_NOFILE, open_file_limits)
    restore_default_signal_handlers()
    try:
        os.execvpe(command[0], command, environment)  # noqa: S606 - The command must not go through a shell.
    except OSError as error:
        # Leave the file name out of the error, because the message that the user sees already names the program.
        raise OSError(error.errno, error.strerror) from error


def await_child_and_kill_orphans(child_pid: int) -> int:
    """Waits for a child process to exit, and then kills all remaining descendants. Returns the child's exit status."""
    exited_pid, wait_status = os.wait()
    while exited_pid != child_pid:
        exited_pid, wait_status = os.wait()
    kill_remaining_children()
    return os.waitstatus_to_exitcode(wait_status)
