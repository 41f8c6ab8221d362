"""Composes the sentence that explains a violation: what an operation returned, what it could have seen, and why."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ..history import FAIL, Op
from ..models.base import NOTHING, Model
from ..models.lists import AppendList
from ..models.locks import FencingLock, Mutex, OwnerLock
from ..models.registers import Register
from ..models.results.model import ResultCheckingModel
from ..models.user_model_validation import is_builtin_model
from . import response_formatting, rules, text_formatting
from .legal_results import PossibleStates
from .minimal_counterexample import MinimalCore
from .violation_diagnosis import Diagnosis

IMPOSSIBLE_ALONE = "alone are impossible together"

_MAX_INDETERMINATE_STATES = 4
"""If more states than this come only from indeterminate updates, the message counts them instead of listing them."""
_MAX_LISTED_OPS = 16
"""The maximum number of a counterexample's operations that the message lists. Earlier ones are only counted."""


class FailureAnalysis(NamedTuple):
    """Collects the results of analyzing an operation that cannot be linearized."""

    possible: PossibleStates
    diagnosis: Diagnosis
    core: MinimalCore | None
    recorded: Sequence[Op]
    """Operations as they were recorded, before shrinking. They include at least those of the counterexample."""


def look_up_operations_as_recorded(operations: Sequence[Op], recorded_ops: Sequence[Op]) -> dict[int, Op]:
    """Returns a counterexample's operations as they were recorded, before shrinking. The keys are `Op.invoked`."""
    positions = {op.invoked for op in operations}
    return {op.invoked: op for op in recorded_ops if op.invoked in positions}


def compose_violation_message(model: Model, impossible_op: Op, analysis: FailureAnalysis) -> str:
    """Returns one or two sentences that explain why the operation cannot be linearized."""
    possible = analysis.possible
    reason = analysis.diagnosis.reason
    headline = response_formatting.describe_operation_and_its_result(model, impossible_op)
    anomaly = rules.NAMED.get(analysis.diagnosis.rule)
    if anomaly and reason:
        if not isinstance(model, Register) or not possible.states or could_observe(model, possible, impossible_op):
            return f"{headline}, {anomaly}: {reason}."
        states = _describe_states(model, possible)
        if possible.is_complete:
            return f"{headline}, {anomaly}: only {states} was possible, because {reason}."
        return f"{headline}, {anomaly}: the orders that were tried leave {states}, because {reason}."
    if isinstance(model, AppendList):
        reason = reason or _describe_core(model, analysis)
        return f"{headline}, but no order of the operations leaves that list: {reason}."
    if reason and not isinstance(model, Register):
        return f"{headline}, but {reason}."
    contradiction = _describe_contradiction(model, impossible_op, possible)
    if reason:
        return f"{headline}, but {contradiction}: {reason}."
    return f"{headline}, but {contradiction}. {text_formatting.capitalize_first(_describe_core(model, analysis))}."


def _describe_contradiction(model: Model, impossible: Op, possible: PossibleStates) -> str:
    """Returns a phrase that says why a response is wrong, such as "every order of the operations leaves 2".

    The phrase normally lists the values that the operation could legally have seen.
    """
    contradicts_itself = isinstance(model, Register) and impossible.type == FAIL and model.effect(impossible) is None
    # Do not list the legal values if the operation saw one of them, because that would confuse the user. For example, a
    # cas may find the value that it expects, and be wrong only because of the value that it writes.
    if could_observe(model, possible, impossible) or contradicts_itself:
        return "no order of the operations allows that"
    if not possible.states or _has_only_raw_description(model, possible):
        return "no order of the operations explains that"

    states = _describe_states(model, possible)
    inner_model = model
    if isinstance(model, ResultCheckingModel):
        inner_model = model.model
    if isinstance(inner_model, Mutex | OwnerLock | FencingLock):
        states = f"the lock {states}"
    if possible.is_complete:
        return f"every order of the operations leaves {states}"
    return f"the orders that were tried leave {states}"


def _has_only_raw_description(model: Model, possible: PossibleStates) -> bool:
    """Checks whether the model's states in `possible` would appear in a message as raw Python data.

    That happens if a state is not a string or a number, and the model does not override `describe`.
    """
    has_composite_state = any(not isinstance(state, str | int | float) for state in possible.states)
    return has_composite_state and type(model).describe is Model.describe


def could_observe(model: Model, possible: PossibleStates, impossible: Op) -> bool:
    """Checks whether the value that the operation saw is one of the values that it could legally have seen."""
    effect = model.effect(impossible)
    return effect is not None and effect.requires is not NOTHING and effect.requires in possible.states


def _describe_states(model: Model, possible: PossibleStates) -> str:
    texts = [text_formatting.shorten_with_ellipsis(model.describe(state)) for state in possible.states]
    definite_count = len(texts) - possible.indeterminate_count
    if possible.indeterminate_count > _MAX_INDETERMINATE_STATES and definite_count:
        texts[definite_count:] = [f"what one of {possible.indeterminate_count} indeterminate updates would leave"]
    return text_formatting.format_list_of_alternatives(texts)


def _describe_core(model: Model, analysis: FailureAnalysis) -> str:
    """Returns a sentence that lists the operations of the minimal counterexample, as they were recorded."""
    core = analysis.core
    if core is None:
        return "the search for the operations that show it reached its limit"
    count = len(core.operations)
    if count == 1 and not is_builtin_model(model):
        return "this response is impossible whichever of the other operations took effect"
    if count == 1:
        return "this operation is impossible by itself"
    claim = f"these {count} operations {IMPOSSIBLE_ALONE}"
    if core.from_any_state:
        claim += ", whatever the state was before them"
    originals = look_up_operations_as_recorded(core.operations, analysis.recorded)
    entries = [
        response_formatting.format_operation_list_entry(model, originals[op.invoked])
        for op in core.operations[-_MAX_LISTED_OPS:]
    ]
    if count > _MAX_LISTED_OPS:
        entries.insert(0, f"{count - _MAX_LISTED_OPS} earlier ones")
    return f"{claim}: {', '.join(entries)}"
