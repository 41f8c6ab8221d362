"""Adds a fate to an invalid verdict, and corrects its rule. Whether a history is valid never depends on this."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from typing import Any

from msgspec.structs import replace

from ..explain import rules
from ..history import FAIL, ColumnarOperations, History, Op, renumber_ops_for_selected_rows
from ..models.base import Model
from ..subhistories import split_into_independent_objects
from ..transactions.consistency_models import model_forbids_anomaly
from ..verdict import INVALID, Verdict, warn_about_errors
from .classifier import LASTING, LOSSES, Case, Classifier, compute_op_limit
from .data_types import TRANSACTION_MODELS, split_transactions
from .description import describe_case, describe_operations
from .evidence import Reads
from .record import RULE_BY_ANOMALY, Anomaly, Fate

_SCAN_SPEEDUP = 10  # Skipping a transaction is about this much faster than tracing it.
_LOST_ELEMENTS = "lost"  # the rule of set-full, which is Jepsen's name
_SYMPTOMS = {*RULE_BY_ANOMALY.values(), *rules.SYMPTOMS, _LOST_ELEMENTS, "read-your-writes", "monotonic-reads"}


def add_fate(
    verdict: Verdict,
    history: History,
    model: Model,
    final_indexes: Collection[int] = (),
    budget_seconds: float | None = None,
) -> None:
    """Explains an invalid verdict by the whole history, of which the check may have seen only a part.

    The store may be allowed to return stale reads, so only the response that the verdict objects to is explained.
    """
    if verdict.verdict != INVALID or verdict.rule == rules.ABSURD:
        return
    finals = {*final_indexes, *history.final_indexes}
    with warn_about_errors(verdict):
        if type(model) not in TRANSACTION_MODELS:
            _add_key_fate(verdict, history, model, finals, budget_seconds)
        else:
            by_key = _split_affordable_keys(verdict, history, compute_op_limit(budget_seconds) // 2)
            _add_transaction_fate(verdict, history, Classifier(model, by_key, by_key, finals, budget_seconds))


def classify_invalid_keys(verdict: Verdict, history: History, model: Model) -> Classifier:
    objects = split_into_independent_objects(history, model)
    keys = [row["key"] for row in verdict.per_key if row["verdict"] == "invalid" and row["key"] in objects]
    return Classifier(model, objects, keys, history.final_indexes)


def _split_affordable_keys(verdict: Verdict, history: History, max_transactions: int) -> dict[Hashable, list[Op]]:
    """Returns the operations of all keys or, in a long history, of those in the counterexample."""
    if len(history) <= max_transactions:
        return split_transactions(history)
    if len(history) > _SCAN_SPEEDUP * max_transactions:
        return {}
    keys = split_transactions(map(_to_operation, verdict.core))
    if not isinstance(history.operations, ColumnarOperations):
        return split_transactions(history, keys)
    # Decoding all transactions would take longer than their check.
    columns = history.columns
    may_hold_key = columns.values.flag_possible_holders(keys)
    (rows,) = (may_hold_key[columns.value] | may_hold_key[columns.result]).nonzero()
    candidates = ColumnarOperations(columns.take(rows), renumber_ops_for_selected_rows(history.kept, rows))
    return split_transactions(candidates, keys)


def _add_key_fate(
    verdict: Verdict, history: History, model: Model, finals: set[int], budget_seconds: float | None
) -> None:
    if verdict.rule not in _SYMPTOMS or verdict.first_impossible is None:
        verdict.fate = verdict.fate or describe_counterexample(verdict)
        return
    objects = split_into_independent_objects(history, model)
    reads = Reads.MAY_LAG
    if model.waits:
        reads = Reads.FRESH if finals else Reads.LAST_IS_FINAL
    keys = [key for key in objects if key == verdict.key]
    classifier = Classifier(model, objects, keys, finals, budget_seconds, reads)
    cases = [case for case in classifier.cases if _find_wrong(case, verdict.first_impossible) is not None]
    if not cases:
        return
    case = cases[0]
    if case.anomaly not in LASTING:
        case = case._replace(wrong=case.wrong[_find_wrong(case, verdict.first_impossible) :])
    verdict.fate = describe_case(case, classifier)
    if verdict.rule == _LOST_ELEMENTS and case.anomaly in LOSSES:
        return
    if case.anomaly in LASTING or verdict.rule in {rules.LOST, rules.STALE, rules.STALE_OR_LOST, _LOST_ELEMENTS}:
        _change_rule(verdict, RULE_BY_ANOMALY[case.anomaly])


def describe_counterexample(verdict: Verdict) -> Fate | None:
    """Returns the fate of an update that happened twice or although it failed. No later response can change that."""
    if verdict.first_impossible is None:
        return None
    wrong = _to_operation(verdict.first_impossible)
    updates = [op for op in map(_to_operation, verdict.core) if op != wrong and op.value is not None]
    if verdict.rule == rules.REFUSED:
        return describe_operations(Anomaly.FAILED_UPDATE, next((op for op in updates if op.type == FAIL), None), wrong)
    if verdict.rule in {rules.TWICE, "duplicated"} and wrong.f == "read":
        return describe_operations(Anomaly.DUPLICATED, next(iter(updates), None), wrong)
    if verdict.rule == rules.STALE_OR_LOST:
        return describe_operations(Anomaly.UNDECIDED, None, wrong, "The values do not show which update is missing.")
    return None


def _change_rule(verdict: Verdict, rule: str) -> None:
    if verdict.rule in rules.NAMED:
        old, new = f", {rules.NAMED[verdict.rule]}: ", f", {rules.NAMED.get(rule, 'which is wrong')}: "
        verdict.reason = verdict.explanation = verdict.explanation.replace(old, new, 1)
    elif verdict.rule == _LOST_ELEMENTS:
        verdict.reason = verdict.explanation = verdict.explanation.replace(" lost: ", " missing at the end: ", 1)
    verdict.rule = rule


def _add_transaction_fate(verdict: Verdict, history: History, classifier: Classifier) -> None:
    level = verdict.consistency.get("asked")
    is_real_time = level is not None and model_forbids_anomaly(level, rules.LOST_WRITE)
    terms = [kind for kind, row in verdict.anomalies.items() if row["forbidden"] and kind != rules.LOST_WRITE]
    losses = [case for case in classifier.cases if case.anomaly in LOSSES and (case.is_proved or is_real_time)]
    cases = losses or [case for case in classifier.cases if case.anomaly in LASTING and case.is_proved]
    if not losses and rules.severity(verdict.rule) == rules.severity(rules.INVENTED):
        return
    if not cases and rules.severity(verdict.rule) == rules.severity(rules.STALE):
        wrong = verdict.first_impossible or {}
        cases = [case for case in classifier.cases if is_real_time or _find_wrong(case, wrong) is not None]
        cases = [case for case in cases if case.anomaly not in LASTING]
    if not cases:
        return
    case = cases[0]
    fate = describe_case(case, classifier, "transaction")
    verdict.fate = replace(fate, headline=f"{fate.headline} ({terms[0]})") if terms else fate
    if not losses:
        return
    if verdict.rule != rules.LOST_WRITE:
        verdict.reason = verdict.explanation = f"{fate.headline}.\n{verdict.explanation}"
    verdict.rule = rules.LOST_WRITE
    summary = {"count": len({loss.key for loss in losses}), "forbidden": True, "examples": [fate.headline]}
    verdict.anomalies = {rules.LOST_WRITE: summary, **verdict.anomalies}
    positions = {op.invoked for op in (case.miss.update, *case.miss.proof, case.wrong[0].op) if op is not None}
    verdict.core = [op.as_dict() for op in history if op.invoked in positions]
    verdict.core_is_sufficient = False
    verdict.first_impossible = next(op.as_dict() for op in history if op.invoked == case.wrong[0].op.invoked)


def _find_wrong(case: Case, row: Mapping[str, Any]) -> int | None:
    """Returns the position in `case.wrong` of an operation from the verdict."""
    for index, wrong in enumerate(case.wrong):
        if all(getattr(wrong.op, name) == row.get(name) for name in ("process", "invoke_index", "invoke_time")):
            return index
    return None


def _to_operation(row: Mapping[str, Any]) -> Op:
    return Op(invoked=0, **{name: value for name, value in row.items() if name in Op.__struct_fields__})
