"""Validates and normalizes the return values of an adapter's operations.

An invalid return value is a bug in the adapter, and says nothing about the store. This module runs in the adapter's
environment, so it uses only the standard library.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from types import AsyncGeneratorType, GeneratorType
from typing import Any, NamedTuple

# These account names and the opening balance must match the bank workload in `workloads/bank.py`.
ACCOUNTS = tuple(f"account-{number}" for number in range(5))
OPENING_BALANCE = 100
# A client acknowledges each queue message that it receives. If the store does not confirm that acknowledgement, the
# history records {"unacknowledged": message}. Keep this string equal to UNACKNOWLEDGED in
# `checker/models/work_queues.py`.
UNACKNOWLEDGED = "unacknowledged"
MAX_FORMATTED_LENGTH = 80

INTEGER = re.compile(r"-?\d{1,19}")
# This pattern matches an integer in the exact form that the harness writes. Numbers are stored as text, and only text
# in this form is converted back to an integer. Python's `int` would also accept "007" or "1_0", which could hide
# corrupted data.
CANONICAL_INTEGER = re.compile(r"-?[1-9][0-9]{0,17}|0")
CANONICAL_INTEGER_LIST = re.compile(f"(?:(?:{CANONICAL_INTEGER.pattern}),)*")


class ResultRule(NamedTuple):
    """A test for the return value of an adapter method, and the advice to print if a value fails that test."""

    is_valid: Callable[[Any], bool]
    advice: str


def _is_scalar(value: Any) -> bool:
    return isinstance(value, str | bytes | int) and not isinstance(value, bool)


def _is_scalar_or_none(value: Any) -> bool:
    return value is None or _is_scalar(value)


def _is_bool(value: Any) -> bool:
    return isinstance(value, bool)


def _is_int64(value: Any) -> bool:
    """Returns whether a value is a 64-bit integer, given as an `int` or as text.

    All 64 bits are needed, because a store may use a timestamp in nanoseconds as a fencing token.
    """
    if not _is_scalar(value):
        return False
    text = _decode_to_str(value).strip()
    return INTEGER.fullmatch(text) is not None and abs(int(text)) < 1 << 63


def _are_strings(values: Collection[Any]) -> bool:
    """Returns whether all elements are strings. This is faster than a Python loop over the elements."""
    return set(map(type, values)) <= {str}


def _are_canonical_integer_strings(values: Collection[Any]) -> bool:
    if not _are_strings(values):
        return False
    text = ",".join([*values, ""])
    return text.count(",") == len(values) and CANONICAL_INTEGER_LIST.fullmatch(text) is not None


def _is_list_of_scalars_or_none(value: Any) -> bool:
    if value is None:
        return True
    return isinstance(value, list | tuple) and (_are_strings(value) or all(map(_is_scalar, value)))


def _is_collection_of_scalars_or_none(value: Any) -> bool:
    if isinstance(value, set | frozenset):
        return _is_list_of_scalars_or_none(list(value))
    return _is_list_of_scalars_or_none(value)


def _is_dict_of_account_balances(value: Any) -> bool:
    if not isinstance(value, Mapping) or not all(map(_is_scalar, value)):
        return False
    return set(map(_decode_to_str, value)) == set(ACCOUNTS) and all(map(_is_int64, value.values()))


def _is_element_with_acknowledger_or_none(value: Any) -> bool:
    if value is None:
        return True
    return isinstance(value, list | tuple) and len(value) == 2 and _is_scalar(value[0]) and callable(value[1])


def _is_list_of_transaction_steps(value: Any) -> bool:
    return isinstance(value, list | tuple) and all(isinstance(step, list | tuple) and len(step) == 3 for step in value)


def _decode_to_str(value: Any) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)


SINGLE_VALUE_RULE = ResultRule(_is_scalar_or_none, "it must return one value, a str, or None where there is nothing")
SET_RULE = ResultRule(_is_collection_of_scalars_or_none, "it must return a list or a set of str")
CAS_RULE = ResultRule(_is_bool, "it must return True if it took place, and False if another value was there")
SET_UPDATE_RULE = ResultRule(_is_bool, "it must return whether that changed the set")
UPDATE_RULE = ResultRule(
    lambda value: value is not False,
    "it must raise NotDone if it certainly did not happen, and any other exception if the outcome is unknown",
)
UPDATES_WITHOUT_RESULT = (
    *("write", "append", "add", "broadcast", "increase", "enqueue", "push", "transfer"),
    *("acquire", "release", "acquire-again", "release-again", "release-fenced"),
)
RESULT_RULES = {
    "read": SINGLE_VALUE_RULE,
    "dequeue": SINGLE_VALUE_RULE,
    "pop": SINGLE_VALUE_RULE,
    "elements": ResultRule(_is_list_of_scalars_or_none, "it must return a list of str"),
    "members": SET_RULE,
    "messages": SET_RULE,
    "cas": CAS_RULE,
    "cas-pair": CAS_RULE,
    "insert": SET_UPDATE_RULE,
    "remove": SET_UPDATE_RULE,
    "contains": ResultRule(_is_bool, "it must return whether the element is there"),
    "total": ResultRule(_is_int64, "it must return a whole number of 64 bits, 0 where nothing was counted"),
    "generate": ResultRule(_is_scalar, "it must return an identifier, a str"),
    "transact": ResultRule(_is_list_of_transaction_steps, "it must return the steps, each as [what, key, value]"),
    "receive": ResultRule(
        _is_element_with_acknowledger_or_none,
        "it must return an element and a function that acknowledges it, or None if there is nothing",
    ),
    "acquire-fenced": ResultRule(
        _is_int64, "it must return the token, a whole number of 64 bits that is greater than all before"
    ),
    "balances": ResultRule(
        _is_dict_of_account_balances, f"it must return a dict with a whole number for each of {', '.join(ACCOUNTS)}"
    ),
    **dict.fromkeys(UPDATES_WITHOUT_RESULT, UPDATE_RULE),
}


def explain_invalid_return_value(operation_name: str, result: Any, request_value: Any) -> str | None:
    """Returns what is wrong with the return value of the operation `operation_name`, or None if the value is valid."""
    if isinstance(result, (GeneratorType, AsyncGeneratorType)):
        return "returned a generator: it must return its result, not yield it"
    rule = RESULT_RULES.get(operation_name)
    if rule is not None and not rule.is_valid(result):
        return f"returned {format_value(result)}; {rule.advice}"
    if operation_name == "transact":
        returned_steps = [[_decode_to_str(kind), _decode_to_str(key)] for kind, key, _ in result]
        if returned_steps != [step[:2] for step in request_value]:
            return f"returned {format_value(result)}, but was asked for the steps {format_value(request_value)}"
    return None


def convert_result_to_history_format(operation_name: str, result: Any, request_value: Any) -> Any:
    """Converts a valid return value of the operation `operation_name` to the form that the history uses."""
    match operation_name:
        case "generate":  # Do not convert a generated id to an integer: the ids "7" and 7 are different.
            return stringify_bytes_and_big_ints(result)
        case "total" | "acquire-fenced":
            return int(_decode_to_str(result))
        case "balances":
            return {_decode_to_str(account): int(_decode_to_str(balance)) for account, balance in result.items()}
        # A transaction's result lists all its steps. Only the values that were read come from the adapter's result.
        # Everything else is copied from the request, so that the adapter cannot alter it.
        case "transact":
            return [
                [kind, key, convert_numeric_strings_to_ints(returned_step[2]) if kind == "r" else value]
                for (kind, key, value), returned_step in zip(request_value, result, strict=True)
            ]
    return convert_numeric_strings_to_ints(result)


def convert_numeric_strings_to_ints(value: Any) -> Any:
    """Converts numeric strings such as "5" back to integers, including those inside lists and sets."""
    if isinstance(value, list | tuple | set | frozenset):
        if _are_canonical_integer_strings(value):
            return list(map(int, value))
        return [convert_numeric_strings_to_ints(element) for element in value]
    text = stringify_bytes_and_big_ints(value)
    if isinstance(text, str) and CANONICAL_INTEGER.fullmatch(text.strip()):
        return int(text)
    return text


def stringify_bytes_and_big_ints(value: Any) -> Any:
    """Converts bytes, and integers that need more than 64 bits, to strings so that they can be serialized."""
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if isinstance(value, str):
        return value.encode(errors="replace").decode()  # A lone surrogate cannot be encoded, so it is replaced.
    if isinstance(value, int) and abs(value) >= 1 << 63:
        return str(value)
    return value


def format_value(value: Any) -> str:
    """Returns a value's repr for an error message, shortened if it is long."""
    text = repr(value)
    if len(text) <= MAX_FORMATTED_LENGTH:
        return text
    return f"{text[: MAX_FORMATTED_LENGTH - 3]}..."
