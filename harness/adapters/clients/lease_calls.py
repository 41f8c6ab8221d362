"""Turns the operations of `lease` and `expiry` into the arguments of the adapter's methods, and validates the results.

This module runs in the adapter's environment, so it uses only the standard library and msgspec.
"""

from __future__ import annotations

import math
from typing import Any

from splitbrain.harness.adapters.clients.ordered_calls import ReplyError
from splitbrain.harness.adapters.clients.results import (
    SET_RULE,
    SINGLE_VALUE_RULE,
    UPDATE_RULE,
    ResultRule,
    format_value,
    stringify_bytes_and_big_ints,
)
from splitbrain.harness.cluster import OperationRequest


def _is_duration(value: Any) -> bool:
    return type(value) in {int, float} and 0 < value < math.inf


EXISTENCE_RULE = ResultRule(lambda value: isinstance(value, bool), "it must return whether the lease or key existed")
CONDITION_RULE = ResultRule(EXISTENCE_RULE.is_valid, "it must return whether it has written the key")
RESULT_RULES = {
    "lease-grant": ResultRule(_is_duration, "it must return the seconds that the store has granted"),
    "lease-renew": ResultRule(
        lambda value: value is None or _is_duration(value),
        "it must return the seconds that the store has granted, or None if the lease is gone",
    ),
    "lease-revoke": EXISTENCE_RULE,
    "lease-put": UPDATE_RULE,
    "lease-get": SINGLE_VALUE_RULE,
    "expiry-put": UPDATE_RULE,
    "expiry-renew": EXISTENCE_RULE,
    "expiry-get": SINGLE_VALUE_RULE,
    "expiry-increment": ResultRule(lambda value: type(value) is int, "it must return the sum, as an int"),
    **dict.fromkeys(("lease-put-if-absent", "expiry-put-if-absent", "expiry-put-if-exists"), CONDITION_RULE),
    **dict.fromkeys(("lease-key-exists", "expiry-key-exists", "expiry-delete"), EXISTENCE_RULE),
    **dict.fromkeys(("lease-scan", "expiry-scan"), SET_RULE),
}


def is_lease_request(request: OperationRequest) -> bool:
    return request.f in RESULT_RULES


def build_lease_arguments(request: OperationRequest, run_prefix: str) -> tuple[Any, ...]:
    key, argument = request.key, request.value
    match request.f:
        case "lease-grant" | "expiry-renew":
            return key, argument
        case "lease-put" | "lease-put-if-absent":
            lease = run_prefix + argument["lease"] if "lease" in argument else None
            return key, str(argument["value"]), lease
        case "expiry-put" | "expiry-put-if-absent" | "expiry-put-if-exists":
            return key, str(argument["value"]), argument.get("ttl")
        case "lease-scan" | "expiry-scan":
            return (key[:-1],)  # Keys end in a number, so this lists some neighbors too.
    return (key,)


def validate_lease_result(request: OperationRequest, result: Any) -> Any:
    """Returns what the history needs of the result. Raises `ReplyError` if the adapter has broken its contract."""
    rule = RESULT_RULES[request.f]
    if not rule.is_valid(result):
        raise ReplyError(f"returned {format_value(result)}; {rule.advice}")
    if rule is SET_RULE:
        return request.key in map(stringify_bytes_and_big_ints, result or ())
    return None if rule is UPDATE_RULE else result
