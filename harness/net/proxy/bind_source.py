"""Runs a module whose connections to a run's containers come from one of this machine's addresses, whatever makes them.

`python -m splitbrain.harness.net.proxy.bind_source ADDRESS NETWORK MODULE`: the module runs in a child of this process. The kernel reports
each connect() of the child, and of all that it starts, before it happens; then this process binds the socket. So clients that call a
library in C, or start a program, are cut off with their home as others are. Needs no rights.
"""

from __future__ import annotations

import ctypes
import ipaddress
import os
import re
import runpy
import select
import socket
import sys
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.net.proxy.connect_intercept import Connect, ConnectReports
from splitbrain.harness.net.proxy.launcher import start_reported

PIDFD_GETFD = 438  # the number of the system call, on every kind of processor
BIND_ADDRESS_NO_PORT = 24  # the kernel chooses a port when it knows the target: there are enough for each
WORDS_BYTES = 4096

_libc = ctypes.CDLL(None, use_errno=True)


def socket_of(connect: Connect) -> socket.socket:
    """The socket that a reported call is about. Raises `OSError`."""
    group = re.search(
        r"^Tgid:\s*(\d+)", Path(f"/proc/{connect.call.thread}/status").read_text(encoding="utf-8"), re.MULTILINE
    )
    assert group is not None, "the kernel names the process of each thread"
    process = os.pidfd_open(int(group[1]))
    try:
        number = _libc.syscall(*map(ctypes.c_long, (PIDFD_GETFD, process, connect.call.arguments[0], 0)))
    finally:
        os.close(process)
    if number < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return socket.socket(fileno=number)


def bind(connect: Connect, address: str) -> None:
    """Gives the socket of a reported call its address, unless it has one. Raises `OSError`."""
    with socket_of(connect) as found:
        if found.getsockname()[1] == 0:
            found.setsockopt(socket.IPPROTO_IP, BIND_ADDRESS_NO_PORT, 1)
            found.bind((address if found.family == socket.AF_INET else f"::ffff:{address}", 0))


def main(address: str, network: str, module: str) -> int:
    """Runs the module; returns its exit status."""

    def run() -> None:
        try:
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        except SystemExit as end:
            sys.stdout.flush()
            os._exit(end.code if isinstance(end.code, int) else end.code is not None)

    child, channel = start_reported(run)
    words, files, _, _ = socket.recv_fds(channel, WORDS_BYTES, 1)
    if not files:
        print(f"the kernel does not report the connections of clients: {words.decode()}", file=sys.stderr)
        return 1
    for stream in (0, 1):
        os.close(stream)  # they are the child's: whoever is at their other end must hear of its end
    subnet = ipaddress.IPv4Network(network)
    reports = ConnectReports(files[0])
    with suppress(EOFError):
        while True:
            select.select([reports.file], [], [])
            if connect := reports.next_connect():
                if connect.address and ipaddress.IPv4Address(connect.address) in subnet:
                    with suppress(ProcessLookupError, FileNotFoundError):  # it has ended meanwhile
                        bind(connect, address)
                reports.let(connect)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
