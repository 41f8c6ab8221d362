"""Explains violations that results and versions reveal: two winners, repeated results, wrong refusals."""

from __future__ import annotations

from collections.abc import Sequence

from ..history import FAIL, OK, Op
from ..models.counters import Counter
from ..models.result_checking import ResultCheckingModel
from ..models.version_layout import DELETES, READS, WRITES
from ..models.versioned import Versioned
from . import phrases, responses, rules
from .registers import Diagnosis


def find(model: Versioned | ResultCheckingModel, impossible: Op, prefix: Sequence[Op]) -> Diagnosis | None:
    """Names the rule that `impossible`, the last operation of `prefix`, breaks. A search finds the core afterwards."""
    if isinstance(model, Versioned):
        return _versioned(model, impossible, prefix)
    if model.is_refusal(impossible):
        return Diagnosis("", [], rule=rules.REFUSED_WRONGLY)
    if isinstance(model.model, Counter) and model.checks_result(impossible):
        return _repeated_count(impossible, prefix)
    return None


def _repeated_count(impossible: Op, prefix: Sequence[Op]) -> Diagnosis:
    adds = [op for op in prefix if op.f == "add"]
    twin = next((op for op in adds if op.invoked != impossible.invoked and op.result == impossible.result), None)
    if twin is None or not all(op.value > 0 for op in adds):
        return Diagnosis("", [], rule=rules.WRONG_SUM)
    because = f"the counter only grows, but {phrases.describe_with_end(twin)} returned the same"
    return Diagnosis(because, [], rule=rules.REPLACED_TWICE)


def _versioned(model: Versioned, impossible: Op, prefix: Sequence[Op]) -> Diagnosis | None:
    if impossible.type == FAIL:
        return Diagnosis("", [], rule=rules.REFUSED_WRONGLY)
    call = model.layout.parse_call(impossible)
    if impossible.f in READS or not any(map(model.is_exclusive, call.conditions)):
        return None
    if any(op.f in DELETES for op in prefix):
        return None  # after a delete the same condition can hold again
    for op in prefix:
        other = model.layout.parse_call(op)
        is_rival = op.type == OK and op.f in WRITES and op.invoked != impossible.invoked
        if is_rival and other.conditions == call.conditions and other.value != call.value:
            because = f"only one write can meet this condition, but another one did: {responses.summary(model, op)}"
            return Diagnosis(because, [], rule=rules.REPLACED_TWICE)
    return None
