"""Formats an operation and its response for a violation message, such as "add 1 returned 5"."""

from __future__ import annotations

from ..history import FAIL, OK, Op
from ..models.base import Model
from ..models.results.model import ResultCheckingModel
from ..models.revisions.version_fields import READS, WRITES, CallOutcome, ConditionKind
from ..models.revisions.versioned import Versioned
from ..models.user_model_validation import is_builtin_model
from ..value_interning import thaw
from . import text_formatting


def describe_operation_and_its_result(model: Model, op: Op) -> str:
    """Returns the start of an explanation, such as "Add 1 by process 2 of key x returned 5 at event 7"."""
    response = _describe_response(model, op)
    if response is None:
        return text_formatting.describe_response(op)
    request = text_formatting.capitalize_first(_describe_request(model, op))
    return (
        f"{request} by {text_formatting.describe_process_and_key(op)} {response} "
        f"{text_formatting.format_completion_time(op)}"
    )


def format_operation_list_entry(model: Model, op: Op) -> str:
    """Returns an entry for a list of operations, such as "add 1 returned 5 (process 2, from event 6 to event 7)"."""
    if not isinstance(model, Versioned) and _describe_response(model, op) is None:
        return text_formatting.describe_op_with_interval(op)
    request = _describe_request(model, op)
    if op.returned is None:
        return (
            f"{request} (process {op.process}, invoked {text_formatting.format_invocation_time(op)}, outcome unknown)"
        )
    start = text_formatting.format_invocation_time(op).removeprefix("at ")
    end = text_formatting.format_completion_time(op).removeprefix("at ")
    return f"{request} {_describe_response(model, op)} (process {op.process}, from {start} to {end})"


def _describe_request(model: Model, op: Op) -> str:
    if isinstance(model, Versioned):
        return _describe_versioned_request(model, op)
    if op.f == "cas" and not (isinstance(op.value, list | tuple) and len(op.value) == 2):
        return f"cas {text_formatting.format_value(op.value)}"  # A user-defined model may give a cas any argument.
    return text_formatting.describe_request(op)


def _describe_response(model: Model, op: Op) -> str | None:
    """Returns a phrase for the operation's response, such as "returned 5" or "failed".

    Returns None if the caller should use the default wording from `text_formatting.py`.
    """
    if isinstance(model, Versioned):
        return _describe_versioned_response(model, op)
    if isinstance(model, ResultCheckingModel) and model.checks_result(op):
        return f"returned {text_formatting.format_value(op.result)}"
    if is_builtin_model(model):
        return None
    if op.type == FAIL and op.error is None:
        return "failed"
    if op.type == FAIL:
        return f"failed with {text_formatting.format_value(op.error)}"
    if op.type == OK and op.result is not None and op.result != op.value and op.f not in {"read", "get"}:
        return f"returned {text_formatting.format_value(op.result)}"
    return None


def _describe_versioned_request(model: Versioned, op: Op) -> str:
    call = model.layout.parse_call(op)
    parts = [op.f]
    if op.f in WRITES:
        parts.append(text_formatting.format_value(thaw(call.value)))
    for condition in call.conditions:
        test, version = condition
        if test is ConditionKind.PRECEDES:
            parts.append(f"as {model.describe_version(version)}")
        elif version is None:
            parts.append(f"if the key {test.value}")
        else:
            versions = ", ".join(map(model.describe_version, condition.list_versions()))
            parts.append(f"if the key {test.value} {versions}")
    return " ".join(parts)


def _describe_versioned_response(model: Versioned, op: Op) -> str:
    call = model.layout.parse_call(op)
    if call.outcome is CallOutcome.MISSING:
        return "found no such key"
    if call.outcome is not CallOutcome.APPLIED:
        return "was refused"
    response = "succeeded"
    if op.f in READS:
        response = f"returned {text_formatting.format_value(thaw(call.value))}"
    if call.version is not None:
        response += f" with {model.describe_version(call.version)}"
    return response
