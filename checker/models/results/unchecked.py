"""Finds the operation results and errors that a user-defined model ignores, so that the verdict can list them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

import msgspec

from ...budget import BudgetMeter
from ...history import FAIL, OK, History, Op, freeze
from ...ignored_input import Ignored
from ..base import Model, State
from ..user_model_validation import limit_time_for_model_smoke_test, strip_undeclared_fields
from .interpretation import summarize_unchecked_results
from .meanings import parse_success_flag

_PROBED_OPERATIONS = 256


def describe_results_that_model_ignores(history: History, model: Model, meter: BudgetMeter) -> list[Ignored]:
    """Returns notes that tell the user which operation results and errors a user-defined model did not check."""
    if type(model).step is Model.step:
        # To find out whether the model checks results, this module passes fake results to the model's `step` method.
        # This model does not define `step`, so there is nothing to test.
        return []
    ignored = []
    for f in sorted(_functions_that_ignore_results(history, model, meter)):
        ignored += summarize_unchecked_results(f, (op for op in history if op.f == f and _has_result(op)))
    if type(model).observes is Model.observes:
        failures = (op for op in history if op.type == FAIL and not op.workload)
        ignored += summarize_unchecked_results("failed operations, because the model has no observes()", failures)
    return ignored


def _has_result(op: Op) -> bool:
    """Returns whether the operation's result is worth checking.

    A result is not worth checking if it says nothing about the state: null, a copy of the argument, or a word like
    "OK".
    """
    if op.type != OK or op.result is None or freeze(op.result) == freeze(op.value):
        return False
    return not (isinstance(op.result, str) and parse_success_flag(op.result))


def _functions_that_ignore_results(history: History, model: Model, meter: BudgetMeter) -> set[str]:
    """Returns the names of the functions, such as "put", whose results the model never looks at.

    To find them, this replays the start of the history on the model, and also tries each call with fake results. If the
    fakes never make a difference, the model ignores that function's results.
    """
    operations = [strip_undeclared_fields(model, op) for op in islice(history, _PROBED_OPERATIONS)]
    undecided = {op.f for op in operations if _has_result(op)}
    ignoring: set[str] = set()
    probe_meter = limit_time_for_model_smoke_test(meter)
    states: dict[object, State] = {}
    try:
        for op in probe_meter.iter_with_budget(operations):
            if not undecided:
                break
            if op.type == FAIL:
                continue
            key = model.partition(op)
            state = states.get(key, model.init)
            after = model.step(state, op)
            if op.f in undecided and _has_result(op):
                if _depends_on_result(model, state, op, after):
                    undecided.remove(op.f)
                    ignoring.discard(op.f)
                elif after is not None:
                    ignoring.add(op.f)
            if after is not None:
                states[key] = after
    except Exception:  # noqa: BLE001 - the check itself reports a model's errors and an exhausted budget
        return ignoring
    return ignoring


def _depends_on_result(model: Model, state: State, op: Op, after: State | None) -> bool:
    # Replace the operation's result with fake ones. If `step` then behaves differently, it must be checking the result.
    other_results: Sequence[object] = (None, False, True, "\0 a result that no store returns")
    try:
        return any(model.step(state, msgspec.structs.replace(op, result=other)) != after for other in other_results)
    except Exception:  # noqa: BLE001 - a step that fails on another result has looked at it
        return True
