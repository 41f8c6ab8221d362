"""Lets user-defined operations take and return numbers, lists and dicts. Built-in operations use strings instead.

This module runs in the adapter's environment, so it uses only the standard library and msgspec.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable, Mapping
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any

import msgspec

from splitbrain.harness.adapters.clients.results import format_value, stringify_bytes_and_big_ints
from splitbrain.harness.cluster import OperationRequest

# These built-in operations have several arguments. For example, `cas` has an old and a new value. `threads.py`
# has special code to pass those arguments as strings, so this module normally leaves them alone.
BUILTIN_OPERATIONS_WITH_SEVERAL_ARGUMENTS = frozenset({"cas", "cas-pair", "transfer", "transact"})
SIGNATURE_CACHE_SIZE = 256


def bind_arguments_to_adapter_method(
    method: Callable[..., Any], connection: Any, request: OperationRequest
) -> Callable[[], Any] | None:
    """Prepares a call of an adapter method, with the operation's list or dict unpacked into separate arguments.

    For example, the value {"amount": 5} gives `method(connection, key, amount=5)`. Returns a function that makes this
    call. Returns None if the method expects its arguments as strings instead.
    """
    value = request.value
    # Decide whether to unpack `value` into separate arguments. A request with `passes_values` is always unpacked; it
    # comes from a workload with user-defined invariants. For other requests, a method that accepts a single value gets
    # the whole value as one string.
    if not request.passes_values:
        if request.f in BUILTIN_OPERATIONS_WITH_SEVERAL_ARGUMENTS or not isinstance(value, list | dict):
            return None
        if _accepts_single_argument(method):
            return None
    if not isinstance(value, dict):
        return partial(method, connection, request.key, *(value or ()))
    if _accepts_only_positions(method):
        return partial(method, connection, request.key, *value.values())
    return partial(method, connection, request.key, **value)


@lru_cache(SIGNATURE_CACHE_SIZE)
def _accepts_single_argument(method: Callable[..., Any]) -> bool:
    try:
        inspect.signature(method).bind("client", "key", "value")
    except TypeError:
        return False
    return True


@lru_cache(SIGNATURE_CACHE_SIZE)
def _accepts_only_positions(method: Callable[..., Any]) -> bool:
    kinds = {parameter.kind for parameter in inspect.signature(method).parameters.values()}
    return inspect.Parameter.VAR_POSITIONAL in kinds and inspect.Parameter.VAR_KEYWORD not in kinds


def convert_result_to_json(result: Any) -> Any:
    """Converts the return value of an adapter method to JSON-compatible data for the history.

    Raises `TypeError` if that is impossible. The message starts with "returned ...", so that the caller can put the
    method's name in front.
    """
    if isinstance(result, Mapping):
        return {str(stringify_bytes_and_big_ints(key)): convert_result_to_json(value) for key, value in result.items()}
    if isinstance(result, set | frozenset):
        return sorted(map(convert_result_to_json, result), key=repr)
    if isinstance(result, list | tuple):
        return [convert_result_to_json(element) for element in result]
    if isinstance(result, float | Decimal):
        return _convert_fraction(result)
    if result is None or type(result) in {bool, int, str, bytes}:
        return stringify_bytes_and_big_ints(result)
    try:
        # msgspec converts dataclasses, enums, dates and UUIDs to plain values.
        converted = msgspec.to_builtins(result, builtin_types=(bytes, Decimal))
    except TypeError:
        raise TypeError(
            f"returned {format_value(result)}; it must return None, numbers, strings, or lists and dicts of them"
        ) from None
    return convert_result_to_json(converted)


def _convert_fraction(number: float | Decimal) -> Any:
    """Converts a float or a `Decimal`, such as the result of SQL's SUM, to a value that JSON can represent."""
    if not math.isfinite(number):
        return str(number)  # JSON would turn NaN and infinity into null.
    if isinstance(number, Decimal) and number == int(number):
        return stringify_bytes_and_big_ints(int(number))
    return float(number)
