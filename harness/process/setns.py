"""Creates network namespaces and runs code inside them; see setns(2) and unshare(2)."""

from __future__ import annotations

import ctypes
import os
import socket
import threading
from collections.abc import Callable
from typing import TypeVar

from splitbrain.harness.util.errors import HostError

CURRENT_NETNS = ""
"""Pass this value in place of a network namespace's path to stay in the namespace of this process."""

CLONE_NEWNET = 0x40000000

Result = TypeVar("Result")

_libc = ctypes.CDLL(None, use_errno=True)


def check_libc_result(result: int) -> None:
    """Raises `OSError` if a function of the C library has returned a value other than 0."""
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def enter_netns(netns_path: str) -> None:
    """Moves the calling thread to a network namespace. Raises `OSError` if the kernel refuses."""
    netns_fd = os.open(netns_path, os.O_RDONLY)
    try:
        check_libc_result(_libc.setns(netns_fd, CLONE_NEWNET))
    finally:
        os.close(netns_fd)


def call_in_netns(netns_path: str, function: Callable[[], Result]) -> Result:
    """Calls a function in a network namespace. Raises `OSError` if the namespace cannot be entered.

    A temporary thread enters the namespace, so all other threads stay where they are. Sockets and processes that the
    function creates remain in the namespace.
    """
    if netns_path == CURRENT_NETNS:
        return function()

    def enter_netns_and_call() -> Result:
        enter_netns(netns_path)
        return function()

    return _call_in_temporary_thread(enter_netns_and_call)


def create_netns() -> int:
    """Creates a network namespace, and returns a file descriptor that keeps it alive.

    Raises `OSError` if the kernel refuses.
    """

    def unshare_and_open_netns() -> int:
        check_libc_result(_libc.unshare(CLONE_NEWNET))
        return os.open("/proc/thread-self/ns/net", os.O_RDONLY)

    return _call_in_temporary_thread(unshare_and_open_netns)


def _call_in_temporary_thread(function: Callable[[], Result]) -> Result:
    results: list[Result] = []
    errors: list[BaseException] = []

    def store_result_or_error() -> None:
        try:
            results.append(function())
        except BaseException as error:  # noqa: BLE001 - The calling thread raises the error again.
            errors.append(error)

    thread = threading.Thread(target=store_result_or_error, name="in-namespace")
    thread.start()
    thread.join()
    if errors:
        raise errors.pop()
    return results[0]


def create_socket_in_netns(netns_path: str, socket_type: socket.SocketKind) -> socket.socket:
    """Creates an IPv4 socket in a network namespace. Raises `HostError` if the namespace cannot be entered."""
    try:
        return call_in_netns(netns_path, lambda: socket.socket(socket.AF_INET, socket_type))
    except OSError as error:
        raise HostError(f"the network namespace {netns_path} cannot be entered: {error.strerror}") from error
