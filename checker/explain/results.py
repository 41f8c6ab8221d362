"""Explains violations that results and versions reveal: two winners, repeated results, wrong refusals."""

from __future__ import annotations

from collections.abc import Sequence

from ..history import FAIL, OK, Op
from ..models.counters import Counter
from ..models.result_checking import ResultChecking
from ..models.version_layout import DELETES, READS, WRITES
from ..models.versioned import Versioned
from . import phrases, responses, rules
from .registers import Finding


def find(model: Versioned | ResultChecking, impossible: Op, prefix: Sequence[Op]) -> Finding | None:
    """Names the rule that `impossible`, the last operation of `prefix`, breaks. A search finds the core afterwards."""
    if isinstance(model, Versioned):
        return _versioned(model, impossible, prefix)
    if model.is_refusal(impossible):
        return Finding("", [], rule=rules.REFUSED_WRONGLY)
    if isinstance(model.model, Counter) and model.checks(impossible):
        return _repeated_count(impossible, prefix)
    return None


def _repeated_count(impossible: Op, prefix: Sequence[Op]) -> Finding:
    adds = [op for op in prefix if op.f == "add"]
    twin = next((op for op in adds if op.invoked != impossible.invoked and op.result == impossible.result), None)
    if twin is None or not all(op.value > 0 for op in adds):
        return Finding("", [], rule=rules.WRONG_SUM)
    because = f"the counter only grows, but {phrases.named(twin)} returned the same"
    return Finding(because, [], rule=rules.REPLACED_TWICE)


def _versioned(model: Versioned, impossible: Op, prefix: Sequence[Op]) -> Finding | None:
    if impossible.type == FAIL:
        return Finding("", [], rule=rules.REFUSED_WRONGLY)
    call = model.layout.call(impossible)
    if impossible.f in READS or not any(map(model.is_exclusive, call.conditions)):
        return None
    if any(op.f in DELETES for op in prefix):
        return None  # after a delete the same condition can hold again
    for op in prefix:
        other = model.layout.call(op)
        is_rival = op.type == OK and op.f in WRITES and op.invoked != impossible.invoked
        if is_rival and other.conditions == call.conditions and other.value != call.value:
            because = f"only one write can meet this condition, but another one did: {responses.summary(model, op)}"
            return Finding(because, [], rule=rules.REPLACED_TWICE)
    return None
