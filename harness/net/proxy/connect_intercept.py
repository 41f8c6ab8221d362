"""Redirects a program's TCP connections to the proxy, by intercepting its connect() calls with seccomp.

While a call is suspended, this module replaces the target port in the program's memory with a port of the proxy. The
kernel then executes the call, so non-blocking sockets, timeouts and signals behave as usual.

The original port is not restored afterwards. If the program reuses the same address struct, its next connect()
therefore names the proxy's port. `relays.py` recognizes that port, and looks up the real one.

Two kinds of traffic are not redirected: UDP, and TCP connections that are opened with sendto(2) (TCP Fast Open).
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import socket
import sys
from pathlib import Path

import msgspec

from splitbrain.harness.process.pidfd import copy_descriptor, open_pidfd
from splitbrain.harness.process.seccomp import InterceptedSyscalls, SeccompListener, SystemCall

CONNECT_SYSCALLS: InterceptedSyscalls = {"connect": None}
CONNECT_AND_BIND_SYSCALLS: InterceptedSyscalls = {"connect": None, "bind": None}

# A socket option from linux/in.h that keeps local ports from running out. Normally, binding a socket to a source
# address reserves a port for that socket alone. With this option, connect() picks the port later, and can use the same
# port for different targets.
IP_BIND_ADDRESS_NO_PORT = 24

SOCKADDR_IN_BYTES = 16
SOCKADDR_IN6_BYTES = 28
SOCKADDR_STORAGE_BYTES = 128
SA_FAMILY_FIELD = slice(0, 2)
SIN_PORT_FIELD = slice(2, 4)
SIN_ADDR_FIELD = slice(4, 8)
SIN6_ADDR_FIELD = slice(8, 24)
IPV4_MAPPED_PREFIX = bytes(10) + b"\xff\xff"


class ConnectCall(msgspec.Struct, frozen=True):
    """Describes an intercepted connect() for TCP, or bind() for TCP or UDP. Other calls have no address."""

    call: SystemCall
    address: str | None = None
    port: int = 0
    ipv6_address: str | None = None
    """Takes the place of `address` for IPv6."""
    has_ipv6_socket: bool = False
    is_udp: bool = False


class ConnectListener(SeccompListener):
    """Receives the connect() calls of one program and its descendants."""

    def receive_connect(self) -> ConnectCall | None:
        """Returns the next intercepted connect() call, or None if none is pending.

        Raises `EOFError` if all processes have exited. Raises `PermissionError` if the memory of the calling program is
        not writable, because redirecting a call means overwriting its target port there.
        """
        call = self.receive_call()
        if call is None:
            return None
        fd, sockaddr_pointer, sockaddr_bytes, *_ = call.arguments
        try:
            with self.open_caller_memory(call, os.O_RDWR) as memory_fd:
                sockaddr = os.pread(memory_fd, min(sockaddr_bytes, SOCKADDR_IN6_BYTES), sockaddr_pointer)
            address = _parse_address(sockaddr)
            if address is None:
                return ConnectCall(call)
            protocol = os.getxattr(f"/proc/{call.thread_id}/fd/{fd}", "system.sockprotoname")
            is_udp = b"UDP" in protocol and call.name == "bind"
            if b"TCP" not in protocol and not is_udp:
                return ConnectCall(call)
        except PermissionError:
            # We may not access the calling process's memory, so this connect() cannot be redirected to the proxy. That
            # is a problem only for IP connections. So let the call proceed if the size of its struct sockaddr shows
            # that the target is not an IP address. Otherwise, make it fail.
            if sockaddr_bytes not in {SOCKADDR_IN_BYTES, SOCKADDR_IN6_BYTES, SOCKADDR_STORAGE_BYTES}:
                return ConnectCall(call)
            self.fail_call(call, errno.EACCES)
            raise
        except OSError:
            # The arguments of connect() are invalid, or the caller has exited. The kernel will fail the call.
            return ConnectCall(call)
        port = int.from_bytes(sockaddr[SIN_PORT_FIELD], "big")
        has_ipv6_socket = int.from_bytes(sockaddr[SA_FAMILY_FIELD], sys.byteorder) == socket.AF_INET6
        ipv4_address, ipv6_address = (None, address) if ":" in address else (address, None)
        return ConnectCall(call, ipv4_address, port, ipv6_address, has_ipv6_socket, is_udp)

    def finish_connect(self, connect: ConnectCall, error_number: int) -> None:
        """Makes a connect() return the result of one that was made in its place: an errno(3) value, or 0."""
        self._send_response(connect.call, -error_number, 0)

    def redirect(self, connect: ConnectCall, address: str, port: int) -> None:
        """Lets an intercepted call proceed, after changing its address and port in the calling process's memory."""
        _, sockaddr_pointer, *_ = connect.call.arguments
        if connect.has_ipv6_socket:
            field = SIN6_ADDR_FIELD
            packed = socket.inet_pton(socket.AF_INET6, address if ":" in address else f"::ffff:{address}")
        else:
            field, packed = SIN_ADDR_FIELD, socket.inet_aton(address)
        with contextlib.suppress(ProcessLookupError), self.open_caller_memory(connect.call, os.O_RDWR) as memory_fd:
            os.pwrite(memory_fd, packed, sockaddr_pointer + field.start)
            os.pwrite(memory_fd, port.to_bytes(2, "big"), sockaddr_pointer + SIN_PORT_FIELD.start)
        self.continue_call(connect.call)


def duplicate_intercepted_socket(connect: ConnectCall) -> socket.socket:
    """Returns a duplicate of the socket that another process has passed to its call.

    Raises `OSError` if the kernel refuses.
    """
    thread_status = Path(f"/proc/{connect.call.thread_id}/status").read_text(encoding="utf-8")
    pid_match = re.search(r"^Tgid:\s*(\d+)", thread_status, re.MULTILINE)
    assert pid_match is not None, "the status of every thread has a Tgid line"
    pidfd = open_pidfd(int(pid_match[1]))
    try:
        return socket.socket(fileno=copy_descriptor(pidfd, connect.call.arguments[0]))
    finally:
        os.close(pidfd)


def _parse_address(sockaddr: bytes) -> str | None:
    """Returns the IP address in a struct sockaddr, or None if it holds another kind of address."""
    if len(sockaddr) < SOCKADDR_IN_BYTES:
        return None
    family = int.from_bytes(sockaddr[SA_FAMILY_FIELD], sys.byteorder)
    if family == socket.AF_INET:
        return socket.inet_ntoa(sockaddr[SIN_ADDR_FIELD])
    if family != socket.AF_INET6 or len(sockaddr) < SIN6_ADDR_FIELD.stop:
        return None
    # The JVM connects to IPv4 hosts through IPv4-mapped IPv6 addresses.
    if sockaddr[SIN6_ADDR_FIELD].startswith(IPV4_MAPPED_PREFIX):
        return socket.inet_ntoa(sockaddr[SIN6_ADDR_FIELD].removeprefix(IPV4_MAPPED_PREFIX))
    return socket.inet_ntop(socket.AF_INET6, sockaddr[SIN6_ADDR_FIELD])
