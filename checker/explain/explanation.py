"""Explains why a history is not linearizable: finds the first operation that fails, and the operations that prove it.

The steps are:

1. Find the most severe violation on each invalid key (`checker/fate/` and `worst_violation.py`).
2. Find the first operation that cannot be linearized (`first_nonlinearizable_event.py`, or
   `long_registers.py` for long register histories).
3. Find the values that this operation could legally have seen (`legal_results.py`).
4. Look for a simple reason, such as "the value was already overwritten" (the `*_violations.py` modules).
5. Shrink the history to a minimal counterexample (`minimal_counterexample.py`, `user_model_counterexample.py`).
6. Put the result into words (`violation_message.py`).

These steps may take several times as long as the check itself. If one of them raises an exception, the verdict is still
"invalid", and a warning is added.
"""

from __future__ import annotations

import contextlib
from collections.abc import Hashable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from .. import algorithms
from ..budget import Budget, BudgetMeter, OutOfBudgetError
from ..fate.classifier import Case, Classifier
from ..fate.description import describe_case
from ..fate.record import RULE_BY_ANOMALY
from ..fate.verdicts import describe_counterexample
from ..history import FAIL, OK, Op
from ..models.base import Model, State
from ..models.lists import AppendList
from ..models.registers import Register
from ..models.results.model import ResultCheckingModel
from ..models.revisions.versioned import Versioned
from ..models.sets import GrowOnlySet
from ..models.string_key_value import KeyValueStrings
from ..models.user_model_validation import is_builtin_model
from ..sessions import guarantees
from ..verdict import UNKNOWN, Valid, Verdict
from . import (
    append_list_violations,
    data_type_violations,
    initial_value_hint,
    minimal_counterexample,
    register_violations,
    response_formatting,
    rules,
    type_mixups,
    update_violations,
)
from .cached_model import copy_model_with_memoized_methods
from .first_nonlinearizable_event import FirstFailure, build_first_failure_record, find_shortest_nonlinearizable_prefix
from .legal_results import find_states_op_could_have_observed
from .minimal_counterexample import MinimalCore
from .register_value_lifetimes import collect_value_lifetimes
from .user_model_counterexample import minimize_user_model_counterexample
from .violation_diagnosis import Diagnosis
from .violation_message import FailureAnalysis, compose_violation_message, could_observe, look_up_operations_as_recorded
from .worst_violation import WorstViolation, find_worst_violation

if TYPE_CHECKING:
    from .long_registers import EncodedFailure

_MAX_LOCATED_OBJECTS = 16
"""If many keys have equally severe violations, only this many of the smallest are searched for the earliest one."""
_MAX_CLASSIFIED_OBJECTS = 1_000
"""The maximum number of non-linearizable keys to analyze for severity and for weaker consistency guarantees.

The guarantees of all further keys count as undecided.
"""
_MAX_REPORTED_OPS = 200
"""The maximum number of operations that a verdict lists from the minimal counterexample.

The same limit applies to the linearization of the history before the violation.
"""
_MAX_STATE_LENGTH = 200
_STATE_EXCERPT_LENGTH = 90
"""A state's description that exceeds `_MAX_STATE_LENGTH` is shortened to this many characters at each end."""
_MAX_EVIDENCE_OPS = 12
"""The maximum number of conflicting operations from a checking algorithm that are shrunk to a counterexample.

The count includes the writes of the values that those operations read.
"""

_MAX_STEPS_FOR_COLLECTIONS = 10_000
"""Limits the search for the states that a list, set or string could have had. They can be countless."""

_CHECK_TIME_FACTOR = 9
"""An explanation may take this many times as long as the check did."""
_MIN_SECONDS = 2.0
"""An explanation may take this long even after a fast check, if the budget allows it."""
_OVERTIME_FRACTION = 0.1
"""A violation that was found just before the time limit still gets this fraction of the limit for its explanation."""

_UNEXPECTED_VALUE_RULES = {rules.INVENTED, rules.EARLY, rules.REFUSED, rules.TWICE}
_VAGUE_RULES = {rules.NO_ORDER, rules.WRONG_SUM}
"""The kinds of violation that tell the user little.

A read with such a violation is reported as a stale read instead, if stale reads are its key's only violations.
"""
_DISAGREEMENT = (
    "The algorithms disagree: one of them calls these operations impossible, but the independent search found an order"
    " for all of them. This is an internal error of the checker and says nothing about the store: please report it"
    " with the history."
)
"""Replaces the explanation if the brute-force search finds that a supposedly invalid object is linearizable."""

_OpsByKey = dict[Hashable, Sequence[Op]]


class InvalidObject(NamedTuple):
    """Holds the history of one non-linearizable key.

    `evidence` lists the operations that the checking algorithm found to conflict. It may be empty.
    """

    operations: Sequence[Op]
    evidence: Sequence[Op] = ()


def add_explanation_to_verdict(
    verdict: Verdict,
    model: Model,
    invalid_objects: Mapping[Hashable, InvalidObject],
    classifier: Classifier,
    meter: BudgetMeter,
) -> None:
    """Fills in the verdict with an explanation of the worst violation, or of the earliest among equally bad ones."""
    explain_meter = _make_explanation_meter(meter)
    model = copy_model_with_memoized_methods(model, explain_meter)
    violations = _find_worst_violation_per_object(model, invalid_objects, classifier, explain_meter)
    try:
        _explain_worst_object(verdict, model, invalid_objects, violations, explain_meter)
    except OutOfBudgetError:
        verdict.explanation += " The search for a short explanation reached its limit."
    case = violations[verdict.key].case if verdict.key in violations else None
    if case is not None and verdict.rule in {RULE_BY_ANOMALY[case.anomaly], rules.STALE_VALUE}:
        verdict.fate = describe_case(case, classifier)
    else:
        verdict.fate = describe_counterexample(verdict)
    _add_weaker_guarantees(verdict, model, invalid_objects, violations)
    verdict.reason = verdict.explanation


def _make_explanation_meter(check_meter: BudgetMeter) -> BudgetMeter:
    budget = check_meter.budget
    seconds = None
    if budget.seconds is not None:
        available_seconds = max(budget.seconds - check_meter.elapsed_seconds(), _OVERTIME_FRACTION * budget.seconds)
        seconds = min(available_seconds, max(_MIN_SECONDS, _CHECK_TIME_FACTOR * check_meter.elapsed_seconds()))
    return BudgetMeter(Budget(steps=budget.steps, seconds=seconds, bytes=budget.bytes))


def _find_worst_violation_per_object(
    model: Model, invalid: Mapping[Hashable, InvalidObject], classifier: Classifier, meter: BudgetMeter
) -> dict[Hashable, WorstViolation]:
    """Finds the worst violation for each invalid key, using at most a third of the remaining time and steps."""
    seconds = meter.seconds_left()
    if seconds is not None:
        seconds /= 3
    steps = meter.steps_left()
    if steps is not None:
        steps //= 3
    share = meter.make_sub_meter(seconds=seconds, steps=steps)
    worst_cases: dict[Hashable, Case] = {}
    for case in classifier.cases:
        worst_cases.setdefault(case.key, case)
    return {
        key: find_worst_violation(model, *invalid[key], share, worst_cases.get(key), is_traced=key in classifier.traces)
        for key in islice(dict.fromkeys([*worst_cases, *invalid]), _MAX_CLASSIFIED_OBJECTS)
    }


def _explain_worst_object(
    verdict: Verdict,
    model: Model,
    invalid: Mapping[Hashable, InvalidObject],
    violations: Mapping[Hashable, WorstViolation],
    meter: BudgetMeter,
) -> None:
    """Picks the key with the most severe violation, and writes its explanation into `verdict`.

    If several keys are equally bad, the one whose violation came first is picked.
    """
    ranks = {key: rules.severity(violation.rule or rules.STALE) for key, violation in violations.items()}
    worst_rank = min(ranks.values())
    worst_keys = [key for key, rank in ranks.items() if rank == worst_rank]
    smallest_keys = sorted(worst_keys, key=lambda key: len(invalid[key].operations))[:_MAX_LOCATED_OBJECTS]
    locations = (_locate_failure(model, key, violations[key], meter) for key in smallest_keys)
    location = min(locations, key=lambda candidate: candidate.end)
    key = location.key

    ops_by_key = {other_key: invalid_object.operations for other_key, invalid_object in invalid.items()}
    if violations[key].operations is ops_by_key[key]:
        # To save time, reuse `location.operations`. It holds the same operations, but may already have been converted
        # from arrays to `Op` objects, which is slow for a large history.
        ops_by_key[key] = location.operations
    verdict.rule = violations[key].rule or ""
    verdict.key = key
    verdict.first_impossible = location.impossible.as_dict()
    # Store a basic explanation now, so that the user gets one even if the detailed analysis below runs out of time.
    headline = response_formatting.describe_operation_and_its_result(model, location.impossible)
    verdict.explanation = f"{headline}, but no order of the operations explains that."

    if location.encoded_failure is not None:
        _explain_from_window(verdict, model, key, location.encoded_failure, ops_by_key, meter)
    else:
        ops_by_key[key] = list(ops_by_key[key])
        failure = location.failure or build_first_failure_record(model, key, location.operations, location.end, meter)
        _explain_from_all_operations(verdict, model, failure, ops_by_key, meter)

    if len(invalid) > 1:
        if len(worst_keys) < len(invalid):
            choice = "the worst of them"
        elif len(worst_keys) > _MAX_LOCATED_OBJECTS:
            choice = f"the first to fail among the {_MAX_LOCATED_OBJECTS} smallest"
        else:
            choice = "the one that broke first"
        verdict.explanation += f" ({len(invalid)} keys are not linearizable; this is {choice}.)"


class _FailureLocation(NamedTuple):
    """Identifies the first operation on one key that cannot be linearized.

    The details are in `encoded_failure` if the history was analyzed as NumPy arrays, and otherwise in `failure`.
    """

    key: Hashable
    operations: Sequence[Op]
    impossible: Op
    encoded_failure: EncodedFailure | None = None
    failure: FirstFailure | None = None

    @property
    def end(self) -> int:
        """The position in the history of the first event that cannot be linearized."""
        return self.impossible.returned or 0


def _locate_failure(model: Model, key: Hashable, violation: WorstViolation, meter: BudgetMeter) -> _FailureLocation:
    if _should_use_arrays(model, violation.operations):
        from . import long_registers

        encoded_failure = long_registers.locate_first_non_linearizable_event(
            model, violation.operations, violation.evidence, meter
        )
        if encoded_failure is not None:
            return _FailureLocation(key, violation.operations, encoded_failure.impossible, encoded_failure)
    operations = list(violation.operations)
    failure = find_shortest_nonlinearizable_prefix(model, key, operations, violation.evidence, meter)
    return _FailureLocation(key, operations, failure.impossible, failure=failure)


def _should_use_arrays(model: Model, operations: Sequence[Op]) -> bool:
    """Checks whether this is a register history that is long enough to be worth compiled code."""
    return algorithms.suits_compiled_search(operations) and isinstance(model, Register)


def _explain_from_window(
    verdict: Verdict, model: Model, key: Hashable, failure: EncodedFailure, ops_by_key: _OpsByKey, meter: BudgetMeter
) -> None:
    """Explains a violation in a long register history, using only the operations near the violation."""
    from . import long_registers

    last_ops, state = failure.last_linearized(_MAX_REPORTED_OPS)
    _store_linearizable_prefix(verdict, model, failure.prefix_length, last_ops, last_ops, state)

    window = long_registers.extract_operations_around_failure(failure, key)
    lifetimes = collect_value_lifetimes(model, window.prefix)
    sources = long_registers.find_late_or_failed_writes_of_read_value(failure, ops_by_key[key])
    diagnosis = register_violations.diagnose_register_violation(failure.impossible, lifetimes, sources) or Diagnosis(
        None, []
    )
    core = _core_from_diagnosis(model, window, diagnosis, meter)
    possible = long_registers.find_possible_states_at_failure(failure, window, meter)
    core = core or minimal_counterexample.search_for_minimal_counterexample(model, window, meter)

    in_window = {op.invoked for op in window.relevant}
    recorded = window.relevant + [op for op in diagnosis.core if op.invoked not in in_window]
    _store_analysis_in_verdict(
        verdict, model, window, FailureAnalysis(possible, diagnosis, core, recorded), ops_by_key, meter
    )


def _explain_from_all_operations(
    verdict: Verdict, model: Model, failure: FirstFailure, ops_by_key: _OpsByKey, meter: BudgetMeter
) -> None:
    """Explains a violation by analyzing the whole history of its key. This works for any model."""
    all_ops = ops_by_key[failure.key]
    if isinstance(failure.outcome_before, Valid):
        with contextlib.suppress(OutOfBudgetError):
            _store_prefix_from_witness(verdict, model, failure.outcome_before.witness, failure.relevant)

    seconds = meter.seconds_left()
    if seconds is not None:
        seconds /= 3
    steps = _MAX_STEPS_FOR_COLLECTIONS if isinstance(model, AppendList | GrowOnlySet | KeyValueStrings) else None
    possible = find_states_op_could_have_observed(model, failure, meter.make_sub_meter(seconds=seconds, steps=steps))
    diagnosis = _diagnose_without_search(model, failure, all_ops) or Diagnosis(None, [])
    core = (
        _core_from_diagnosis(model, failure, diagnosis, meter)
        or _core_from_evidence(model, failure, meter)
        or _search_for_core(model, failure, meter)
    )
    _store_analysis_in_verdict(
        verdict, model, failure, FailureAnalysis(possible, diagnosis, core, all_ops), ops_by_key, meter
    )

    if core is None and minimal_counterexample.has_linearization_by_brute_force(model, all_ops):
        verdict.explanation = _DISAGREEMENT
        verdict.warnings = [*verdict.warnings, _DISAGREEMENT]
    elif not failure.is_certain:
        verdict.explanation += " (Whether an earlier operation is impossible was not decided within the budget.)"


def _search_for_core(model: Model, failure: FirstFailure, meter: BudgetMeter) -> MinimalCore | None:
    if is_builtin_model(model):
        return minimal_counterexample.search_for_minimal_counterexample(model, failure, meter)
    return minimize_user_model_counterexample(model, failure, meter)


def _diagnose_without_search(model: Model, failure: FirstFailure, all_ops: Sequence[Op]) -> Diagnosis | None:
    """Tries to explain the violation by a simple rule of the data type, such as "the value was already overwritten"."""
    if isinstance(model, Register) and not any(op.f == "append" for op in failure.prefix):
        return register_violations.diagnose_register_violation(
            failure.impossible, collect_value_lifetimes(model, failure.prefix), all_ops
        )
    if isinstance(model, AppendList):
        return append_list_violations.diagnose_impossible_list_read(model, failure.impossible, failure.prefix, all_ops)
    if isinstance(model, Versioned | ResultCheckingModel):
        return update_violations.diagnose_impossible_update_result(model, failure.impossible, failure.prefix)
    return data_type_violations.diagnose_collection_counter_or_lock_violation(
        model, failure.impossible, failure.prefix, all_ops
    )


def _core_from_diagnosis(
    model: Model, failure: FirstFailure, diagnosis: Diagnosis, meter: BudgetMeter
) -> MinimalCore | None:
    if not diagnosis.core:
        return None
    return minimal_counterexample.shrink_to_minimal_counterexample(
        model, failure, diagnosis.core, meter, from_any_state=diagnosis.from_any_state
    )


def _core_from_evidence(model: Model, failure: FirstFailure, meter: BudgetMeter) -> MinimalCore | None:
    # Build a counterexample from the operations that the checker blamed, plus the writes of the values that they read.
    # To find those writes, the model must declare what every operation reads and writes (`Model.effect`).
    if not failure.evidence or any(model.effect(op) is None for op in failure.prefix):
        return None
    candidates = minimal_counterexample.add_writes_observed_by_reads(model, failure, failure.evidence)
    if len(candidates) > _MAX_EVIDENCE_OPS:
        return None
    return minimal_counterexample.shrink_to_minimal_counterexample(model, failure, candidates, meter)


def _store_analysis_in_verdict(
    verdict: Verdict,
    model: Model,
    failure: FirstFailure,
    analysis: FailureAnalysis,
    ops_by_key: _OpsByKey,
    meter: BudgetMeter,
) -> None:
    """Stores the analysis in the verdict, both as data and as a message."""
    core = analysis.core
    diagnosis = _refine_diagnosis(model, failure.impossible, analysis.diagnosis, verdict.rule)
    verdict.rule = diagnosis.rule
    verdict.possible_states = [_format_state(model, state) for state in analysis.possible.states]
    verdict.possible_states_complete = analysis.possible.is_complete
    verdict.saw_possible_state = could_observe(model, analysis.possible, failure.impossible)
    if core is not None:
        verdict.core = _format_core_rows(core, analysis.recorded)
        if core.from_any_state:
            verdict.core_from = "any state"
        else:
            verdict.core_from = "the initial state"

    mismatch = type_mixups.detect_number_string_mixup(model, failure.impossible, ops_by_key[failure.key], meter)
    if mismatch is not None:
        diagnosis = diagnosis._replace(reason="; ".join(filter(None, [diagnosis.reason, mismatch])))
    verdict.explanation = compose_violation_message(model, failure.impossible, analysis._replace(diagnosis=diagnosis))

    # A read of an unexpected value can mean that the user gave the wrong initial value, and the hint below says so.
    # Skip the hint if the counterexample contains a failed update. The likelier cause is then that the store applied
    # the update although it reported a failure.
    if core is not None and any(op.type == FAIL and not model.observes(op) for op in core.operations):
        return
    hint = initial_value_hint.suggest_initial_value(model, failure, ops_by_key, meter)
    if hint is not None:
        verdict.explanation += f" {hint}"


def _refine_diagnosis(model: Model, impossible: Op, diagnosis: Diagnosis, object_rule: str) -> Diagnosis:
    """Relabels a violation, for example from "stale read" to "lost update", based on the rest of the history.

    `diagnosis` was made at the first wrong response, when a lost update still looks like a stale read. `object_rule` is
    the name of the worst violation in the key's whole history.
    """
    if object_rule == rules.LOST and diagnosis.rule not in _UNEXPECTED_VALUE_RULES:
        return diagnosis._replace(rule=rules.LOST)
    if object_rule in {rules.DIVERGED, rules.VANISHED, rules.STALE_OR_LOST} and diagnosis.rule in rules.SYMPTOMS:
        return diagnosis._replace(rule=object_rule)
    if object_rule == rules.DIVERGED and diagnosis.rule == rules.REORDERED:
        return diagnosis._replace(rule=rules.DIVERGED)  # An element that only one node has displaces the later ones.
    if object_rule == rules.NO_ORDER and diagnosis.rule == rules.STALE:
        return diagnosis._replace(rule=rules.STALE_OR_LOST)  # Lag alone does not explain this key.
    # If stale reads are the key's only problem, label the violation "stale read". That tells the user more than a vague
    # label such as "wrong sum".
    is_stale_read = object_rule == rules.STALE and impossible.type == OK and model.readonly(impossible)
    if is_stale_read and diagnosis.rule in _VAGUE_RULES:
        return diagnosis._replace(rule=rules.STALE)
    return diagnosis


def _add_weaker_guarantees(
    verdict: Verdict,
    model: Model,
    invalid: Mapping[Hashable, InvalidObject],
    violations: Mapping[Hashable, WorstViolation],
) -> None:
    """Adds to the verdict a summary of which consistency guarantees still hold, although linearizability does not."""
    ops_by_key = {key: invalid[key].operations for key in islice(invalid, _MAX_CLASSIFIED_OBJECTS)}
    undecided_count = sum(1 for row in verdict.per_key if row["verdict"] == UNKNOWN)
    undecided_count += len(invalid) - len(ops_by_key)
    lost_from = {key: violation.lost_from for key, violation in violations.items()}
    verdict.promises = guarantees.summarize_session_guarantees(
        model, ops_by_key, undecided_keys=undecided_count, lost=lost_from
    )
    # After a loss, the broken session guarantees are only its consequences.
    if verdict.promises["sentence"] and verdict.rule != rules.LOST:
        verdict.explanation += f" {verdict.promises['sentence']}"


def _store_prefix_from_witness(verdict: Verdict, model: Model, order: Sequence[Op], recorded: Sequence[Op]) -> None:
    """Stores in the verdict the last few operations that could be linearized before the violation.

    `order` is a linearization of the history before the violation.
    """
    state: State | None = model.init
    for op in order[:-_MAX_REPORTED_OPS]:
        state = model.step(state, op)
    _store_linearizable_prefix(verdict, model, len(order), order[-_MAX_REPORTED_OPS:], recorded, state)


def _store_linearizable_prefix(
    verdict: Verdict, model: Model, length: int, last_ops: Sequence[Op], recorded: Sequence[Op], state: State | None
) -> None:
    """Stores the last operations of the longest linearizable prefix, each with the state after it.

    `length` is the length of the whole prefix, and `state` is the state before `last_ops`.
    """
    verdict.prefix_length = length
    originals = look_up_operations_as_recorded(last_ops, recorded)
    for op in last_ops:
        state = model.step(state, op)
        verdict.prefix.append({"op": originals[op.invoked].as_dict(), "state": _format_state(model, state)})


def _format_state(model: Model, state: State) -> str:
    text = model.describe(state)
    if len(text) <= _MAX_STATE_LENGTH:
        return text
    return f"{text[:_STATE_EXCERPT_LENGTH]} ... {text[-_STATE_EXCERPT_LENGTH:]}"


def _format_core_rows(core: MinimalCore, recorded: Sequence[Op]) -> list[dict[str, Any]]:
    """Converts the operations of the minimal counterexample to dictionaries for the verdict.

    Each dictionary shows an operation as it was recorded. An extra field, `taken_as`, says which part of the operation
    matters for the violation:

    - "ok" or "fail": The whole operation matters.
    - "info": Only the request matters, and the response does not.
    - "write": The operation is a cas, but only the value that it wrote matters.
    - "part": The operation read a list, but only the elements appended within the counterexample matter.
    """
    originals = look_up_operations_as_recorded(core.operations, recorded)
    rows = []
    for op in core.operations[-_MAX_REPORTED_OPS:]:
        original = originals[op.invoked]
        if op.f != original.f:
            taken_as = op.f
        elif op.type == OK and op.result != original.result:
            taken_as = "part"
        else:
            taken_as = op.type
        rows.append({**original.as_dict(), "taken_as": taken_as})
    return rows
