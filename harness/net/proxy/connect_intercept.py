"""connect() of programs, reported by the kernel before it happens, so that its port can be changed.

The kernel then runs the call itself, with the changed port, so blocking and non-blocking sockets, time limits and signals behave as
ever. The change stays in the program's memory: whoever connects with the same memory again must be understood (`listeners.py`).

What is not seen: datagrams, and TCP Fast Open by sendto(). Not here: how calls are reported (`harness/process/seccomp.py`), and where connections
lead (`listeners.py`).
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct

import msgspec

from splitbrain.harness.process.seccomp import ALWAYS, SeccompListener, SystemCall

CONNECTS = {"connect": ALWAYS}
IPV4_IN_IPV6 = bytes(10) + b"\xff\xff"
INTERNET_LENGTHS = (16, 28, 128)  # of a socket's address: IPv4, IPv6, room for any


class Connect(msgspec.Struct, frozen=True):
    """A call that waits for an answer."""

    call: SystemCall
    address: str  # IPv4, "" for anything but TCP over IPv4
    port: int


class ConnectReports(SeccompListener):
    """The connections of one program and of all that it has started."""

    def next_connect(self) -> Connect | None:
        """The next call that waits; None if there is none now.

        Raises `EOFError` if there will never be one again, `PermissionError` if the program's memory may not be changed.
        """
        call = self.next()
        if call is None:
            return None
        file, place, length, *_ = call.arguments
        other = Connect(call, "", 0)
        try:
            with self.memory(call, os.O_RDWR) as memory:
                address, port = _ipv4_of(os.pread(memory, min(length, INTERNET_LENGTHS[1]), place))
            if not address or b"TCP" not in os.getxattr(f"/proc/{call.thread}/fd/{file}", "system.sockprotoname"):
                return other
        except PermissionError:
            if length not in INTERNET_LENGTHS:
                return other
            self.refuse(call, errno.EACCES)
            raise
        except OSError:  # no such memory or socket, or the program has ended: the kernel finds the words for it
            return other
        return Connect(call, address, port)

    def let(self, connect: Connect, port: int = 0) -> None:
        """Lets the kernel connect, to another port of the address if one is given."""
        if port:
            _, place, *_ = connect.call.arguments
            with contextlib.suppress(ProcessLookupError), self.memory(connect.call, os.O_RDWR) as memory:
                os.pwrite(memory, port.to_bytes(2, "big"), place + 2)
        self.go_on(connect.call)


def _ipv4_of(found: bytes) -> tuple[str, int]:
    """Address and port in a socket's address; "" for other kinds of it."""
    family = int.from_bytes(found[:2], "little" if struct.pack("=H", 1)[0] else "big") if len(found) >= 16 else 0
    port = int.from_bytes(found[2:4], "big")
    if family == socket.AF_INET:
        return socket.inet_ntoa(found[4:8]), port
    if family == socket.AF_INET6 and found[8:20] == IPV4_IN_IPV6:  # Java dials like this
        return socket.inet_ntoa(found[20:24]), port
    return "", 0
