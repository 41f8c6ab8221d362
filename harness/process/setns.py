"""Ways into the network namespaces of others. Not here: probes (`probes.py`)."""

from __future__ import annotations

import ctypes
import os
import socket
import threading
from collections.abc import Callable
from typing import TypeVar

from splitbrain.harness.util.errors import HostError

HERE = ""
"""The path that stands for the network namespace of this process itself."""

NEW_NETWORK = 0x40000000  # CLONE_NEWNET

_libc = ctypes.CDLL(None, use_errno=True)
Result = TypeVar("Result")


def checked(code: int) -> None:
    """Raises `OSError` if a function of the C library failed."""
    if code:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def enter_network(namespace: str) -> None:
    """Moves this thread to a network namespace, given by its path. Raises `OSError`."""
    handle = os.open(namespace, os.O_RDONLY)
    try:
        checked(_libc.setns(handle, NEW_NETWORK))
    finally:
        os.close(handle)


def within(namespace: str, act: Callable[[], Result]) -> Result:
    """What `act` returns in a network namespace, given by its path. Raises what `act` raises, and `OSError` if there is no way in.

    A thread of its own moves there and ends; all other threads stay where they are. A socket remains where it was made, and
    a process where it was started.
    """

    def inside() -> Result:
        enter_network(namespace)
        return act()

    return _apart(inside) if namespace else act()


def new_network() -> int:
    """A file descriptor of a new network namespace, which lasts as long as that. Raises `OSError`."""

    def inside() -> int:
        checked(_libc.unshare(NEW_NETWORK))
        return os.open("/proc/thread-self/ns/net", os.O_RDONLY)

    return _apart(inside)


def _apart(act: Callable[[], Result]) -> Result:
    """Acts in a thread of its own."""
    results: list[Result] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(act())
        except BaseException as error:  # noqa: BLE001 - raised again in the calling thread
            errors.append(error)

    thread = threading.Thread(target=run, name="in-namespace")
    thread.start()
    thread.join()
    if errors:
        raise errors.pop()
    return results[0]


def socket_in(namespace: str, kind: socket.SocketKind) -> socket.socket:
    """A socket in a network namespace. Raises `HostError` where that is gone, or this user may not enter."""
    try:
        return within(namespace, lambda: socket.socket(socket.AF_INET, kind))
    except OSError as error:
        raise HostError(f"the network namespace {namespace} cannot be entered: {error.strerror}") from error
