"""Describes operations together with their responses, for models in which updates return something."""

from __future__ import annotations

from ..history import FAIL, OK, Op
from ..models.base import Model
from ..models.result_checking import ResultCheckingModel
from ..models.user_model_guard import is_builtin_model
from ..models.version_layout import READS, WRITES, CallOutcome, ConditionKind
from ..models.versioned import Versioned
from ..values import thaw
from . import phrases


def headline(model: Model, op: Op) -> str:
    """Returns the start of an explanation, such as "Add 1 by process 2 of key x returned 5 at event 7"."""
    response = _response(model, op)
    if response is None:
        return phrases.describe_response(op)
    request = _request(model, op)
    of_key = "" if op.key is None else f" of key {phrases.format_key(op)}"
    if op.line is not None and op.invoke_time is not None and op.invoke_index is None:
        of_key += f" (line {op.line})"  # The file may write its times in another unit or zone.
    return f"{request[0].upper()}{request[1:]} by process {op.process}{of_key} {response} {phrases.at_end(op)}"


def summary(model: Model, op: Op) -> str:
    """Returns an entry for a list of operations, such as "add 1 returned 5 (process 2, events 6 to 7)"."""
    if not isinstance(model, Versioned) and _response(model, op) is None:
        return phrases.describe_with_interval(op)
    request = _request(model, op)
    if op.returned is None:
        return f"{request} (process {op.process}, invoked {phrases.at_start(op)}, outcome unknown)"
    start, end = (text.removeprefix("at ") for text in (phrases.at_start(op), phrases.at_end(op)))
    return f"{request} {_response(model, op)} (process {op.process}, from {start} to {end})"


def _request(model: Model, op: Op) -> str:
    if isinstance(model, Versioned):
        return _versioned_request(model, op)
    if op.f == "cas" and not (isinstance(op.value, list | tuple) and len(op.value) == 2):
        return f"cas {phrases.format_value(op.value)}"  # a user-defined model may give it any argument
    return phrases.describe_request(op)


def _response(model: Model, op: Op) -> str | None:
    """Describes the response, or returns None if the standard phrases say enough."""
    if isinstance(model, Versioned):
        return _versioned_response(model, op)
    if isinstance(model, ResultCheckingModel) and model.checks_result(op):
        return f"returned {phrases.format_value(op.result)}"
    if is_builtin_model(model):
        return None
    if op.type == FAIL:
        return "failed" if op.error is None else f"failed with {phrases.format_value(op.error)}"
    if op.type == OK and op.result is not None and op.result != op.value and op.f not in {"read", "get"}:
        return f"returned {phrases.format_value(op.result)}"
    return None


def _versioned_request(model: Versioned, op: Op) -> str:
    call = model.layout.parse_call(op)
    words = [op.f]
    if op.f in WRITES:
        words.append(phrases.format_value(thaw(call.value)))
    for test, version in call.conditions:
        if test is ConditionKind.PRECEDES:
            words.append(f"as {model.describe_version(version)}")
        elif version is None:
            words.append(f"if the key {test.value}")
        else:
            words.append(f"if the key {test.value} {model.describe_version(version)}")
    return " ".join(words)


def _versioned_response(model: Versioned, op: Op) -> str:
    call = model.layout.parse_call(op)
    if call.outcome is CallOutcome.MISSING:
        return "found no such key"
    if call.outcome is not CallOutcome.APPLIED:
        return "was refused"
    version = "" if call.version is None else f" with {model.describe_version(call.version)}"
    if op.f in READS:
        return f"returned {phrases.format_value(thaw(call.value))}{version}"
    return f"succeeded{version}"
