"""Distinguishes programming errors in an adapter from the errors that a store or a network causes.

Adapters let every exception pass, and any exception means "outcome unknown". But a `TypeError` or a `KeyError` says
nothing about the store: if it keeps an operation from ever working, the store must not be blamed for that.

A single such error proves little, because a failing store can also cause one, for example with
an empty line from a connection that was closed. So a run stops only when the error persists.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import dis
from collections.abc import Hashable

PROGRAMMING_ERRORS = (
    AttributeError,
    ImportError,
    IndexError,
    KeyError,
    NameError,
    NotImplementedError,
    RecursionError,
    TypeError,
    ZeroDivisionError,
)
PERSISTENT_COUNT = 5
# An adapter method's error count is reset once the method succeeds more than this many times in a row.
MAX_SUCCESSES_BETWEEN = 10
PROGRAMMING_ERROR_ADVICE = (
    "Fix the adapter; if an error response of the store causes this, raise OSError for that response"
)


def is_programming_error(error: BaseException) -> bool:
    """Returns whether an exception is of a kind that bugs cause, as opposed to timeouts and error responses."""
    if isinstance(error, OSError):
        return False
    if isinstance(error, ValueError):
        # A ValueError from a built-in, such as `int("")`, is a bug in the adapter. An explicit `raise ValueError(...)`
        # is not: adapters use it to pass on the store's errors.
        return not _comes_from_raise_statement(error)
    return isinstance(error, PROGRAMMING_ERRORS)


def _comes_from_raise_statement(error: BaseException) -> bool:
    traceback = error.__traceback__
    if traceback is None:
        return False
    while traceback.tb_next is not None:
        traceback = traceback.tb_next
    return traceback.tb_frame.f_code.co_code[traceback.tb_lasti] == dis.opmap["RAISE_VARARGS"]


class PersistentErrorDetector:
    """Detects that an adapter method keeps raising programming errors, as opposed to raising one now and then."""

    def __init__(self, duration_ns: int) -> None:
        """Creates a detector that reports a method after `PERSISTENT_COUNT` errors spread over `duration_ns`."""
        self._duration_ns = duration_ns
        self._first_ns_and_error_count: dict[Hashable, tuple[int, int]] = {}
        # This dict counts each call's successes since its last error. Calls that have never succeeded are absent.
        self._successes_since_error: dict[Hashable, int] = {}

    def record_success(self, call: Hashable) -> None:
        self._successes_since_error[call] = self._successes_since_error.get(call, 0) + 1
        if self._successes_since_error[call] > MAX_SUCCESSES_BETWEEN:
            self._first_ns_and_error_count.pop(call, None)

    def record_error(self, call: Hashable, now_ns: int, *, healthy: bool = False) -> bool:
        """Records a programming error in an adapter call. Returns True if that call has now failed often and for long.

        If the call has succeeded before, errors during faults (`healthy` is False) are ignored. A malformed response
        from the store is then the more likely cause.
        """
        if call in self._successes_since_error:
            if not healthy:
                return False
            self._successes_since_error[call] = 0
        first_ns, count = self._first_ns_and_error_count.get(call, (now_ns, 0))
        self._first_ns_and_error_count[call] = first_ns, count + 1
        return count + 1 >= PERSISTENT_COUNT and now_ns - first_ns >= self._duration_ns
