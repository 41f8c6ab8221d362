"""Runs a Python module so that all its connections to a subnet come from a given source address.

    python -m splitbrain.harness.net.proxy.force_source_ip ADDRESS SUBNET MODULE

Partitions block traffic by IP address. So a client must connect from the right address to be on its node's side of a
partition.

The module runs in a child process. This process intercepts each connect() of the child and its descendants, and binds
the socket before the call proceeds. That works even if the client uses a C library or starts another program, and it
needs no privileges.
"""

from __future__ import annotations

import ctypes
import errno
import ipaddress
import os
import re
import runpy
import select
import socket
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

from splitbrain.harness.net.proxy.connect_intercept import IP_BIND_ADDRESS_NO_PORT, ConnectCall, ConnectListener
from splitbrain.harness.net.proxy.launch_proxied_program import MAX_STATUS_BYTES, fork_with_intercepted_connects

SYS_pidfd_getfd = 438  # This system call has the same number on all architectures.
STDIN_FILENO = 0
STDOUT_FILENO = 1

_libc = ctypes.CDLL(None, use_errno=True)


def duplicate_intercepted_socket(connect: ConnectCall) -> socket.socket:
    """Returns a duplicate of the socket that another process has passed to connect().

    Raises `OSError` if the kernel refuses.
    """
    thread_status = Path(f"/proc/{connect.call.thread_id}/status").read_text(encoding="utf-8")
    pid_match = re.search(r"^Tgid:\s*(\d+)", thread_status, re.MULTILINE)
    assert pid_match is not None, "the status of every thread has a Tgid line"
    pidfd = os.pidfd_open(int(pid_match[1]))
    try:
        fd = _libc.syscall(*map(ctypes.c_long, (SYS_pidfd_getfd, pidfd, connect.call.arguments[0], 0)))
    finally:
        os.close(pidfd)
    if fd < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return socket.socket(fileno=fd)


def bind_intercepted_socket(connect: ConnectCall, source_address: str) -> None:
    """Binds the socket of an intercepted connect() to an address, unless it is bound already.

    Raises `OSError` if the socket cannot be bound.
    """
    with duplicate_intercepted_socket(connect) as caller_socket:
        if caller_socket.getsockname()[1] != 0:
            return
        if caller_socket.family != socket.AF_INET:
            source_address = f"::ffff:{source_address}"
        caller_socket.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        caller_socket.bind((source_address, 0))


def _run_module_as_main(module: str) -> None:
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    except SystemExit as exit_request:
        sys.stdout.flush()
        if isinstance(exit_request.code, int):
            os._exit(exit_request.code)
        os._exit(0 if exit_request.code is None else 1)


def _bind_sockets_until_exit(listener: ConnectListener, source_address: str, subnet: ipaddress.IPv4Network) -> None:
    """Makes every intercepted connection to `subnet` come from `source_address`, until all child processes exit."""
    with suppress(EOFError):
        while True:
            select.select([listener.fd], [], [])
            try:
                _bind_next_socket(listener, source_address, subnet)
            except PermissionError as error:
                print(f"a client's connection was refused, since its process cannot be read: {error}", file=sys.stderr)


def _bind_next_socket(listener: ConnectListener, source_address: str, subnet: ipaddress.IPv4Network) -> None:
    """Handles one intercepted connect(): if its target is in `subnet`, binds the socket to `source_address` first.

    If the caller's memory cannot be read, makes the connect() fail and raises `PermissionError`.
    """
    connect = listener.receive_connect()
    if connect is None:
        return
    if connect.address is not None and ipaddress.IPv4Address(connect.address) in subnet:
        try:
            bind_intercepted_socket(connect, source_address)
        except OSError as error:
            # The socket could not be given its source address, most likely because the client was killed or has closed
            # it. Make the connect() fail too. Partitions block traffic by IP address, so a connection from any other
            # address would get past them.
            listener.fail_call(connect.call, error.errno or errno.EINVAL)
            return
    listener.continue_call(connect.call)


def main(source_address: str, subnet: str, module: str) -> int:
    """Runs `module` with its connections to `subnet` coming from `source_address`. Returns its exit status."""
    child_pid, status_socket = fork_with_intercepted_connects(partial(_run_module_as_main, module))
    error_message, listener_fds, _, _ = socket.recv_fds(status_socket, MAX_STATUS_BYTES, 1)
    if not listener_fds:
        print(f"the connections of clients cannot be intercepted: {error_message.decode()}", file=sys.stderr)
        return 1
    # The parent closes its copies of these pipes, so that the harness reads EOF as soon as the child exits.
    os.close(STDIN_FILENO)
    os.close(STDOUT_FILENO)
    _bind_sockets_until_exit(ConnectListener(listener_fds[0]), source_address, ipaddress.IPv4Network(subnet))
    return os.waitstatus_to_exitcode(os.waitpid(child_pid, 0)[1])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
