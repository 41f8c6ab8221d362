"""Formats client operations and their values as short text for tables, labels and messages."""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from splitbrain.checker.ordered import wording
from splitbrain.checker.ordered.records import Request, Response
from splitbrain.harness.reports.records import RecordedOperation

ARROW = "\N{RIGHTWARDS ARROW}"
ELLIPSIS = "\N{HORIZONTAL ELLIPSIS}"
LABEL_VALUE_LENGTH = 48
MICRO_OPERATION_FORMATS = {"r": "read {key}", "w": "write {value} to {key}", "append": "append {value} to {key}"}


def format_json(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def format_value_without_quotes(value: Any) -> str:
    """Returns a string unchanged, and any other value as JSON."""
    if isinstance(value, str):
        return value
    return format_json(value)


def abbreviate_value(value: Any, max_length: int = 72) -> str:
    """Returns a value as JSON, cut to at most `max_length` characters.

    Spaces separate the elements of a list, so that a browser can wrap the text. A long list keeps its last elements,
    because two versions of a list usually differ at the end.
    """
    if not isinstance(value, list):
        text = format_json(value)
        if len(text) <= max_length:
            return text
        return text[: max_length - 1] + ELLIPSIS
    elements = [abbreviate_value(element, max_length) for element in value]
    text = f"[{' '.join(elements)}]"
    if len(text) <= max_length:
        return text
    head = f"[{len(elements)} elements {ELLIPSIS}"
    tail = ""
    for element in reversed(elements):
        if len(head) + len(tail) + len(element) + 2 > max_length:
            break
        tail = f" {element}{tail}"
    return f"{head}{tail}]"


def format_operation(operation: RecordedOperation, max_value_length: int = LABEL_VALUE_LENGTH) -> str:
    """Returns an operation's request, followed by an arrow and its result if it has one."""
    request = format_request(operation, max_value_length)
    if operation.has_result:
        return f"{request} {ARROW} {format_result(operation, max_value_length)}"
    return request


def format_request(operation: RecordedOperation, max_value_length: int = LABEL_VALUE_LENGTH) -> str:
    """Returns what the client requested, such as `read`, `write 3` or `transfer 5 from a to b`."""
    f, value = operation.invocation.f, operation.invocation.value
    if ordered := parse_ordered_operation(operation):
        return wording.describe_request(f, ordered[0])
    if f == "cas" and isinstance(value, list) and len(value) == 2:
        expected, new = (abbreviate_value(element, max_value_length) for element in value)
        return f"cas {expected} {ARROW} {new}"
    if f == "transfer" and isinstance(value, dict) and value.keys() == {"from", "to", "amount"}:
        fields = {name: abbreviate_value(field, max_value_length).strip('"') for name, field in value.items()}
        return f"transfer {fields['amount']} from {fields['from']} to {fields['to']}"
    if f == "txn" and (micro_operations := parse_micro_operations(value)):
        return ", ".join(
            MICRO_OPERATION_FORMATS[kind].format(key=key, value=abbreviate_value(argument, max_value_length))
            for kind, key, argument in micro_operations
        )
    if value is None or f == "read":
        return f
    return f"{f} {abbreviate_value(value, max_value_length)}"


def format_result(operation: RecordedOperation, max_value_length: int = LABEL_VALUE_LENGTH) -> str:
    """Returns the value that an operation returned. For a transaction, these are the values that it read."""
    value = operation.completion.value if operation.completion else None
    if ordered := parse_ordered_operation(operation):
        return wording.describe_response(operation.invocation.f, *ordered)
    if operation.invocation.f == "txn" and (micro_operations := parse_micro_operations(value)):
        reads = [(key, result) for kind, key, result in micro_operations if kind == "r"]
        return ", ".join(f"{key}: {_format_read_value(result, max_value_length)}" for key, result in reads) or "ok"
    return _format_read_value(value, max_value_length)


def parse_ordered_operation(operation: RecordedOperation) -> tuple[Request, Response] | None:
    """Returns None for other workloads than `ordered`, including a user's own of that name."""
    if operation.invocation.workload != "ordered":
        return None
    result = operation.completion.value if operation.completion and operation.type == "ok" else {}
    try:
        return msgspec.convert(operation.invocation.value, Request), msgspec.convert(result, Response)
    except msgspec.ValidationError:
        return None


def was_refused(operation: RecordedOperation) -> bool:
    """An ordered request whose condition fails still has the type `ok`. A transaction then runs its other branch."""
    ordered = parse_ordered_operation(operation)
    if ordered and operation.type == "ok":
        request, response = ordered
        return response.compacted or not (response.applied or request.otherwise)
    return operation.type == "fail"


def list_attempt_results(operation: RecordedOperation) -> list[tuple[str, str]]:
    """Returns (node, result) for each time that the client sent an operation. The result is an error code or `ok`."""
    if operation.completion is None:
        return []
    return [(str(attempt.get("node")), str(attempt.get("error") or "ok")) for attempt in operation.completion.attempts]


def parse_micro_operations(value: Any) -> list[tuple[str, str, Any]]:
    """Returns the kind, key and value of each step of a transaction, or [] if the transaction has another format."""
    try:
        steps = msgspec.convert(value, list[tuple[Literal["r", "w", "append"], Any, Any]])
    except msgspec.ValidationError:
        return []
    return [(kind, format_value_without_quotes(key), argument) for kind, key, argument in steps]


def _format_read_value(value: Any, max_length: int) -> str:
    """Formats the value that a read returned. None becomes `nil`, to match the checker's explanations."""
    if value is None:
        return "nil"
    return abbreviate_value(value, max_length)
