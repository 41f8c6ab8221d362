"""Distinguishes programming errors in an adapter from the errors that a store or a network causes.

Adapters do not catch exceptions, and the harness records any exception as "outcome unknown". That would hide a bug in
the adapter: a typo that raises `NameError` in every read would look like a store that never responds. So a run is
stopped if an adapter keeps raising errors such as `NameError`, `TypeError` or `KeyError`.

A single such error does not stop the run, because a failing store can cause one too. For example, the adapter may fail
to parse the empty line that it reads from a closed connection.

The *own failures* of a client process stop the run at once, since its clients can no longer test the store: it has run
out of descriptors or threads, or the adapter has raised something that is no `Exception`, such as `SystemExit`.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import dis
import errno
import os
import socket
import threading
from collections.abc import Hashable, Iterator
from types import TracebackType

PROGRAMMING_ERRORS = (
    AttributeError,
    ImportError,
    IndexError,
    KeyError,
    MemoryError,
    NameError,
    NotImplementedError,
    RecursionError,
    TypeError,
    ZeroDivisionError,
)
SHORTAGE_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
MAX_CAUSES = 20
# An operation's error starts with this code if the adapter reported success although the store sent an HTTP error.
IGNORED_HTTP_ERROR = "ignored-http-error"
PERSISTENT_COUNT = 5
# An adapter method's error count is reset once the method succeeds more than this many times in a row.
MAX_SUCCESSES_BETWEEN = 10
PROGRAMMING_ERROR_ADVICE = (
    "Fix the adapter; if an error response of the store causes this, raise OSError for that response"
)


def is_programming_error(error: BaseException) -> bool:
    """Returns whether an exception suggests a bug in the adapter, rather than a timeout or an error response."""
    if isinstance(error, OSError):
        return False
    if isinstance(error, ValueError):
        # A ValueError from a built-in, such as `int("")`, suggests a bug in the adapter. An explicit `raise
        # ValueError(...)` does not, because adapters raise that on purpose to report an error response.
        return not _comes_from_raise_statement(error)
    return isinstance(error, PROGRAMMING_ERRORS)


def find_shortage(error: BaseException) -> BaseException | None:
    """Returns the evidence that this process has run out of something, if that may have caused the error.

    A store can report a shortage of its own in the same words, so no message counts, nor an error that code has raised.
    """
    for cause in _iter_causes(error):
        is_shortage = isinstance(cause, OSError) and cause.errno in SHORTAGE_ERRNOS
        if isinstance(cause, OSError) and cause.errno == errno.EADDRNOTAVAIL:  # also for ::1 without IPv6
            is_shortage = _are_ports_used_up()
        if isinstance(cause, RuntimeError) and (innermost := _find_innermost_entry(cause)):
            is_shortage = innermost.tb_frame.f_code is threading.Thread.start.__code__
        if is_shortage and cause.__traceback__ and not _comes_from_raise_statement(cause):
            return cause
    try:
        os.close(os.open("/", os.O_PATH))  # Native libraries have exceptions of their own.
    except OSError as shortage:
        return OSError(shortage.errno, shortage.strerror) if shortage.errno in SHORTAGE_ERRNOS else None
    return None


def _are_ports_used_up() -> bool:
    try:
        with socket.socket() as probe:
            probe.bind(("", 0))
    except OSError:
        return True
    return False


def _iter_causes(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(MAX_CAUSES):  # The chain can be a cycle.
        if error is None:
            return
        yield error
        error = error.__cause__ or error.__context__


def _find_innermost_entry(error: BaseException) -> TracebackType | None:
    entry = error.__traceback__
    while entry is not None and entry.tb_next is not None:
        entry = entry.tb_next
    return entry


def _comes_from_raise_statement(error: BaseException) -> bool:
    entry = _find_innermost_entry(error)
    return entry is not None and entry.tb_frame.f_code.co_code[entry.tb_lasti] == dis.opmap["RAISE_VARARGS"]


class PersistentErrorDetector:
    """Detects that an adapter method keeps raising programming errors, as opposed to raising one now and then."""

    def __init__(self, duration_ns: int) -> None:
        """Creates a detector that reports a method after `PERSISTENT_COUNT` errors spread over `duration_ns`."""
        self._duration_ns = duration_ns
        self._first_ns_and_error_count: dict[Hashable, tuple[int, int]] = {}
        # For each adapter method, the number of times that it has succeeded since its last error. A method gets its
        # entry when it first succeeds.
        self._successes_since_error: dict[Hashable, int] = {}

    def record_success(self, call: Hashable) -> None:
        self._successes_since_error[call] = self._successes_since_error.get(call, 0) + 1
        if self._successes_since_error[call] > MAX_SUCCESSES_BETWEEN:
            self._first_ns_and_error_count.pop(call, None)

    def record_error(self, call: Hashable, now_ns: int, *, healthy: bool = False) -> bool:
        """Records that an adapter method raised an error such as `TypeError`. Returns True if the adapter has a bug.

        A bug is assumed after PERSISTENT_COUNT errors that span at least `duration_ns`.

        If the method has worked before, an injected fault is the more likely cause, so the error is ignored. Pass
        `healthy=True` if no fault can have caused the error. The error then always counts.
        """
        # Do not blame the adapter if this call has worked before and a fault may have caused the error. Most likely,
        # the fault made the store send a malformed response.
        if call in self._successes_since_error:
            if not healthy:
                return False
            self._successes_since_error[call] = 0
        first_ns, count = self._first_ns_and_error_count.get(call, (now_ns, 0))
        self._first_ns_and_error_count[call] = first_ns, count + 1
        return count + 1 >= PERSISTENT_COUNT and now_ns - first_ns >= self._duration_ns
