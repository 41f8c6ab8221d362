"""Checks a history against the user-defined invariants of an `InvariantWorkload`.

The check only evaluates assertions, and does not search for an order of the operations. The first case that applies
decides the result:

1. An invariant does not hold: the history is invalid.
2. An invariant's own code has a bug: `InvariantError` is raised.
3. An invariant was never evaluated: the verdict is unknown.
4. Otherwise, the history is valid.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from splitbrain.checker import Budget, History, Model, Op, Verdict, rules
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.explain import text_formatting
from splitbrain.checker.history import FAIL, INFO, OK
from splitbrain.checker.verdict import INVALID, UNKNOWN, VALID
from splitbrain.workloads.invariant_evaluation import BrokenInvariant, InvariantError, evaluate_invariant
from splitbrain.workloads.invariants import InvariantWorkload, Update

MODEL_NAME = "invariants"
INVARIANTS_HOLD = "consistent with its invariants"
"""The name of the guarantee that user-defined invariants check. It is used like the name of a consistency model."""
FINAL_INVARIANT = "the final invariant"
MAX_SHOWN_UPDATES = 30
MAX_RESPONSE_LENGTH = 400


class Violation(NamedTuple):
    """A response that breaks an invariant. `updates` lists all updates to the same key, for use in the report."""

    broken: BrokenInvariant
    op: Op
    is_final: bool
    updates: Sequence[Op]


class UserInvariants(Model):
    """A checker model that evaluates a workload's user-defined invariants on a history.

    A workload can declare a `final_invariant`, which must hold when each key is read at the end of the run. The history
    does not mark those final reads, so this model has to identify them.
    """

    name = MODEL_NAME

    def __init__(self, declaration: InvariantWorkload) -> None:
        self.functions = frozenset(declaration.operations)
        self._declaration = declaration

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        final_reads: dict[Hashable, Op] = {}
        for key, operations in _group_by_key(history).items():
            updates = _select_updates(self._declaration, operations)
            # Find this key's final read: the last successful read that began after all updates to the key had ended. If
            # an update never got a response, use its start time as its end.
            last_update = max((update.returned or update.invoked for update in updates), default=-1)
            for op in operations:
                if op.f == self._declaration.final_read.name and op.type == OK and op.invoked > last_update:
                    final_reads[key] = op
        return check_invariants(self._declaration, history, {op.invoked for op in final_reads.values()})


def check_invariants(declaration: InvariantWorkload, history: History, final_positions: Collection[int]) -> Verdict:
    """Evaluates all invariants on the history. Raises `InvariantError` if an invariant's own code has a bug.

    `final_positions` identifies the reads at the end of the run, by the positions of their invocations in the history.
    """
    stopwatch = BudgetMeter(Budget())
    evaluator = _Evaluator(declaration, final_positions)
    verdict = Verdict(verdict=VALID, model=MODEL_NAME, way=MODEL_NAME, operations=len(history))
    violations: list[Violation] = []
    for key, operations in _group_by_key(history).items():
        key_violations = list(evaluator.find_violations(operations))
        violations += key_violations
        verdict.per_key.append(_summarize_key(key, operations, INVALID if key_violations else VALID))
    if violations:
        _explain_violations(verdict, sorted(violations, key=lambda violation: violation.op.returned or 0))
        verdict.warnings = [str(error) for error in evaluator.errors.values()]
    elif evaluator.errors:
        raise next(iter(evaluator.errors.values()))
    elif evaluator.unevaluated:
        verdict.verdict = UNKNOWN
        verdict.reason = "; ".join(evaluator.unevaluated.values())
    verdict.seconds = round(stopwatch.elapsed_seconds(), 6)
    return verdict


def evaluate_response_invariant(declaration: InvariantWorkload, op: Op) -> BrokenInvariant | None:
    """Checks a successful operation's response against the invariant that the user declared for it, if any.

    Returns the failed assertion, or None. Raises `InvariantError` if the invariant's own code has a bug.
    """
    operation = declaration.operations[op.f]
    if operation.invariant is None:
        return None
    available = {"key": op.key, **(op.value or {})}
    arguments = {name: available[name] for name in operation.invariant_parameters if name in available}
    return evaluate_invariant(operation.invariant, op.result, **arguments)


class _Evaluator:
    """Evaluates invariants, one key at a time. Tracks the invariants that crashed or were never evaluated."""

    def __init__(self, declaration: InvariantWorkload, final_positions: Collection[int]) -> None:
        self._declaration = declaration
        self._final_positions = final_positions
        # `errors` holds the invariants that crashed, and `unevaluated` those that have not run yet. Both are keyed by
        # the name of the operation that the invariant checks, or by FINAL_INVARIANT for the end-of-run invariant.
        self.errors: dict[str, InvariantError] = {}
        self.unevaluated = {
            name: f"the invariant of {name} was never evaluated, since no {name} succeeded"
            for name, operation in declaration.operations.items()
            if operation.invariant is not None
        }
        if declaration.final_invariant is not None:
            self.unevaluated[FINAL_INVARIANT] = f"{FINAL_INVARIANT} was never evaluated, since no final read succeeded"

    def find_violations(self, operations: Sequence[Op]) -> Iterator[Violation]:
        """Checks the operations on one key, and yields a violation whenever a response breaks an invariant."""
        declaration = self._declaration
        updates = _select_updates(declaration, operations)
        for op in operations:
            if op.type != OK:
                continue
            evaluations = {op.f: partial(evaluate_response_invariant, declaration, op)}
            if declaration.final_invariant is not None and op.invoked in self._final_positions:
                arguments = [op.result, updates] if declaration.final_invariant_takes_updates else [op.result]
                evaluations[FINAL_INVARIANT] = partial(evaluate_invariant, declaration.final_invariant, *arguments)
            for name, evaluate in evaluations.items():
                self.unevaluated.pop(name, None)
                try:
                    broken = evaluate()
                except InvariantError as error:
                    self.errors.setdefault(name, InvariantError(f"{error}, for {_describe_response(op)}"))
                    continue
                if broken is not None:
                    yield Violation(broken, op, name == FINAL_INVARIANT, updates)


def _group_by_key(history: History) -> dict[Hashable, list[Op]]:
    operations_by_key: dict[Hashable, list[Op]] = {}
    for op in sorted(history, key=lambda op: op.invoked):
        operations_by_key.setdefault(op.key, []).append(op)
    return operations_by_key


def _select_updates(declaration: InvariantWorkload, operations: Sequence[Op]) -> list[Op]:
    """Returns the operations that may change state. Raises `InvariantError` if any operation is undeclared."""
    for op in operations:
        if op.f not in declaration.operations:
            raise InvariantError(f"the history has the operation {op.f!r}, which {declaration} does not declare")
    return [op for op in operations if isinstance(declaration.operations[op.f], Update)]


def _summarize_key(key: Hashable, operations: Sequence[Op], key_verdict: str) -> dict[str, Any]:
    return {
        "key": key,
        "verdict": key_verdict,
        "operations": len(operations),
        "unanswered": sum(op.type == INFO for op in operations),
        "way": MODEL_NAME,
        "seconds": 0.0,
        "reason": "",
    }


def _explain_violations(verdict: Verdict, violations: Sequence[Violation]) -> None:
    """Marks the verdict as invalid, and adds an explanation of the first violation.

    The verdict also gets a list of all assertions that failed, each with a count and one example.
    """
    violations_by_assertion: dict[tuple[str, str | None], list[Violation]] = {}
    for violation in violations:
        violations_by_assertion.setdefault((violation.broken.location, violation.broken.template), []).append(violation)
    assertions = [
        {
            "message": group[0].broken.message,
            "template": group[0].broken.template,
            "count": len(group),
            "node": group[0].op.node or "",
            "explanation": _format_explanation(group),
        }
        for group in violations_by_assertion.values()
    ]
    _, op, _, updates = violations[0]
    earlier_updates = [
        update for update in updates if update is not op and update.type != FAIL and update.invoked < (op.returned or 0)
    ]
    verdict.verdict = INVALID
    verdict.rule = rules.BROKEN_INVARIANT
    verdict.anomalies = {verdict.rule: {"count": len(violations), "forbidden": True, "assertions": assertions}}
    verdict.reason = verdict.explanation = str(assertions[0]["explanation"])
    verdict.key = op.key
    verdict.first_impossible = op.as_dict()
    verdict.core = [shown.as_dict() for shown in (*earlier_updates[-MAX_SHOWN_UPDATES:], op)]


def _format_explanation(violations: Sequence[Violation]) -> str:
    """Describes the violations of one assertion: its message, the first wrong response, and how often it failed."""
    broken, op, is_final, _ = violations[0]
    lines = [broken.message, f"{text_formatting.capitalize_first(_describe_response(op))}."]
    subject = "The final invariant" if is_final else "The invariant"
    key_count = len({violation.op.key for violation in violations})
    if len(violations) == 1:
        lines.append(f"{subject} at {broken.location} does not hold for this response.")
    else:
        keys = "1 key" if key_count == 1 else f"{key_count} keys"
        lines.append(f"{subject} at {broken.location} does not hold for {len(violations)} responses on {keys}.")
    return "\n".join(lines)


def _describe_response(op: Op) -> str:
    request = op.f if op.value is None else f"{op.f} {text_formatting.format_value(op.value)}"
    response = text_formatting.format_value(op.result, MAX_RESPONSE_LENGTH)
    origin = text_formatting.describe_process_and_key(op)
    return f"{request} by {origin} returned {response} {text_formatting.format_completion_time(op)}"
