"""Recognizes a history that any store would pass, such as one from a store that was down all the time."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from .history import FAIL, OK, Op
from .models.base import Model
from .models.results.inference import get_possible_return_value_meanings
from .models.results.model import ResultCheckingModel
from .models.user_model_validation import is_builtin_model
from .regular.model import ReadAfterWrite
from .verdict import VALID, Verdict

NOTHING_TESTED = "so nothing was tested"
_READS = frozenset({"read", "get", "dequeue", "pop"})
_UNCONDITIONAL_UPDATES = frozenset({"write", "put", "append", "add", "delete", "enqueue", "push", "transfer"})


def can_reveal_state(op: Op, model: Model) -> bool:
    """Returns whether the response says anything about the store's state. Acknowledging a plain write does not."""
    if op.type != OK:
        return op.type == FAIL and model.observes(op)
    if isinstance(model, ReadAfterWrite):
        return model.readonly(op)
    if op.f not in _UNCONDITIONAL_UPDATES or not is_builtin_model(model):
        return True
    if isinstance(model, ResultCheckingModel):
        return model.checks_result(op) and op.result not in (True, "OK", "ok")
    if op.f in get_possible_return_value_meanings(model):
        return False  # Only a `ResultCheckingModel` checks these results.
    return bool(model.fields) or op.result not in (None, op.value, True, "OK", "ok")


def downgrade_if_untested(verdict: Verdict, operations: Iterable[Op], model: Model) -> Verdict:
    """Turns a valid verdict into unknown if no operation succeeded, or only writes did while every read failed."""
    if verdict.verdict != VALID:
        return verdict
    outcomes = set()
    reads = set()
    for op in operations:
        if can_reveal_state(op, model):
            warnings = [warning.replace(NOTHING_TESTED, "so only updates were tested") for warning in verdict.warnings]
            return msgspec.structs.replace(verdict, warnings=warnings)
        outcomes.add(op.type)
        if op.f in _READS:
            reads.add(op.f)
    if outcomes and OK not in outcomes:
        reason = f"no operation succeeded, {NOTHING_TESTED}"
    elif reads:
        reason = f"no {min(reads)} succeeded, {NOTHING_TESTED}"
    else:
        return verdict
    verdict = verdict.downgrade_to_unknown(reason)
    verdict.warnings = [warning for warning in verdict.warnings if warning != reason]
    return verdict
