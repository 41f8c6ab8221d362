"""Explains violations that show up in the results of updates.

For example, two conditional writes may both succeed although they required the same version of a key.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..history import FAIL, OK, Op
from ..models.counters import Counter
from ..models.results.model import ResultCheckingModel
from ..models.revisions.version_fields import DELETES, READS, WRITES
from ..models.revisions.versioned import Versioned
from . import response_formatting, rules, text_formatting
from .violation_diagnosis import Diagnosis


def diagnose_impossible_update_result(
    model: Versioned | ResultCheckingModel, impossible_op: Op, prefix: Sequence[Op]
) -> Diagnosis | None:
    """Names the kind of violation behind an update's non-linearizable result, such as a wrongly refused cas.

    `prefix` is the history up to the return of `impossible_op`. The diagnosis contains no counterexample, because a
    separate search finds one afterwards.
    """
    if isinstance(model, Versioned):
        return _diagnose_versioned_key(model, impossible_op, prefix)
    if model.is_refusal(impossible_op):
        return Diagnosis(None, [], rule=rules.REFUSED_WRONGLY)
    if isinstance(model.model, Counter) and model.checks_result(impossible_op):
        return _diagnose_counter_result(impossible_op, prefix)
    return None


def _diagnose_counter_result(impossible: Op, prefix: Sequence[Op]) -> Diagnosis:
    adds = [op for op in prefix if op.f == "add"]
    duplicate = next((op for op in adds if op.invoked != impossible.invoked and op.result == impossible.result), None)
    if duplicate is None or not all(op.value > 0 for op in adds):
        return Diagnosis(None, [], rule=rules.WRONG_SUM)
    reason = (
        f"the counter only grows, but {text_formatting.describe_op_with_completion_time(duplicate)} returned the same"
    )
    return Diagnosis(reason, [], rule=rules.REPLACED_TWICE)


def _diagnose_versioned_key(model: Versioned, impossible: Op, prefix: Sequence[Op]) -> Diagnosis | None:
    if impossible.type == FAIL:
        return Diagnosis(None, [], rule=rules.REFUSED_WRONGLY)
    call = model.layout.parse_call(impossible)
    if impossible.f in READS or not any(map(model.is_exclusive, call.conditions)):
        return None
    if any(op.f in DELETES for op in prefix):
        # The loop below reports two conditional writes that both succeeded although only one could, such as two "create
        # if absent". Skip it if the history has a delete, because a delete between them makes both legal.
        return None
    for op in prefix:
        other = model.layout.parse_call(op)
        is_rival = op.type == OK and op.f in WRITES and op.invoked != impossible.invoked
        if is_rival and other.conditions == call.conditions and other.value != call.value:
            rival = response_formatting.format_operation_list_entry(model, op)
            reason = f"only one write can meet this condition, but another one did: {rival}"
            return Diagnosis(reason, [], rule=rules.REPLACED_TWICE)
    return None
