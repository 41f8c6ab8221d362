"""Validates the micro-operations of a transaction, and checks that its completion matches its invocation.

The public functions return an error message, or an empty string if there is no error.
"""

from __future__ import annotations

from typing import Any

from ..history import freeze
from ..value_interning import truncate_text
from .base import format_frozen_value

READS = frozenset({"r", ":r", "read", ":read"})
WRITES = frozenset({"w", ":w", "write", ":write"})
APPENDS = frozenset({"append", ":append"})


def find_transaction_format_error(
    transaction: Any, functions: frozenset[str], function_names: str, subject: str = "a transaction"
) -> str:
    """Returns an error message unless `transaction` is a list of `[function, key, value]` triples.

    Each function must be in `functions`. Returns "" if there is no error. `function_names` and `subject` only affect
    the wording of the error message.
    """
    if not isinstance(transaction, list | tuple):
        return f"{subject} must be a list of micro-operations, this is {transaction!r}"
    for mop in transaction:
        is_triple = isinstance(mop, list | tuple) and len(mop) == 3 and isinstance(mop[0], str)
        if not is_triple or mop[0] not in functions:
            return f"a micro-operation must be [{function_names}, key, value], this is {mop!r}"
    return ""


def find_request_response_mismatch(request: Any, response: Any) -> str:
    """Checks that a transaction's response lists the same micro-operations and written values as its request.

    The comparison is skipped unless both are lists. The request may simply not have been recorded, and a malformed
    transaction is reported by other checks.
    """
    if not isinstance(request, list | tuple) or not isinstance(response, list | tuple):
        return ""
    if len(request) == len(response) and all(map(_is_same_micro_operation, request, response)):
        return ""
    return (
        f"requested {_format_briefly(request)}, but returned {_format_briefly(response)}: "
        "the result of a transaction must have the requested micro-operations, in their order, "
        "with the values written"
    )


def _is_same_micro_operation(requested: Any, completed: Any) -> bool:
    if requested == completed:  # The cheapest test comes first, because it runs for millions of micro-operations.
        return True
    if not isinstance(requested, list | tuple) or not isinstance(completed, list | tuple):
        return True
    length = 3
    if completed and isinstance(completed[0], str) and completed[0] in READS:
        # A read's value is only filled in by the response, so compare just the first two items: the function and the
        # key.
        length = 2
    if tuple(requested[:length]) == tuple(completed[:length]):
        return True
    return freeze(requested[:length]) == freeze(completed[:length])


def _format_briefly(value: Any) -> str:
    return truncate_text(format_frozen_value(freeze(value)))
